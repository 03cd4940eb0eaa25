// SPDX-License-Identifier: GPL-2.0
//! Waits for file descriptors.

use pmig_sys::job;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::time::Duration;

/// Waits at most `limit` until one of `files` is readable or has hung up. Returns whether the first is.
pub fn wait(files: &[BorrowedFd<'_>], limit: Duration) -> io::Result<bool> {
    let mut entries: Vec<_> = files.iter().map(|fd| entry(*fd, libc::POLLIN)).collect();
    job::poll(&mut entries, Some(limit))?;
    Ok(entries.first().is_some_and(|first| first.revents != 0))
}

/// Returns an entry for `poll`.
pub fn entry(fd: BorrowedFd<'_>, events: i16) -> libc::pollfd {
    libc::pollfd {
        fd: fd.as_raw_fd(),
        events,
        revents: 0,
    }
}
