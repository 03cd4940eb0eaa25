// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for io_uring instances.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::file::OpenFile;
use crate::image::tree::Tree;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::ModuleRecords;
use crate::resource::RecordStage;
use crate::resource::Resource;
use crate::resource::Restore;
use crate::resource::RestoreStage;
use crate::resources::io_uring;
use crate::resources::io_uring::image::RingImage;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FileRestorer;
use crate::restorer::vessel::Vessel;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::ring;

pub(crate) struct IoUringResource;

impl Resource for IoUringResource {
    fn kinds(&self) -> &'static [Kind] {
        &[
            Kind::Ring,
            Kind::RingSlot,
            Kind::RingGroup,
            Kind::RingPoller,
            Kind::RingMemory,
            Kind::RingCredentials,
            Kind::RingHandle,
            Kind::RingData,
        ]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        counts: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        io_uring::codec::take(tree, counts.of(Kind::RingData), record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        io_uring::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        io_uring::codec::validate(tree)
    }

    fn require_complete(&self, tree: &Tree) -> Result<(), ImageError> {
        io_uring::codec::complete(tree)
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Violations) {
        found.add_if(
            "an io_uring",
            !tree.rings.iter().all(|one| is_unprivileged_ring(user, one)),
        );
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            io_uring::restore::check(tree, &mut check.report);
        }
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::IoUring]
    }

    fn open_file(&self, restorer: &FileRestorer<'_>, of: &OpenFile) -> Result<(), VesselError> {
        io_uring::restore::make(restorer, of)
    }

    fn restore(
        &self,
        stage: RestoreStage,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            RestoreStage::LateFiles => {
                for index in 0..tree.processes.len() {
                    let process = (restore.vessel(index)?, index);
                    io_uring::restore::make_bound(
                        process,
                        restore.helper,
                        tree,
                        restore.store,
                        true,
                    )?;
                }
                io_uring::restore::register_files(restore.helper, tree, restore.store)
            }
            _ => Ok(()),
        }
    }

    fn restore_process(
        &self,
        vessel: &Vessel,
        tree: &Tree,
        index: usize,
    ) -> Result<(), VesselError> {
        let image = tree.processes.get(index);
        let image = image.ok_or(VesselError::Incomplete(Kind::Process))?;
        io_uring::restore::register_buffers(vessel, tree, image)
    }

    fn module_records(
        &self,
        stage: RecordStage,
        tree: &Tree,
        process: &ModuleRecords<'_>,
        out: &mut Buffer,
    ) {
        if stage == RecordStage::Objects {
            io_uring::codec::objects(tree, process.index, out);
        }
    }
}

/// An SQPOLL thread has root's credentials until the image gives it others.
fn is_unprivileged_ring(user: &User, one: &RingImage) -> bool {
    let own = &one.ring;
    let is_paid = own.state.get() & ring::state::CHARGED != 0 && own.payer == user.uid;
    is_paid && own.setup.get() & ring::setup::SQPOLL == 0 && one.credentials.is_empty()
}
