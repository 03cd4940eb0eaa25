// SPDX-License-Identifier: GPL-2.0
//! A workload's data in a checkpoint, which holds it as copied trees.

use pmig_core::obstacle::destination::DATA_MIXED;
use pmig_files::trees::walk::walk;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_host::workload::DataItem;
use pmig_image::tree::Tree;
use pmig_resources::mounts::saved_binds;
use std::collections::HashMap;
use std::collections::HashSet;
use std::io;
use std::os::unix::ffi::OsStrExt;

/// Returns whether a checkpoint of `tree` holds `item`.
pub fn is_saved(tree: &Tree, item: &DataItem) -> bool {
    let path = item.path.as_os_str().as_bytes();
    if tree.has_other_root() {
        let points = saved_binds::points(tree);
        return points.iter().any(|point| item.seen_at == [path_of(point)]);
    }
    tree.copied.contains(path)
        || item.is_file && tree.offered().iter().any(|entry| entry.first.path == path)
}

/// Refuses each named tree in which this host has a file that is not saved or, unless the user `overwrites`, has changed.
pub fn mixtures(tree: &Tree, overwrites: bool) -> Vec<Found> {
    let files = tree
        .files
        .iter()
        .filter(|open| !open.is_deleted())
        .map(|open| {
            let file = &open.file;
            (
                &open.path,
                (
                    file.size.get(),
                    (file.mtime_seconds.get(), file.mtime_nanoseconds.get()),
                ),
            )
        });
    let nodes = tree
        .copied
        .nodes
        .iter()
        .map(|node| (&node.path, (node.node.size.get(), node.mtime())));
    let saved: HashMap<_, _> = files.chain(nodes).collect();
    let mut found = Vec::new();
    for root in tree.copied.roots.iter().filter(|root| !root.is_optional) {
        let walked = walk(&root.path, &HashSet::new(), None, |entry| {
            let status = &entry.status;
            if entry.skipped.is_some()
                || status.kind() == libc::S_IFDIR
                || pmig_checkpoint::series::is_own(&entry.path)
            {
                return Ok(());
            }
            let here = (
                status.size,
                (status.mtime_seconds, status.mtime_nanoseconds),
            );
            let cause = match saved.get(&entry.path) {
                Some(version) if overwrites || *version == here => return Ok(()),
                Some(_) => "differs from the checkpoint",
                None => "is not in the checkpoint",
            };
            Err(io::Error::other(format!(
                "{} {cause}",
                path_of(&entry.path).display()
            )))
        });
        let name = path_of(&root.path).display();
        found.extend(
            walked
                .err()
                .map(|cause| Found::new(&DATA_MIXED, format!("{name} ({cause})"))),
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_files::trees::capture;
    use pmig_image::capture_mode::CaptureMode;
    use pmig_image::trees::Root;
    use std::fs;

    #[test]
    fn saved_data_is_never_merged_with_other_data() -> io::Result<()> {
        let (directory, mut tree) = (tempfile::tempdir()?, Tree::default());
        let root = directory.path();
        fs::write(root.join("table"), "1")?;
        tree.copied.roots.push(Root {
            path: root.as_os_str().as_bytes().to_vec(),
            is_optional: false,
            is_shared: false,
        });
        capture::list(&mut tree, CaptureMode::Running).expect("listed");
        assert_eq!(mixtures(&tree, false), []);
        fs::write(root.join("table"), "12")?;
        assert!(mixtures(&tree, false)[0].object.contains("/table differs"));
        assert_eq!(mixtures(&tree, true), []);
        fs::write(root.join("journal"), "3")?;
        assert!(mixtures(&tree, true)[0]
            .object
            .contains("/journal is not in"));
        directory.close()?;
        assert_eq!(mixtures(&tree, false), []);
        Ok(())
    }
}
