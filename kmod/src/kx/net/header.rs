// SPDX-License-Identifier: GPL-2.0

//! Packet headers as they are on the wire. The kernel's own definitions consist of bit fields and anonymous unions.

use core::net::Ipv4Addr;
use core::net::Ipv6Addr;
use zerocopy::big_endian::U16;
use zerocopy::big_endian::U32;
use zerocopy::FromZeros;
use zerocopy::IntoBytes as _;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;

/// `struct iphdr`, RFC 791.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Ipv4Header {
    version_ihl: u8,
    pub(crate) tos: u8,
    pub(crate) tot_len: U16,
    id: U16,
    pub(crate) frag_off: U16,
    pub(crate) ttl: u8,
    pub(crate) protocol: u8,
    pub(crate) check: [u8; 2],
    pub(crate) saddr: [u8; 4],
    pub(crate) daddr: [u8; 4],
}
const _: () = assert!(size_of::<Ipv4Header>() == 20);

impl Ipv4Header {
    /// A header without options, length or checksum.
    pub(crate) fn new(protocol: u8, ttl: u8, from: Ipv4Addr, to: Ipv4Addr) -> Self {
        Self {
            version_ihl: 0x45,
            ttl,
            protocol,
            saddr: from.octets(),
            daddr: to.octets(),
            ..Self::new_zeroed()
        }
    }

    /// Its length with options, in bytes.
    pub(crate) fn length(&self) -> u8 {
        (self.version_ihl & 0xf) << 2
    }
}

/// `struct ipv6hdr`, RFC 8200.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Ipv6Header {
    version_class_flow: U32,
    pub(crate) payload_len: U16,
    pub(crate) nexthdr: u8,
    pub(crate) hop_limit: u8,
    pub(crate) saddr: [u8; 16],
    pub(crate) daddr: [u8; 16],
}
const _: () = assert!(size_of::<Ipv6Header>() == 40);

impl Ipv6Header {
    /// A header without traffic class, flow label or length.
    pub(crate) fn new(nexthdr: u8, hop_limit: u8, from: Ipv6Addr, to: Ipv6Addr) -> Self {
        Self {
            version_class_flow: U32::new(6 << 28),
            payload_len: U16::ZERO,
            nexthdr,
            hop_limit,
            saddr: from.octets(),
            daddr: to.octets(),
        }
    }

    pub(crate) fn traffic_class(&self) -> u8 {
        (self.version_class_flow.get() >> 20) as u8
    }

    pub(crate) fn set_traffic_class(&mut self, class: u8) {
        let others = self.version_class_flow.get() & !(0xff << 20);
        self.version_class_flow
            .set(others | (u32::from(class) << 20));
    }
}

/// The network header of either family.
#[derive(Clone, Copy)]
pub(crate) enum IpHeader {
    V4(Ipv4Header),
    V6(Ipv6Header),
}

impl IpHeader {
    /// The source address; one of IPv4 is mapped.
    pub(crate) fn source(&self) -> Ipv6Addr {
        match self {
            Self::V4(header) => Ipv4Addr::from(header.saddr).to_ipv6_mapped(),
            Self::V6(header) => header.saddr.into(),
        }
    }

    /// The destination address; one of IPv4 is mapped.
    pub(crate) fn destination(&self) -> Ipv6Addr {
        match self {
            Self::V4(header) => Ipv4Addr::from(header.daddr).to_ipv6_mapped(),
            Self::V6(header) => header.daddr.into(),
        }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::V4(header) => header.as_bytes(),
            Self::V6(header) => header.as_bytes(),
        }
    }
}

/// `struct tcphdr`, RFC 9293.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct TcpHeader {
    ports_to_offset: [u8; 13],
    pub(crate) flags: u8,
    window_to_urgent: [u8; 6],
}
const _: () = assert!(size_of::<TcpHeader>() == 20);

/// `struct udphdr`, RFC 768.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct UdpHeader {
    pub(crate) source: U16,
    pub(crate) dest: U16,
    pub(crate) len: U16,
    pub(crate) check: U16,
}
const _: () = assert!(size_of::<UdpHeader>() == 8);

/// `struct icmphdr` and `struct icmp6hdr`, RFC 792 and RFC 4443.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct IcmpHeader {
    pub(crate) kind: u8,
    pub(crate) code: u8,
    pub(crate) checksum: [u8; 2],
    pub(crate) rest: [u8; 4],
}
const _: () = assert!(size_of::<IcmpHeader>() == 8);
