// SPDX-License-Identifier: GPL-2.0
//! POSIX message queues. Names are as the raw system calls take them, without the leading slash.

use crate::check_errno;
use crate::file;
use std::ffi::CStr;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;

/// Returns the inode number of the queue with this name, or `None` if it does not exist.
pub fn inode(name: &CStr) -> io::Result<Option<u64>> {
    let how = libc::O_RDONLY | libc::O_NONBLOCK | libc::O_CLOEXEC;
    // SAFETY: the name is NUL-terminated, and without `O_CREAT` no attributes are read.
    let opened = check_errno(unsafe { libc::syscall(libc::SYS_mq_open, name.as_ptr(), how, 0, 0) });
    let fd = match opened {
        Ok(fd) => fd,
        // `ENOSYS`: the kernel has no message queues.
        Err(error) if [Some(libc::ENOENT), Some(libc::ENOSYS)].contains(&error.raw_os_error()) => {
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    // SAFETY: the kernel has just returned this descriptor, so nothing else owns it.
    let queue = unsafe { OwnedFd::from_raw_fd(fd as i32) };
    Ok(Some(file::status_of(queue.as_fd())?.inode))
}

/// Unlinks the queue `name` if it has this inode number.
pub fn unlink(name: &CStr, inode: u64) -> io::Result<()> {
    if self::inode(name)? != Some(inode) {
        return Err(io::Error::from_raw_os_error(libc::ENOENT));
    }
    // SAFETY: the name is NUL-terminated.
    check_errno(unsafe { libc::syscall(libc::SYS_mq_unlink, name.as_ptr()) })?;
    Ok(())
}

/// Sends a message to a queue that is open for writing and non-blocking.
pub fn send(queue: BorrowedFd<'_>, bytes: &[u8], priority: u32) -> io::Result<()> {
    let no_limit = std::ptr::null::<libc::timespec>();
    // SAFETY: the pointer and length are those of `bytes`, and the timeout is null.
    check_errno(unsafe {
        libc::syscall(
            libc::SYS_mq_timedsend,
            queue.as_raw_fd(),
            bytes.as_ptr(),
            bytes.len(),
            priority,
            no_limit,
        )
    })?;
    Ok(())
}
