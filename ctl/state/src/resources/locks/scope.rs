// SPDX-License-Identifier: GPL-2.0
//! Finds the locks on files that both hosts can write, but whose file system keeps each host's locks to itself.

use crate::image::process::Image;
use crate::image::tree::Tree;
use pmig_core::obstacle::source::FILE_LOCK_LEAVES;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_sys::procfs::mountinfo;
use std::collections::BTreeSet;

/// Returns a risk for each such file.
pub(super) fn obstacles(tree: &Tree) -> Vec<Found> {
    let tables = tree.processes.iter().flat_map(Image::tables);
    let locks = tables
        .flat_map(|table| table.locks)
        .chain(&tree.detached_locks);
    let locked: BTreeSet<_> = locks
        .filter_map(|lock| tree.file(lock.file.get()))
        .filter(|file| !tree.homefs.serves(&file.path))
        .map(|file| (path_of(&file.path), file.file.device.get()))
        .collect();
    if locked.is_empty() {
        return Vec::new();
    }
    // Unlike statfs, the mount table answers while a server hangs.
    let mounts = match mountinfo::of("self") {
        Ok(mounts) => mounts,
        Err(error) => {
            return vec![Found::new(
                &FILE_LOCK_LEAVES,
                format!("the mount table cannot be read ({error})"),
            )]
        }
    };
    let is_local = |device: u64| {
        let device = format!("{}:{}", libc::major(device), libc::minor(device));
        mounts.iter().any(|mount| {
            mount.device == device && has_local_locks(&mount.kind, &mount.file_system_options)
        })
    };
    let unguarded = locked.into_iter().filter(|(_, device)| is_local(*device));
    unguarded
        .map(|(path, _)| Found::new(&FILE_LOCK_LEAVES, path.display()))
        .collect()
}

/// Returns whether a mount with this type and these options is of a network file system that does not share its locks.
fn has_local_locks(kind: &str, options: &[String]) -> bool {
    let has = |wanted: &[&str]| {
        options
            .iter()
            .any(|option| wanted.contains(&option.as_str()))
    };
    match kind {
        "fuse.sshfs" | "virtiofs" => true,
        "nfs" | "nfs4" => has(&[
            "nolock",
            "local_lock=all",
            "local_lock=flock",
            "local_lock=posix",
        ]),
        "cifs" | "smb3" => has(&["nobrl"]),
        "lustre" => has(&["localflock"]),
        "gfs2" | "ocfs2" => has(&["localflocks"]),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_options_decide_whether_locks_cross_hosts() {
        for (kind, option, expected) in [
            ("nfs4", "local_lock=none", false),
            ("nfs", "local_lock=all", true),
            ("lustre", "flock", false),
            ("lustre", "localflock", true),
            ("virtiofs", "rw", true),
            ("ext4", "nolock", false),
        ] {
            assert_eq!(
                has_local_locks(kind, &[option.to_owned()]),
                expected,
                "{kind} {option}"
            );
        }
    }
}
