// SPDX-License-Identifier: GPL-2.0
//! A service's files and directories in `/var/log`. They are not replicated: each host has its own.

use nix::errno::Errno;
use nix::unistd::Group;
use nix::unistd::User;
use serde::Deserialize;
use serde::Serialize;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// Where logs are.
pub const LOGS: &str = "/var/log";

/// A log file or a directory, as another host would create it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    /// Relative to [`LOGS`].
    pub path: PathBuf,
    /// Whether it is a regular file.
    pub is_file: bool,
    /// Whether it is only a directory on the way to the service's logs.
    pub is_parent: bool,
    /// Whether the service has it open for writing. Its restore then creates or copies it.
    pub is_open: bool,
    /// The name of its owner, or else the UID. Hosts number their accounts differently.
    pub user: String,
    /// The name of its group, or else the GID.
    pub group: String,
    /// Its mode bits.
    pub mode: u32,
}

/// Some NSS modules report a missing entry as an error; see getpwnam_r(3).
fn entry<T>(result: nix::Result<Option<T>>) -> io::Result<Option<T>> {
    match result {
        Err(Errno::ENOENT | Errno::ESRCH) => Ok(None),
        result => Ok(result?),
    }
}

impl Log {
    /// Describes the inode at the relative `path`.
    pub fn new(path: &Path, status: &Metadata) -> io::Result<Self> {
        let (uid, gid) = (status.uid(), status.gid());
        Ok(Self {
            path: path.into(),
            is_file: !status.is_dir(),
            is_parent: false,
            is_open: false,
            user: entry(User::from_uid(uid.into()))?.map_or(uid.to_string(), |user| user.name),
            group: entry(Group::from_gid(gid.into()))?.map_or(gid.to_string(), |group| group.name),
            mode: status.mode() & 0o7777,
        })
    }

    /// Returns its UID and GID on this host, as far as that has the accounts.
    pub fn ids(&self) -> io::Result<(Option<u32>, Option<u32>)> {
        let uid = entry(User::from_name(&self.user))?.map(|user| user.uid.into());
        let gid = entry(Group::from_name(&self.group))?.map(|group| group.gid.into());
        Ok((
            uid.or(self.user.parse().ok()),
            gid.or(self.group.parse().ok()),
        ))
    }
}
