// SPDX-License-Identifier: GPL-2.0
//! Memory that comes to processes while they run already (post-copy).
//!
//! The destination registers what a process lacks with a userfaultfd: who touches it waits. A [`Supplier`] answers these threads first,
//! and brings the rest meanwhile, from what has come before the freeze or from the frozen copy on the source, which [`Memory`] reads.
//!
//! A process whose userfaultfd is closed too early would find zeros. So the module keeps it, whatever becomes of the agent, and with it
//! notes of what the process has done with its mappings: the next agent goes on from there ([`Supplier::recover`]).
#![forbid(unsafe_code)]

mod digests;
mod lack;
mod notes;
mod pieces;
mod request;
mod server;
mod shelf;
mod state;
mod visits;

pub use digests::leave_out_known;
pub use digests::Known;
pub use lack::Lack;
pub use pieces::Pieces;
pub use request::Memory;
pub use server::Server;
pub use shelf::Shelf;
pub use visits::Parting;
pub use visits::Visits;

use crate::agent::Supply;
use crate::kernel::Kernel;
use crate::kernel::KernelError;
use crate::restore::Ahead;
use crate::sys::process;
use crate::sys::process::Scheduling;
use crate::sys::userfaultfd;
use crate::transport::Connection;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use nix::sys::eventfd::EfdFlags;
use nix::sys::eventfd::EventFd;
use request::Line;
use state::Chunk;
use state::State;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;

/// How many connections a supplier needs: one for threads that wait, and one for the rest.
pub const LINES: usize = 2;
/// How much is put into its place at a time, bytes. Nobody hears meanwhile who waits.
const SLICE: u64 = 32 << 10;
/// How often it is looked whether something is still missing while nothing can be brought.
const IDLE: Duration = Duration::from_millis(200);
/// How much is brought with a page that somebody waits for who has just needed one near it, bytes.
const AROUND: u64 = 64 << 10;
/// How many requests are under way at a time, and for how much: what was written to while the rest was sent lies in many small pieces.
const DEPTH: usize = 64;
const DEPTH_BYTES: u64 = 4 << 20;
/// How long the source may take for an answer.
const SILENCE: Duration = Duration::from_secs(10);
/// How long a mapping that is just being changed is left alone.
const PAUSE: Duration = Duration::from_millis(1);
/// How often it is tried again to put memory there before it is fetched anew. A program that changes its mappings all the time would
/// otherwise wait for what is fetched again and again.
const PATIENCE: usize = 1000;

/// Lets the calling thread go before all ordinary ones, even while these are in the kernel: it only works when a thread of a process waits
/// for it, and would wait itself for those that copy the rest of the memory.
fn hurry() {
    let first = Scheduling {
        policy: libc::SCHED_FIFO as u32,
        reset_on_fork: true,
        nice: 0,
        priority: 1,
        deadline: None,
    };
    if let Err(error) = process::set_scheduling(0, first) {
        tracing::debug!(%error, "threads wait longer for their pages");
    }
}

/// What both threads of a supplier have.
#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Signalled when there is something new to do, and at the end.
    changed: Condvar,
    /// The same for whoever waits for threads of the processes.
    bell: EventFd,
    /// What has come before the freeze.
    store: Arc<Ahead>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tell(&self) {
        self.changed.notify_all();
        // It can only be full of what was not heard yet.
        let _ = self.bell.write(1);
    }

    /// Brings `chunks`, from the source by `line` if one of them is there. Tries so often to put each of them where it belongs.
    fn fetch(&self, chunks: &[Chunk], line: &mut Option<Line>, tries: usize) -> io::Result<bool> {
        let remote = chunks.iter().filter(|one| !one.piece.is_here);
        let remote: Vec<_> = remote.map(|one| (one.whose, one.source())).collect();
        if let Some(line) = line {
            line.ask(&remote)?;
        }
        let mut is_done = true;
        for one in chunks {
            let bytes = match (one.piece.is_here, line.as_mut()) {
                (true, _) => Cow::from(self.store.read(one.whose, &one.source())?),
                (false, Some(line)) => line.hear(&one.source())?.into(),
                (false, None) => return Err(io::ErrorKind::NotConnected.into()),
            };
            let mut slices = one.slices(SLICE).zip(bytes.chunks(SLICE as usize));
            let is_placed = slices.all(|(slice, bytes)| self.place(&slice, bytes, tries));
            if is_placed && one.piece.is_here && self.state().is_needless(one) {
                self.store.free(one.whose, &one.source());
            }
            is_done &= is_placed;
        }
        Ok(is_done)
    }

    fn place(&self, chunk: &Chunk, bytes: &[u8], tries: usize) -> bool {
        (0..tries).any(|number| {
            if number > 0 {
                thread::sleep(PAUSE);
            }
            self.state().deliver(chunk, bytes)
        })
    }

    /// The same as [`Shared::fetch`]; a line that has failed is given up.
    fn bring(&self, chunks: &[Chunk], line: &mut Option<Line>, tries: usize) -> bool {
        let fetched = self.fetch(chunks, line, tries);
        fetched.unwrap_or_else(|error| {
            if line.take().is_some() {
                tracing::warn!(%error, "processes wait for memory until the source is there again");
            } else {
                tracing::error!(%error, "memory that has come cannot be read");
            }
            false
        })
    }

    /// Answers threads that wait for pages, until the end.
    fn answer(&self) {
        hurry();
        let mut waiting: BTreeSet<(usize, u64)> = BTreeSet::new();
        let (mut line, mut is_hindered) = (None, false);
        let mut watches = self.state().watches();
        while let Some(files) = &watches {
            let all = files.iter().map(|one| one.as_fd());
            let all = all.chain([self.bell.as_fd()]);
            let mut all: Vec<PollFd<'_>> =
                all.map(|one| PollFd::new(one, PollFlags::POLLIN)).collect();
            let limit = is_hindered.then_some(PAUSE.as_millis() as u8);
            if let Err(error) = poll(&mut all, PollTimeout::from(limit)) {
                tracing::debug!(%error, "poll");
            }
            if all.last().and_then(PollFd::any) != Some(false) {
                // What it was rung for is looked at now.
                let _ = self.bell.read();
            }
            let mut state = self.state();
            state.hear(&mut waiting);
            watches = state.watches();
            line = line.or_else(|| Some(Line::new(state.take_line()?, true)));
            let mut wanted: Vec<Chunk> = Vec::new();
            is_hindered = false;
            waiting.retain(|(memory, address)| {
                if wanted.iter().any(|one| one.has(*memory, *address)) {
                    return true;
                }
                let Some(chunk) = state.around(*memory, *address) else {
                    let waits = !state.fill_with_zeros(*memory, *address);
                    is_hindered |= waits;
                    return waits;
                };
                wanted.extend(Some(chunk).filter(|one| one.piece.is_here || line.is_some()));
                true
            });
            drop(state);
            for some in wanted.chunks(DEPTH) {
                // Once: what has changed is heard by this thread.
                match self.bring(some, &mut line, 1) {
                    true => waiting.retain(|(of, at)| !some.iter().any(|one| one.has(*of, *at))),
                    false => is_hindered = true,
                }
            }
        }
    }

    /// Brings everything, until nothing is missing.
    fn push(&self) {
        let mut line = None;
        let mut state = self.state();
        while !state.is_over() {
            line = line.or_else(|| Some(Line::new(state.take_line()?, false)));
            let chunks = state.next(line.is_some());
            if chunks.is_empty() {
                if state.is_complete() {
                    state.finish();
                    break;
                }
                // The processes may get the rest by waiting for it, give it up, or end.
                let woken = self.changed.wait_timeout(state, IDLE);
                (state, _) = woken.unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            drop(state);
            let is_done = self.bring(&chunks, &mut line, PATIENCE);
            state = self.state();
            if !is_done {
                let woken = self.changed.wait_timeout(state, PAUSE);
                (state, _) = woken.unwrap_or_else(PoisonError::into_inner);
            }
        }
        drop(state);
        self.tell();
    }
}

/// Brings processes of this host the memory that they lack. If it is dropped before that is done, they wait for the next one.
#[derive(Debug)]
pub struct Supplier {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Supplier {
    /// One for processes that are being built, of which `store` holds what has come before the freeze.
    pub fn new(store: Arc<Ahead>) -> io::Result<Self> {
        Self::with(State::default(), store)
    }

    fn with(state: State, store: Arc<Ahead>) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            state: Mutex::new(state),
            changed: Condvar::new(),
            bell: EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?,
            store,
        });
        let start = |name: &str, work: fn(&Shared)| {
            let shared = shared.clone();
            let thread = thread::Builder::new().name(name.to_owned());
            thread.spawn(move || work(&shared))
        };
        let threads = vec![
            start("pmig-faults", Shared::answer)?,
            start("pmig-push", Shared::push)?,
        ];
        Ok(Self { shared, threads })
    }

    /// Supplies one more process, by a userfaultfd that was made for its memory. On the source it was `pid`,
    /// and it has all but `lack`.
    pub fn add(&self, supply: OwnedFd, pid: u32, lack: &Lack) -> io::Result<()> {
        userfaultfd::begin_supplying(supply.as_fd())?;
        let mut pieces = Pieces::default();
        lack.here.iter().for_each(|range| pieces.add(range, true));
        lack.there.iter().for_each(|range| pieces.add(range, false));
        let lacks = |one: &&Range<u64>| !pieces.within(one).is_empty();
        for one in lack.mappings.iter().filter(lacks) {
            userfaultfd::supply(supply.as_fd(), one)?;
        }
        self.shared.state().add(File::from(supply), pid, pieces);
        self.shared.tell();
        Ok(())
    }

    /// Lets the module keep what the processes need, so that they can run. Nothing is kept if they lack nothing.
    pub fn keep(&self, kernel: &mut dyn Kernel, session: u32) -> Result<(), KernelError> {
        self.shared
            .state()
            .keep(kernel, session, &self.shared.store)
    }

    /// The processes run: from here on `session`, which keeps those files, and its owner are this value's.
    pub fn own(&self, kernel: Box<dyn Kernel>, session: u32) {
        self.shared.state().own(kernel, session);
        self.shared.tell();
    }

    /// Goes on where another agent has stopped; none if the session keeps nothing.
    pub fn recover(kernel: &mut dyn Kernel, session: u32) -> Result<Option<Self>, KernelError> {
        match notes::read(kernel, session)? {
            Some((state, store)) => Ok(Some(Self::with(state, Arc::new(store))?)),
            None => Ok(None),
        }
    }
}

impl Supply for Supplier {
    fn connect(&self, connection: Box<dyn Connection>) {
        let set = connection
            .set_read_timeout(Some(SILENCE))
            .and_then(|()| connection.set_write_timeout(Some(SILENCE)))
            .and_then(|()| connection.try_clone());
        match set {
            Ok(other) => self.shared.state().add_line(connection, other),
            Err(error) => tracing::warn!(%error, "a connection for memory is of no use"),
        }
        self.shared.tell();
    }

    fn wait(&self, limit: Duration) -> bool {
        let state = self.shared.state();
        let waited =
            (self.shared.changed).wait_timeout_while(state, limit, |state| !state.is_over());
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_over()
    }

    fn missing(&self) -> u64 {
        self.shared.state().missing()
    }
}

impl Drop for Supplier {
    fn drop(&mut self) {
        self.shared.state().stop();
        self.shared.tell();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a thread that brought memory has come to no end");
            }
        }
    }
}
