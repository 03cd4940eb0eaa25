// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the devices and configuration of a network namespace.

use crate::engine::demands::Demands;
use crate::engine::resource::Resource;
use crate::engine::resource::UndoStage;
use crate::image::error::ImageError;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::namespaces;
use crate::resources::netns;
use crate::resources::tun;
use crate::user::User;
use pmig_host::error::VesselError;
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

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.add_if("a network namespace or device", tree.network.is_some());
    }

    fn undo(&self, stage: &mut UndoStage<'_>) -> Result<(), VesselError> {
        match stage {
            UndoStage::HandOver(tree, _, log) if tree.container.is_none() => {
                log.plugs = namespaces::prepare::plugs(tree)?
            }
            _ => {}
        }
        Ok(())
    }
}
