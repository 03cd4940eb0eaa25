// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for System V IPC.

use crate::engine::demands::Demands;
use crate::engine::fdstore::FileRestorer;
use crate::engine::resource::Capture;
use crate::engine::resource::CaptureStage;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::Leftover;
use crate::engine::resource::ModuleRecords;
use crate::engine::resource::OpenStage;
use crate::engine::resource::RecordStage;
use crate::engine::resource::Resource;
use crate::engine::resource::Restore;
use crate::engine::resource::RestoreStage;
use crate::engine::resource::UndoStage;
use crate::error::CaptureError;
use crate::image::error::ImageError;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::sysv;
use crate::user::User;
use crate::vessels::cleanup_list;
use pmig_host::error::VesselError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::sysv::SEGMENT_LOCKED;

pub(crate) struct SysvResource;

impl Resource for SysvResource {
    fn kinds(&self) -> &'static [Kind] {
        &[
            Kind::SharedMemory,
            Kind::SemaphoreSet,
            Kind::SemaphoreUndo,
            Kind::MessageQueue,
            Kind::QueuedMessage,
        ]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        counts: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        sysv::codec::take(&mut tree.sysv, counts.of(Kind::QueuedMessage), record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        sysv::codec::encode(&tree.sysv, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        sysv::codec::validate(tree)
    }

    fn require_complete(&self, tree: &Tree) -> Result<(), ImageError> {
        sysv::codec::complete(tree)
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        let sysv = &tree.sysv;
        let objects = sysv.segments.iter().map(|one| &one.ipc);
        let mut objects = objects
            .chain(sysv.sets.iter().map(|one| &one.set.ipc))
            .chain(sysv.queues.iter().map(|one| &one.ipc));
        found.add_if(
            "a System V object",
            !objects.all(|one| user.is(one.creator_uid, one.creator_gid)),
        );
        let queues = tree.sysv.queues.iter();
        found
            .quotas
            .sysctl("kernel/msgmnb", queues.map(|one| one.most.get()));
        let segments = tree.sysv.segments.iter();
        let locked = segments.filter(|one| one.ipc.flags.get() & SEGMENT_LOCKED != 0);
        found.quotas.lock(locked.map(|one| one.size.get()));
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::Environment | CaptureStage::Leftovers => {
                sysv::capture::describe(tree, capture.mode)
            }
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            sysv::restore::check(tree, &mut check.report);
        }
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Objects => sysv::restore::make(restorer),
            _ => Ok(()),
        }
    }

    fn restore(
        &self,
        stage: RestoreStage<'_>,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            RestoreStage::Queues => {
                sysv::restore::settle(restore.helper, tree, |index| restore.vessel(index))
            }
            _ => Ok(()),
        }
    }

    fn module_records(
        &self,
        stage: RecordStage,
        tree: &Tree,
        process: &ModuleRecords<'_>,
        out: &mut Buffer,
    ) {
        if stage == RecordStage::Objects && process.index == 0 {
            sysv::codec::objects(&tree.sysv, out);
        }
    }

    fn leftovers(&self, tree: &Tree) -> Option<Box<dyn Leftover>> {
        // A private IPC namespace disappears with the processes.
        match tree.ipc_namespace {
            Some(_) => None,
            None => Some(Box::new(sysv::capture::Ids::of(tree))),
        }
    }

    fn undo(&self, stage: &mut UndoStage<'_>) -> Result<(), VesselError> {
        if matches!(stage, UndoStage::Recover) {
            cleanup_list::clean_up::<sysv::restore::CreatedObject>();
        }
        Ok(())
    }
}
