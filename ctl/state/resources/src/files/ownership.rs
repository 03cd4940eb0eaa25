// SPDX-License-Identifier: GPL-2.0
//! Captures the owner and mode of the files that non-root processes have open.

use pmig_files::held;
use pmig_files::held::HeldFile;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::names;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::Access;
use std::collections::HashMap;

/// Records the owner and mode of each named file, unless all processes run as root.
///
/// The destination opens a file that the user could not open there only if its owner and mode match the source's.
/// Otherwise a user could reach another user's file by having one with the same path.
pub fn describe(tree: &mut Tree) -> Result<(), CaptureError> {
    let mut found = Vec::new();
    {
        let (uses, places) = (tree.uses(), held::places(tree));
        let is_root = tree
            .processes
            .iter()
            .all(|image| image.file_user() == (0, 0));
        let kinds = [FileKind::Regular, FileKind::Directory, FileKind::Path];
        let is_named =
            |of: &&OpenFile| kinds.contains(&of.kind()) && !of.has(open::UNLINKED) && !is_root;
        let status = |of: &OpenFile| {
            let held = held::hold(tree, &uses, &places, of).unless_gone()?;
            // A running process may have closed it.
            let by_path = || HeldFile::open(of, &names::escape(&of.path)).unless_unreadable();
            match held.map_or_else(by_path, |held| Ok(Some(held)))? {
                Some(held) => held.status().unless_gone(),
                None => Ok(None),
            }
        };
        // Workers open the same files, and on a network file system each `stat` is a round trip.
        let mut known = HashMap::new();
        for of in tree.files.iter().filter(is_named) {
            let key = (of.object(), of.path.clone());
            let status = known
                .get(&key)
                .copied()
                .map_or_else(|| status(of), |known| Ok(Some(known)));
            let Some(status) = status.map_err(io(format!("inspect {}", of.display())))? else {
                continue;
            };
            known.insert(key, status);
            found.push(Access {
                file: of.id().into(),
                mode: (status.mode & file::RIGHTS).into(),
                uid: status.uid.into(),
                gid: status.gid.into(),
            });
        }
    }
    tree.access = found;
    Ok(())
}
