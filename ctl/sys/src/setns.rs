// SPDX-License-Identifier: GPL-2.0
//! Runs closures in helper threads that enter other namespaces (setns(2)).

use crate::gone::UnlessGone;
use crate::process;
use crate::procfs;
use nix::sched::setns;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::thread;

/// The namespace types of a view, besides the mount namespace.
pub const OTHERS: [CloneFlags; 2] = [CloneFlags::CLONE_NEWIPC, CloneFlags::CLONE_NEWNET];

/// Returns the name of a namespace type in `/proc/PID/ns`.
pub fn name_of(kind: CloneFlags) -> &'static str {
    match kind {
        CloneFlags::CLONE_NEWIPC => "ipc",
        CloneFlags::CLONE_NEWNET => "net",
        CloneFlags::CLONE_NEWPID => "pid",
        _ => "mnt",
    }
}

/// Opens a namespace file of `thread`, which is a TID, `self` or `thread-self`.
pub fn file(thread: &str, kind: CloneFlags) -> io::Result<File> {
    File::open(procfs::path::ns(thread, name_of(kind)))
}

/// Runs `work` in a new thread with an unshared `fs_struct`, so that it can change its mount namespace.
pub fn aside<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let lost = |_| io::Error::other("a thread panicked");
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, || {
            unshare(CloneFlags::CLONE_FS)?;
            work()
        })?;
        thread.join().map_err(lost)?
    })
}

/// Runs `work` in a new thread in this network namespace.
pub fn within<T: Send>(
    network: BorrowedFd<'_>,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    aside(|| {
        setns(network, CloneFlags::CLONE_NEWNET)?;
        work()
    })
}

/// Runs `work` in a new thread in the host's namespaces, whichever the caller is in.
pub fn outside<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    aside(|| {
        let kinds = CloneFlags::from_iter(OTHERS) | CloneFlags::CLONE_NEWNS;
        setns(process::pidfd_open(std::process::id())?, kinds)?;
        work()
    })
}

/// Like [`outside`] for `work` that depends only on the namespace of this `kind`. It needs no thread if the caller is in the host's.
pub fn outside_for<T: Send>(
    kind: CloneFlags,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let of = |thread| fs::read_link(procfs::path::ns(thread, name_of(kind))).unless_gone();
    // `setns()` needs privileges that `pmigctl` may lack.
    match of("thread-self")? == of("self")? {
        true => work(),
        false => outside(work),
    }
}
