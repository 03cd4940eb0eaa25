// SPDX-License-Identifier: GPL-2.0
//! Reads the packet socket state that only sock_diag(7) reports.

use super::rtnetlink::attributes;
use super::rtnetlink::Rtnetlink;
use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use pmig_wire::packet::PACKET;
use std::collections::HashMap;
use std::io;

/// `SOCK_DIAG_BY_FAMILY`
const QUESTION: u16 = 20;
/// `PACKET_SHOW_MCLIST`, `PACKET_SHOW_RING_CFG`, `PACKET_SHOW_FANOUT`
const SHOWN: u32 = 2 | 4 | 8;
/// Size of `struct packet_diag_msg`, and the offset of its inode number.
const HEADER: usize = 16;
const INODE: usize = 4;
/// `PACKET_DIAG_MCLIST`
const MEMBERSHIPS: u16 = 1;
/// `PACKET_DIAG_RX_RING`, `PACKET_DIAG_TX_RING`
const RINGS: [u16; 2] = [2, 3];
/// `PACKET_DIAG_FANOUT`
const GROUP: u16 = 4;

/// A `PACKET_ADD_MEMBERSHIP` entry of a packet socket (`struct packet_diag_mclist`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// Interface index.
    pub interface: u32,
    /// How many times it was added.
    pub count: u32,
    /// `PACKET_MR_*`
    pub kind: u16,
    /// Length of the address in bytes.
    pub length: u16,
    /// The address, padded with zeros.
    pub address: [u8; 32],
}

impl Membership {
    const SIZE: usize = 44;

    fn read(bytes: &[u8]) -> Option<Self> {
        let word = |place: usize| Some(u32::from_ne_bytes(*bytes.get(place..)?.first_chunk()?));
        let half = |place: usize| Some(u16::from_ne_bytes(*bytes.get(place..)?.first_chunk()?));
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
pub struct PacketFacts {
    /// Whether it has a memory-mapped RX or TX ring.
    pub has_ring: bool,
    /// ID of its fanout group, if any.
    pub group: Option<u16>,
    /// Its multicast and promiscuous memberships.
    pub memberships: Vec<Membership>,
}

/// Returns all packet sockets in the calling thread's network namespace, by inode number.
pub fn all() -> io::Result<HashMap<u64, PacketFacts>> {
    // `struct packet_diag_req`: family, protocol, padding, inode, `pdiag_show`, cookie.
    let parts = [PACKET, 0, SHOWN, 0, 0].map(u32::to_ne_bytes);
    let kernel = Rtnetlink::connect(NlFamily::SockOrInetDiag)?;
    let answers = kernel.send(QUESTION, NlmF::DUMP, parts.concat())?;
    Ok(answers.iter().filter_map(|answer| read(answer)).collect())
}

fn read(answer: &[u8]) -> Option<(u64, PacketFacts)> {
    let (header, rest) = answer.split_at_checked(HEADER)?;
    let inode = u32::from_ne_bytes(*header.get(INODE..)?.first_chunk()?);
    let mut facts = PacketFacts::default();
    for (kind, payload) in attributes(rest) {
        facts.has_ring |= RINGS.contains(&kind);
        if kind == GROUP {
            facts.group = payload.first_chunk().copied().map(u16::from_ne_bytes);
        }
        if kind == MEMBERSHIPS {
            let all = payload.chunks_exact(Membership::SIZE);
            facts.memberships.extend(all.filter_map(Membership::read));
        }
    }
    Some((inode.into(), facts))
}

#[cfg(test)]
mod tests {
    use super::super::rtnetlink::attribute;
    use super::*;

    #[test]
    fn facts_are_read_as_the_kernel_tells_them() {
        let mut answer = vec![0; HEADER];
        answer[INODE..INODE + 4].copy_from_slice(&815u32.to_ne_bytes());
        let words = [2u32, 1, 6 << 16].map(u32::to_ne_bytes).concat();
        let mut membership = words;
        membership.resize(Membership::SIZE, 7);
        answer.extend(attribute(MEMBERSHIPS, &membership.repeat(2)));
        let (inode, facts) = read(&answer).expect("an answer");
        assert_eq!((inode, facts.has_ring), (815, false));
        let one = &facts.memberships[1];
        let numbers = (one.interface, one.count, one.kind, one.length);
        assert_eq!((numbers, one.address), ((2, 1, 0, 6), [7; 32]));
        answer.extend(attribute(RINGS[0], &[0; 28]));
        answer.extend(attribute(GROUP, &[0; 4]));
        let facts = read(&answer).expect("an answer").1;
        assert_eq!((facts.has_ring, facts.group), (true, Some(0)));
    }
}
