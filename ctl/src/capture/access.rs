// SPDX-License-Identifier: GPL-2.0
//! Whom files belong to that processes have open who are not root.

use super::files;
use crate::image::OpenFile;
use crate::image::Tree;
use crate::procfs;
use crate::sys::file;
use pmig_wire::copy::Access;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::ffi::CString;

/// Describes files that have names. The destination opens for a user what he could not open there himself only if it has the same owner
/// and the same rights here: else he could get at a file of somebody else by having one of the same name.
pub(super) fn describe(tree: &mut Tree) {
    let found = {
        let (uses, places) = (tree.uses(), files::places(tree));
        let is_root = tree
            .processes
            .iter()
            .all(|image| image.file_user() == (0, 0));
        let kinds = [FileKind::Regular, FileKind::Directory, FileKind::Path];
        let is_named =
            |of: &&OpenFile| kinds.contains(&of.kind()) && !of.has(open::UNLINKED) && !is_root;
        let access = |of: &OpenFile| {
            let link = files::link(tree, &uses, &places, of)?;
            let link = CString::new(procfs::unescape(&link)).ok()?;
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
