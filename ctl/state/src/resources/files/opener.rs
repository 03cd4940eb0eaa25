// SPDX-License-Identifier: GPL-2.0
//! The flags and credentials with which files are reopened.

use crate::authz::user::User;
use crate::image::file::OpenFile;
use crate::image::process::Image;
use crate::image::tree::Tree;
use crate::resources::files::symlinks;
use crate::resources::threads::credentials;
use crate::restorer::error::VesselError;
use crate::restorer::syscall_list::args;
use crate::restorer::syscall_list::Argument;
use crate::restorer::syscall_list::List;
use crate::restorer::vessel::Vessel;
use pmig_sys::credentials::CredentialsGuard;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::credentials::Privileges;
use pmig_wire::file::open;
use std::io;

/// Status flags that `fcntl(F_SETFL)` sets.
const SETTABLE: [(u32, i32); 4] = [
    (open::APPEND, libc::O_APPEND),
    (open::NONBLOCK, libc::O_NONBLOCK),
    (open::DIRECT, libc::O_DIRECT),
    (open::NOATIME, libc::O_NOATIME),
];
/// Flags that only `open` sets.
const AT_OPEN: [(u32, i32); 5] = [
    (open::SYNC, libc::O_SYNC),
    (open::DSYNC, libc::O_DSYNC),
    (open::DIRECTORY, libc::O_DIRECTORY),
    (open::NOFOLLOW, libc::O_NOFOLLOW),
    (open::PATH, libc::O_PATH),
];

fn flags(of: &OpenFile, table: &[(u32, i32)]) -> i32 {
    table
        .iter()
        .filter(|(bit, _)| of.has(*bit))
        .fold(0, |sum, (_, flag)| sum | flag)
}

/// Returns the access mode.
pub(crate) fn access(of: &OpenFile) -> i32 {
    match (of.has(open::READ), of.has(open::WRITE)) {
        (true, true) => libc::O_RDWR,
        (false, true) => libc::O_WRONLY,
        _ => libc::O_RDONLY,
    }
}

/// Returns the flags that `F_SETFL` sets.
pub(crate) fn status_flags(of: &OpenFile) -> i32 {
    flags(of, &SETTABLE)
}

/// The identity that opens a file. A network file system may trust the user of the process and not root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Opener {
    /// The fsuid and fsgid of the process.
    User { uid: u32, gid: u32 },
    /// Root.
    Root,
}

impl Opener {
    pub(crate) fn of(image: &Image) -> Self {
        match image.file_user() {
            (0, 0) => Self::Root,
            (uid, gid) => Self::User { uid, gid },
        }
    }

    /// Appends the switch to this identity. Neither system call reports failure.
    pub(crate) fn begin(self, list: &mut List) {
        if let Self::User { uid, gid } = self {
            list.attempt("become the user", libc::SYS_setfsgid, args![gid]);
            list.attempt("become the user", libc::SYS_setfsuid, args![uid]);
        }
    }

    /// Appends the switch back to root.
    pub(crate) fn end(self, list: &mut List) {
        if let Self::User { .. } = self {
            list.attempt("become root", libc::SYS_setfsuid, args![0]);
            list.attempt("become root", libc::SYS_setfsgid, args![0]);
        }
    }

    /// Returns the system call and arguments with which this identity opens a path.
    pub(crate) fn open(
        self,
        list: &mut List,
        path: &[u8],
        flags: i32,
    ) -> (libc::c_long, [Argument; 4]) {
        match self {
            Self::Root => symlinks::open(list, path, flags),
            Self::User { .. } => {
                let path = list.path(path);
                (libc::SYS_openat, *args![libc::AT_FDCWD, path, flags, 0])
            }
        }
    }

    /// Returns the identity to retry with after `result`. There is no retry as root for an unprivileged user.
    pub(crate) fn next(self, tree: &Tree, result: i64) -> Option<Self> {
        let refused = [libc::EACCES, libc::EPERM].map(|number| -i64::from(number));
        (self != Self::Root && tree.guest.is_none() && refused.contains(&result))
            .then_some(Self::Root)
    }
}

impl Tree {
    /// Returns the credentials of the first process that is not root's, with root's privileges.
    pub fn file_credentials(&self) -> Option<FileCredentials> {
        let all = self
            .processes
            .iter()
            .filter(|_| self.user_namespace.is_none());
        let mut all = all.filter_map(|image| image.threads.first()?.credentials.as_ref());
        let own = all.find(|own| own.credentials.fsuid.get() != 0)?;
        Some(FileCredentials {
            uid: own.credentials.fsuid.get(),
            gid: own.credentials.fsgid.get(),
            groups: own.groups.clone(),
            privileges: Privileges::All,
        })
    }

    /// Has the calling thread inspect files with those.
    pub fn assume_user(&self) -> io::Result<CredentialsGuard> {
        pmig_sys::credentials::assume(self.file_credentials().as_ref())
    }

    /// Returns the credentials with which files are changed: for an unprivileged user only his own.
    pub(crate) fn writer_credentials(&self) -> Option<FileCredentials> {
        let guest = self.guest.as_ref().map(User::file_credentials);
        guest.or_else(|| self.file_credentials())
    }

    /// Has the calling thread fill files, within the disk quota of an unprivileged user.
    pub(crate) fn assume_filler(&self) -> io::Result<CredentialsGuard> {
        let guest = self
            .guest
            .as_ref()
            .map(|user| user.file_credentials().with(Privileges::WithinQuota));
        pmig_sys::credentials::assume(guest.or_else(|| self.file_credentials()).as_ref())
    }
}

/// Runs file operations in the agent, with [`Tree::writer_credentials`].
pub(crate) fn act<T>(tree: &Tree, work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    pmig_sys::credentials::act(tree.writer_credentials().as_ref(), work)
}

/// Returns the flags that only `open` sets.
pub(crate) fn open_flags(of: &OpenFile) -> i32 {
    flags(of, &AT_OPEN)
}

/// Gives a vessel the supplementary groups of the process, for permission checks.
pub(crate) fn set_supplementary_groups(vessel: &Vessel, image: &Image) -> Result<(), VesselError> {
    let leader = image
        .threads
        .first()
        .and_then(|one| one.credentials.as_ref());
    let Some(own) = leader else {
        return Ok(());
    };
    let mut list = List::new();
    credentials::set_groups(&mut list, &own.groups);
    vessel.run(&list)?;
    Ok(())
}
