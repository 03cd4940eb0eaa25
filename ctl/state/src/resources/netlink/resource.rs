// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for netlink sockets.

use crate::engine::prelude::*;
use crate::image::netlink::NetlinkSocketImage;
use crate::resources::netlink;
use crate::resources::sockopt::capture::is_unprivileged_option;

pub(crate) struct NetlinkResource;

impl Resource for NetlinkResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::NetlinkSocket],
            decode,
            sort: |tree| tree.netlink_sockets.sort_by_key(NetlinkSocketImage::id),
            encode: netlink::codec::encode,
            validate: netlink::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        let mut options = tree.netlink_sockets.iter().flat_map(|end| &end.options);
        found.add_if("a netlink socket", !options.all(is_unprivileged_option));
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::OpenFiles => netlink::capture::describe(tree, capture.mode),
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            netlink::restore::check(tree, &mut check.report);
        }
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Channels => netlink::restore::make(restorer),
            _ => Ok(()),
        }
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.fds += tree.netlink_sockets.len();
    }
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    // IP, netlink and packet sockets share one limit.
    netlink::codec::take(tree, counts.of(Kind::InetSocket), record)
}
