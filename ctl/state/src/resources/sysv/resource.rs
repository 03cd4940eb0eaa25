// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for System V IPC.

use crate::engine::prelude::*;
use crate::engine::resource::Leftover;
use crate::resources::sysv;
use crate::vessels::cleanup_list;
use pmig_wire::sysv::SEGMENT_LOCKED;

pub(crate) struct SysvResource;

impl Resource for SysvResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::SharedMemory,
                Kind::SemaphoreSet,
                Kind::SemaphoreUndo,
                Kind::MessageQueue,
                Kind::QueuedMessage,
            ],
            decode: |tree, counts, record| {
                sysv::codec::take(&mut tree.sysv, counts.of(Kind::QueuedMessage), record)
            },
            encode: |tree, out| sysv::codec::encode(&tree.sysv, out),
            validate: sysv::codec::validate,
            require_complete: sysv::codec::complete,
            ..Codec::NONE
        }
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
