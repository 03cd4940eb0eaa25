// SPDX-License-Identifier: GPL-2.0

//! Tracks which running processes a source session may read.
//!
//! Pre-copy freezes processes briefly, ends that session, and reads their memory in a new one while they run. So the
//! right to read belongs to the owner's socket and the migration. It is granted by a `Freeze` of a process that no
//! other session had claimed.

use crate::kx::netlink::SocketId;
use crate::kx::prelude::*;
use crate::kx::table;
use crate::kx::task::Task;

/// The processes of the latest migration for which one socket has frozen any.
pub(crate) struct Scope {
    socket: SocketId,
    migration: [u8; 16],
    leaders: KVVec<Task>,
}

/// Adds processes to a migration of `socket`.
pub(crate) fn extend(socket: SocketId, migration: [u8; 16], leaders: &[Task]) -> Result {
    table::with_scopes(|scopes| {
        scopes.retain(|scope| scope.socket != socket || scope.migration == migration);
        if scopes.iter().all(|scope| scope.socket != socket) {
            let scope = Scope {
                socket,
                migration,
                leaders: KVVec::new(),
            };
            scopes.push(scope, GFP_KERNEL)?;
        }
        let scope = scopes.iter_mut().find(|scope| scope.socket == socket);
        let known = &mut scope.ok_or(EINVAL)?.leaders;
        known.retain(|leader| leader.thread_count() != 0);
        for leader in leaders {
            if !known.contains(leader) {
                known.push(leader.clone(), GFP_KERNEL)?;
            }
        }
        Ok(())
    })
}

/// Whether a process belongs to a migration of `socket`.
pub(crate) fn contains(socket: SocketId, migration: [u8; 16], leader: &Task) -> bool {
    table::with_scopes(|scopes| {
        let is_own = |scope: &&Scope| scope.socket == socket && scope.migration == migration;
        let own = scopes.iter().find(is_own);
        own.is_some_and(|scope| scope.leaders.contains(leader))
    })
}

/// Forgets the migration of a closed socket.
pub(crate) fn forget(socket: SocketId) {
    table::with_scopes(|scopes| scopes.retain(|scope| scope.socket != socket));
}
