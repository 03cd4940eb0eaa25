// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for ghost files.

use crate::engine::prelude::*;
use crate::ghost_files;
use crate::ghost_files::pending_file::PendingFiles;
use crate::ghost_files::shmem;
use crate::ghost_files::xattr;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::push_record;

pub(crate) struct GhostFilesResource;

impl Resource for GhostFilesResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Contents],
            decode: |tree, _, record| push_record(&mut tree.contents, MAX_FILES, record),
            sort: |tree| tree.contents.sort_by_key(|one| one.file.get()),
            encode: |tree, out| out.records(&tree.contents),
            validate: ghost_files::codec::validate,
            require_complete: ghost_files::codec::complete,
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        // A root-owned set-user-ID file gives privileges to whoever executes it.
        let foreign = tree
            .contents
            .iter()
            .filter(|one| !user.is(one.uid, one.gid));
        found.extend(foreign.filter_map(|one| Some(tree.file(one.file.get())?.display())));
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureFileList(|tree, capture| ghost_files::capture::describe(tree, capture.mode)),
            CaptureOpenFiles(|tree, capture| xattr::describe(tree, capture.mode)),
            CheckPaths(|tree, check| {
                ghost_files::check::check(tree, &check.plan, &mut check.report)
            }),
            OpenObjects(shmem::make),
            OpenContents(ghost_files::restore::make),
            // These seals had to wait for the mappings.
            RestoreSessions(|_, restore| {
                let PendingFiles(all) = restore.store.states.take();
                all.into_values().try_for_each(|file| file.seal())
            }),
        ]
    }
}
