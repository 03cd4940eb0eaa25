// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the options of inet, netlink and packet sockets. The resources of those sockets
//! encode and restore the options.

use crate::engine::prelude::*;
use crate::resources::inet;
use crate::resources::netlink;
use crate::resources::packet;
use crate::resources::sockopt;

pub(crate) struct SockoptResource;

impl Resource for SockoptResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::SocketOption],
            decode,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        // The resource of each address family checks its options.
        let sizes = |name| {
            let options = tree.netlink_sockets.iter().flat_map(|end| &end.options);
            options
                .chain(tree.inet_sockets.iter().flat_map(|end| &end.options))
                .filter(move |one| one.is(libc::SOL_SOCKET, name))
                .filter_map(|one| one.value.first_chunk().copied().map(u32::from_le_bytes))
        };
        found
            .quotas
            .socket_buffers(sizes(libc::SO_SNDBUF), sizes(libc::SO_RCVBUF));
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            // All sockets that can migrate have their records by now.
            CaptureEnvironment(|tree, capture| sockopt::capture::name_unknown(tree, capture.mode)),
        ]
    }
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let size = counts.of(Kind::InetSocket);
    // Options belong to the last socket; IP sockets are encoded first, packet sockets last.
    if !tree.packet_sockets.is_empty() {
        packet::codec::take(tree, size, record)
    } else if !tree.netlink_sockets.is_empty() {
        netlink::codec::take(tree, size, record)
    } else {
        inet::codec::take(tree, size, record)
    }
}
