// SPDX-License-Identifier: GPL-2.0
//! Reads and builds Ethernet frames. Each follows a `struct virtio_net_hdr`, which keeps its offloads intact on the way.

use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::net::Ipv6Addr;

/// An Ethernet address.
pub type Mac = [u8; 6];

pub(crate) const BROADCAST: Mac = [0xff; 6];
/// The size of `struct virtio_net_hdr`.
const VIRTIO: usize = 10;
/// Where the Ethernet header ends.
const PAYLOAD: usize = VIRTIO + 14;
/// The largest frame that segmentation offload makes by default.
pub(crate) const MAX_FRAME: usize = PAYLOAD + 40 + 65_535;
/// Where the sender's IP address is in an ARP packet.
const ARP_SENDER: usize = PAYLOAD + 14;
const ICMPV6: u8 = libc::IPPROTO_ICMPV6 as u8;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;

/// What a frame carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// ARP, or the neighbour discovery of IPv6, about this address.
    Resolution(IpAddr),
    /// Any other IP packet. The port is known for TCP and UDP, but for later fragments.
    Ip {
        to: IpAddr,
        port: Option<u16>,
    },
    Other,
}

/// A frame with a whole Ethernet header.
pub(crate) struct Frame<'a>(&'a mut [u8]);

impl<'a> Frame<'a> {
    pub(crate) fn new(bytes: &'a mut [u8]) -> Option<Self> {
        (bytes.len() >= PAYLOAD).then_some(Self(bytes))
    }

    fn field<const N: usize>(&self, offset: usize) -> Option<[u8; N]> {
        self.0.get(offset..)?.first_chunk().copied()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.0
    }

    /// Returns what follows the Ethernet header.
    pub(crate) fn packet(&self) -> &[u8] {
        &self.0[PAYLOAD..]
    }

    pub(crate) fn destination(&self) -> Mac {
        self.field(VIRTIO).unwrap_or_default()
    }

    pub(crate) fn source(&self) -> Mac {
        self.field(VIRTIO + 6).unwrap_or_default()
    }

    /// Turns it into a frame of its recipient to another station.
    pub(crate) fn pass_on(&mut self, to: Mac) {
        let from = self.destination();
        self.0[VIRTIO..VIRTIO + 12].copy_from_slice(&[to, from].concat());
    }

    /// Turns a broadcast request of ARP into a probe (RFC 5227), which claims no address and is answered all the same.
    pub(crate) fn hide_sender(&mut self) {
        if self.destination() == BROADCAST
            && matches!(self.content(), Content::Resolution(IpAddr::V4(_)))
        {
            self.0[ARP_SENDER..ARP_SENDER + 4].fill(0);
        }
    }

    pub(crate) fn content(&self) -> Content {
        self.parse().unwrap_or(Content::Other)
    }

    fn parse(&self) -> Option<Content> {
        let byte = |offset| self.0.get(PAYLOAD + offset).copied();
        let (to, protocol, transport): (IpAddr, _, _) =
            match i32::from(u16::from_be_bytes(self.field(VIRTIO + 12)?)) {
                libc::ETH_P_ARP => {
                    return Some(Content::Resolution(self.field::<4>(PAYLOAD + 24)?.into()))
                }
                libc::ETH_P_IP => {
                    let is_first = u16::from_be_bytes(self.field(PAYLOAD + 6)?) & 0x1fff == 0;
                    let (to, length) = (self.field::<4>(PAYLOAD + 16)?, byte(0)? & 0xf);
                    (
                        to.into(),
                        byte(9).filter(|_| is_first),
                        usize::from(length) * 4,
                    )
                }
                libc::ETH_P_IPV6 => (self.field::<16>(PAYLOAD + 24)?.into(), byte(6), 40),
                _ => return None,
            };
        let port = match protocol.map(i32::from) {
            Some(libc::IPPROTO_TCP | libc::IPPROTO_UDP) => self.field(PAYLOAD + transport + 2),
            Some(libc::IPPROTO_ICMPV6)
                if matches!(
                    byte(transport)?,
                    NEIGHBOUR_SOLICITATION | NEIGHBOUR_ADVERTISEMENT
                ) =>
            {
                return Some(Content::Resolution(
                    self.field::<16>(PAYLOAD + transport + 8)?.into(),
                ));
            }
            _ => None,
        };
        let port = port.map(u16::from_be_bytes);
        Some(Content::Ip { to, port })
    }
}

fn build(to: Mac, from: Mac, protocol: i32, packet: &[&[u8]]) -> Vec<u8> {
    let protocol = (protocol as u16).to_be_bytes();
    [&[0; VIRTIO][..], &to, &from, &protocol, &packet.concat()].concat()
}

/// Returns a request of ARP, in which `from` claims the address `sender` and asks for `target`.
pub(crate) fn arp_request(to: Mac, from: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    const HEADER: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
    let packet: [&[u8]; 5] = [&HEADER, &from, &sender.octets(), &[0; 6], &target.octets()];
    build(to, from, libc::ETH_P_ARP, &packet)
}

/// Returns a frame that tells the station `to` alone that `from` has `address` now.
pub(crate) fn announcement(to: Mac, from: Mac, address: IpAddr) -> Vec<u8> {
    const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
    const OVERRIDE: u8 = 0x20;
    /// The type and the length of the option with the target's link-layer address.
    const OPTION: [u8; 2] = [2, 1];
    let address = match address {
        IpAddr::V4(address) => return arp_request(to, from, address, address),
        IpAddr::V6(address) => address.octets(),
    };
    let head = [NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
    let mut message = [&head[..], &address, &OPTION, &from].concat();
    let (length, ends) = (message.len() as u8, [address, ALL_NODES.octets()].concat());
    let summed = [&ends[..], &[0, length, 0, ICMPV6], &message].concat();
    let words = summed.as_chunks().0.iter().copied().map(u16::from_be_bytes);
    let sum = words.fold(0u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    message[2..4].copy_from_slice(&(!sum).to_be_bytes());
    let header = [0x60, 0, 0, 0, 0, length, ICMPV6, 255];
    build(to, from, libc::ETH_P_IPV6, &[&header, &ends, &message])
}
