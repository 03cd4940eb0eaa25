// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for POSIX message queues.

use crate::engine::prelude::*;
use crate::engine::resource::Leftover;
use crate::mqueue;
use pmig_vessels::cleanup_list;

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
            !queues.all(|one| user.is(one.uid, one.gid) && user.has_uid(one.payer)),
        );
        let queues = || tree.mqueues.iter().map(|one| &one.queue);
        found
            .quotas
            .sysctl("fs/mqueue/msg_max", queues().map(|one| one.most.get()));
        found
            .quotas
            .sysctl("fs/mqueue/msgsize_max", queues().map(|one| one.size.get()));
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::MessageQueue]
    }

    fn leftovers(&self, tree: &Tree) -> Option<Box<dyn Leftover>> {
        // A private IPC namespace disappears with the processes.
        match tree.ipc_namespace {
            Some(_) => None,
            None => Some(Box::new(mqueue::capture::Names::of(tree))),
        }
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CheckHost(|tree, check| mqueue::restore::check(tree, &mut check.report)),
            OpenObjects(mqueue::restore::make),
            RestoreComplete(mqueue::restore::notify),
            UndoRecover(cleanup_list::clean_up::<mqueue::restore::Name>),
        ]
    }
}
