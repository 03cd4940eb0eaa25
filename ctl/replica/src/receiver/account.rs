// SPDX-License-Identifier: GPL-2.0
//! What the sender may create for an unprivileged user.

use crate::attributes::LOCKING_FLAGS;
use crate::wire::Kind;
use crate::wire::Request;
use rustix::fs::Gid;
use rustix::fs::Uid;
use std::ops::Range;

/// An unprivileged user. Other owners, device nodes, `chattr +i` and `+a`, and privileged xattrs fail with `EPERM`.
#[derive(Debug, Clone)]
pub struct Account {
    uids: Vec<Range<u32>>,
    gids: Vec<Range<u32>>,
}

impl Account {
    /// Takes the user's own and subordinate IDs.
    pub fn new(uids: Vec<Range<u32>>, gids: Vec<Range<u32>>) -> Self {
        Self { uids, gids }
    }

    /// Returns the owner of new inodes.
    pub(super) fn owner(&self) -> (Option<Uid>, Option<Gid>) {
        (
            self.uids.first().map(|ids| Uid::from_raw(ids.start)),
            self.gids.first().map(|ids| Gid::from_raw(ids.start)),
        )
    }

    pub(super) fn allows(&self, request: &Request) -> bool {
        let has = |ids: &[Range<u32>], id| ids.iter().any(|range| range.contains(&id));
        let allows_xattr = |(name, value): (&Vec<u8>, &Vec<u8>)| match &name[..] {
            // `struct vfs_ns_cap_data` counts only in the user namespaces of the root whose ID it ends with.
            b"security.capability" => {
                value.len() == 24
                    && value
                        .last_chunk()
                        .is_some_and(|root| has(&self.uids, u32::from_le_bytes(*root)))
            }
            name => name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_"),
        };
        match request {
            // Anybody may create a whiteout.
            Request::Create {
                kind: Kind::CharacterDevice(0, 0),
                ..
            } => true,
            Request::Create { kind, .. } => {
                !matches!(kind, Kind::CharacterDevice(..) | Kind::BlockDevice(..))
            }
            Request::Select { flags, .. } => flags & LOCKING_FLAGS.bits() == 0,
            Request::SetAttributes(new) => {
                has(&self.uids, new.uid)
                    && has(&self.gids, new.gid)
                    && new.xattrs.iter().all(allows_xattr)
            }
            _ => true,
        }
    }
}
