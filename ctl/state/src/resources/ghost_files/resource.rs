// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for ghost files.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::parse;
use crate::codec::records::push;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::limits::MAX_FILES;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::OpenStage;
use crate::resource::Resource;
use crate::resources::ghost_files;
use crate::resources::ghost_files::shmem;
use crate::resources::ghost_files::xattr;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FileRestorer;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct GhostFilesResource;

impl Resource for GhostFilesResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Contents]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        push(
            &mut tree.contents,
            record.kind,
            MAX_FILES,
            *parse(record)?.0,
        )
    }

    fn sort(&self, tree: &mut Tree) {
        tree.contents.sort_by_key(|one| one.file.get());
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        out.records(&tree.contents);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        ghost_files::codec::validate(tree)
    }

    fn require_complete(&self, tree: &Tree) -> Result<(), ImageError> {
        ghost_files::codec::complete(tree)
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Violations) {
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
}
