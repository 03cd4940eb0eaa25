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
        let access = |of: &OpenFile| {
            let link = files::capture::link(tree, &uses, &places, of)?;
            let link = CString::new(names::unescape(&link)).ok()?;
            let status = file::status_of_path(&link, true).ok()?;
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
