// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of audit sessions, cgroup v1 memberships and autogroups.

use pmig_image::error::ImageError;
use pmig_image::limits::MAX_PROCESSES;
use pmig_image::limits::MAX_THREADS;
use pmig_image::membership::CgroupMember;
use pmig_image::membership::CgroupPath;
use pmig_image::membership::Memberships;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::tree::Tree;
use pmig_wire::membership::CgroupV1;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::collections::HashSet;

/// Maximum number of audit sessions per tree: the destination needs a thread for each.
const MAX_SESSIONS: usize = 4096;
/// Maximum number of cgroup v1 memberships.
const MAX_CGROUPS: usize = 1 << 20;

/// Decodes a `Login`, `Autogroup` or `CgroupV1` record.
pub(crate) fn take(all: &mut Memberships, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    match kind {
        Kind::Login if all.logins.len() < MAX_THREADS => {
            all.logins
                .push(*record.parse().map_err(ImageError::Decode)?.0);
        }
        Kind::Autogroup if all.autogroups.len() < MAX_PROCESSES => {
            all.autogroups
                .push(*record.parse().map_err(ImageError::Decode)?.0);
        }
        Kind::CgroupV1 if all.cgroups.len() < MAX_CGROUPS => {
            let (one, tail) = record.parse::<CgroupV1>().map_err(ImageError::Decode)?;
            let tid = one.tid.get();
            let Some(cgroup) = CgroupPath::parse(tail).filter(CgroupPath::is_sound) else {
                return invalid(kind, tid.into(), "invalid cgroup path");
            };
            all.cgroups.push(CgroupMember { tid, cgroup });
        }
        _ => return Err(ImageError::TooMany(kind)),
    }
    Ok(())
}

/// Appends the membership records.
pub(crate) fn encode(all: &Memberships, buffer: &mut Buffer) {
    for one in &all.logins {
        buffer.record(one, &[]);
    }
    for CgroupMember { tid, cgroup } in &all.cgroups {
        let tail = [cgroup.hierarchy.as_bytes(), b":", &cgroup.path].concat();
        buffer.record(&CgroupV1 { tid: (*tid).into() }, &tail);
    }
    for one in &all.autogroups {
        buffer.record(one, &[]);
    }
}

/// Checks values and counts.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let all = &tree.memberships;
    let sessions: HashSet<_> = all
        .logins
        .iter()
        .map(|one| (one.uid.get(), one.session.get()))
        .collect();
    if sessions.len() > MAX_SESSIONS {
        return Err(ImageError::TooMany(Kind::Login));
    }
    match all
        .autogroups
        .iter()
        .find(|one| !(-20..=19).contains(&one.nice.get()))
    {
        Some(one) => invalid(
            Kind::Autogroup,
            one.pid.get().into(),
            "the nice value is not between -20 and 19",
        ),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_image::process::Image;

    fn with_cgroup(text: &[u8]) -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        let cgroup = CgroupPath::parse(text).expect("a cgroup");
        tree.memberships
            .cgroups
            .push(CgroupMember { tid: 5, cgroup });
        tree
    }

    #[test]
    fn paths_are_bytes_and_version_2_is_left_out() {
        let all = CgroupPath::all(b"2:name=jobs:/a:b/\xe9\n1:cpu,cpuacct:/\n0::/user.slice\n");
        let all: Vec<_> = all
            .iter()
            .map(|one| (one.hierarchy.as_str(), one.path.as_slice()))
            .collect();
        assert_eq!(
            all,
            [("name=jobs", &b"/a:b/\xe9"[..]), ("cpu,cpuacct", b"/")]
        );
        let tree = with_cgroup(b"name=jobs:/a:b/\xe9");
        assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree));
    }

    #[test]
    fn no_path_leaves_its_hierarchy() {
        for text in [
            "name=jobs:/../etc",
            "name=jobs:/a/../..",
            "name=jobs:a",
            ":/a",
            "name=\x1b:/",
        ] {
            let records = with_cgroup(text.as_bytes()).to_records();
            assert!(Tree::from_records(&records).is_err(), "{text}");
        }
    }
}
