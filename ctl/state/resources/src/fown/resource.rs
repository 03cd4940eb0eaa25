// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the owners of open files.

use crate::engine::prelude::*;
use crate::fown;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::push_record;
use pmig_wire::fown::Owner;

pub(crate) struct FownResource;

impl Resource for FownResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::FileOwner],
            decode: |tree, _, record| push_record(&mut tree.owners, MAX_FILES, record),
            sort: |tree| tree.owners.sort_by_key(|one| one.file.get()),
            encode: |tree, out| out.records(&tree.owners),
            validate: fown::validate::owners,
            require_complete: fown::validate::complete,
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        let mut senders = tree
            .owners
            .iter()
            .filter(|one| one.owner.get() != Owner::Nobody as u32);
        found.add_if(
            "a file that sends signals",
            senders.any(|one| !user.has_uid(one.uid) || !user.has_uid(one.euid)),
        );
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureOpenFiles(|tree, capture| fown::capture::describe(tree, capture.mode)),
            RestorePrivileged(|tree, restore| {
                fown::restore::set(tree, |index| restore.vessel(index))
            }),
        ]
    }
}
