// SPDX-License-Identifier: GPL-2.0
//! Names the files that a job may have written after its checkpoint, and that are not in it.

use pmig_checkpoint::encryption;
use pmig_checkpoint::series;
use pmig_core::obstacle::destination::FILE_UNSAVED;
use pmig_files::trees::select::is_scratch;
use pmig_files::trees::select::is_system;
use pmig_files::trees::select::working_directories;
use pmig_files::trees::select::Origin;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_image::tree::Tree;
use std::collections::HashSet;
use std::fs;
use std::fs::DirEntry;
use std::os::unix::ffi::OsStrExt;
use std::time::SystemTime;

/// How many entries are looked at, and how many are named.
const MAX_ENTRIES: usize = 100_000;
const MAX_NOTES: usize = 10;

/// Returns a note for each such file in the working directories and the copied trees.
pub fn find(tree: &Tree, since: SystemTime) -> Vec<Found> {
    let mut directories = working_directories(tree);
    directories.retain(|path| !is_scratch(path) && !is_system(path, Origin::Working));
    let copied = tree
        .copied
        .nodes
        .iter()
        .filter(|one| one.kind() == libc::S_IFDIR);
    directories.extend(copied.map(|one| one.path.as_slice()));
    directories.retain(|path| tree.is_hosts(path));
    // Without them it finds less.
    let _user = tree.assume_user();
    let known: HashSet<_> = tree.files.iter().map(|of| path_of(&of.path)).collect();
    let is_news = |entry: &DirEntry| {
        let name = entry.file_name();
        let is_plain = !name.as_bytes().starts_with(b".");
        is_plain
            && !known.contains(entry.path().as_path())
            && entry.metadata().is_ok_and(|own| {
                own.is_file() && own.len() != 0 && own.modified().is_ok_and(|time| time > since)
            })
    };
    let is_checkpoint = |entry: &DirEntry| {
        series::open(&entry.path()).is_ok_and(|file| encryption::has_magic(&file))
    };
    let entries = directories
        .into_iter()
        .flat_map(|path| fs::read_dir(path_of(path)))
        .flatten()
        .flatten();
    let news = entries
        .take(MAX_ENTRIES)
        .filter(is_news)
        .filter(|entry| !is_checkpoint(entry))
        .take(MAX_NOTES);
    news.map(|entry| Found::new(&FILE_UNSAVED, entry.path().display()))
        .collect()
}
