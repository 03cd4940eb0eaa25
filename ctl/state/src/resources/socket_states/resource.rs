// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for socket state with separate records: renamed unix socket files, pending unix
//! connections, and IP sockets that were shut down.

use crate::engine::demands::Demands;
use crate::engine::resource::Resource;
use crate::image::error::ImageError;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::socket_states;
use crate::user::User;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct SocketStatesResource;

impl Resource for SocketStatesResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::UnixPlace, Kind::UnixPending, Kind::InetShutdown]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        socket_states::codec::take(tree, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        socket_states::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        socket_states::codec::validate(tree)
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // `authz::file_access` checks the paths, and `UnixResource` the accept queues.
    }
}
