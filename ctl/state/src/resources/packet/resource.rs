// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for packet sockets.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::OpenStage;
use crate::resource::Resource;
use crate::resources::packet;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FileRestorer;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct PacketResource;

impl Resource for PacketResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::PacketSocket, Kind::PacketMembership]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        counts: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        // IP, netlink and packet sockets share one limit.
        packet::codec::take(tree, counts.of(Kind::InetSocket), record)
    }

    fn sort(&self, tree: &mut Tree) {
        tree.packet_sockets
            .sort_by_key(packet::image::PacketSocketImage::id);
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        packet::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        packet::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
        found.add_if("a packet socket", !tree.packet_sockets.is_empty());
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::OpenFiles => packet::capture::describe(tree, capture.mode),
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            packet::restore::check(tree, &mut check.report);
        }
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Channels => packet::restore::make(restorer),
            _ => Ok(()),
        }
    }
}
