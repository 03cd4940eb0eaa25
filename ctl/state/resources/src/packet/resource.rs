// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for packet sockets.

use crate::engine::obstacles::withdraw;
use crate::engine::prelude::*;
use crate::packet;
use pmig_core::obstacle::source;
use pmig_image::packet::PacketSocketImage;

pub(crate) struct PacketResource;

impl Resource for PacketResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::PacketSocket, Kind::PacketMembership],
            // IP, netlink and packet sockets share one limit.
            decode: |tree, counts, record| {
                packet::codec::take(tree, counts.of(Kind::InetSocket), record)
            },
            sort: |tree| tree.packet_sockets.sort_by_key(PacketSocketImage::id),
            encode: packet::codec::encode,
            validate: packet::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.add_if("a packet socket", !tree.packet_sockets.is_empty());
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.fds += tree.packet_sockets.len();
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureOpenFiles(|tree, capture| packet::capture::describe(tree, capture.mode)),
            AdmitTree(|tree, _, found| {
                // The devices of its own network namespace move along.
                if tree.network.is_some() || tree.container.is_some() {
                    withdraw(found, &[&source::PACKET_LEAVES]);
                }
            }),
            CheckHost(|tree, check| packet::restore::check(tree, &mut check.report)),
            OpenChannels(packet::restore::make),
        ]
    }
}
