// SPDX-License-Identifier: GPL-2.0
//! Unprivileged users and what they may migrate: processes that are entirely theirs on both hosts, and that need no
//! root privileges.

use pmig_host::process_tree;
use pmig_sys::command;
use pmig_sys::credentials;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::credentials::Privileges;
use pmig_sys::id_ranges::IdRanges;
use pmig_sys::namespace;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::setns;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::io;
use std::os::fd::AsFd;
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
    /// While his rootless container is judged: the IDs that its user namespace maps.
    #[serde(skip)]
    pub container_ids: Option<IdRanges>,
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
            container_ids: None,
        })
    }

    /// Returns whether the user owns `/proc/PID`, as its effective UID does, or the process is in his user namespace.
    pub fn has(&self, pid: u32) -> bool {
        fs::metadata(procfs::path::task(pid)).is_ok_and(|status| status.uid() == self.uid)
            || self.may_trace_as_owner(pid)
    }

    /// Returns whether a process is in a user namespace of his, and so is its memory (`task_dump_owner()`).
    fn may_trace_as_owner(&self, pid: u32) -> bool {
        let ask = || {
            let pid = process_tree::first_alive(pid);
            let own = fs::File::open(procfs::path::ns(pid, "pid"))?;
            let (owner, ids) = (
                fs::metadata(procfs::path::mem(pid))?.uid(),
                IdRanges::of_process(pid)?,
            );
            // A zombie has no memory.
            let is_mapped = ids.has_user(owner) || process_tree::is_ending(pid);
            io::Result::Ok(
                namespace::belongs_to(own.as_fd(), self.uid)? && !ids.has_user(0) && is_mapped,
            )
        };
        ask().unwrap_or(false)
    }

    /// Returns whether the processes are in a user namespace of his. They have no privilege outside it.
    pub fn is_in_container(&self) -> bool {
        self.container_ids.is_some()
    }

    pub fn has_uid(&self, uid: impl Into<u32>) -> bool {
        let uid = uid.into();
        uid == self.uid
            || self
                .container_ids
                .as_ref()
                .is_some_and(|ids| ids.has_user(uid))
    }

    pub fn has_gid(&self, gid: u32) -> bool {
        self.groups.contains(&gid)
            || self
                .container_ids
                .as_ref()
                .is_some_and(|ids| ids.has_group(gid))
    }

    /// Returns the user's own rights to files.
    pub fn file_credentials(&self) -> FileCredentials {
        FileCredentials {
            uid: self.uid,
            // An invalid ID, which cannot be assumed.
            gid: self.groups.first().copied().unwrap_or(u32::MAX),
            groups: self.groups.clone(),
            privileges: Privileges::None,
            ranges: None,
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
            || self.may_trace_as_owner(pid)
    }

    /// Returns whether the user could create an object with this owner and group.
    pub fn is(&self, uid: impl Into<u32>, gid: impl Into<u32>) -> bool {
        self.has_uid(uid) && self.has_gid(gid.into())
    }

    /// Returns the permission bits of `mode` that apply to the user: 4 read, 2 write, 1 execute or search.
    pub fn rights(&self, mode: u32, uid: u32, gid: u32) -> u32 {
        // `CAP_DAC_OVERRIDE`
        if self.is_in_container() && self.is(uid, gid) {
            return 7;
        }
        let shift = match self.has_uid(uid) {
            true => 6,
            false if self.has_gid(gid) => 3,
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
            container_ids: None,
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
