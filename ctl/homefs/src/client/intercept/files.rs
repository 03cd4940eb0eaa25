// SPDX-License-Identifier: GPL-2.0
//! The calls that FUSE does not pass to its daemon: `flock` on a directory, `syncfs` and `sync`. An ioctl on a copy of the
//! file descriptor tells the client which open file is meant.

use crate::client::intercept::job;
use crate::client::intercept::Interceptor;
use crate::protocol::SocketRequest;
use pmig_sys::file;
use pmig_sys::file::HOMEFS_FLOCK;
use pmig_sys::file::HOMEFS_SYNCFS;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::status::Status;
use pmig_sys::seccomp::Listener;
use pmig_sys::seccomp::Notification;
use pmig_sys::seccomp::Verdict;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::thread;
use std::time::Duration;

/// How often a lock is tried while a task waits for it.
const LOCK_INTERVAL: Duration = Duration::from_millis(50);
/// The kernel turns it into `EINTR` or a restart when it delivers the signal (include/linux/errno.h).
const ERESTARTSYS: i32 = 512;

/// Returns the errno with which a signal ends a task's wait. `shared` keeps the pending signals of its process between calls.
fn interruption(tid: u32, shared: &mut u64) -> io::Result<Option<i32>> {
    let status = Status::read(tid)?;
    let set = |key| status.capabilities(key).ok_or(io::ErrorKind::InvalidData);
    let open = !set("SigBlk:")?;
    let before = std::mem::replace(shared, set("ShdPnd:")? & open);
    Ok(match status.threads() {
        _ if set("SigPnd:")? & open != 0 => Some(ERESTARTSYS),
        Some(1) => (*shared != 0).then_some(ERESTARTSYS),
        // No other thread has taken it. The kernel prefers the leader, but may have chosen one that sleeps.
        _ => (before & *shared != 0 && status.tgid() == Some(tid)).then_some(libc::EINTR),
    })
}

impl Interceptor {
    /// Returns a copy of the file descriptor in a call's first argument, if it is served and of one of these `kinds`.
    fn served_file(&self, call: &Notification, kinds: &[u32]) -> io::Result<Option<OwnedFd>> {
        let fd = call.arguments[0] as u32;
        let Some(link) =
            job::inspecting(job::open_link(call.tid, format!("fd/{fd}"))).unless_gone()?
        else {
            return Ok(None);
        };
        let is_meant = self.job.serves(&link)?
            && kinds.contains(&file::status_of_cached(link.as_fd())?.kind());
        match is_meant.then(|| job::copy((call.tid, fd))).transpose() {
            // This host's kernel would let the call succeed, without any effect at home.
            Err(error) if error.raw_os_error().is_none() => {
                self.report("syncfs() and locks on directories give EIO", Err(error));
                Err(io::Error::from_raw_os_error(libc::EIO))
            }
            copy => Ok(copy?.map(|(file, _)| file)),
        }
    }

    pub(super) fn flock(&self, listener: &Listener, call: &Notification) -> io::Result<Verdict> {
        let Some(directory) = self.served_file(call, &[libc::S_IFDIR])? else {
            return Ok(Verdict::Continue);
        };
        let (how, mut pending) = (call.arguments[1] as i32, 0);
        loop {
            match file::homefs_call(directory.as_fd(), HOMEFS_FLOCK, how & !libc::LOCK_NB) {
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock && how & libc::LOCK_NB == 0 => {}
                result => return result.map(|()| Verdict::Done),
            }
            thread::sleep(LOCK_INTERVAL);
            let is_killed = !listener.is_waiting(call);
            if let Some(number) =
                interruption(call.tid, &mut pending)?.or(is_killed.then_some(libc::EINTR))
            {
                return Ok(Verdict::Failed(number));
            }
        }
    }

    pub(super) fn syncfs(&self, call: &Notification) -> io::Result<Verdict> {
        let Some(file) = self.served_file(call, &[libc::S_IFDIR, libc::S_IFREG])? else {
            return Ok(Verdict::Continue);
        };
        // First the dirty pages of shared mappings.
        nix::unistd::syncfs(&file)?;
        file::homefs_call(file.as_fd(), HOMEFS_SYNCFS, 0).map(|()| Verdict::Done)
    }

    pub(super) fn sync(&self, call: &Notification) -> io::Result<Verdict> {
        nix::unistd::sync();
        self.call(call.tid, SocketRequest::Sync)
            .map(|_| Verdict::Done)
    }
}
