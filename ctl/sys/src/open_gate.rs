// SPDX-License-Identifier: GPL-2.0
//! fanotify's permission events for `open` (fanotify(7)).

use crate::check_errno;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::ptr;

const FD_AT: usize = std::mem::offset_of!(libc::fanotify_event_metadata, fd);
const TID_AT: usize = std::mem::offset_of!(libc::fanotify_event_metadata, pid);

/// A group of inodes whose opens wait for its decision. They all go on when it is dropped.
#[derive(Debug)]
pub struct OpenGate(File);

impl OpenGate {
    /// Needs `CAP_SYS_ADMIN`. The group counts against `fs.fanotify.max_user_groups` of the effective UID.
    pub fn new() -> io::Result<Self> {
        let flags = libc::FAN_CLASS_CONTENT
            | libc::FAN_CLOEXEC
            | libc::FAN_UNLIMITED_QUEUE
            | libc::FAN_REPORT_TID;
        // SAFETY: the call takes no pointer.
        let group = unsafe { libc::fanotify_init(flags, libc::O_CLOEXEC as u32) };
        check_errno(group.into())?;
        // SAFETY: the kernel has just returned this descriptor, so nothing else owns it.
        Ok(Self(unsafe { File::from_raw_fd(group) }))
    }

    /// Adds the inode of `file`, or removes it.
    pub fn set(&self, file: BorrowedFd<'_>, is_member: bool) -> io::Result<()> {
        let action = match is_member {
            true => libc::FAN_MARK_ADD,
            false => libc::FAN_MARK_REMOVE,
        };
        let (group, file) = (self.0.as_raw_fd(), file.as_raw_fd());
        // SAFETY: without a path, the call reads no memory.
        let result =
            unsafe { libc::fanotify_mark(group, action, libc::FAN_OPEN_PERM, file, ptr::null()) };
        check_errno(result.into()).map(drop)
    }

    /// Waits for an open, and fails it with `EPERM` unless it `is_allowed`. That gets the task, and a read-only open file of
    /// the inode.
    pub fn decide(&self, is_allowed: impl FnOnce(u32, BorrowedFd<'_>) -> bool) -> io::Result<()> {
        let mut event = [0; size_of::<libc::fanotify_event_metadata>()];
        (&self.0).read_exact(&mut event)?;
        let [fd, tid] = [FD_AT, TID_AT]
            .map(|at| i32::from_ne_bytes(std::array::from_fn(|index| event[at + index])));
        // SAFETY: the read has installed this descriptor. Only an overflow has none, and the queue is unlimited.
        let file = unsafe { File::from_raw_fd(fd) };
        let response = match is_allowed(tid as u32, file.as_fd()) {
            true => libc::FAN_ALLOW,
            false => libc::FAN_DENY,
        };
        // `struct fanotify_response`
        (&self.0).write_all(&[fd.to_ne_bytes(), response.to_ne_bytes()].concat())
    }
}
