// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for netlink sockets.

use crate::engine::prelude::*;
use crate::netlink;
use crate::sockopt::capture::is_unprivileged_option;
use pmig_image::netlink::NetlinkSocketImage;

pub(crate) struct NetlinkResource;

impl Resource for NetlinkResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::NetlinkSocket],
            // IP, netlink and packet sockets share one limit.
            decode: |tree, counts, record| {
                netlink::codec::take(tree, counts.of(Kind::InetSocket), record)
            },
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

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.fds += tree.netlink_sockets.len();
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureOpenFiles(|tree, capture| netlink::capture::describe(tree, capture.mode)),
            CheckHost(|tree, check| netlink::restore::check(tree, &mut check.report)),
            OpenChannels(netlink::restore::make),
        ]
    }
}
