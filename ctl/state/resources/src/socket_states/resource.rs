// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for socket state with separate records: renamed unix socket files, pending unix
//! connections, and IP sockets that were shut down.

use crate::engine::prelude::*;
use crate::socket_states;

pub(crate) struct SocketStatesResource;

impl Resource for SocketStatesResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::UnixPlace,
                Kind::UnixPending,
                Kind::InetShutdown,
                Kind::SocketCause,
            ],
            decode: |tree, _, record| socket_states::codec::take(tree, record),
            encode: socket_states::codec::encode,
            validate: socket_states::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // `authz::file_access` checks the paths, and `UnixResource` the accept queues.
    }
}
