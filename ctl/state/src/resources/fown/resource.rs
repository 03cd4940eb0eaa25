// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the owners of open files.

use crate::engine::demands::Demands;
use crate::engine::resource::Capture;
use crate::engine::resource::CaptureStage;
use crate::engine::resource::Resource;
use crate::engine::resource::Restore;
use crate::engine::resource::RestoreStage;
use crate::error::CaptureError;
use crate::image::error::ImageError;
use crate::image::limits::MAX_FILES;
use crate::image::records::parse;
use crate::image::records::push;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::fown;
use crate::user::User;
use pmig_host::error::VesselError;
use pmig_wire::owner::Owner;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct FownResource;

impl Resource for FownResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::FileOwner]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        push(&mut tree.owners, record.kind, MAX_FILES, *parse(record)?.0)
    }

    fn sort(&self, tree: &mut Tree) {
        tree.owners.sort_by_key(|one| one.file.get());
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        out.records(&tree.owners);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        fown::validate::owners(tree)
    }

    fn require_complete(&self, tree: &Tree) -> Result<(), ImageError> {
        fown::validate::complete(tree)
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
