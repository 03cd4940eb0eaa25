// SPDX-License-Identifier: GPL-2.0

//! `struct inet_sock`, the part that all IP sockets share, and the check whether one can be migrated.

use crate::kx::compat::ARef;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::net::sock::Sock;
use crate::sys::net;
use core::net::IpAddr;
use core::net::Ipv4Addr;
use core::net::Ipv6Addr;
use core::ops::Deref;
use pmig_wire::inet::IPV6;

/// Whether it is a TCP, UDP, ping or raw socket.
pub(super) fn is_supported(sk: &Sock) -> bool {
    let is_icmp = matches!(sk.protocol(), net::IPPROTO_ICMP | net::IPPROTO_ICMPV6);
    let is_ping = sk.kind() == net::SOCK_DGRAM && is_icmp;
    sk.is_tcp() || sk.is_udp() || (sk.is_inet() && (is_ping || sk.kind() == net::SOCK_RAW))
}

/// The TCP socket on which an MPTCP socket listens. Peers without MPTCP get plain TCP connections from it
/// (`mptcp_stream_accept()`, net/mptcp/protocol.c). The process may stop listening at any time.
#[cfg(CONFIG_MPTCP)]
pub(super) fn listening_subflow(sk: &Sock) -> Option<ARef<Sock>> {
    if !sk.is_inet() || sk.kind() != net::SOCK_STREAM || sk.protocol() != net::IPPROTO_MPTCP {
        return None;
    }
    let guard = sk.lock_timeout()?;
    // SAFETY: It is an `mptcp_sock` by its type and protocol. That has a reference to `first`, which changes only under
    // its lock.
    let first = unsafe {
        let mptcp = guard.raw_as::<crate::sys::btf::mptcp_sock>();
        Sock::from_raw(read_once!(mptcp, first).cast())
    }?;
    first.is_listening().then(|| first.into())
}

#[cfg(not(CONFIG_MPTCP))]
pub(super) fn listening_subflow(_: &Sock) -> Option<ARef<Sock>> {
    None
}

/// An address as records have it: IPv4 takes the first four bytes.
pub(super) fn to_record(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(address) => address.octets(),
    }
}

/// The IPv4 address in the field of a record.
pub(super) fn ipv4_of_record([a, b, c, d, ..]: [u8; 16]) -> Ipv4Addr {
    Ipv4Addr::new(a, b, c, d)
}

/// Converts a `__be32`.
pub(super) fn ipv4(address: u32) -> Ipv4Addr {
    address.to_ne_bytes().into()
}

/// Converts an `in6_addr`.
pub(super) fn ipv6(address: net::in6_addr) -> Ipv6Addr {
    // SAFETY: All members of the union are plain bytes.
    unsafe { address.in6_u.u6_addr8 }.into()
}

/// The addresses of a socket in one family.
pub(super) struct Addresses<A> {
    /// The address that it is bound to.
    pub(super) local: A,
    /// The source address of what it sends.
    pub(super) source: A,
    pub(super) peer: A,
}

impl<A: Into<IpAddr>> Addresses<A> {
    fn widen(self) -> Addresses<IpAddr> {
        Addresses {
            local: self.local.into(),
            source: self.source.into(),
            peer: self.peer.into(),
        }
    }
}

/// An IPv4 or IPv6 socket.
///
/// # Invariants
///
/// The socket is an `inet_sock`.
#[derive(Clone, Copy)]
pub(super) struct Inet<'a>(&'a Sock);

impl<'a> Inet<'a> {
    pub(super) fn of(sk: &'a Sock) -> Option<Self> {
        // INVARIANT: Sockets of both families begin with an `inet_sock`.
        sk.is_inet().then_some(Self(sk))
    }

    /// Its IPv4 fields, which IPv6 sockets have too.
    pub(super) fn fields(self) -> Live<'a, net::inet_sock> {
        // SAFETY: It is an `inet_sock` by the invariants.
        unsafe { self.0.raw_as() }
    }

    /// Its IPv6 fields, if that is its family.
    pub(super) fn ipv6_fields(self) -> Option<Live<'a, net::ipv6_pinfo>> {
        if self.family() != IPV6 {
            return None;
        }
        // SAFETY: `pinet6` points into the socket's own allocation (`inet6_create()`, net/ipv6/af_inet6.c).
        unsafe { Live::from_ptr(net::inet6_sk(self.as_ptr())) }
    }

    /// Its IPv4 addresses. An IPv6 socket has them while it uses mapped addresses.
    pub(super) fn ipv4_addresses(self) -> Addresses<Ipv4Addr> {
        let sk = self.as_ptr();
        // SAFETY: The socket is borrowed.
        let (local, peer) = unsafe { (*net::pmig_sk_rcv_saddr(sk), *net::pmig_sk_daddr(sk)) };
        Addresses {
            local: ipv4(local),
            source: ipv4(read_once!(self.fields(), inet_saddr)),
            peer: ipv4(peer),
        }
    }

    /// Its IPv6 addresses, if that is its family.
    pub(super) fn ipv6_addresses(self) -> Option<Addresses<Ipv6Addr>> {
        let fields = self.ipv6_fields()?;
        Some(Addresses {
            local: ipv6(read_once!(self.raw(), __sk_common.skc_v6_rcv_saddr)),
            source: ipv6(read_once!(fields, saddr)),
            peer: ipv6(read_once!(self.raw(), __sk_common.skc_v6_daddr)),
        })
    }

    /// Its addresses in its own family.
    pub(super) fn addresses(self) -> Addresses<IpAddr> {
        match self.ipv6_addresses() {
            Some(addresses) => addresses.widen(),
            None => self.ipv4_addresses().widen(),
        }
    }

    /// Whether it has a port in the bind hash.
    pub(super) fn is_bound(self) -> bool {
        // SAFETY: The socket is borrowed.
        unsafe { *net::pmig_sk_num(self.as_ptr()) != 0 }
    }

    /// The port that `getsockname` reports, also after the socket has released it.
    pub(super) fn port(self) -> u16 {
        u16::from_be(read_once!(self.fields(), inet_sport))
    }

    pub(super) fn peer_port(self) -> u16 {
        // SAFETY: The socket is borrowed.
        u16::from_be(unsafe { *net::pmig_sk_dport(self.as_ptr()) })
    }
}

impl Deref for Inet<'_> {
    type Target = Sock;

    fn deref(&self) -> &Sock {
        self.0
    }
}
