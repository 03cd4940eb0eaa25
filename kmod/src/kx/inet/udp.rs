// SPDX-License-Identifier: GPL-2.0

//! The receive queue of a UDP socket (net/ipv4/udp.c): reading it, and filling it again.

use super::sock::ipv4_of_record;
use super::sock::to_record;
use crate::kx::base::atomic::atomic_store;
use crate::kx::base::atomic::Release;
use crate::kx::base::rcu;
use crate::kx::compat::ARef;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::net::cause;
use crate::kx::net::header::IpHeader;
use crate::kx::net::header::Ipv4Header;
use crate::kx::net::header::Ipv6Header;
use crate::kx::net::header::UdpHeader;
use crate::kx::net::narrow;
use crate::kx::net::route::Route;
use crate::kx::net::skb::Packet;
use crate::kx::net::skb::SkBuff;
use crate::kx::net::skb::SkbQueue;
use crate::kx::net::sock::Sock;
use crate::kx::net::Cause;
use crate::kx::prelude::*;
use crate::sys::net;
use core::mem::offset_of;
use core::net::IpAddr;
use core::net::Ipv4Addr;
use core::net::Ipv6Addr;
use core::ptr;
use pmig_wire::inet::Datagram;
use pmig_wire::inet::IPV4;
use pmig_wire::inet::IPV6;
use pmig_wire::inet::MAX_DATAGRAM;
use zerocopy::big_endian::U16;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::IntoBytes;

/// A UDP socket.
///
/// # Invariants
///
/// The socket is a `udp_sock`.
#[derive(Clone, Copy)]
pub(super) struct Udp<'a>(&'a Sock);

impl<'a> Udp<'a> {
    pub(super) fn of(sk: &'a Sock) -> Option<Self> {
        // INVARIANT: Checked here.
        sk.is_udp().then_some(Self(sk))
    }

    fn fields(self) -> Live<'a, net::udp_sock> {
        // SAFETY: It is a `udp_sock` by the invariants.
        unsafe { self.0.raw_as() }
    }

    fn is_tunnel(self) -> bool {
        read_once!(self.fields(), encap_type) != 0
    }

    /// Returns the oldest queued buffer that `is_wanted` selects. That runs under a spinlock.
    fn find(self, mut is_wanted: impl FnMut(&SkBuff) -> bool) -> Option<ARef<SkBuff>> {
        // A reader moves all that has arrived to a queue of its own (`__skb_recv_udp()`).
        // SAFETY: The queue is part of the borrowed socket.
        let older = unsafe { SkbQueue::from_raw(&raw mut (*self.fields().as_ptr()).reader_queue) };
        [older, self.0.receive_queue()]
            .into_iter()
            .find_map(|queue| {
                let guard = queue.lock_bh();
                // SAFETY: Each queue of a `udp_sock` is protected by its own spinlock.
                let found = unsafe { guard.iter() }.find(|skb| is_wanted(skb));
                found.map(ARef::from)
            })
    }

    /// Returns state of it that cannot be restored.
    pub(super) fn unsupported(self) -> Cause {
        let is_long = |skb: &SkBuff| skb.segment_size() as usize > MAX_DATAGRAM;
        let is_foreign = |skb: &SkBuff| skb.is_ipv6() && self.0.family() != IPV6;
        cause([
            (self.is_tunnel(), "a UDP tunnel"),
            (self.find(is_long).is_some(), "an oversized datagram"),
            (
                self.find(is_foreign).is_some(),
                "an IPv6 datagram from before IPV6_ADDRFORM",
            ),
        ])
    }

    /// Calls `each` with the queued datagrams, oldest first. Those that `UDP_GRO` has merged are split again.
    pub(super) fn datagrams(
        self,
        buffer: &mut [u8],
        mut each: impl FnMut(Datagram, &[u8]) -> Result,
    ) -> Result {
        let nth = |index: u32| {
            let mut indices = 0..u32::MAX;
            self.find(|_| indices.next() == Some(index))
        };
        for skb in (0..u32::MAX).map_while(nth) {
            // SAFETY: It is from a queue of this socket.
            let record = unsafe { describe(&skb) };
            let mut offset = 0;
            loop {
                let length = skb.len().saturating_sub(offset).min(skb.segment_size());
                let payload = buffer.get_mut(..length as usize).ok_or(EMSGSIZE)?;
                skb.copy_bits(offset, payload).map_err(|_| EMSGSIZE)?;
                each(record, payload)?;
                offset = offset.saturating_add(length);
                if offset >= skb.len() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Lets a datagram arrive again, as if from its sender. Nobody may read the socket yet.
    pub(super) fn deliver(self, datagram: &Datagram, payload: &[u8]) -> Result {
        // No lookup chooses the socket, so nothing else keeps `udpv6_rcv()` from using one of IPv4, or a tunnel's.
        let fits_family = datagram.family.get() != IPV6 || self.0.family() == IPV6;
        if payload.len() > MAX_DATAGRAM || !fits_family || self.is_tunnel() {
            return Err(EINVAL);
        }
        let packet = self.packet(datagram, payload)?;
        let sk = self.0.as_ptr();
        let limit = read_once!(self.0.raw(), sk_rcvbuf);
        let before = self.0.receive_queue().len();
        // On the source there was room for it, and it passed the filter of that time.
        // SAFETY: Readers expect `sk_rcvbuf` to change. The socket lock protects `sk_filter`, whose reference is put back.
        // `dst_input()` takes over the packet, and expects what a softirq gives it: RCU, and no other softirq.
        unsafe {
            (&raw mut (*sk).sk_rcvbuf).write_volatile(i32::MAX);
            let guard = self.0.lock();
            let filter = (*sk).sk_filter;
            atomic_store(&raw mut (*sk).sk_filter, ptr::null_mut(), Release);
            let rcu = rcu::read_lock();
            net::local_bh_disable();
            net::dst_input(packet.into_raw());
            net::local_bh_enable();
            drop(rcu);
            atomic_store(&raw mut (*sk).sk_filter, filter, Release);
            drop(guard);
            (&raw mut (*sk).sk_rcvbuf).write_volatile(limit);
        }
        match self.0.receive_queue().len() > before {
            true => Ok(()),
            false => Err(ENOBUFS),
        }
    }

    /// Builds the packet of a datagram as it is after routing, bound to this socket.
    fn packet(self, datagram: &Datagram, payload: &[u8]) -> Result<Packet> {
        let namespace = self.0.net();
        let (ip, udp) = headers(datagram, payload.len())?;
        let (peer, localhost): (IpAddr, IpAddr) = match ip {
            IpHeader::V4(header) => (header.saddr.into(), Ipv4Addr::LOCALHOST.into()),
            IpHeader::V6(header) => (header.saddr.into(), Ipv6Addr::LOCALHOST.into()),
        };
        let interface = match Route::to(namespace, peer) {
            Some(route) => route.device(&rcu::read_lock()).index(),
            None => namespace.loopback().index(),
        };
        // Its destination address may not have moved here yet, and all local routes deliver alike.
        let route = Route::to(namespace, localhost).ok_or(ENETUNREACH)?;
        let packet = Packet::routed(route, 0, (&ip, udp.as_bytes()), payload)?;
        let skb = packet.as_ptr();
        // SAFETY: The packet is ours, and its control block is the IP layer's. The socket keeps the loopback device, and
        // `sock_efree()` drops the reference to the socket.
        unsafe {
            *net::pmig_skb_dev(skb) = namespace.loopback().as_ptr();
            *net::pmig_skb_iif(skb) = interface;
            *net::pmig_skb_tstamp(skb) = datagram.time.get();
            net::pmig_skb_set_pkt_type(skb, net::PACKET_HOST as u8);
            net::pmig_skb_set_ip_summed(skb, net::CHECKSUM_UNNECESSARY as u8);
            if packet.is_ipv6() {
                let control = packet.control_block::<net::inet6_skb_parm>();
                (*control).iif = interface;
                (*control).nhoff = offset_of!(Ipv6Header, nexthdr) as u16;
            } else {
                (*packet.control_block::<net::inet_skb_parm>()).iif = interface;
            }
            // This replaces the socket lookup: see `inet_steal_sock()`.
            (*skb).sk = ARef::into_raw(ARef::from(self.0)).as_ptr().cast();
            net::pmig_skb_set_sock_efree(skb);
        }
        Ok(packet)
    }
}

/// The record of a datagram. Its `socket` is 0.
///
/// # Safety
///
/// `skb` must be from a receive queue of a UDP socket.
unsafe fn describe(skb: &SkBuff) -> Datagram {
    // SAFETY: Both headers were validated on the way into the queue, and are still in front of the data.
    let (ip, udp) = unsafe {
        let udp = net::skb_transport_header(skb.as_ptr()).cast::<UdpHeader>();
        (skb.ip_header(skb.is_ipv6()), udp.read())
    };
    let (family, traffic_class, hops, address, peer) = match ip {
        IpHeader::V4(ip) => (IPV4, ip.tos, ip.ttl, ip.daddr.into(), ip.saddr.into()),
        IpHeader::V6(ip) => (
            IPV6,
            ip.traffic_class(),
            ip.hop_limit,
            ip.daddr.into(),
            ip.saddr.into(),
        ),
    };
    Datagram {
        socket: U32::ZERO,
        family: U32::new(family),
        port: U32::new(udp.dest.get().into()),
        peer_port: U32::new(udp.source.get().into()),
        traffic_class: U32::new(traffic_class.into()),
        hops: U32::new(hops.into()),
        time: I64::new(skb.timestamp()),
        address: to_record(address),
        peer: to_record(peer),
    }
}

/// The headers of a datagram with `length` bytes of payload.
fn headers(datagram: &Datagram, length: usize) -> Result<(IpHeader, UdpHeader)> {
    const UDP: u8 = net::IPPROTO_UDP as u8;
    let field = |length: usize| u16::try_from(length).map(U16::new).map_err(|_| EINVAL);
    let length = length.saturating_add(size_of::<UdpHeader>());
    let traffic_class = narrow(datagram.traffic_class.get())?;
    let hops = narrow(datagram.hops.get())?;
    let (from, to) = (datagram.peer, datagram.address);
    let ip = if datagram.family.get() == IPV6 {
        let mut ip = Ipv6Header::new(UDP, hops, from.into(), to.into());
        ip.set_traffic_class(traffic_class);
        ip.payload_len = field(length)?;
        IpHeader::V6(ip)
    } else {
        let mut ip = Ipv4Header::new(UDP, hops, ipv4_of_record(from), ipv4_of_record(to));
        ip.tos = traffic_class;
        ip.tot_len = field(length.saturating_add(size_of::<Ipv4Header>()))?;
        IpHeader::V4(ip)
    };
    let udp = UdpHeader {
        source: U16::new(narrow(datagram.peer_port.get())?),
        dest: U16::new(narrow(datagram.port.get())?),
        len: field(length)?,
        // `CSUM_MANGLED_0`: it is not verified, but IPv6 refuses zero.
        check: U16::new(0xffff),
    };
    Ok((ip, udp))
}
