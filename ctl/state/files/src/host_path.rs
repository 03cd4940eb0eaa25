// SPDX-License-Identifier: GPL-2.0
//! Finds where the host has the root of a mount.

use pmig_host::paths::is_below;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;

/// Returns the path under which the root of mount `one` is visible among the mounts `own`.
pub fn host_path(one: &MountInfo, own: &[MountInfo]) -> Option<Vec<u8>> {
    let joined = |directory: &[u8], rest: &[u8]| match (directory, rest) {
        (_, b"" | b"/") => directory.to_vec(),
        (b"/", rest) => rest.to_vec(),
        _ => [directory, rest].concat(),
    };
    own.iter().find_map(|host| {
        if host.device != one.device || !is_below(&one.root, &host.root) {
            return None;
        }
        let rest = match host.root.as_slice() {
            b"/" => &one.root[..],
            root => one.root.strip_prefix(root)?,
        };
        let path = joined(&host.point, rest);
        // No other mount may cover that path.
        let nearest = mountinfo::holder(own, &path)?;
        (nearest.id == host.id).then_some(path)
    })
}
