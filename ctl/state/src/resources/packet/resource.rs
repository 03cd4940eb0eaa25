// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for packet sockets.

use crate::engine::demands::Demands;
use crate::engine::fdstore::FileRestorer;
use crate::engine::needs::Needs;
use crate::engine::resource::Capture;
use crate::engine::resource::CaptureStage;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::OpenStage;
use crate::engine::resource::Resource;
use crate::error::CaptureError;
use crate::image;
use crate::image::error::ImageError;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::packet;
use crate::user::User;
use pmig_host::error::VesselError;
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
            .sort_by_key(image::packet::PacketSocketImage::id);
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        packet::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        packet::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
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

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.fds += tree.packet_sockets.len();
    }
}
