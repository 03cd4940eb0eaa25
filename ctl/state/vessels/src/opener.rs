// SPDX-License-Identifier: GPL-2.0
//! The flags and credentials with which files are reopened.

use crate::syscall_list::args;
use crate::syscall_list::Argument;
use crate::syscall_list::List;
use crate::vessel::Vessel;
use nix::fcntl::ResolveFlag;
use pmig_host::error::VesselError;
use pmig_host::symlinks;
use pmig_image::file::OpenFile;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_wire::file::open;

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
pub fn access(of: &OpenFile) -> i32 {
    match (of.has(open::READ), of.has(open::WRITE)) {
        (true, true) => libc::O_RDWR,
        (false, true) => libc::O_WRONLY,
        _ => libc::O_RDONLY,
    }
}

/// Returns the flags that `F_SETFL` sets.
pub fn status_flags(of: &OpenFile) -> i32 {
    flags(of, &SETTABLE)
}

/// The identity that opens a file. A network file system may trust the user of the process and not root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opener {
    /// The fsuid and fsgid of the process.
    User { uid: u32, gid: u32 },
    /// Root.
    Root,
}

impl Opener {
    pub fn of(image: &Image) -> Self {
        match image.file_user() {
            (0, 0) => Self::Root,
            (uid, gid) => Self::User { uid, gid },
        }
    }

    /// Appends the switch to this identity. Neither system call reports failure.
    pub fn begin(self, list: &mut List) {
        if let Self::User { uid, gid } = self {
            list.attempt("become the user", libc::SYS_setfsgid, args![gid]);
            list.attempt("become the user", libc::SYS_setfsuid, args![uid]);
        }
    }

    /// Appends the switch back to root.
    pub fn end(self, list: &mut List) {
        if let Self::User { .. } = self {
            list.attempt("become root", libc::SYS_setfsuid, args![0]);
            list.attempt("become root", libc::SYS_setfsgid, args![0]);
        }
    }

    /// Returns the system call and arguments with which this identity opens a path.
    pub fn open(self, list: &mut List, path: &[u8], flags: i32) -> (libc::c_long, [Argument; 4]) {
        match self {
            Self::Root => open(list, path, flags),
            Self::User { .. } => {
                let path = list.path(path);
                (libc::SYS_openat, *args![libc::AT_FDCWD, path, flags, 0])
            }
        }
    }

    /// Returns the identity to retry with after `result`. There is no retry as root for an unprivileged user, but one as the root of his container.
    pub fn next(self, tree: &Tree, result: i64) -> Option<Self> {
        let refused = [libc::EACCES, libc::EPERM].map(|number| -i64::from(number));
        let may_be_root = tree.guest.is_none() || tree.container_user().is_some();
        (self != Self::Root && may_be_root && refused.contains(&result)).then_some(Self::Root)
    }
}

/// Returns the flags that only `open` sets.
pub fn open_flags(of: &OpenFile) -> i32 {
    flags(of, &AT_OPEN)
}

/// Returns the supplementary groups of the leader.
pub fn groups(image: &Image) -> Option<&[u32]> {
    Some(&image.threads.first()?.credentials.as_ref()?.groups)
}

/// Gives a vessel the supplementary groups of the process, for permission checks.
pub fn set_supplementary_groups(vessel: &Vessel, image: &Image) -> Result<(), VesselError> {
    let Some(groups) = groups(image) else {
        return Ok(());
    };
    let mut list = List::new();
    set_groups(&mut list, groups);
    vessel.run(&list)?;
    Ok(())
}

/// The flags that `openat2` accepts with `O_PATH` (`O_PATH_FLAGS`, include/linux/fcntl.h).
const O_PATH_FLAGS: i32 = libc::O_PATH | libc::O_DIRECTORY | libc::O_NOFOLLOW | libc::O_CLOEXEC;

/// Returns the system call and arguments with which root opens a path.
pub(crate) fn open(list: &mut List, path: &[u8], flags: i32) -> (libc::c_long, [Argument; 4]) {
    let is_followed = flags & libc::O_NOFOLLOW == 0;
    // If resolving fails, the system call fails too.
    let place = symlinks::resolve(path, is_followed);
    open_at(
        list,
        libc::AT_FDCWD.into(),
        place.as_deref().unwrap_or(path),
        flags,
    )
}

/// Returns the system call and arguments that open a path without any symlink.
pub fn open_at(
    list: &mut List,
    directory: Argument,
    path: &[u8],
    flags: i32,
) -> (libc::c_long, [Argument; 4]) {
    let known = match flags & libc::O_PATH {
        0 => flags,
        _ => flags & O_PATH_FLAGS,
    };
    let place = list.path(path);
    let resolve = ResolveFlag::RESOLVE_NO_SYMLINKS.bits();
    let how = [u64::from(known as u32), 0, resolve];
    let data = list.words(&how);
    let arguments = args![directory, place, data, size_of_val(&how)];
    (libc::SYS_openat2, *arguments)
}

/// Appends `setgroups`.
pub fn set_groups(list: &mut List, groups: &[u32]) {
    let bytes: Vec<u8> = groups
        .iter()
        .flat_map(|group| group.to_le_bytes())
        .collect();
    let place = list.data(&bytes);
    list.call(
        "set the supplementary groups",
        libc::SYS_setgroups,
        args![groups.len(), place],
    );
}

const CAPABILITY_VERSION_3: u32 = 0x2008_0522;

/// Appends `capset`.
pub fn set_capabilities(list: &mut List, effective: u64, permitted: u64, inheritable: u64) {
    let header: Vec<u8> = [CAPABILITY_VERSION_3, 0]
        .iter()
        .flat_map(|word| word.to_le_bytes())
        .collect();
    let header = list.data(&header);
    let half = |shift: u32| {
        [effective, permitted, inheritable]
            .map(|set| (set >> shift) as u32)
            .into_iter()
    };
    let data: Vec<u8> = half(0).chain(half(32)).flat_map(u32::to_le_bytes).collect();
    let data = list.data(&data);
    list.call(
        "set the capabilities",
        libc::SYS_capset,
        args![header, data],
    );
}
