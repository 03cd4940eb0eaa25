// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the options of inet, netlink and packet sockets. The resources of those sockets
//! encode and restore the options.

use crate::authz::demands::Quotas;
use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Resource;
use crate::resources::inet;
use crate::resources::netlink;
use crate::resources::packet;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct SockoptResource;

impl Resource for SockoptResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::SocketOption]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        counts: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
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

    fn authorize(&self, _: &User, _: &Tree, _: &mut Violations) {
        // The resource of each address family checks its options.
    }

    fn quotas(&self, tree: &Tree, quotas: &mut Quotas) {
        let sizes = |name| {
            let options = tree.netlink_sockets.iter().flat_map(|end| &end.options);
            options
                .chain(tree.inet_sockets.iter().flat_map(|end| &end.options))
                .filter(move |one| one.is(libc::SOL_SOCKET, name))
                .filter_map(|one| one.value.first_chunk().copied().map(u32::from_le_bytes))
        };
        quotas.socket_buffers(sizes(libc::SO_SNDBUF), sizes(libc::SO_RCVBUF));
    }
}
