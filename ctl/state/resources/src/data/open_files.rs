// SPDX-License-Identifier: GPL-2.0
//! Names the files through which the processes can change their data without an fanotify event.

use pmig_files::held;
use pmig_host::paths::path_of;
use pmig_host::process_tree;
use pmig_image::data;
use pmig_image::data::is_replicated;
use pmig_image::tree::Tree;
use pmig_runtime::container::layer::is_layer;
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
    let has_layer = data::items(tree).iter().any(is_layer);
    let (mut seen, mut paths) = (HashSet::new(), Vec::new());
    for file in &tree.files {
        // By any path, since it may have a hard link in the data.
        let may_change = matches!(file.kind(), FileKind::Regular | FileKind::Directory)
            && !file.has(open::FOLLOWS)
            && (file.is_writable() || !uses.descriptors(file.id()).is_empty());
        if !may_change || seen.contains(&file.object()) {
            continue;
        }
        let link = held::link(tree, &uses, &places, file);
        // Without a link it is in flight in a socket, or registered with io_uring. An upper inode is found by its path in the
        // overlay, and the link may show a removed name, or one in a nested mount namespace.
        let needs_path = link.is_none() || has_layer && tree.is_in_root_mount(&file.path);
        let path = (needs_path && is_replicated(tree, &file.path) && !file.is_deleted())
            .then(|| path_of(&[root.as_bytes(), &file.path].concat()).to_owned());
        for path in link.map(PathBuf::from).into_iter().chain(path) {
            paths.push(path);
            seen.insert(file.object());
        }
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
