// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of netlink sockets.

use crate::sockopt;
use pmig_image::error::ImageError;
use pmig_image::limits::MAX_FILES;
use pmig_image::limits::MAX_PIPE_BYTES;
use pmig_image::netlink::NetlinkSocketImage;
use pmig_image::records::charge;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::netlink_socket::AUDIT;
use pmig_wire::netlink_socket::GENERIC;
use pmig_wire::netlink_socket::MOVABLE;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::collections::HashSet;

/// Decodes a socket.
pub(crate) fn take(
    tree: &mut Tree,
    size: &mut usize,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    charge(size, MAX_PIPE_BYTES, record)?;
    let (socket, _) = record.parse().map_err(ImageError::Decode)?;
    if tree.netlink_sockets.len() >= MAX_FILES {
        return Err(ImageError::TooMany(record.kind));
    }
    tree.netlink_sockets.push(NetlinkSocketImage {
        socket: *socket,
        options: Vec::new(),
    });
    Ok(())
}

/// Appends the records of all netlink sockets.
pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    for one in &tree.netlink_sockets {
        buffer.record(&one.socket, &[]);
        sockopt::codec::encode(&one.options, one.socket.socket, buffer);
    }
}

/// Checks that each record belongs to a socket file and has a supported protocol and type.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for one in &tree.netlink_sockets {
        let id = one.id();
        let wrong = |reason| invalid(Kind::NetlinkSocket, id.into(), reason);
        if !seen.insert(id) {
            return Err(ImageError::Duplicate(Kind::NetlinkSocket, id.into()));
        }
        if resolve(tree, Kind::NetlinkSocket, id.into(), id)?.kind() != FileKind::Socket {
            return wrong("the file is not a socket");
        }
        let kinds = [libc::SOCK_RAW, libc::SOCK_DGRAM].map(|kind| kind as u32);
        let protocol = one.socket.protocol.get();
        if !(MOVABLE.contains(&protocol)
            || protocol == AUDIT
            || protocol == GENERIC && tree.container.is_some())
            || !kinds.contains(&one.socket.kind.get())
        {
            return wrong("unsupported netlink protocol or socket type");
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
    use pmig_wire::netlink_socket::NetlinkSocket;
    use pmig_wire::netlink_socket::GROUPS;
    use pmig_wire::netlink_socket::LEVEL;
    use zerocopy::FromZeros;

    #[test]
    fn sockets_are_read_as_they_were_written() {
        let mut tree = Tree::from(Image::empty(5));
        tree.files.push(file(3, FileKind::Socket, ""));
        let mut socket = NetlinkSocket::new_zeroed();
        socket.socket.set(3);
        socket.kind.set(libc::SOCK_RAW as u32);
        socket.port.set(u32::MAX);
        tree.netlink_sockets.push(NetlinkSocketImage {
            socket,
            options: vec![OptionValue {
                level: LEVEL,
                name: GROUPS,
                value: vec![0x11, 0, 0, 0, 1, 0, 0, 0],
            }],
        });
        assert_eq!(Tree::from_records(&tree.to_records()).as_ref(), Ok(&tree));
        assert_eq!(tree.netlink_sockets[0].groups(), [1, 5, 33]);
        tree.netlink_sockets[0].socket.protocol.set(16);
        assert!(validate(&tree).is_err());
    }
}
