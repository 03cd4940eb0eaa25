// SPDX-License-Identifier: GPL-2.0
//! Unprivileged users and what they may migrate: processes that are entirely theirs on both hosts, and that need no
//! root privileges.

use pmig_sys::command;
use pmig_sys::credentials;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::credentials::Privileges;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::setns;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

/// A user of a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The login name.
    pub name: String,
    /// UID.
    pub uid: u32,
    /// All GIDs of the user, the primary group first.
    pub groups: Vec<u32>,
}

impl User {
    /// Looks up a user by UID.
    pub fn with_uid(uid: u32) -> io::Result<Self> {
        // The sign keeps id(1) from treating it as a name.
        let uid = format!("+{uid}");
        Self::named(command::run(&["id", "-un", "--", &uid])?.trim())
    }

    /// Looks up a user by name.
    pub fn named(name: &str) -> io::Result<Self> {
        let ask = |what: &str| command::run(&["id", what, "--", name]);
        let invalid = |_| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "cannot parse the output of id(1)",
            )
        };
        // id(1) would also accept a UID as the name.
        if ask("-un")?.trim() != name {
            return Err(io::ErrorKind::NotFound.into());
        }
        let groups = ask("-G")?;
        let groups = groups.split_ascii_whitespace().map(str::parse);
        Ok(Self {
            name: name.to_owned(),
            uid: ask("-u")?.trim().parse().map_err(invalid)?,
            groups: groups.collect::<Result<_, _>>().map_err(invalid)?,
        })
    }

    /// Returns whether the user owns `/proc/PID`, as its effective UID does.
    pub fn has(&self, pid: u32) -> bool {
        fs::metadata(procfs::path::task(pid)).is_ok_and(|status| status.uid() == self.uid)
    }

    /// Returns the user's own rights to files.
    pub fn file_credentials(&self) -> FileCredentials {
        FileCredentials {
            uid: self.uid,
            // An invalid ID, which cannot be assumed.
            gid: self.groups.first().copied().unwrap_or(u32::MAX),
            groups: self.groups.clone(),
            privileges: Privileges::None,
        }
    }

    /// Runs `work` with those.
    pub fn act<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        let _guard = credentials::assume(Some(&self.file_credentials()))?;
        work()
    }

    /// Like [`Self::act`], with the user's effective IDs and so without any capability: disk quotas apply.
    pub fn impersonate<T: Send>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        setns::aside(|| {
            process::set_thread_groups(&self.groups)?;
            process::set_thread_effective_ids(
                self.uid,
                *self.groups.first().ok_or(io::ErrorKind::InvalidData)?,
            )?;
            work()
        })
    }

    /// Returns whether the user may see the memory of a process: it is his, and dumpable (`task_dump_owner()`).
    pub fn may_dump(&self, pid: u32) -> bool {
        fs::metadata(procfs::path::mem(pid)).is_ok_and(|status| status.uid() == self.uid)
    }

    /// Returns whether the user could create an object with this owner and group.
    pub(crate) fn is(&self, uid: impl Into<u32>, gid: impl Into<u32>) -> bool {
        uid.into() == self.uid && self.groups.contains(&gid.into())
    }

    /// Returns the permission bits of `mode` that apply to the user: 4 read, 2 write, 1 execute or search.
    pub(super) fn rights(&self, mode: u32, uid: u32, gid: u32) -> u32 {
        let shift = match uid == self.uid {
            true => 6,
            false if self.groups.contains(&gid) => 3,
            false => 0,
        };
        mode >> shift & 7
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user() -> User {
        User {
            name: "alice".to_owned(),
            uid: 1500,
            groups: vec![1500, 2000],
        }
    }

    #[test]
    fn the_first_matching_permission_class_applies() {
        let user = user();
        assert_eq!(user.rights(0o641, 1500, 2000), 6);
        assert_eq!(user.rights(0o641, 0, 2000), 4);
        assert_eq!(user.rights(0o641, 0, 0), 1);
    }

    #[test]
    fn users_are_known_by_name_only() {
        let root = User::named("root").expect("root");
        assert_eq!(
            (root.uid, User::with_uid(0).expect("root")),
            (0, root.clone())
        );
        for invalid in ["0", "+0", "--help", "", "no such user"] {
            assert!(User::named(invalid).is_err(), "{invalid}");
        }
    }
}
