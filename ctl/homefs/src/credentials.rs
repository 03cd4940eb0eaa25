// SPDX-License-Identifier: GPL-2.0
//! The credentials of the threads of both ends. The real UID stays 0, so a logout does not end them.

use nix::unistd;
use pmig_relay::files::FileUser;
use pmig_sys::credentials::effective_capabilities;
use pmig_sys::credentials::set_effective_capabilities;
use pmig_sys::process;
use serde::Deserialize;
use serde::Serialize;
use std::io;

pub(crate) const ALL_CAPABILITIES: u64 = u64::MAX;

/// What the kernel checks an access against.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credentials {
    pub(crate) user: FileUser,
    /// The effective set.
    pub(crate) capabilities: u64,
}

impl From<FileUser> for Credentials {
    fn from(user: FileUser) -> Self {
        let capabilities = if user.uid == 0 { ALL_CAPABILITIES } else { 0 };
        Self { user, capabilities }
    }
}

impl Credentials {
    pub(crate) fn current() -> io::Result<Self> {
        let user = FileUser {
            uid: unistd::geteuid().as_raw(),
            gid: unistd::getegid().as_raw(),
            groups: unistd::getgroups()?.into_iter().map(u32::from).collect(),
        };
        Ok(Self {
            user,
            capabilities: effective_capabilities()?,
        })
    }

    /// Gives them to this thread and its later ones.
    pub(crate) fn assume(&self) -> io::Result<()> {
        set_effective_capabilities(ALL_CAPABILITIES)?;
        process::set_thread_groups(&self.user.groups)?;
        process::set_thread_effective_ids(self.user.uid, self.user.gid)?;
        set_effective_capabilities(self.capabilities)
    }
}

/// Gives this thread and its later ones the user's rights.
pub(crate) fn become_user(user: &FileUser) -> io::Result<()> {
    Credentials::from(user.clone()).assume()
}

fn switch<T>(change: impl FnOnce(&mut Credentials), work: impl FnOnce() -> T) -> io::Result<T> {
    let before = Credentials::current()?;
    let mut wanted = before.clone();
    change(&mut wanted);
    wanted.capabilities &= process::own_capabilities().1;
    if wanted == before || !unistd::getuid().is_root() {
        return Ok(work());
    }
    let result = wanted.assume().map(|()| work());
    if before.assume().is_err() {
        // No request may run with the rights of another.
        std::process::abort();
    }
    result
}

/// Runs `work` with these credentials, or without any as the thread is. Threads that it spawns keep them.
pub(crate) fn with<T>(
    credentials: Option<&Credentials>,
    work: impl FnOnce() -> T,
) -> io::Result<T> {
    match credentials {
        Some(credentials) => switch(|own| own.clone_from(credentials), work),
        None => Ok(work()),
    }
}

/// Runs `work` with this effective UID. It may only be about files that the user has reached with his own rights.
pub(crate) fn as_uid<T>(uid: u32, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    switch(
        |own| {
            *own = FileUser {
                uid,
                ..own.user.clone()
            }
            .into()
        },
        work,
    )?
}

/// See [`as_uid`].
pub(crate) fn as_root<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    as_uid(0, work)
}
