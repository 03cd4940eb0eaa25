// SPDX-License-Identifier: GPL-2.0
//! Refuses the POSIX write locks that a file server would have to take over on a network file system.
//!
//! Only the server of that file system could give one a second owner, and another client can take it once it is released.

use crate::homefs::locks::file::has_local_locks;
use pmig_core::obstacle::source::SERVED_LOCK;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_host::report::Report;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_wire::file::open;
use pmig_wire::file::LockKind;
use std::collections::BTreeSet;

/// Returns the names of the locked files that are on a network file system.
fn locked(tree: &Tree, is_on_network: impl Fn(&[u8]) -> bool) -> Vec<String> {
    if tree.homefs.is_away() {
        return Vec::new();
    }
    let tables = tree.processes.iter().flat_map(Image::tables);
    let paths: BTreeSet<&[u8]> = tables
        .flat_map(|table| table.locks)
        .filter(|lock| lock.kind.get() == LockKind::Process as u32 && lock.exclusive.get() != 0)
        .filter_map(|lock| tree.file(lock.file.get()))
        .filter(|file| !file.has(open::UNLINKED))
        .map(|file| file.path.as_slice())
        .collect();
    let refused = paths.into_iter().filter(|path| is_on_network(path));
    refused
        .map(|path| path_of(path).display().to_string())
        .collect()
}

/// On the source: returns those on a file system that is served on any destination.
pub(crate) fn refusals(tree: &Tree) -> Vec<Found> {
    let is_served = |path: &[u8]| tree.homefs.serves(path) && !has_local_locks(path);
    let names = locked(tree, is_served).into_iter();
    names.map(|name| Found::new(&SERVED_LOCK, name)).collect()
}

/// On the destination: refuses those on a file system that this host does not share.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    for name in locked(tree, |path| tree.homefs.serves_from_network(path)) {
        report.add_at(&SERVED_LOCK, name.as_bytes(), "");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_fixtures::file;
    use pmig_wire::file::FileKind;
    use pmig_wire::file::FileLock;
    use zerocopy::FromZeros;

    #[test]
    fn only_a_posix_write_lock_on_a_network_file_system_is_refused() {
        let mut tree = Tree::from(Image::empty(5));
        for (id, path, kind, exclusive) in [
            (1, "/nfs/written", LockKind::Process, 1),
            (2, "/nfs/read", LockKind::Process, 0),
            (3, "/nfs/flock", LockKind::Whole, 1),
            (4, "/local", LockKind::Process, 1),
        ] {
            tree.files.push(file(id, FileKind::Regular, path));
            let mut lock = FileLock::new_zeroed();
            lock.file.set(id);
            lock.kind.set(kind as u32);
            lock.exclusive.set(exclusive);
            tree.processes[0].locks.push(lock);
        }
        assert_eq!(
            locked(&tree, |path| path.starts_with(b"/nfs/")),
            ["/nfs/written"]
        );
    }
}
