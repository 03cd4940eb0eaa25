// SPDX-License-Identifier: GPL-2.0
//! Refuses a visitor's `flock` or OFD lock whose open file another process has too. Only one of them could keep the lock.
//!
//! The module does not flag such a file as locked: its kernel keeps no record of the locks of a FUSE file system.

use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_image::tree::Tree;
use pmig_wire::file::open;
use pmig_wire::file::LockKind;
use std::collections::BTreeSet;

pub(crate) fn refusals(tree: &Tree) -> Vec<Found> {
    let locks = tree.processes.iter().flat_map(|image| &image.locks);
    let locked: BTreeSet<u32> = locks
        .chain(&tree.detached_locks)
        .filter(|lock| lock.kind.get() != LockKind::Process as u32)
        .map(|lock| lock.file.get())
        .collect();
    locked
        .into_iter()
        .filter_map(|id| tree.file(id))
        .filter(|of| of.file.outside.get() != 0 && !of.has(open::LOCKED))
        .map(|of| Found::new(&source::FILE_LOCK, of.display()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_fixtures::file;
    use pmig_image::process::Image;
    use pmig_wire::file::FileKind;
    use pmig_wire::file::FileLock;
    use zerocopy::FromZeros;

    #[test]
    fn a_lock_does_not_leave_those_who_share_its_open_file() {
        let mut tree = Tree::from(Image::empty(5));
        for (id, path, kind, outside) in [
            (1, "/own", LockKind::Whole, 0),
            (2, "/posix", LockKind::Process, 1),
            (3, "/flock", LockKind::Whole, 1),
            (4, "/mapped", LockKind::OpenFile, 1),
        ] {
            let mut of = file(id, FileKind::Regular, path);
            of.file.outside.set(outside);
            tree.files.push(of);
            let lock = FileLock {
                file: id.into(),
                kind: (kind as u32).into(),
                ..FileLock::new_zeroed()
            };
            match path {
                "/mapped" => tree.detached_locks.push(lock),
                _ => tree.processes[0].locks.push(lock),
            }
        }
        let expected = ["/flock", "/mapped"].map(|path| Found::new(&source::FILE_LOCK, path));
        assert_eq!(refusals(&tree), expected);
    }
}
