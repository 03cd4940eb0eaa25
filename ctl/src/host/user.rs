// SPDX-License-Identifier: GPL-2.0
//! Users who are not root, and what they may have moved: processes that are entirely theirs on both hosts, and that need nothing which only
//! root gives.

use super::privileges;
use super::tool;
use super::view;
use super::Found;
use crate::image::Tree;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::proto::ObstacleReport;
use crate::sys::process;
use nix::unistd;
use pmig_core::obstacle::selection;
use pmig_wire::copy::Access;
use pmig_wire::file::open;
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
    /// All groups that he is in, his own first.
    pub groups: Vec<u32>,
}

impl User {
    /// The user with this UID.
    pub fn with_uid(uid: u32) -> io::Result<Self> {
        // With the sign it is never taken for a name.
        let uid = format!("+{uid}");
        Self::named(tool::run(&["id", "-un", "--", &uid])?.trim())
    }

    /// The user with this name.
    pub fn named(name: &str) -> io::Result<Self> {
        let ask = |what: &str| tool::run(&["id", what, "--", name]);
        let odd = |_| io::Error::new(io::ErrorKind::InvalidData, "id(1) prints no numbers");
        // A number would be a name as well.
        if ask("-un")?.trim() != name {
            return Err(io::ErrorKind::NotFound.into());
        }
        let groups = ask("-G")?;
        let groups = groups.split_ascii_whitespace().map(str::parse);
        Ok(Self {
            name: name.to_owned(),
            uid: ask("-u")?.trim().parse().map_err(odd)?,
            groups: groups.collect::<Result<_, _>>().map_err(odd)?,
        })
    }

    /// Whether a process is his, as far as a look at it from outside says: the kernel gives what was told to dump no core to root.
    pub fn has(&self, pid: u32) -> bool {
        fs::metadata(format!("/proc/{pid}")).is_ok_and(|status| status.uid() == self.uid)
    }

    /// Does something in a thread that is this user for file systems.
    pub fn act<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        view::aside(|| {
            process::set_thread_groups(&self.groups)?;
            let group = self.groups.first().ok_or(io::ErrorKind::InvalidData)?;
            unistd::setfsgid((*group).into());
            unistd::setfsuid(self.uid.into());
            // It only ever says who the thread was before.
            if unistd::setfsuid(self.uid.into()).as_raw() != self.uid {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            work()
        })
    }

    /// Whether he could make something that has this owner and this group.
    pub(super) fn is(&self, uid: impl Into<u32>, gid: impl Into<u32>) -> bool {
        uid.into() == self.uid && self.groups.contains(&gid.into())
    }

    /// What stands against moving these processes of this host for him.
    pub fn judge(&self, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        let tree = tree_of(records)?;
        let files = tree.access.iter().filter(|one| !self.may_open(&tree, one));
        let files = files.filter_map(|one| Some(tree.file(one.file.get())?.display()));
        let lacks = privileges::beyond(self, &tree).into_iter().chain(files);
        let found = lacks.map(|object| Found::new(&selection::NOT_OWN, object).report());
        Ok(found.collect())
    }

    /// What the mode of a file lets him do: 4 to read, 2 to write, 1 to execute or search.
    fn rights(&self, mode: u32, uid: u32, gid: u32) -> u32 {
        let shift = match uid == self.uid {
            true => 6,
            false if self.groups.contains(&gid) => 3,
            false => 0,
        };
        mode >> shift & 7
    }

    /// Whether he could have opened a file himself, and not only somebody who left it to him.
    fn may_open(&self, tree: &Tree, one: &Access) -> bool {
        let Some(of) = tree.file(one.file.get()) else {
            return false;
        };
        let rights = self.rights(one.mode.get(), one.uid.get(), one.gid.get());
        // A program that runs, or a directory that somebody is in, need not be readable.
        (!of.has(open::WRITE) || rights & 2 != 0) && (!of.has(open::READ) || rights & 5 != 0)
    }
}

/// The processes that somebody has described.
pub fn tree_of(records: &[u8]) -> Result<Tree, Failure> {
    let tree = Tree::from_records(records);
    tree.map_err(|error| Failure::new(FailureCode::ProtocolError, error.to_string()))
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
    fn rights_are_those_of_the_first_that_fits() {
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
        for odd in ["0", "+0", "--help", "", "no such user"] {
            assert!(User::named(odd).is_err(), "{odd}");
        }
    }
}
