// SPDX-License-Identifier: GPL-2.0
//! Reads the packet socket state that only sock_diag(7) reports.

use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use pmig_sys::rtnetlink::attributes;
use pmig_sys::rtnetlink::Rtnetlink;
use pmig_wire::packet::PACKET;
use std::collections::HashMap;
use std::io;

/// `SOCK_DIAG_BY_FAMILY`
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `PACKET_SHOW_MCLIST`, `PACKET_SHOW_RING_CFG`, `PACKET_SHOW_FANOUT`
const SHOW_FLAGS: u32 = 2 | 4 | 8;
/// Size of `struct packet_diag_msg`, and the offset of its inode number.
const HEADER: usize = 16;
const INODE: usize = 4;
/// `PACKET_DIAG_MCLIST`
const MEMBERSHIPS: u16 = 1;
/// `PACKET_DIAG_RX_RING`, `PACKET_DIAG_TX_RING`
const RINGS: [u16; 2] = [2, 3];
/// `PACKET_DIAG_FANOUT`
const FANOUT: u16 = 4;

/// A `PACKET_ADD_MEMBERSHIP` entry of a packet socket (`struct packet_diag_mclist`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Membership {
    /// Interface index.
    pub(crate) interface: u32,
    /// How many times it was added.
    pub(crate) count: u32,
    /// `PACKET_MR_*`
    pub(crate) kind: u16,
    /// Length of the address in bytes.
    pub(crate) length: u16,
    /// The address, padded with zeros.
    pub(crate) address: [u8; 32],
}

impl Membership {
    const SIZE: usize = 44;

    fn read(bytes: &[u8]) -> Option<Self> {
        let word = |offset: usize| Some(u32::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?));
        let half = |offset: usize| Some(u16::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?));
        Some(Self {
            interface: word(0)?,
            count: word(4)?,
            kind: half(8)?,
            length: half(10)?,
            address: *bytes.get(12..)?.first_chunk()?,
        })
    }
}

/// The sock_diag state of a packet socket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PacketFacts {
    /// Whether it has a memory-mapped RX or TX ring.
    pub(crate) has_ring: bool,
    /// ID of its fanout group, if any.
    pub(crate) group: Option<u16>,
    /// Its multicast and promiscuous memberships.
    pub(crate) memberships: Vec<Membership>,
}

/// Returns all packet sockets in the calling thread's network namespace, by inode number.
pub(crate) fn all() -> io::Result<HashMap<u64, PacketFacts>> {
    // `struct packet_diag_req`: family, protocol, padding, inode, `pdiag_show`, cookie.
    let parts = [PACKET, 0, SHOW_FLAGS, 0, 0].map(u32::to_ne_bytes);
    let kernel = Rtnetlink::connect(NlFamily::SockOrInetDiag)?;
    let replies = kernel.send(SOCK_DIAG_BY_FAMILY, NlmF::DUMP, parts.concat())?;
    Ok(replies.iter().filter_map(|reply| read(reply)).collect())
}

fn read(reply: &[u8]) -> Option<(u64, PacketFacts)> {
    let (header, rest) = reply.split_at_checked(HEADER)?;
    let inode = u32::from_ne_bytes(*header.get(INODE..)?.first_chunk()?);
    let mut facts = PacketFacts::default();
    for (kind, payload) in attributes(rest) {
        facts.has_ring |= RINGS.contains(&kind);
        if kind == FANOUT {
            facts.group = payload.first_chunk().copied().map(u16::from_ne_bytes);
        }
        if kind == MEMBERSHIPS {
            let all = payload.as_chunks::<{ Membership::SIZE }>().0.iter();
            facts
                .memberships
                .extend(all.filter_map(|one| Membership::read(one)));
        }
    }
    Some((inode.into(), facts))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_sys::rtnetlink::attribute;

    #[test]
    fn sock_diag_replies_are_parsed() {
        let mut reply = vec![0; HEADER];
        reply[INODE..INODE + 4].copy_from_slice(&815u32.to_ne_bytes());
        let words = [2u32, 1, 6 << 16].map(u32::to_ne_bytes).concat();
        let mut membership = words;
        membership.resize(Membership::SIZE, 7);
        reply.extend(attribute(MEMBERSHIPS, &membership.repeat(2)));
        let (inode, facts) = read(&reply).expect("an answer");
        assert_eq!((inode, facts.has_ring), (815, false));
        let one = &facts.memberships[1];
        let numbers = (one.interface, one.count, one.kind, one.length);
        assert_eq!((numbers, one.address), ((2, 1, 0, 6), [7; 32]));
        reply.extend(attribute(RINGS[0], &[0; 28]));
        reply.extend(attribute(FANOUT, &[0; 4]));
        let facts = read(&reply).expect("an answer").1;
        assert_eq!((facts.has_ring, facts.group), (true, Some(0)));
    }
}
