// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the options of inet, netlink and packet sockets. The resources of those sockets
//! encode and restore the options.

use crate::engine::prelude::*;
use crate::sockopt;
use pmig_image::limits::MAX_PIPE_BYTES;
use pmig_image::records::charge;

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

/// Options belong to the last socket; IP sockets are encoded first, packet sockets last.
fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    charge(counts.of(Kind::InetSocket), MAX_PIPE_BYTES, record)?;
    let (options, socket) = if let Some(last) = tree.packet_sockets.last_mut() {
        (&mut last.options, last.socket.socket)
    } else if let Some(last) = tree.netlink_sockets.last_mut() {
        (&mut last.options, last.socket.socket)
    } else if let Some(last) = tree.inet_sockets.last_mut() {
        (&mut last.options, last.socket.socket)
    } else {
        return Err(ImageError::Missing(Kind::InetSocket));
    };
    sockopt::codec::take(options, socket, record)
}
