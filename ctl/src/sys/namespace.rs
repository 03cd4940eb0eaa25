// SPDX-License-Identifier: GPL-2.0
//! Queries on namespace file descriptors (ioctl_nsfs(2)).

use super::answer;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;

/// `NS_GET_USERNS` of include/uapi/linux/nsfs.h.
const GET_USERS: libc::Ioctl = 0xb701;
/// `NS_GET_OWNER_UID`
const GET_OWNER: libc::Ioctl = 0xb704;

/// Returns the user namespace that owns a namespace.
pub fn users(of: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    // SAFETY: the request has no argument.
    let fd = answer(unsafe { libc::ioctl(of.as_raw_fd(), GET_USERS) }.into())?;
    // SAFETY: the kernel has just returned this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

/// Returns the UID of the creator of a user namespace.
pub fn owner(of: BorrowedFd<'_>) -> io::Result<u32> {
    let mut uid = 0u32;
    // SAFETY: the request writes a 32-bit integer.
    answer(unsafe { libc::ioctl(of.as_raw_fd(), GET_OWNER, &raw mut uid) }.into())?;
    Ok(uid)
}
