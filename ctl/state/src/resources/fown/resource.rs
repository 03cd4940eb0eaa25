// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the owners of open files.

use crate::engine::prelude::*;
use crate::image::limits::MAX_FILES;
use crate::image::records::parse;
use crate::image::records::push;
use crate::resources::fown;
use pmig_wire::fown::Owner;

pub(crate) struct FownResource;

impl Resource for FownResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::FileOwner],
            decode: |tree, _, record| {
                push(&mut tree.owners, record.kind, MAX_FILES, *parse(record)?.0)
            },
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
            senders.any(|one| [one.uid.get(), one.euid.get()] != [user.uid; 2]),
        );
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::OpenFiles => fown::capture::describe(tree, capture.mode),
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
            RestoreStage::Privileged => fown::restore::set(tree, |index| restore.vessel(index)),
            _ => Ok(()),
        }
    }
}
