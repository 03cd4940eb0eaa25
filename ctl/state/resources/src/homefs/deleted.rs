// SPDX-License-Identifier: GPL-2.0
//! Finds the deleted files of a visitor that its file server, which has only the user's rights, could not create again.

use crate::homefs::select::refusal;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::fcntl::AT_FDCWD;
use nix::unistd::faccessat;
use nix::unistd::AccessFlags;
use pmig_files::plan::missing_ancestors;
use pmig_host::found::Found;
use pmig_image::tree::Tree;
use pmig_sys::credentials;
use pmig_sys::credentials::Privileges;
use pmig_wire::file::open;

/// Returns the refusals for a first migration.
pub(super) fn refusals(tree: &Tree) -> Vec<Found> {
    let image = tree.homefs.image.as_ref();
    let Some(image) =
        image.filter(|image| image.view.is_some() && image.home.is_none() && image.user.uid != 0)
    else {
        return Vec::new();
    };
    let user = tree
        .file_credentials()
        .map(|user| user.with(Privileges::None));
    let mut found = Vec::new();
    for contents in &tree.contents {
        let of = tree.file(contents.file.get());
        let Some(of) = of.filter(|of| {
            of.has(open::UNLINKED) && !of.is_memory_file() && tree.homefs.serves(&of.path)
        }) else {
            continue;
        };
        let directory = missing_ancestors(&of.path).1;
        let access = credentials::assume(user.as_ref())
            .map(|_user| faccessat(AT_FDCWD, directory, AccessFlags::W_OK, AtFlags::AT_EACCESS));
        // After any other error the restore fails with its cause.
        if contents.uid.get() != image.user.uid || matches!(access, Ok(Err(Errno::EACCES))) {
            found.push(refusal(
                of.display(),
                "it is deleted, and the user could not create it again",
            ));
        }
    }
    found
}
