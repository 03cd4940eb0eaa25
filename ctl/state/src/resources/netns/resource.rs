// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the devices and configuration of a network namespace.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::HandOverStage;
use crate::resource::Resource;
use crate::resources::namespaces;
use crate::resources::netns;
use crate::resources::tun;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FdStore;
use crate::restorer::undo_log::UndoLog;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct NetnsResource;

impl Resource for NetnsResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::NetworkDevice, Kind::NetworkSetup]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        // The records of a network namespace precede those of TUN devices.
        match tree.tuns.is_empty() {
            true => netns::codec::take(tree, record),
            false => tun::codec::take(tree, record),
        }
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        netns::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        netns::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
        found.add_if("a network namespace or device", tree.network.is_some());
    }

    fn hand_over(
        &self,
        stage: HandOverStage,
        tree: &Tree,
        _: &mut FdStore,
        undo_log: &mut UndoLog,
    ) -> Result<(), VesselError> {
        if stage == HandOverStage::Devices && tree.container.is_none() {
            undo_log.plugs = namespaces::prepare::plugs(tree)?;
        }
        Ok(())
    }
}
