// SPDX-License-Identifier: GPL-2.0
//! Names the files through which the processes can change their data without an fanotify event.

use crate::files::held;
use crate::image::data::is_replicated;
use crate::image::tree::Tree;
use pmig_host::paths::path_of;
use pmig_host::process_tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::maps;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::PathBuf;

/// Returns a path in procfs for each inode that the frozen processes have open, or mapped for writing.
pub fn of_frozen(tree: &Tree) -> Vec<PathBuf> {
    let (uses, places) = (tree.uses(), held::places(tree));
    let root = procfs::path::root(tree.first().map_or(0, |process| process.host_tid()));
    let (mut seen, mut paths) = (HashSet::new(), Vec::new());
    for file in &tree.files {
        // By any path, since it may have a hard link in the data.
        let may_change = matches!(file.kind(), FileKind::Regular | FileKind::Directory)
            && !file.has(open::FOLLOWS)
            && (file.is_writable() || !uses.descriptors(file.id()).is_empty());
        if !may_change || seen.contains(&file.object()) {
            continue;
        }
        paths.push(match held::link(tree, &uses, &places, file) {
            Some(link) => link.into(),
            // It is in flight in a socket, or registered with io_uring.
            None if is_replicated(tree, &file.path) && !file.is_deleted() => {
                path_of(&[root.as_bytes(), &file.path].concat()).to_owned()
            }
            None => continue,
        });
        seen.insert(file.object());
    }
    paths
}

/// Returns the paths in procfs of the file descriptors and shared mappings of the running processes `pids`.
pub fn of_running(pids: &[u32]) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for tid in pids.iter().copied().map(process_tree::first_alive) {
        // First, since a file is mapped before it is closed.
        for entry in fs::read_dir(procfs::path::fds(tid))
            .unless_gone()?
            .into_iter()
            .flatten()
        {
            paths.extend(entry.unless_gone()?.map(|entry| entry.path()));
        }
        let text = maps::read(tid).unless_gone()?.unwrap_or_default();
        let shared = maps::parse(&text).filter(|mapping| mapping.has_file && !mapping.is_private);
        paths.extend(shared.map(|mapping| procfs::path::map_files(tid, mapping.range).into()));
    }
    Ok(paths)
}
