// SPDX-License-Identifier: GPL-2.0
//! Captures the owner and mode of the files that non-root processes have open.

use crate::image::file::OpenFile;
use crate::image::tree::Tree;
use crate::resources::files;
use pmig_sys::file;
use pmig_sys::procfs::names;
use pmig_wire::copy::Access;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::HashMap;
use std::ffi::CString;

/// Records the owner and mode of each named file, unless all processes run as root.
///
/// The destination opens a file that the user could not open there only if its owner and mode match the source's.
/// Otherwise a user could reach another user's file by having one with the same path.
pub(crate) fn describe(tree: &mut Tree) {
    let found = {
        let (uses, places) = (tree.uses(), files::capture::places(tree));
        let is_root = tree
            .processes
            .iter()
            .all(|image| image.file_user() == (0, 0));
        let kinds = [FileKind::Regular, FileKind::Directory, FileKind::Path];
        let is_named =
            |of: &&OpenFile| kinds.contains(&of.kind()) && !of.has(open::UNLINKED) && !is_root;
        let status = |of: &OpenFile| {
            let link = files::capture::link(tree, &uses, &places, of)?;
            file::status_of_path(&CString::new(names::unescape(&link)).ok()?, true).ok()
        };
        // Workers open the same files, and on a network file system each `stat` is a round trip.
        let mut known = HashMap::new();
        let access = |of: &OpenFile| {
            let key = (of.object(), of.path.clone());
            let status = known.get(&key).copied().or_else(|| status(of))?;
            known.insert(key, status);
            Some(Access {
                file: of.id().into(),
                mode: (status.mode & file::RIGHTS).into(),
                uid: status.uid.into(),
                gid: status.gid.into(),
            })
        };
        tree.files
            .iter()
            .filter(is_named)
            .filter_map(access)
            .collect()
    };
    tree.access = found;
}
