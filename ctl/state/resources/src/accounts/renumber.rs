// SPDX-License-Identifier: GPL-2.0
//! Gives a service the destination's numbers for its accounts.
//!
//! The source translates what it sends, and keeps its own image as it is. The names travel with the new numbers, so the
//! destination's [check](super::check) verifies the result, and refuses what has not been translated.

use crate::accounts::nss::Nss;
use crate::accounts::table::Database;
use crate::accounts::table::Table;
use pmig_host::paths::path_of;
use pmig_host::unit_name;
use pmig_image::accounts::Id;
use pmig_image::data;
use pmig_image::file_rules::Ownership;
use pmig_image::file_rules::Rule;
use pmig_image::homefs::KINDS;
use pmig_image::tree::Tree;
use pmig_relay::spec::Endpoint;
use pmig_runtime::systemd::manager;
use pmig_runtime::systemd::manager::Properties;
use pmig_sys::credentials::SETGID;
use pmig_sys::credentials::SETUID;
use pmig_sys::id_map::IdMap;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::procfs::path::SELF;
use pmig_wire::cred::Credentials;
use std::io;
use zerocopy::little_endian::U32;

const ON_NETWORK: &str = "its files on a network file system keep their numbers";

/// Compares this host's local accounts with the [encoded](super::table::encode) ones of a peer.
pub fn towards(accounts: &[u8]) -> io::Result<IdMap> {
    between(&Table::read()?, &Table::decode(accounts)?, &Nss)
}

/// `all` has this host's accounts of name services too.
fn between(here: &Table, there: &Table, all: &impl Database) -> io::Result<IdMap> {
    let mut map = IdMap::default();
    let counterpart = |id: Id| Some(there.0[there.index(here.name(id)?, id)?].1);
    for id in here.0.iter().chain(&there.0).map(|(_, id)| *id) {
        // Two accounts must not become one, nor any become root.
        let is_exclusive = |other: &Id| {
            let mut rivals = here.0.iter().filter(|(_, rival)| *rival != id);
            other.number() != 0 && !rivals.any(|(_, rival)| counterpart(*rival) == Some(*other))
        };
        let number = match counterpart(id) {
            _ if id.number() == 0 => continue,
            Some(other) if other == id => continue,
            Some(other) => Some(other).filter(is_exclusive).map(Id::number),
            None if there.name(id).is_none() => continue,
            None if here.0.iter().any(|(_, own)| counterpart(*own) == Some(id)) => None,
            // A number without an account stays, so that it has its own again at home.
            None => match all.name_of(id)? {
                Some(name) if there.name(id) != Some(&name) => None,
                _ => continue,
            },
        };
        match id {
            Id::User(uid) => map.users.insert(uid, number),
            Id::Group(gid) => map.groups.insert(gid, number),
        };
    }
    Ok(map)
}

/// Returns whether a thread can switch to an ID that it may have stored.
fn can_switch(cred: &Credentials) -> bool {
    cred.permitted.get() & (SETUID | SETGID) != 0
        || [cred.euid, cred.suid, cred.fsuid] != [cred.uid; 3]
        || [cred.egid, cred.sgid, cred.fsgid] != [cred.gid; 3]
}

/// Returns why the numbers of `tree` cannot change, if so.
pub fn hindrance(tree: &Tree) -> Option<&'static str> {
    let threads = tree.processes.iter().flat_map(|image| &image.threads);
    let mut credentials = threads.filter_map(|thread| thread.credentials.as_ref());
    let Some(workload) = data::workload(tree).filter(|_| tree.container.is_none()) else {
        return Some("only a service gets the destination's numbers");
    };
    let namespace = tree.user_namespace.iter();
    let mut ranges = namespace.flat_map(|own| own.users.iter().chain(&own.groups));
    if credentials.any(|thread| can_switch(&thread.credentials)) {
        Some("it can switch to a number that it has stored")
    } else if ranges.any(|range| range.count.get() != 1 || range.inside != range.outside) {
        Some("its user namespace maps other numbers than those of PrivateUsers=yes")
    } else if !workload.remote_mounts.is_empty() {
        Some(ON_NETWORK)
    } else {
        None
    }
}

/// Like [`hindrance`], for what this host's systemd and mounts say of the service.
pub fn hindrance_on_host(tree: &Tree, map: &IdMap) -> io::Result<Option<&'static str>> {
    let Some(workload) = data::workload(tree) else {
        return Ok(None);
    };
    let (user, _) = unit_name::split(&workload.name);
    if user.is_some_and(|uid| map.users.contains_key(&uid)) {
        return Ok(Some("it knows its user's systemd by that number"));
    }
    let is_left = |mount: &MountInfo| {
        (KINDS.contains(&mount.kind.as_str()) || mount.kind.starts_with("fuse"))
            && workload
                .left
                .iter()
                .any(|left| path_of(&mount.point).starts_with(left))
    };
    if !workload.left.is_empty() && mountinfo::of(SELF)?.iter().any(is_left) {
        return Ok(Some(ON_NETWORK));
    }
    let triggers = workload
        .triggers
        .iter()
        .map(|trigger| trigger.name.as_str());
    let units = Vec::from_iter(workload.unit.as_deref().into_iter().chain(triggers));
    let all = manager::properties_of_each(
        &units,
        "User,SocketUser,Group,SocketGroup,SupplementaryGroups",
    )?;
    let has_number = all.iter().any(|unit| names_by_number(unit, map));
    Ok(has_number.then_some("its unit names the account by its number"))
}

fn names_by_number(unit: &Properties, map: &IdMap) -> bool {
    unit.iter().any(|(key, value)| {
        let ids = if key.ends_with("User") {
            &map.users
        } else {
            &map.groups
        };
        let mut numbers = value
            .split_whitespace()
            .filter_map(|word| word.parse().ok());
        numbers.any(|number: u32| ids.contains_key(&number))
    })
}

/// Translates every UID and GID in `tree`.
pub fn apply(tree: &mut Tree, map: &IdMap) {
    let user = |uid: &mut U32| uid.set(map.user(uid.get()));
    let group = |gid: &mut U32| gid.set(map.group(gid.get()));
    let both = |uid: &mut U32, gid: &mut U32| (user(uid), group(gid));
    let plain = |uid: &mut u32, gid: &mut u32| (*uid, *gid) = (map.user(*uid), map.group(*gid));
    macro_rules! owners {
        ($($all:expr),+ $(,)?) => {$(for owned in $all {
            both(&mut owned.uid, &mut owned.gid);
        })+};
    }

    let threads = tree
        .processes
        .iter_mut()
        .flat_map(|image| &mut image.threads);
    for thread in threads.filter_map(|thread| thread.credentials.as_mut()) {
        let cred = &mut thread.credentials;
        both(&mut cred.uid, &mut cred.gid);
        both(&mut cred.euid, &mut cred.egid);
        both(&mut cred.suid, &mut cred.sgid);
        both(&mut cred.fsuid, &mut cred.fsgid);
        thread
            .groups
            .iter_mut()
            .for_each(|gid| *gid = map.group(*gid));
        thread.groups.sort_unstable();
    }
    if let Some(namespace) = &mut tree.user_namespace {
        for range in &mut namespace.users {
            user(&mut range.inside);
            user(&mut range.outside);
        }
        for range in &mut namespace.groups {
            group(&mut range.inside);
            group(&mut range.outside);
        }
    }
    let nested = tree.spaces.iter_mut().flat_map(|space| &mut space.nodes);
    owners!(
        &mut tree.zombies,
        &mut tree.contents,
        &mut tree.access,
        &mut tree.terminals,
        tree.ways.iter_mut().map(|way| &mut way.directory),
        tree.copied.nodes.iter_mut().map(|entry| &mut entry.node),
        tree.nodes
            .iter_mut()
            .chain(nested)
            .map(|entry| &mut entry.node),
        tree.mqueues.iter_mut().map(|entry| &mut entry.queue),
        tree.unix_sockets
            .iter_mut()
            .filter_map(|end| end.file.as_mut()),
        tree.unix_messages
            .iter_mut()
            .map(|queued| &mut queued.message),
    );
    for end in &mut tree.unix_sockets {
        both(&mut end.socket.peer_uid, &mut end.socket.peer_gid);
    }
    let segments = tree
        .sysv
        .segments
        .iter_mut()
        .map(|segment| &mut segment.ipc);
    let sets = tree.sysv.sets.iter_mut().map(|all| &mut all.set.ipc);
    let queues = tree.sysv.queues.iter_mut().map(|queue| &mut queue.ipc);
    for ipc in segments.chain(sets).chain(queues) {
        both(&mut ipc.uid, &mut ipc.gid);
        both(&mut ipc.creator_uid, &mut ipc.creator_gid);
    }
    for owner in &mut tree.owners {
        user(&mut owner.uid);
        user(&mut owner.euid);
    }
    for login in &mut tree.memberships.logins {
        user(&mut login.uid);
    }
    for cgroup in &mut tree.groups {
        plain(&mut cgroup.owner.0, &mut cgroup.owner.1);
    }
    for attribute in &mut tree.attributes {
        map.xattr(
            &attribute.name,
            attribute.value.as_deref_mut().unwrap_or_default(),
        );
    }
    for xattr in &mut tree.mount_xattrs {
        map.xattr(xattr.name.as_bytes(), &mut xattr.value);
    }
    for (spec, _) in tree
        .ties
        .image
        .iter_mut()
        .flat_map(|image| &mut image.state.channels)
    {
        if let Endpoint::Unix {
            peer_ids: [uid, gid],
            ..
        } = &mut spec.endpoint
        {
            plain(uid, gid);
        }
    }

    let rules = &mut tree.file_rules;
    let mut ownerships = Vec::from_iter(rules.runtime.iter_mut().map(|file| &mut file.ownership));
    for rule in rules.by_file.values_mut() {
        if let Rule::Log { file, directories } = rule {
            ownerships.extend(directories.iter_mut().chain([file]));
        }
    }
    for Ownership { uid, gid, .. } in ownerships {
        plain(uid, gid);
    }
    if let Some(mut workload) = data::workload(tree).cloned() {
        for ancestor in workload
            .items
            .iter_mut()
            .flat_map(|item| &mut item.ancestors)
        {
            plain(&mut ancestor.uid, &mut ancestor.gid);
        }
        tree.workload = Some(workload);
    }

    let names = &mut tree.accounts;
    let there = |id: Id| match id {
        Id::User(uid) => Id::User(map.user(uid)),
        Id::Group(gid) => Id::Group(map.group(gid)),
    };
    let (moved, kept): (Vec<_>, Vec<_>) = std::mem::take(names)
        .into_iter()
        .partition(|(id, _)| there(*id) != *id);
    names.extend(moved.into_iter().map(|(id, name)| (there(id), name)));
    // One that has no counterpart wins its number, so that the destination refuses it.
    names.extend(kept);
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_host::workload::Workload;
    use pmig_image::accounts::Accounts;
    use pmig_image::process::Image;
    use pmig_image::thread::ThreadCredentials;
    use zerocopy::FromZeros;

    #[test]
    fn accounts_are_matched_by_name_and_never_become_strangers() {
        let here = "root:x:0\nredis:x:101\nmysql:x:102\nonly:x:103\nsame:x:104\ngone:x:107\ntoor:x:108\na:x:109\nb:x:110";
        let there = "root:x:0\nmysql:x:101\nredis:x:103\nsame:x:104\nother:x:105\ntoor:x:0\na:x:111\nb:x:111";
        let all = Table::parse(&format!("{here}\nldap:x:105\nann:x:1000"), "ssl:x:110");
        let there = Table::parse(&format!("{there}\nann:x:1000\nbackup:x:998"), "ssl:x:111");
        let map = between(&Table::parse(here, "ssl:x:110"), &there, &all).expect("a map");
        let strangers = [103, 105, 108, 109, 110, 111].map(|uid| (uid, None));
        let users = [(101, Some(103)), (102, Some(101))]
            .into_iter()
            .chain(strangers);
        assert_eq!(map.users, users.collect());
        assert_eq!(map.groups, [(110, Some(111)), (111, None)].into());
    }

    #[test]
    fn a_number_in_a_unit_is_not_translated() {
        let map = IdMap {
            users: [(1001, Some(1002))].into(),
            groups: [(50, Some(51))].into(),
        };
        let names = |key: &str, value: &str| {
            names_by_number(&[(key.to_owned(), value.to_owned())].into(), &map)
        };
        assert!(names("User", "1001") && names("SupplementaryGroups", "adm 50"));
        assert!(!names("User", "app") && !names("Group", "1001"));
    }

    fn service(change: impl Fn(&mut Credentials)) -> Tree {
        let mut tree = pmig_fixtures::image(7);
        let mut credentials = Credentials::new_zeroed();
        let Credentials {
            uid,
            euid,
            suid,
            fsuid,
            gid,
            egid,
            sgid,
            fsgid,
            ..
        } = &mut credentials;
        for id in [uid, euid, suid, fsuid, gid, egid, sgid, fsgid] {
            id.set(101);
        }
        change(&mut credentials);
        let groups = vec![101, 105];
        tree.processes[0].threads[0].credentials = Some(ThreadCredentials {
            credentials,
            groups,
        });
        tree.workload = Some(Workload::default());
        tree
    }

    #[test]
    fn a_process_that_can_switch_its_account_keeps_its_numbers() {
        assert_eq!(hindrance(&service(|_| {})), None);
        assert!(hindrance(&service(|cred| cred.permitted.set(SETUID))).is_some());
        assert!(hindrance(&service(|cred| cred.suid.set(0))).is_some());
        assert!(hindrance(&service(|cred| cred.sgid.set(7))).is_some());
        assert!(hindrance(&Tree::from(Image::empty(5))).is_some());
    }

    #[test]
    fn credentials_and_names_get_the_new_numbers() {
        let map = IdMap {
            users: [(101, Some(103)), (103, None)].into(),
            groups: [(101, Some(110))].into(),
        };
        let mut tree = service(|_| {});
        let named =
            |all: [(Id, &str); 2]| Accounts::from(all.map(|(id, name)| (id, Some(name.into()))));
        tree.accounts = named([(Id::User(101), "redis"), (Id::Group(101), "redis")]);
        apply(&mut tree, &map);
        let thread = tree.processes[0].threads[0]
            .credentials
            .clone()
            .expect("credentials");
        let cred = thread.credentials;
        assert!(!can_switch(&cred));
        assert_eq!(
            (cred.uid.get(), cred.gid.get(), thread.groups),
            (103, 110, vec![105, 110])
        );
        assert_eq!(
            tree.accounts,
            named([(Id::User(103), "redis"), (Id::Group(110), "redis")])
        );

        tree.accounts = named([(Id::User(101), "redis"), (Id::User(103), "only")]);
        apply(&mut tree, &map);
        assert_eq!(tree.accounts[&Id::User(103)].as_deref(), Some("only"));
    }
}
