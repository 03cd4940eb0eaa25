// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for nested PID namespaces.

use crate::engine::demands::Demands;
use crate::engine::resource::Resource;
use crate::engine::resource::Restore;
use crate::engine::resource::RestoreStage;
use crate::image::error::ImageError;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::pidns;
use crate::user::User;
use pmig_host::error::VesselError;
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

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn restore(
        &self,
        stage: RestoreStage<'_>,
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
