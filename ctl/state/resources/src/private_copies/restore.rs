// SPDX-License-Identifier: GPL-2.0
//! Selects the files that need a private copy on this host, and opens the copies.

use crate::engine::fd_passing;
use crate::engine::fdstore::FileRestorer;
use crate::ghost_files::nodes;
use pmig_files::identity;
use pmig_files::identity::Difference;
use pmig_files::plan;
use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_wire::record::Kind;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::path::Path;

/// Selects the marked files that are deleted or differ here, and withdraws them from the file manifest. The calling
/// thread must see the mounts of the processes.
pub fn select(tree: &mut Tree) {
    // After an error the checks that follow report it.
    let _user = tree.assume_user();
    let marked = tree
        .installed
        .marked
        .iter()
        .filter_map(|one| tree.file(one.file.get()));
    let mut verdicts = BTreeMap::new();
    // All open files of an inode agree, though only the executed ones have a build ID.
    for of in marked.clone() {
        let key = (of.object(), &of.path, tree.build(of.id()).is_some());
        verdicts
            .entry(key)
            .or_insert_with(|| tree.installed.is_deleted(of.id()) || differs(tree, of));
    }
    let is_needed = |of: &&OpenFile| {
        [false, true]
            .iter()
            .any(|has| verdicts.get(&(of.object(), &of.path, *has)) == Some(&true))
    };
    let selected: BTreeMap<_, _> = marked.filter(is_needed).map(|of| (of.id(), None)).collect();
    tree.contents
        .retain(|one| !selected.contains_key(&one.file.get()));
    tree.installed.selected = selected;
}

fn differs(tree: &Tree, of: &OpenFile) -> bool {
    // A copied tree brings what is missing or older.
    let is_copied = tree.copied.contains(&of.path);
    match file::status_of_path(&CString::new(of.path.clone()).unwrap_or_default(), true) {
        Ok(status) => match identity::differs_in(tree, of, &status, CaptureMode::Frozen, || {
            plan::look(&of.path)
        }) {
            Some(Difference::Build(_)) => true,
            Some(Difference::Content(_)) => !is_copied,
            _ => false,
        },
        Err(_) if is_copied => false,
        // Software that is not installed at all would miss its other files.
        Err(error) => error.kind() == ErrorKind::NotFound && has_other_version(path_of(&of.path)),
    }
}

/// Returns whether a file exists whose name differs only in version numbers, as `libz.so.1.3.1` and `libz.so.1.4`.
fn has_other_version(path: &Path) -> bool {
    let stem = |path: &Path| {
        Some(
            path.file_name()?
                .to_str()?
                .replace(|one: char| one.is_ascii_digit() || one == '.', ""),
        )
    };
    let Some((wanted, directory)) = stem(path).zip(path.parent()) else {
        return false;
    };
    let mut entries = directory.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| stem(&entry.path()).as_ref() == Some(&wanted))
}

/// Puts the open files of the copies into the fdstore.
pub(super) fn open(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    let selected = &restorer.tree.installed.selected;
    if selected.is_empty() {
        return Ok(());
    }
    let (own_end, mailbox) = fd_passing::make_mailbox(restorer)?;
    for of in &restorer.needed {
        let Some(copy) = selected.get(&of.id()) else {
            continue;
        };
        let copy = copy
            .as_ref()
            .ok_or(VesselError::Incomplete(Kind::Installed))?;
        for fd in fd_passing::give(restorer, (mailbox.as_fd(), own_end), &[copy.0.as_fd()])? {
            nodes::again(restorer, of, fd)?;
            nodes::close(restorer, fd)?;
        }
    }
    nodes::close(restorer, own_end)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_missing_library_is_copied_only_if_another_version_is_installed() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("libz.so.1.4"), "").unwrap();
        assert!(has_other_version(&directory.path().join("libz.so.1.3.1")));
        assert!(!has_other_version(&directory.path().join("libzstd.so.1.4")));
        assert!(!has_other_version(
            &directory.path().join("other/libz.so.1.4")
        ));
    }
}
