// SPDX-License-Identifier: GPL-2.0
//! The image of a workload's data.

use crate::tree::Tree;
use pmig_host::paths::path_of;
use pmig_host::workload::DataItem;
use pmig_host::workload::Workload;

/// Returns the workload that the processes are, if the destination replicates data.
pub fn workload(tree: &Tree) -> Option<&Workload> {
    tree.workload.as_ref()
}

/// Like [`workload`], but not for a rootless container, whose files are treated like those of any user's process.
pub fn root_workload(tree: &Tree) -> Option<&Workload> {
    workload(tree).filter(|_| tree.container_user().is_none())
}

/// See [`Workload::is_in_place`].
pub fn is_in_place(tree: &Tree) -> bool {
    workload(tree).is_some_and(|workload| workload.is_in_place)
}

/// Returns its data.
pub fn items(tree: &Tree) -> &[DataItem] {
    workload(tree).map_or(&[], |workload| &workload.items)
}

/// Returns whether `path`, as the processes see it, is in their data. In place, all files of the host are.
pub fn is_replicated(tree: &Tree, path: &[u8]) -> bool {
    if is_in_place(tree) {
        return !tree.is_private(path);
    }
    let path = path_of(path);
    items(tree).iter().any(|item| {
        item.seen_at.iter().any(|root| {
            let Ok(rest) = path.strip_prefix(root) else {
                return false;
            };
            // A mount that shows data has its own entry in `seen_at`.
            let mut points = tree.mounts.iter().map(|mount| path_of(&mount.path));
            !item
                .excluded
                .iter()
                .any(|excluded| rest.starts_with(excluded))
                && !points.any(|point| path.starts_with(point) && !root.starts_with(point))
        })
    })
}
