// SPDX-License-Identifier: GPL-2.0
//! Finds the missing parent directories that must be created for unix sockets, FIFOs and deleted files.

use crate::directories::capture::entries;
use crate::plan::missing_ancestors;
use crate::plan::Plan;
use pmig_core::obstacle::destination;
use pmig_host::paths::path_of;
use pmig_host::report::Report;
use pmig_host::symlinks;
use pmig_image::filesync::AncestorDirectory;
use pmig_image::tree::Tree;
use pmig_sys::file;
use std::collections::HashMap;
use std::ffi::CString;

/// Returns the missing directories that can be created, parents first. A file whose directories cannot be created is
/// refused by the check for its kind.
pub fn missing(tree: &Tree) -> Vec<&AncestorDirectory> {
    let known = tree.ways.iter().map(|way| (way.path.as_slice(), way));
    let known: HashMap<&[u8], &AncestorDirectory> = known.collect();
    let of_file = |path: &[u8]| {
        let (missing, last) = missing_ancestors(path);
        let ways = missing.iter().map(|way| known.get(*way).copied());
        let ways: Option<Vec<&AncestorDirectory>> = ways.collect();
        ways.filter(|ways| !ways.is_empty() && is_writable(last))
    };
    let paths = entries(tree).into_iter();
    paths.filter_map(|path| of_file(&path)).flatten().collect()
}

fn is_writable(directory: &[u8]) -> bool {
    let mount = CString::new(directory).map(|path| file::mount_flags(&path));
    path_of(directory).is_dir()
        && symlinks::resolve(directory, true).is_ok()
        && mount.is_ok_and(|mount| !mount.unwrap_or_default().read_only)
}

/// Adds the missing directories to the plan, and reports those that remain after the restore.
pub fn check(tree: &Tree, plan: &mut Plan, report: &mut Report) {
    for way in missing(tree) {
        let is_visible = !way.is_removed() && !tree.is_private(&way.path);
        if plan.directories.insert(way.path.clone()) && is_visible {
            report.add_at(&destination::DIRECTORY_MADE, &way.path, "");
        }
    }
}
