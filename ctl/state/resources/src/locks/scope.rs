// SPDX-License-Identifier: GPL-2.0
//! Finds the locks that would stop keeping out the processes that stay.

use pmig_core::obstacle::source::FILE_LOCK_LEAVES;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_image::homefs::KINDS;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::procfs::mountinfo;
use pmig_wire::file::open;
use std::collections::BTreeSet;

/// The JVM locks a file of its own there.
const PRIVATE: &[u8] = b"/tmp/hsperfdata_";

/// Returns a risk for each such file: one on a network file system that keeps each host's locks to itself, or a local one that a
/// job has locked whole, as `flock(1)` does against a second instance. A lock on a range guards only data, which is copied.
pub(super) fn obstacles(tree: &Tree) -> Vec<Found> {
    let tables = tree.processes.iter().flat_map(Image::tables);
    let locks = tables
        .flat_map(|table| table.locks)
        .chain(&tree.detached_locks);
    let locks = locks.filter_map(|lock| Some((lock, tree.file(lock.file.get())?)));
    let locks = Vec::from_iter(locks.filter(|(_, file)| !tree.homefs.serves(&file.path)));
    if locks.is_empty() {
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
    let mut unguarded = BTreeSet::new();
    for (lock, file) in locks {
        let device = file.file.device.get();
        let device = format!("{}:{}", libc::major(device), libc::minor(device));
        let is_lost = match mounts.iter().find(|mount| mount.device == device) {
            Some(mount) if has_local_locks(&mount.kind, &mount.file_system_options) => true,
            Some(mount) if KINDS.contains(&mount.kind.as_str()) => false,
            _ => {
                let is_own = tree.is_managed()
                    || tree.is_private(&file.path)
                    || file.has(open::UNLINKED)
                    || file.path.starts_with(PRIVATE);
                !is_own
                    && lock.exclusive.get() != 0
                    && (lock.start.get(), lock.last.get()) == (0, u64::MAX)
            }
        };
        unguarded.extend(is_lost.then(|| path_of(&file.path)));
    }
    unguarded
        .iter()
        .map(|path| Found::new(&FILE_LOCK_LEAVES, path.display()))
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
