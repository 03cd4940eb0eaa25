// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for connections between the members of a group.

use crate::engine::prelude::*;
use pmig_image::limits::MAX_FILES;
use pmig_image::references::invalid;
use pmig_image::siblings;
use pmig_image::socket_states::Link;
use pmig_wire::unix::link;
use pmig_wire::unix::property;
use pmig_wire::unix::SocketLink;
use pmig_wire::unix::DATAGRAM;
use pmig_wire::unix::FIRST_PENDING;

pub(crate) struct SiblingsResource;

impl Resource for SiblingsResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::SocketLink],
            decode,
            encode,
            validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, demands: &mut Demands) {
        demands.add_if(
            "a connection to another workload",
            siblings::links(tree).next().is_some(),
        );
    }
}

fn decode(tree: &mut Tree, _: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let (own, _) = record.parse::<SocketLink>().map_err(ImageError::Decode)?;
    let (id, inode) = (own.socket.get(), own.inode.get());
    let link = match own.role.get() {
        link::INET => Link::Inet,
        link::CREATES => Link::Creates(inode),
        link::TAKES => Link::Takes(inode),
        link::SENDS_TO => Link::SendsTo(inode),
        _ => return invalid(Kind::SocketLink, id.into(), "unknown role"),
    };
    let links = &mut tree.socket_links;
    match links.insert(id, link) {
        Some(_) => Err(ImageError::Duplicate(Kind::SocketLink, id.into())),
        None if links.len() > MAX_FILES => Err(ImageError::TooMany(Kind::SocketLink)),
        None => Ok(()),
    }
}

fn encode(tree: &Tree, out: &mut Buffer) {
    for (id, link) in siblings::links(tree) {
        let (role, inode) = match link {
            Link::Inet => (link::INET, 0),
            Link::Creates(inode) => (link::CREATES, inode),
            Link::Takes(inode) => (link::TAKES, inode),
            Link::SendsTo(inode) => (link::SENDS_TO, inode),
        };
        out.record(
            &SocketLink {
                socket: id.into(),
                role: role.into(),
                inode: inode.into(),
            },
            &[],
        );
    }
}

fn validate(tree: &Tree) -> Result<(), ImageError> {
    for (&id, link) in &tree.socket_links {
        let unix = tree
            .unix_socket(id)
            .filter(|end| end.peer() == 0 && !end.has(property::LISTENING));
        let is_half = unix.is_some_and(|end| end.has(property::PEER_CLOSED));
        let fits = match link {
            Link::Inet => tree.inet_socket(id).is_some(),
            Link::Creates(_) => is_half,
            Link::Takes(_) => is_half && id < FIRST_PENDING,
            Link::SendsTo(_) => unix.is_some_and(|end| end.socket.kind.get() == DATAGRAM),
        };
        if !fits || siblings::index(tree).is_none() {
            return invalid(
                Kind::SocketLink,
                id.into(),
                "the socket cannot have a peer in the group",
            );
        }
    }
    Ok(())
}
