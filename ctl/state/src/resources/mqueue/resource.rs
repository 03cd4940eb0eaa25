// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for POSIX message queues.

use crate::engine::prelude::*;
use crate::engine::resource::Leftover;
use crate::resources::mqueue;
use crate::vessels::cleanup_list;
use crate::vessels::vessel::Vessel;

pub(crate) struct MqueueResource;

impl Resource for MqueueResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Mqueue, Kind::MqueueMessage, Kind::MqueueNotification],
            decode: |tree, counts, record| {
                mqueue::codec::take(&mut tree.mqueues, counts.of(Kind::MqueueMessage), record)
            },
            encode: |tree, out| mqueue::codec::encode(&tree.mqueues, out),
            validate: mqueue::codec::validate,
            require_complete: mqueue::codec::complete,
            ..Codec::NONE
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        let mut queues = tree.mqueues.iter().map(|one| &one.queue);
        found.add_if(
            "a message queue",
            !queues.all(|one| user.is(one.uid, one.gid) && one.payer == user.uid),
        );
        let queues = || tree.mqueues.iter().map(|one| &one.queue);
        found
            .quotas
            .sysctl("fs/mqueue/msg_max", queues().map(|one| one.most.get()));
        found
            .quotas
            .sysctl("fs/mqueue/msgsize_max", queues().map(|one| one.size.get()));
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            mqueue::restore::check(tree, &mut check.report);
        }
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::MessageQueue]
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Objects => mqueue::restore::make(restorer),
            _ => Ok(()),
        }
    }

    fn leftovers(&self, tree: &Tree) -> Option<Box<dyn Leftover>> {
        // A private IPC namespace disappears with the processes.
        match tree.ipc_namespace {
            Some(_) => None,
            None => Some(Box::new(mqueue::capture::Names::of(tree))),
        }
    }

    fn undo(&self, stage: &mut UndoStage<'_>) -> Result<(), VesselError> {
        if matches!(stage, UndoStage::Recover) {
            cleanup_list::clean_up::<mqueue::restore::Name>();
        }
        Ok(())
    }

    fn restore_process(
        &self,
        stage: ProcessStage<'_>,
        vessel: &Vessel,
        tree: &Tree,
        index: usize,
    ) -> Result<(), VesselError> {
        match stage {
            ProcessStage::Complete => mqueue::restore::notify(vessel, tree, index),
            _ => Ok(()),
        }
    }
}
