// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for nested PID namespaces.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Resource;
use crate::resource::Restore;
use crate::resource::RestoreStage;
use crate::resources::pidns;
use crate::restorer::error::VesselError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct PidnsResource;

impl Resource for PidnsResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::InnerNumbers]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        pidns::codec::take(tree, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        pidns::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        pidns::codec::validate(tree)
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Violations) {
        // Needs no privileges.
    }

    fn restore(
        &self,
        stage: RestoreStage,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            RestoreStage::Privileged => {
                pidns::restore::of_children(tree, |index| restore.vessel(index))
            }
            _ => Ok(()),
        }
    }
}
