// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of the cgroups that belong to the tree, such as those that a service
//! manager creates in a container.

use pmig_image::cgroup::is_path;
use pmig_image::cgroup::is_setting;
use pmig_image::cgroup::is_top_cgroup_setting;
use pmig_image::cgroup::CgroupImage;
use pmig_image::cgroup::CgroupLocation;
use pmig_image::error::ImageError;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::tree::Tree;
use pmig_wire::cgroup::ControlGroup;
use pmig_wire::cgroup::OwnGroup;
use pmig_wire::cgroup::GROUP_ODD;
use pmig_wire::cgroup::GROUP_SCOPE;
use pmig_wire::cgroup::GROUP_WHOLE;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use zerocopy::little_endian::U32;
use zerocopy::FromBytes;
use zerocopy::IntoBytes;

/// Maximum number of cgroups.
const MAX_GROUPS: usize = 1 << 16;
/// PIDs per record.
const PIDS_PER_RECORD: usize = 4096;

/// Decodes an `OwnGroup` or `ControlGroup` record.
pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    if record.kind == Kind::OwnGroup {
        let (own, path) = record.parse::<OwnGroup>().map_err(ImageError::Decode)?;
        let place = CgroupLocation::of(&String::from_utf8_lossy(path));
        let is_scope = own.flags.get() == GROUP_SCOPE;
        let Some(place) = place.filter(|place| place.is_scope == is_scope) else {
            return invalid(record.kind, 0, "invalid location for the top cgroup");
        };
        return match tree.group_place.replace(place) {
            Some(_) => Err(ImageError::TooMany(record.kind)),
            None => Ok(()),
        };
    }
    let (own, tail) = record.parse::<ControlGroup>().map_err(ImageError::Decode)?;
    let damaged = || ImageError::Decode(DecodeError::Size(record.kind as u16));
    let (path, rest) = tail
        .split_at_checked(own.path.get() as usize)
        .ok_or_else(damaged)?;
    let length = (own.processes.get() as usize).saturating_mul(size_of::<U32>());
    let (processes, rest) = rest.split_at_checked(length).ok_or_else(damaged)?;
    let processes = <[U32]>::ref_from_bytes(processes).map_err(|_| damaged())?;
    let text = |bytes| std::str::from_utf8(bytes).map_err(|_| damaged());
    let pair = |line: &str| {
        let (name, value) = line.split_once(' ')?;
        Some((name.to_owned(), value.to_owned()))
    };
    let settings: Option<Vec<_>> = text(rest)?.lines().map(pair).collect();
    let (path, settings) = (text(path)?, settings.ok_or_else(damaged)?);
    let processes = processes.iter().map(|pid| pid.get());
    match tree.groups.last_mut().filter(|last| last.path == path) {
        Some(same) => same.processes.extend(processes),
        None => tree.groups.push(CgroupImage {
            path: path.to_owned(),
            processes: processes.collect(),
            owner: (own.uid.get(), own.gid.get()),
            is_whole: own.flags.get() & GROUP_WHOLE != 0,
            is_odd: own.flags.get() & GROUP_ODD != 0,
            settings,
        }),
    }
    match tree.groups.len() > MAX_GROUPS {
        true => Err(ImageError::TooMany(record.kind)),
        false => Ok(()),
    }
}

pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    if let Some(place) = &tree.group_place {
        let flags = if place.is_scope { GROUP_SCOPE } else { 0 };
        let own = OwnGroup {
            flags: flags.into(),
        };
        buffer.record(&own, place.path.as_bytes());
    }
    for one in &tree.groups {
        let lines = one.settings.iter();
        let mut lines: String = lines
            .map(|(name, value)| format!("{name} {value}\n"))
            .collect();
        let mut rest = one.processes.as_slice();
        let mut flags = if one.is_whole { GROUP_WHOLE } else { 0 };
        flags |= if one.is_odd { GROUP_ODD } else { 0 };
        loop {
            let (some, next) = rest.split_at(rest.len().min(PIDS_PER_RECORD));
            let own = ControlGroup {
                path: (one.path.len() as u32).into(),
                processes: (some.len() as u32).into(),
                uid: one.owner.0.into(),
                gid: one.owner.1.into(),
                flags: flags.into(),
            };
            let some: Vec<U32> = some.iter().map(|pid| (*pid).into()).collect();
            let tail = [one.path.as_bytes(), some.as_bytes(), lines.as_bytes()].concat();
            buffer.record(&own, &tail);
            lines.clear();
            rest = next;
            if rest.is_empty() {
                break;
            }
        }
    }
}

/// Checks that paths stay below the top cgroup and that only settings are listed: the agent writes them with its own
/// privileges.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    for (index, one) in tree.groups.iter().enumerate() {
        let wrong = |reason| invalid(Kind::ControlGroup, index as u64, reason);
        if !one.path.is_empty() && !is_path(&one.path) {
            return wrong("invalid cgroup path");
        }
        if one.path.is_empty() != (index == 0) {
            return wrong("the top cgroup must come first");
        }
        // The limits of the top cgroup come from the service or container.
        let is_made = !one.path.is_empty() || tree.group_place.is_some();
        let is_own = |name: &str| is_made || is_top_cgroup_setting(name);
        let mut names = one.settings.iter().map(|(name, _)| name);
        if !names.all(|name| is_setting(name) && is_own(name)) {
            return wrong("unsupported setting");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_image::cgroup::CONTROLLERS;
    use pmig_image::process::Image;

    fn group(path: &str, name: &str) -> CgroupImage {
        CgroupImage {
            path: path.to_owned(),
            processes: (7..9000).collect(),
            owner: (1000, 1001),
            is_whole: true,
            is_odd: false,
            settings: vec![(name.to_owned(), "cpu memory".to_owned())],
        }
    }

    #[test]
    fn cgroups_round_trip() {
        let mut tree = Tree::from(Image::empty(7));
        tree.groups = vec![
            group("", "cgroup.subtree_control"),
            group("system.slice/a.service", "memory.max"),
        ];
        assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree.clone()));
        // Outside a service or container, the top cgroup carries its own limits.
        tree.group_place = CgroupLocation::of("batch/job1");
        tree.groups[0] = group("", "memory.max");
        assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree));
    }

    #[test]
    fn a_peer_writes_to_nothing_but_settings_of_these_groups() {
        for (path, name) in [
            ("", "cgroup.procs"),
            ("", "cgroup.kill"),
            ("", "../memory.max"),
            ("", "memory.max"),
            ("a", "memory.max"),
        ] {
            let mut tree = Tree::from(Image::empty(7));
            tree.groups = vec![group(path, name)];
            assert!(validate(&tree).is_err(), "{path} {name}");
        }
        for path in ["../a", "a/..", "a//b", "/a", "", "a\0"] {
            let mut tree = Tree::from(Image::empty(7));
            tree.groups = vec![group("", CONTROLLERS), group(path, "pids.max")];
            assert!(validate(&tree).is_err(), "{path}");
        }
    }

    #[test]
    fn only_scopes_and_unmanaged_cgroups_are_recreated() {
        let place = |path: &str| CgroupLocation::of(path).map(|place| place.is_scope);
        assert_eq!(place("batch/job1"), Some(false));
        assert_eq!(place("system.slice/run-r1.scope"), Some(true));
        for path in [
            "",
            "..",
            "a/../b",
            "/a",
            "init.scope",
            "system.slice",
            "system.slice/a.service/b",
            "user.slice/user-1.slice/session-2.scope",
            "user.slice/user-1.slice/user@1.service/app.slice/a.scope",
            "system.slice/run-r1.scope/a",
        ] {
            assert_eq!(place(path), None, "{path}");
        }
    }

    #[test]
    fn action_files_are_not_settings() {
        for name in [
            "memory.max",
            "pids.max",
            "cpu.weight",
            "io.weight",
            "user.invocation_id",
        ] {
            assert!(is_setting(name), "{name}");
        }
        for name in [
            "memory.reclaim",
            "cgroup.freeze",
            "io.max",
            "memory.pressure",
            "tasks",
            "security.selinux",
        ] {
            assert!(!is_setting(name), "{name}");
        }
    }
}
