// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for packet sockets.

use crate::engine::prelude::*;
use crate::image::packet::PacketSocketImage;
use crate::resources::packet;

pub(crate) struct PacketResource;

impl Resource for PacketResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::PacketSocket, Kind::PacketMembership],
            decode,
            sort: |tree| tree.packet_sockets.sort_by_key(PacketSocketImage::id),
            encode: packet::codec::encode,
            validate: packet::codec::validate,
            ..Codec::NONE
        }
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

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    // IP, netlink and packet sockets share one limit.
    packet::codec::take(tree, counts.of(Kind::InetSocket), record)
}
