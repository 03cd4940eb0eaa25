// SPDX-License-Identifier: GPL-2.0
//! How files are opened again, and with whose rights.

use super::links;
use super::list::args;
use super::list::Argument;
use super::list::List;
use super::vessel::Vessel;
use super::VesselError;
use crate::image::Image;
use crate::image::OpenFile;
use crate::image::Tree;
use pmig_wire::file::open;
use std::io;

/// Flags of a description that `fcntl(F_SETFL)` sets.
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

/// The access mode.
pub(super) fn access(of: &OpenFile) -> i32 {
    match (of.has(open::READ), of.has(open::WRITE)) {
        (true, true) => libc::O_RDWR,
        (false, true) => libc::O_WRONLY,
        _ => libc::O_RDONLY,
    }
}

/// The flags that `F_SETFL` sets.
pub(super) fn status_flags(of: &OpenFile) -> i32 {
    flags(of, &SETTABLE)
}

/// Whose rights are used to open a file. A network file system may trust the user of the process and not root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Opener {
    /// The user that the process is for file systems.
    User { uid: u32, gid: u32 },
    /// Root.
    Root,
}

impl Opener {
    pub(super) fn of(image: &Image) -> Self {
        match image.file_user() {
            (0, 0) => Self::Root,
            (uid, gid) => Self::User { uid, gid },
        }
    }

    /// Adds taking the identity on. The two calls have no way to fail.
    pub(super) fn begin(self, list: &mut List) {
        if let Self::User { uid, gid } = self {
            list.attempt("become the user", libc::SYS_setfsgid, args![gid]);
            list.attempt("become the user", libc::SYS_setfsuid, args![uid]);
        }
    }

    /// Adds putting the identity down.
    pub(super) fn end(self, list: &mut List) {
        if let Self::User { .. } = self {
            list.attempt("become root", libc::SYS_setfsuid, args![0]);
            list.attempt("become root", libc::SYS_setfsgid, args![0]);
        }
    }

    /// The call by which this one opens a path, and its arguments.
    pub(super) fn open(
        self,
        list: &mut List,
        path: &[u8],
        flags: i32,
    ) -> (libc::c_long, [Argument; 4]) {
        match self {
            Self::Root => links::open(list, path, flags),
            Self::User { .. } => {
                let path = list.path(path);
                (libc::SYS_openat, *args![libc::AT_FDCWD, path, flags, 0])
            }
        }
    }

    /// Who tries next if this one was refused with `result`. Nobody does for a guest.
    pub(super) fn next(self, tree: &Tree, result: i64) -> Option<Self> {
        let refused = [libc::EACCES, libc::EPERM].map(|number| -i64::from(number));
        (self != Self::Root && tree.guest.is_none() && refused.contains(&result))
            .then_some(Self::Root)
    }
}

/// Lets the agent do something to files: as the guest if the processes are of one, else as root.
pub(super) fn act<T: Send>(
    tree: &Tree,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    match &tree.guest {
        Some(user) => user.act(work),
        None => work(),
    }
}

/// The flags that only `open` sets.
pub(super) fn open_flags(of: &OpenFile) -> i32 {
    flags(of, &AT_OPEN)
}

/// Gives a vessel the groups of the process, which decide what its user may open.
pub(super) fn take_groups(vessel: &Vessel, image: &Image) -> Result<(), VesselError> {
    let leader = image
        .threads
        .first()
        .and_then(|one| one.credentials.as_ref());
    let Some(own) = leader else {
        return Ok(());
    };
    let mut list = List::new();
    super::credentials::set_groups(&mut list, &own.groups);
    vessel.run(&list)?;
    Ok(())
}
