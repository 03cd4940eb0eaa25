// SPDX-License-Identifier: GPL-2.0
//! Takes file locks at the server. As on NFS, mapped pages are written back before a lock is given up, and cached pages are
//! dropped once one is taken.

use crate::client::calls::sequel;
use crate::client::calls::Requests;
use crate::client::nodes::NodeId;
use crate::client::notifier::Stale;
use crate::client::state::Client;
use crate::client::state::Pending;
use crate::client::Caller;
use crate::protocol::Context;
use crate::protocol::Lock;
use crate::protocol::LockAction;
use crate::protocol::Request as Call;
use fuser::Errno;
use fuser::FileHandle;
use fuser::INodeNo;
use fuser::LockOwner;
use fuser::LockType;
use fuser::ReplyEmpty;
use fuser::ReplyIoctl;
use fuser::Request;
use pmig_relay::files::LockRange;

/// The range of `flock`.
pub(super) const WHOLE: (u64, u64) = (0, i64::MAX as u64);

impl Client {
    /// Returns whether a file could have dirty pages.
    fn may_be_dirty(&self, id: NodeId) -> bool {
        let handles = self
            .nodes
            .get(id)
            .into_iter()
            .flat_map(|node| &node.handles);
        handles
            .filter_map(|handle| self.files.get(handle))
            .any(|file| file.is_cached && file.read_only.is_none())
    }

    /// Returns the node of a request, and whether its open file was locked before.
    fn note_lock(&mut self, lock: &mut Lock) -> Option<(NodeId, bool)> {
        if self.origin.is_none() && lock.action == LockAction::Try {
            lock.action = LockAction::Restore;
        }
        self.has_locked = true;
        self.leave_twin(lock.handle);
        let file = self.files.get_mut(&lock.handle)?;
        Some((file.node, std::mem::replace(&mut file.was_locked, true)))
    }

    fn lock(&mut self, caller: Caller, node: NodeId, lock: Lock, reply: ReplyEmpty) {
        let is_taken = matches!(lock.action, LockAction::Try | LockAction::Wait);
        let then = move |client: &mut Self, _, reply: ReplyEmpty| match is_taken {
            true => client.grant(caller, node, lock.handle, reply),
            false => reply.ok(),
        };
        self.call(
            caller,
            (Call::Lock(lock), Context::default()),
            &[],
            sequel(reply, then),
        );
    }

    /// Ends the wait for a lock, because its task has a signal. Other requests are as uninterruptible as on a disk.
    pub(super) fn interrupt(&mut self, id: u64) {
        let waits = |own: &&Pending| matches!(own.request, Call::Lock(lock) if lock.action == LockAction::Wait);
        if let Some(side) = self.pending.get(&id).filter(waits).map(|own| own.side) {
            self.tell(side, Call::Cancel(id));
        }
    }
}

impl Requests {
    /// Carries out [`pmig_sys::file::HOMEFS_FLOCK`]. The open file is the owner.
    pub(super) fn lock_directory(
        &self,
        request: &Request,
        handle: FileHandle,
        how: i32,
        reply: ReplyIoctl,
    ) {
        let kind = match how {
            libc::LOCK_SH => LockType::Read,
            libc::LOCK_EX => LockType::Write,
            libc::LOCK_UN => LockType::Unlock,
            _ => return reply.error(Errno::EINVAL),
        };
        let mut lock = Lock {
            is_whole: true,
            ..lock_of((handle, LockOwner(handle.0), 0), WHOLE, kind, false)
        };
        let make = move |client: &mut Client| client.note_lock(&mut lock).map(|_| Call::Lock(lock));
        self.call((request, &[]), reply, make, |client, _, reply| {
            // The lock may guard files whose invalidations are still queued.
            client
                .notifier
                .after_invalidating(INodeNo::ROOT.0, Stale::Nothing, |_| reply.ioctl(0, &[]));
        });
    }

    pub(super) fn lock(&self, request: &Request, mut lock: Lock, reply: ReplyEmpty) {
        self.with(request, move |client, caller| {
            let Some((node, was_locked)) = client.note_lock(&mut lock) else {
                return reply.error(Errno::EBADF);
            };
            // A wait is sent at once, so that a signal finds it.
            let may_release =
                was_locked && matches!(lock.action, LockAction::Try | LockAction::Unlock);
            match may_release && client.may_be_dirty(node) {
                true => client
                    .notifier
                    .after_invalidating(node, Stale::Pages, move |client| {
                        client.lock(caller, node, lock, reply)
                    }),
                false => client.lock(caller, node, lock, reply),
            }
        });
    }
}

/// Returns a request for a POSIX or OFD lock of type `kind`.
pub(super) fn lock_of(
    (handle, owner, pid): (FileHandle, LockOwner, u32),
    (start, last): (u64, u64),
    kind: LockType,
    may_wait: bool,
) -> Lock {
    Lock {
        handle: handle.0,
        owner: owner.0,
        pid,
        is_whole: false,
        range: LockRange {
            start,
            last,
            is_exclusive: kind == LockType::Write,
        },
        action: match (kind, may_wait) {
            (LockType::Unlock, _) => LockAction::Unlock,
            (_, true) => LockAction::Wait,
            (_, false) => LockAction::Try,
        },
    }
}
