// SPDX-License-Identifier: GPL-2.0
//! Tells which migrations are decided together: those of the members of a group.
//!
//! Their IDs have the same second half. So both hosts and their journals know the group, without a message or a record.

use pmig_proto::MigrationId;

/// Each member has a connection and several threads on both hosts.
pub(crate) const MAX_MEMBERS: usize = 100;
const HALF: usize = 8;

/// Returns `id` as a member of the group of `sibling`.
pub(crate) fn join(id: MigrationId, sibling: MigrationId) -> MigrationId {
    let mut bytes = *id.as_bytes();
    bytes[HALF..].copy_from_slice(&sibling.as_bytes()[HALF..]);
    MigrationId::from_bytes(bytes)
}

/// Returns whether two migrations are in one group. Each is in its own.
pub(crate) fn are_together(id: MigrationId, other: MigrationId) -> bool {
    join(id, other) == id
}

/// Returns what all migrations of the group of `id` have in common.
pub(crate) fn group_of(id: MigrationId) -> MigrationId {
    join(MigrationId::from_bytes([0; 16]), id)
}
