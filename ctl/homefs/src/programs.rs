// SPDX-License-Identifier: GPL-2.0
//! Keeps the home node's processes from overwriting a program that a client runs, which would then run mixed code.
//!
//! Only a local process makes the kernel give `ETXTBSY`. So fanotify holds up each open of the program, and fails it with
//! `EPERM` if it would write. Where its flags cannot be seen, it fails if the inode has a writer: an open has its write access
//! before that event (`do_dentry_open()`, fs/open.c).
//! Like the kernel's protection, this leaves out libraries, scripts and network file systems.

use crate::credentials;
use crate::paths;
use crate::paths::Inode;
use nix::errno::Errno;
use nix::sys::statfs;
use pmig_sys::deadline::Deadline;
use pmig_sys::file;
use pmig_sys::open_gate::OpenGate;
use pmig_sys::procfs;
use pmig_sys::sync::lock;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

/// The offset of `e_entry` in an ELF header. A library has none.
const ENTRY_AT: usize = 24;
/// `statfs` types of local file systems that are not cached: ZFS, F2FS and bcachefs.
const OTHER_LOCAL: [i64; 3] = [0x2fc1_2fc1, 0xf2f5_2010, 0xca45_1a4e];
/// A UID has only 128 fanotify groups, so each server charges its own to this plus its PID.
const FIRST_ACCOUNT: u32 = 0xf000_0000;
/// How long a task may take to fall asleep in its open.
const SLEEP_LIMIT: Duration = Duration::from_secs(1);

struct Programs {
    gate: Option<Arc<OpenGate>>,
    /// The number of [`ProgramGuard`]s of each inode.
    guards: BTreeMap<Inode, usize>,
}

static PROGRAMS: Mutex<Programs> = Mutex::new(Programs {
    gate: None,
    guards: BTreeMap::new(),
});

/// Protects a program until it is dropped.
#[derive(Debug)]
pub(crate) struct ProgramGuard {
    gate: Arc<OpenGate>,
    file: File,
    inode: Inode,
}

fn is_local_program(file: &File) -> io::Result<bool> {
    let is_local = !file::may_be_shared(file.as_fd())
        || statfs::fstatfs(file)
            .is_ok_and(|found| OTHER_LOCAL.contains(&found.filesystem_type().0));
    let mode = is_local.then(|| paths::stat(file)).transpose()?;
    if !mode.is_some_and(|status| !status.is_directory() && status.mode & 0o111 != 0) {
        return Ok(false);
    }
    let mut header = [0; ENTRY_AT + 4];
    paths::read_at(file, &mut header, 0)?;
    Ok(header.starts_with(b"\x7fELF") && header[ENTRY_AT..] != [0; 4])
}

/// Returns the flags of the open in which a task waits, if they are in its registers.
fn open_flags(tid: u32) -> Option<i32> {
    let read = || procfs::read_to_string(procfs::path::of(tid, "syscall")).ok();
    let (deadline, mut text) = (Deadline::after(SLEEP_LIMIT), read()?);
    while text.starts_with("running") && deadline.pause(Duration::from_micros(50)) {
        text = read()?;
    }
    let mut words = text.split_ascii_whitespace();
    let flags = match words.next()?.parse().ok()? {
        libc::SYS_open => words.nth(1)?,
        libc::SYS_openat => words.nth(2)?,
        libc::SYS_execve | libc::SYS_execveat => return Some(libc::O_RDONLY),
        _ => return None,
    };
    let flags = u64::from_str_radix(flags.strip_prefix("0x")?, 16).ok()?;
    Some(flags as i32)
}

fn only_reads(tid: u32, file: BorrowedFd<'_>) -> bool {
    match open_flags(tid) {
        Some(flags) => flags & (libc::O_ACCMODE | libc::O_TRUNC) == 0,
        None => !matches!(file::has_conflicting_open(file, false), Ok(true)),
    }
}

/// The calling thread must have root's rights, which the new one inherits.
fn start_gate() -> io::Result<Arc<OpenGate>> {
    let mut account = credentials::Credentials::current()?;
    account.user.uid = FIRST_ACCOUNT + std::process::id();
    let gate = Arc::new(credentials::with(Some(&account), OpenGate::new)??);
    let shared = gate.clone();
    thread::Builder::new().spawn(move || loop {
        // After an error the kernel has failed that open, or its task has been killed.
        let _ = shared.decide(only_reads);
    })?;
    Ok(gate)
}

impl ProgramGuard {
    /// Returns `None` unless the read-only `file` is a program. Fails with `ETXTBSY` if it is open for writing.
    pub(crate) fn new(file: &File) -> io::Result<Option<Self>> {
        if !is_local_program(file)? {
            return Ok(None);
        }
        credentials::as_root(|| {
            let guard = Self::add(file.try_clone()?)?;
            match file::has_conflicting_open(file.as_fd(), false) {
                Ok(true) => Err(Errno::ETXTBSY.into()),
                // With `fs.leases-enable=0` nothing can be told.
                _ => Ok(Some(guard)),
            }
        })
    }

    fn add(file: File) -> io::Result<Self> {
        let (inode, mut programs) = (paths::inode(&file)?, lock(&PROGRAMS));
        let gate = programs.gate.clone().map_or_else(start_gate, Ok)?;
        programs.gate = Some(gate.clone());
        gate.set(file.as_fd(), true)?;
        *programs.guards.entry(inode).or_default() += 1;
        Ok(Self { gate, file, inode })
    }
}

impl Drop for ProgramGuard {
    fn drop(&mut self) {
        let mut programs = lock(&PROGRAMS);
        match programs.guards.get_mut(&self.inode) {
            Some(count @ 2..) => *count -= 1,
            _ => {
                programs.guards.remove(&self.inode);
                // After an error the program stays protected until the server ends.
                let _ = credentials::as_root(|| self.gate.set(self.file.as_fd(), false));
            }
        }
    }
}
