// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for ghost files.

use crate::engine::prelude::*;
use crate::image::limits::MAX_FILES;
use crate::image::records::parse;
use crate::image::records::push;
use crate::resources::ghost_files;
use crate::resources::ghost_files::pending_file::PendingFiles;
use crate::resources::ghost_files::shmem;
use crate::resources::ghost_files::xattr;

pub(crate) struct GhostFilesResource;

impl Resource for GhostFilesResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Contents],
            decode,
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

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::FileList => ghost_files::capture::describe(tree, capture.mode),
            CaptureStage::OpenFiles => xattr::describe(tree, capture.mode),
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Paths {
            ghost_files::check::check(tree, &check.plan, &mut check.report);
        }
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Objects => shmem::make(restorer),
            OpenStage::Contents => ghost_files::restore::make(restorer),
            _ => Ok(()),
        }
    }

    fn restore(
        &self,
        stage: RestoreStage<'_>,
        _: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            // These seals had to wait for the mappings.
            RestoreStage::Sessions => restore
                .store
                .states
                .take::<PendingFiles>()
                .0
                .into_values()
                .try_for_each(|file| file.seal()),
            _ => Ok(()),
        }
    }
}

fn decode(tree: &mut Tree, _: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    push(
        &mut tree.contents,
        record.kind,
        MAX_FILES,
        *parse(record)?.0,
    )
}
