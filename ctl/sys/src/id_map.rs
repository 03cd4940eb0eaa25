// SPDX-License-Identifier: GPL-2.0
//! What the UIDs and GIDs of this host stand for on another.

use std::collections::BTreeMap;

/// `ACL_USER` and `ACL_GROUP` (include/uapi/linux/posix_acl.h).
const ACL_USER: u16 = 2;
const ACL_GROUP: u16 = 8;
/// The sizes of `posix_acl_xattr_header` and `posix_acl_xattr_entry`.
const ACL_HEADER: usize = 4;
const ACL_ENTRY: usize = 8;

/// The IDs of one type that differ there. `None` is for one that has no counterpart, and belongs to another account there.
pub type Ids = BTreeMap<u32, Option<u32>>;

/// Maps every ID that it does not list to itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdMap {
    /// UIDs.
    pub users: Ids,
    /// GIDs.
    pub groups: Ids,
}

fn translate(ids: &Ids, id: u32) -> u32 {
    ids.get(&id).copied().flatten().unwrap_or(id)
}

fn acl_entries<'a>(name: &[u8], value: &'a mut [u8]) -> &'a mut [[u8; ACL_ENTRY]] {
    let is_acl = matches!(
        name,
        b"system.posix_acl_access" | b"system.posix_acl_default"
    );
    match value.get_mut(ACL_HEADER..).filter(|_| is_acl) {
        Some(entries) => entries.as_chunks_mut().0,
        None => &mut [],
    }
}

fn tag_and_id([low, high, _, _, id @ ..]: &[u8; ACL_ENTRY]) -> (u16, u32) {
    (u16::from_le_bytes([*low, *high]), u32::from_le_bytes(*id))
}

impl IdMap {
    /// Returns the UID there, or `uid` if it has no counterpart.
    pub fn user(&self, uid: u32) -> u32 {
        translate(&self.users, uid)
    }

    /// Like [`Self::user`], for a GID.
    pub fn group(&self, gid: u32) -> u32 {
        translate(&self.groups, gid)
    }

    /// Returns whether any ID has another number there.
    pub fn renumbers(&self) -> bool {
        let mut all = self.users.values().chain(self.groups.values());
        all.any(Option::is_some)
    }

    /// Takes the counterpart from each ID that differs.
    #[must_use]
    pub fn without_counterparts(mut self) -> Self {
        let all = self.users.values_mut().chain(self.groups.values_mut());
        all.for_each(|there| *there = None);
        self
    }

    /// Translates the owner of a file and its ACLs, which are among its `xattrs`. Returns an ID without a counterpart, if it has one.
    pub fn file<'a>(
        &self,
        (uid, gid): (&mut u32, &mut u32),
        xattrs: impl IntoIterator<Item = (&'a [u8], &'a mut [u8])>,
    ) -> Option<String> {
        let mut stranger = None;
        let mut map = |ids: &Ids, kind: &str, id: u32| {
            if ids.get(&id) == Some(&None) {
                stranger = Some(format!("{kind} {id}"));
            }
            translate(ids, id)
        };
        (*uid, *gid) = (
            map(&self.users, "UID", *uid),
            map(&self.groups, "GID", *gid),
        );
        for (name, value) in xattrs {
            let (entries, mut has_changed) = (acl_entries(name, value), false);
            for entry in entries.iter_mut() {
                let (tag, id) = tag_and_id(entry);
                let there = match tag {
                    ACL_USER => map(&self.users, "UID", id),
                    ACL_GROUP => map(&self.groups, "GID", id),
                    _ => id,
                };
                has_changed |= there != id;
                entry[ACL_ENTRY - size_of::<u32>()..].copy_from_slice(&there.to_le_bytes());
            }
            if has_changed {
                // As libacl stores them.
                entries.sort_by_key(tag_and_id);
            }
        }
        stranger
    }

    /// Translates the value of the xattr `name`, if that is an ACL.
    pub fn xattr(&self, name: &[u8], value: &mut [u8]) {
        self.file((&mut 0, &mut 0), [(name, value)]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(entries: &[(u16, u32)]) -> Vec<u8> {
        let entry =
            |(tag, id): &(u16, u32)| [&tag.to_le_bytes()[..], &[4, 0], &id.to_le_bytes()].concat();
        [2, 0, 0, 0]
            .into_iter()
            .chain(entries.iter().flat_map(entry))
            .collect()
    }

    #[test]
    fn owners_and_acls_are_translated_and_a_stranger_is_named() {
        let map = IdMap {
            users: [(101, Some(102)), (102, Some(101)), (103, None)].into(),
            groups: [(101, Some(110))].into(),
        };
        let (mut uid, mut gid) = (101, 101);
        let before = acl(&[(1, u32::MAX), (2, 7), (2, 102), (8, 101), (8, 105)]);
        let (mut value, mut other) = (before.clone(), before.clone());
        let xattrs = [
            (&b"system.posix_acl_default"[..], &mut value[..]),
            (b"user.note", &mut other[..]),
        ];
        assert_eq!(map.file((&mut uid, &mut gid), xattrs), None);
        assert_eq!((uid, gid, other), (102, 110, before));
        assert_eq!(
            value,
            acl(&[(1, u32::MAX), (2, 7), (2, 101), (8, 105), (8, 110)])
        );

        let xattrs = [(&b"system.posix_acl_access"[..], &mut acl(&[(2, 103)])[..])];
        assert_eq!(
            map.file((&mut 0, &mut 0), xattrs).as_deref(),
            Some("UID 103")
        );
        assert!(map.renumbers() && !map.without_counterparts().renumbers());
    }
}
