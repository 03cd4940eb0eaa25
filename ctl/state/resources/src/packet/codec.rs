// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of packet sockets.

use crate::sockopt;
use pmig_image::error::ImageError;
use pmig_image::limits::MAX_FILES;
use pmig_image::limits::MAX_PIPE_BYTES;
use pmig_image::packet::PacketSocketImage;
use pmig_image::records::charge;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::packet::PacketMembership;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::collections::HashSet;

/// Maximum number of `PACKET_ADD_MEMBERSHIP` entries per socket, and maximum reference count of each.
const MAX_MEMBERSHIPS: usize = 64;
const MAX_COUNT: u32 = 16;

/// Decodes a socket, or a membership of the preceding socket.
pub(crate) fn take(
    tree: &mut Tree,
    size: &mut usize,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    charge(size, MAX_PIPE_BYTES, record)?;
    if record.kind == Kind::PacketMembership {
        let last = tree.packet_sockets.last_mut();
        let last = last.ok_or(ImageError::Missing(Kind::PacketSocket))?;
        let (one, _): (&PacketMembership, _) = record.parse().map_err(ImageError::Decode)?;
        if one.socket != last.socket.socket || last.memberships.len() >= MAX_MEMBERSHIPS {
            return Err(ImageError::TooMany(record.kind));
        }
        last.memberships.push(*one);
        return Ok(());
    }
    let (socket, _) = record.parse().map_err(ImageError::Decode)?;
    if tree.packet_sockets.len() >= MAX_FILES {
        return Err(ImageError::TooMany(record.kind));
    }
    tree.packet_sockets.push(PacketSocketImage {
        socket: *socket,
        options: Vec::new(),
        memberships: Vec::new(),
    });
    Ok(())
}

/// Appends the records of all packet sockets.
pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    for one in &tree.packet_sockets {
        buffer.record(&one.socket, &[]);
        sockopt::codec::encode(&one.options, one.socket.socket, buffer);
        for membership in &one.memberships {
            buffer.record(membership, &[]);
        }
    }
}

/// Checks that each record belongs to a socket file and has a valid type, protocol and memberships.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for one in &tree.packet_sockets {
        let id = one.id();
        let wrong = |reason| invalid(Kind::PacketSocket, id.into(), reason);
        if !seen.insert(id) {
            return Err(ImageError::Duplicate(Kind::PacketSocket, id.into()));
        }
        if resolve(tree, Kind::PacketSocket, id.into(), id)?.kind() != FileKind::Socket {
            return wrong("the file is not a socket");
        }
        let kinds = [libc::SOCK_RAW, libc::SOCK_DGRAM].map(|kind| kind as u32);
        if !kinds.contains(&one.socket.kind.get()) || one.socket.protocol.get() > u16::MAX.into() {
            return wrong("invalid socket type or protocol");
        }
        let is_good = |own: &PacketMembership| {
            own.length.get() as usize <= own.address.len() && own.count.get() <= MAX_COUNT
        };
        if !one.memberships.iter().all(is_good) {
            return wrong("invalid packet membership");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_fixtures::file;
    use pmig_image::process::Image;
    use pmig_image::sockopt::OptionValue;
    use pmig_wire::packet::PacketSocket;
    use zerocopy::FromZeros;

    #[test]
    fn sockets_are_read_as_they_were_written() {
        let mut tree = Tree::from(Image::empty(5));
        tree.files.push(file(3, FileKind::Socket, ""));
        let mut socket = PacketSocket::new_zeroed();
        socket.socket.set(3);
        socket.kind.set(libc::SOCK_RAW as u32);
        socket.protocol.set(libc::ETH_P_ALL as u32);
        let mut membership = PacketMembership::new_zeroed();
        membership.socket.set(3);
        membership.count.set(1);
        membership.length.set(6);
        tree.packet_sockets.push(PacketSocketImage {
            socket,
            options: vec![OptionValue {
                level: pmig_wire::packet::LEVEL,
                name: 8,
                value: vec![1, 0, 0, 0],
            }],
            memberships: vec![membership; 2],
        });
        assert_eq!(Tree::from_records(&tree.to_records()).as_ref(), Ok(&tree));
        let refused = |change: fn(&mut PacketSocketImage)| {
            let mut tree = tree.clone();
            change(&mut tree.packet_sockets[0]);
            assert!(validate(&tree).is_err());
        };
        refused(|one| one.socket.kind.set(libc::SOCK_STREAM as u32));
        refused(|one| one.socket.protocol.set(1 << 16));
        refused(|one| one.memberships[0].length.set(33));
        refused(|one| one.memberships[0].count.set(u32::MAX));
    }
}
