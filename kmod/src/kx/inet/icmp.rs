// SPDX-License-Identifier: GPL-2.0

//! Reverts the retransmission backoff of a TCP peer (RFC 6069).
//!
//! A peer that got no answer doubles its retransmission timeout each time, so it would notice late that the connection is
//! back. An ICMP "destination unreachable" tells it that the silence was no congestion, and takes back one doubling
//! (`tcp_ld_RTO_revert()`, net/ipv4/tcp_ipv4.c).

use super::sock::Addresses;
use super::sock::Inet;
use super::tcp::Tcp;
use crate::kx::live::read_once;
use crate::kx::net::header::IcmpHeader;
use crate::kx::net::header::IpHeader;
use crate::kx::net::header::Ipv4Header;
use crate::kx::net::header::Ipv6Header;
use crate::kx::net::route::in6_addr;
use crate::kx::net::route::Route;
use crate::kx::net::skb::Packet;
use crate::kx::prelude::*;
use crate::sys::net;
use core::net::Ipv4Addr;
use core::net::Ipv6Addr;
use core::ptr;
use kernel::time::Msecs;
use zerocopy::big_endian::U16;
use zerocopy::big_endian::U32;
use zerocopy::Immutable;
use zerocopy::IntoBytes;

/// No message is sent for a shorter silence: a peer with `IP_RECVERR` takes each for the end of the connection.
const HARMLESS_SILENCE: Msecs = 500;
const HOP_LIMIT: u8 = 64;
const TCP: u8 = net::IPPROTO_TCP as u8;
const HEADROOM: u16 = net::MAX_HEADER as u16;

/// What an ICMP error quotes of a TCP header.
#[derive(Clone, Copy, zerocopy_derive::IntoBytes, zerocopy_derive::Immutable)]
#[repr(C)]
struct Quote {
    source: U16,
    dest: U16,
    seq: U32,
}

/// An ICMP error about a TCP segment, with the network header `H`.
#[derive(zerocopy_derive::IntoBytes, zerocopy_derive::Immutable)]
#[repr(C, packed)]
struct Unreachable<H> {
    icmp: IcmpHeader,
    ip: H,
    tcp: Quote,
}

impl<H> Unreachable<H> {
    fn new(kind: u32, code: u32, ip: H, tcp: Quote) -> Self {
        let icmp = IcmpHeader {
            kind: kind as u8,
            code: code as u8,
            checksum: [0; 2],
            rest: [0; 4],
        };
        Self { icmp, ip, tcp }
    }
}

/// Sends the peer one message for each doubling during `silence`.
pub(super) fn revert_backoff(tcp: Tcp<'_>, mut silence: Msecs) {
    let may_receive = matches!(
        tcp.state(),
        net::TCP_ESTABLISHED | net::TCP_FIN_WAIT1 | net::TCP_FIN_WAIT2
    );
    let Some(inet) = Inet::of(&tcp).filter(|_| may_receive) else {
        return;
    };
    // The segment that the peer has retransmitted in vain.
    let quote = Quote {
        source: U16::new(inet.peer_port()),
        dest: U16::new(inet.port()),
        seq: U32::new(read_once!(tcp.tp(), rcv_nxt)),
    };
    let ipv6 = inet
        .ipv6_addresses()
        .filter(|all| all.peer.to_ipv4_mapped().is_none());
    while silence > HARMLESS_SILENCE {
        // A lost message only leaves the peer slower.
        let _ = match &ipv6 {
            Some(addresses) => send_ipv6(inet, addresses, quote),
            None => send_ipv4(inet, &inet.ipv4_addresses(), quote),
        };
        silence /= 2;
    }
}

/// The one's complement sum of a header.
fn sum<T: IntoBytes + Immutable>(header: &T) -> net::__wsum {
    // SAFETY: The header has so many initialized bytes.
    unsafe { net::csum_partial(ptr::from_ref(header).cast(), size_of::<T>() as i32, 0) }
}

/// The Internet checksum of a header.
fn checksum<T: IntoBytes + Immutable>(header: &T) -> [u8; 2] {
    // SAFETY: Only arithmetic.
    unsafe { net::csum_fold(sum(header)) }.to_ne_bytes()
}

fn send_ipv4(inet: Inet<'_>, addresses: &Addresses<Ipv4Addr>, quote: Quote) -> Result {
    const ICMP: u8 = net::IPPROTO_ICMP as u8;
    let Addresses { local, peer, .. } = *addresses;
    let route = Route::of_flow(inet.net(), peer.into(), ICMP, 0).ok_or(ENETUNREACH)?;
    let mut quoted = Ipv4Header::new(TCP, HOP_LIMIT, peer, local);
    // Both headers of a segment without options or data.
    quoted.tot_len.set(40);
    quoted.check = checksum(&quoted);
    let mut message = Unreachable::new(
        net::ICMP_DEST_UNREACH,
        net::ICMP_HOST_UNREACH,
        quoted,
        quote,
    );
    message.icmp.checksum = checksum(&message);
    let ip = IpHeader::V4(Ipv4Header::new(ICMP, HOP_LIMIT, local, peer));
    let packet = Packet::routed(route, HEADROOM, (&ip, message.as_bytes()), &[])?;
    // SAFETY: The function takes over the routed packet, and fills in its length and header checksum.
    unsafe { net::ip_local_out(inet.net().as_ptr(), ptr::null_mut(), packet.into_raw()) };
    Ok(())
}

fn send_ipv6(inet: Inet<'_>, addresses: &Addresses<Ipv6Addr>, quote: Quote) -> Result {
    const ICMP: u8 = net::IPPROTO_ICMPV6 as u8;
    let Addresses { local, peer, .. } = *addresses;
    let interface = read_once!(inet.raw(), __sk_common.skc_bound_dev_if);
    let route = Route::of_flow(inet.net(), peer.into(), ICMP, interface).ok_or(ENETUNREACH)?;
    let mut quoted = Ipv6Header::new(TCP, HOP_LIMIT, peer, local);
    // The TCP header of a segment without options or data.
    quoted.payload_len.set(20);
    let mut message =
        Unreachable::new(net::ICMPV6_DEST_UNREACH, net::ICMPV6_NOROUTE, quoted, quote);
    let length = size_of_val(&message) as u32;
    // SAFETY: Only arithmetic on the two addresses.
    let checksum = unsafe {
        net::csum_ipv6_magic(
            &in6_addr(local),
            &in6_addr(peer),
            length,
            ICMP,
            sum(&message),
        )
    };
    message.icmp.checksum = checksum.to_ne_bytes();
    let ip = IpHeader::V6(Ipv6Header::new(ICMP, HOP_LIMIT, local, peer));
    let packet = Packet::routed(route, HEADROOM, (&ip, message.as_bytes()), &[])?;
    // SAFETY: The function takes over the routed packet, and fills in its length.
    unsafe { net::ip6_local_out(inet.net().as_ptr(), ptr::null_mut(), packet.into_raw()) };
    Ok(())
}
