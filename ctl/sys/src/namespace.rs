// SPDX-License-Identifier: GPL-2.0
//! Queries on namespace file descriptors (ioctl_nsfs(2)).

use crate::check_errno;
use libc::NS_GET_OWNER_UID;
use libc::NS_GET_USERNS;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;

/// Returns the user namespace that owns a namespace.
pub fn users(of: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    // SAFETY: the request has no argument.
    let fd = check_errno(unsafe { libc::ioctl(of.as_raw_fd(), NS_GET_USERNS) }.into())?;
    // SAFETY: the kernel has just returned this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

/// Returns the UID of the creator of a user namespace.
pub fn owner(of: BorrowedFd<'_>) -> io::Result<u32> {
    let mut uid = 0u32;
    // SAFETY: the request writes a 32-bit integer.
    check_errno(unsafe { libc::ioctl(of.as_raw_fd(), NS_GET_OWNER_UID, &raw mut uid) }.into())?;
    Ok(uid)
}
