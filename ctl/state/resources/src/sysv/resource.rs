// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for System V IPC.

use crate::engine::prelude::*;
use crate::engine::resource::Leftover;
use crate::sysv;
use pmig_vessels::cleanup_list;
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

    fn leftovers(&self, tree: &Tree) -> Option<Box<dyn Leftover>> {
        // A private IPC namespace disappears with the processes.
        match tree.ipc_namespace {
            Some(_) => None,
            None => Some(Box::new(sysv::capture::Ids::of(tree))),
        }
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEnvironment(|tree, capture| sysv::capture::describe(tree, capture.mode)),
            CaptureLeftovers(|tree, capture| sysv::capture::describe(tree, capture.mode)),
            CheckHost(|tree, check| sysv::restore::check(tree, &mut check.report)),
            OpenObjects(sysv::restore::make),
            RestoreQueues(|tree, restore| {
                sysv::restore::settle(restore.helper, tree, |index| restore.vessel(index))
            }),
            ModuleObjects(|tree, process, out| {
                if process.index == 0 {
                    sysv::codec::objects(&tree.sysv, out);
                }
            }),
            UndoRecover(cleanup_list::clean_up::<sysv::restore::CreatedObject>),
        ]
    }
}
