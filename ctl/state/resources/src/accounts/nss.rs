// SPDX-License-Identifier: GPL-2.0
//! Looks up this host's users and groups.

use crate::accounts::table::Database;
use nix::errno::Errno;
use nix::unistd::Group;
use nix::unistd::User;
use pmig_image::accounts::Id;
use pmig_runtime::systemd::dynamic_user;
use std::io;

pub(super) fn name_of(id: Id) -> io::Result<Option<String>> {
    let name = match id {
        Id::User(uid) => entry(User::from_uid(uid.into()))?.map(|user| user.name),
        Id::Group(gid) => entry(Group::from_gid(gid.into()))?.map(|group| group.name),
    };
    name.map_or_else(|| dynamic_user::name_of(id.number()), |name| Ok(Some(name)))
}

/// All sources of nsswitch.conf(5).
pub(super) struct Nss;

impl Database for Nss {
    fn name_of(&self, id: Id) -> io::Result<Option<String>> {
        name_of(id)
    }

    fn id_of(&self, name: &str, like: Id) -> io::Result<Option<Id>> {
        Ok(match like {
            Id::User(_) => entry(User::from_name(name))?.map(|user| Id::User(user.uid.into())),
            Id::Group(_) => entry(Group::from_name(name))?.map(|group| Id::Group(group.gid.into())),
        })
    }
}

pub(crate) fn entry<T>(result: nix::Result<Option<T>>) -> io::Result<Option<T>> {
    match result {
        // Some modules report a missing entry this way; see getpwnam_r(3).
        Err(Errno::ENOENT | Errno::ESRCH) => Ok(None),
        result => Ok(result?),
    }
}
