// SPDX-License-Identifier: GPL-2.0
//! User namespaces: queries on namespace file descriptors (ioctl_nsfs(2)), and children that run in one.

use crate::check_errno;
use crate::new_fd;
use libc::NS_GET_OWNER_UID;
use libc::NS_GET_USERNS;
use nix::sched::CloneFlags;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Returns the user namespace that owns a namespace.
pub fn users(of: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    // SAFETY: the request has no argument. It returns a new descriptor.
    unsafe { new_fd(libc::ioctl(of.as_raw_fd(), NS_GET_USERNS)) }
}

/// Returns the UID of the creator of a user namespace.
pub fn owner(of: BorrowedFd<'_>) -> io::Result<u32> {
    let mut uid = 0u32;
    // SAFETY: the request writes a 32-bit integer.
    check_errno(unsafe { libc::ioctl(of.as_raw_fd(), NS_GET_OWNER_UID, &raw mut uid) }.into())?;
    Ok(uid)
}

/// Returns whether the user `uid` has created the user namespace `of`, or an ancestor of that, in the initial one. Then he has
/// all capabilities in it. The caller is in the initial one.
pub fn is_of_user(of: BorrowedFd<'_>, uid: u32) -> io::Result<bool> {
    let (mut below, mut current) = (None, of.try_clone_to_owned()?);
    loop {
        match users(current.as_fd()) {
            Ok(parent) => below = Some(std::mem::replace(&mut current, parent)),
            // It has no parent.
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => {
                return below.map_or(Ok(false), |top| Ok(owner(top.as_fd())? == uid));
            }
            Err(error) => return Err(error),
        }
    }
}

/// Like [`is_of_user`], for the user namespace that owns `of`.
pub fn belongs_to(of: BorrowedFd<'_>, uid: u32) -> io::Result<bool> {
    is_of_user(users(of)?.as_fd(), uid)
}

/// Makes `command` run in a new user namespace, which has no ID mappings yet.
pub fn unshare_user(command: &mut Command) {
    let unshare = || Ok(nix::sched::unshare(CloneFlags::CLONE_NEWUSER)?);
    // SAFETY: the closure makes one system call, and neither allocates nor locks, as is required after `fork`.
    unsafe { command.pre_exec(unshare) };
}

/// Makes `command` run in the user namespace `namespace`, as the user `uid` of that namespace.
pub fn enter_user(command: &mut Command, namespace: OwnedFd, uid: u32) {
    let enter = move || {
        nix::sched::setns(&namespace, CloneFlags::CLONE_NEWUSER)?;
        // SAFETY: no pointer is passed.
        check_errno(unsafe { libc::syscall(libc::SYS_setresuid, uid, uid, uid) }).map(drop)
    };
    // SAFETY: the closure makes two system calls, and neither allocates nor locks, as is required after `fork`.
    unsafe { command.pre_exec(enter) };
}
