// SPDX-License-Identifier: GPL-2.0
//! Programs in a served directory, through this host's FUSE. All these tests need root.

mod caching;
mod costs;
mod lease;
mod lessor;
mod link;
mod listings;
mod locks;
mod mappings;
mod names;
mod outages;
mod programs;
mod rig;
mod rights;
mod sockets;
mod stalls;
mod stand_ins;
mod view;
mod writes;

// The link reads and writes messages.
#[expect(dead_code, reason = "the protocol needs a part")]
#[path = "../../src/credentials.rs"]
mod credentials;
#[expect(dead_code, reason = "the link needs a part")]
#[path = "../../src/protocol.rs"]
mod protocol;

use crate::link::Link;
use crate::rig::Rig;
use crate::rig::Setup;
use std::ops::Deref;
use std::path::Path;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::time::Duration;
use std::time::Instant;

const NOBODY: u32 = 65534;
/// With this latency, a call right after a change at home comes before the invalidation.
const SLOW: Duration = Duration::from_millis(15);

/// The one rig of this process: a child of another test would have its open files until its exec.
struct Served(
    Rig,
    #[expect(dead_code, reason = "a guard")] MutexGuard<'static, ()>,
);

impl Deref for Served {
    type Target = Rig;

    fn deref(&self) -> &Rig {
        &self.0
    }
}

impl Served {
    fn with(change: impl FnOnce(&mut Setup<'_>)) -> Self {
        static ONLY: Mutex<()> = Mutex::new(());
        let guard = ONLY.lock().unwrap_or_else(PoisonError::into_inner);
        let mut setup = Setup {
            programs: [Path::new(env!("CARGO_BIN_EXE_pmig_test_relay")); 2],
            uid: NOBODY,
            rights: None,
            mount: None,
            link: Link::default(),
            view: None,
            is_confined: false,
            etc: None,
            pids: Vec::new(),
            twin: None,
        };
        change(&mut setup);
        Self(Rig::start(setup), guard)
    }

    fn new() -> Self {
        Self::with(|_| ())
    }

    /// Returns one on a local file system, and then one on another, which the server leaves to its workers.
    fn both_kinds() -> impl Iterator<Item = Self> {
        let kinds = [None, Some(("ramfs", ""))].into_iter();
        kinds.map(|kind| Self::with(|setup| setup.mount = kind))
    }

    fn view() -> Self {
        Self::view_of("")
    }

    fn view_of(script: &'static str) -> Self {
        Self::with(|setup| setup.view = Some(script))
    }

    fn slow() -> Self {
        Self::with(|setup| setup.link.with(|link| link.latency = SLOW))
    }

    /// Runs a script of the user in the mount, and returns its output.
    #[track_caller]
    fn run(&self, script: &str) -> String {
        let output = self.spawn(script).wait_with_output().expect("a shell");
        let [text, errors] = [output.stdout, output.stderr]
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        assert!(output.status.success(), "{script}\n{text}{errors}");
        text
    }

    /// Like [`Self::run`]. `fails(call)` returns the name of its errno, and `H` is the directory at home.
    #[track_caller]
    fn python(&self, program: &str) -> String {
        const PRELUDE: &str = "
import errno, fcntl, mmap, os, signal, socket, sqlite3, struct, subprocess, threading, time
H = os.environ['H']
def fails(call):
    try:
        call()
    except OSError as error:
        return errno.errorcode[error.errno]
def until(is_true):
    deadline = time.monotonic() + 8
    while not is_true():
        assert time.monotonic() < deadline
        time.sleep(0.002)";
        self.run(&format!("python3 -I - <<'END'{PRELUDE}\n{program}\nEND"))
    }

    #[track_caller]
    fn wait_for_report(&self, text: &str) {
        until(|| {
            self.link
                .with(|link| link.failures.iter().any(|failure| failure.contains(text)))
        });
    }

    /// Returns the requests and the answered bytes that `work` causes.
    fn traffic(&self, work: impl FnOnce()) -> (usize, usize) {
        self.link
            .with(|link| (link.requests, link.answered_bytes) = (0, 0));
        work();
        self.link.with(|link| (link.requests, link.answered_bytes))
    }
}

/// The limit is below the time for which the kernel caches, so that only an invalidation can meet it.
#[track_caller]
fn until(mut is_true: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(8);
    while !is_true() {
        assert!(Instant::now() < deadline, "it has not happened");
        std::thread::sleep(Duration::from_millis(2));
    }
}
