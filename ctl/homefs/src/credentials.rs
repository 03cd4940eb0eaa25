// SPDX-License-Identifier: GPL-2.0
//! Both ends have the user's effective IDs. The real UID stays 0, so a logout does not end them.

use nix::unistd;
use pmig_relay::files::FileUser;
use pmig_sys::process;
use std::io;

/// Gives this thread and its later ones the user's rights.
pub(crate) fn become_user(user: &FileUser) -> io::Result<()> {
    process::set_thread_groups(&user.groups)?;
    process::set_thread_effective_ids(user.uid, user.gid)
}

/// Runs `work` with this effective UID. It may only be about files that the user has reached with his own rights.
pub(crate) fn as_uid<T>(uid: u32, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let (own, gid) = (unistd::geteuid().as_raw(), unistd::getegid().as_raw());
    if own == uid || !unistd::getuid().is_root() {
        return work();
    }
    let set = |uid| {
        process::set_thread_effective_ids(0, gid)?;
        match uid {
            0 => Ok(()),
            _ => process::set_thread_effective_ids(uid, gid),
        }
    };
    let result = set(uid).and_then(|()| work());
    if set(own).is_err() {
        // No request may run with other rights than the user's.
        std::process::abort();
    }
    result
}

/// See [`as_uid`].
pub(crate) fn as_root<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    as_uid(0, work)
}
