// SPDX-License-Identifier: GPL-2.0

//! Reads the state of a locked IP socket into records.

use super::multicast;
use super::sock::to_record;
use super::sock::Inet;
use super::tcp::Tcp;
use super::udp::Udp;
use crate::kx::base::rcu;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::net::cause;
use crate::kx::net::flags;
use crate::kx::net::sock::Sock;
use crate::kx::net::sock::SockGuard;
use crate::kx::net::Cause;
use crate::sys::net;
use kernel::bindings;
use pmig_wire::inet::property;
use pmig_wire::inet::InetShutdown;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::TcpConnection;
use pmig_wire::inet::GOT_FIN;
use zerocopy::little_endian::U32;
use zerocopy::FromZeros;

/// The state of an IP socket. The IDs in its records are 0.
pub(crate) struct Facts {
    /// `BEGINS` is set only if its own SYN had to be retransmitted.
    pub(crate) socket: InetSocket,
    /// For TCP, everything but the former peer. Zeroes for other protocols.
    pub(crate) shutdown: InetShutdown,
    /// Zeroes unless it is TCP.
    pub(crate) connection: TcpConnection,
    /// The source address of what it sends.
    pub(crate) source: [u8; 16],
    /// It is, or listens for, a connection in the middle of its handshake.
    pub(crate) is_in_handshake: bool,
    /// Why it is `SPECIAL`.
    pub(crate) cause: Cause,
}

impl Facts {
    /// Returns whether [`InetSocket::flags`] has a bit of [`property`].
    pub(crate) fn has(&self, property: u32) -> bool {
        self.socket.flags.get() & property != 0
    }

    fn add<const N: usize>(&mut self, properties: [(bool, u32); N]) {
        self.socket.flags |= flags(properties);
    }

    fn refuse(&mut self, cause: Cause) {
        self.add([(cause.is_some(), property::SPECIAL)]);
        self.cause = self.cause.or(cause);
    }

    fn with(socket: InetSocket) -> Self {
        Self {
            socket,
            shutdown: InetShutdown::new_zeroed(),
            connection: TcpConnection::new_zeroed(),
            source: [0; 16],
            is_in_handshake: false,
            cause: None,
        }
    }

    /// What is known of a socket whose lock cannot be had.
    pub(super) fn of_busy(sk: &Sock) -> Self {
        let mut facts = Self::with(InetSocket {
            family: U32::new(sk.family()),
            protocol: U32::new(sk.protocol()),
            ..InetSocket::new_zeroed()
        });
        facts.refuse(Some("a lock that a process keeps holding"));
        facts
    }

    /// Returns `None` unless it is an IP socket.
    pub(super) fn of(guard: &SockGuard) -> Option<Self> {
        let inet = Inet::of(guard)?;
        let (sk, addresses) = (guard.raw(), inet.addresses());
        let is_raw = guard.kind() == net::SOCK_RAW;
        // A raw socket keeps its protocol number in place of a port.
        let has_port = inet.is_bound() && !is_raw;
        let mut facts = Self::with(InetSocket {
            family: U32::new(guard.family()),
            protocol: U32::new(guard.protocol()),
            state: U32::new(guard.state()),
            shutdown: U32::new(read_once!(sk, sk_shutdown).into()),
            backlog: U32::new(read_once!(sk, sk_max_ack_backlog)),
            error: U32::new(read_once!(sk, sk_err).unsigned_abs()),
            port: U32::new(if has_port { inet.port().into() } else { 0 }),
            peer_port: U32::new(inet.peer_port().into()),
            interface: U32::new(read_once!(sk, __sk_common.skc_bound_dev_if) as u32),
            send_buffer: U32::new(read_once!(sk, sk_sndbuf) as u32),
            receive_buffer: U32::new(read_once!(sk, sk_rcvbuf) as u32),
            address: to_record(addresses.local),
            peer: to_record(addresses.peer),
            ..InetSocket::new_zeroed()
        });
        facts.source = to_record(addresses.source);
        // SAFETY: The socket is locked.
        let reuse =
            unsafe { net::sock_common::skc_reuse_raw(&raw const (*sk.as_ptr()).__sk_common) };
        let is_set = |lock: u32| u32::from(read_once!(sk, sk_userlocks)) & lock != 0;
        let has_own_address = match is_raw {
            true => !addresses.local.is_unspecified(),
            false => is_set(net::SOCK_BINDADDR_LOCK),
        };
        let filter = filter_of(guard);
        facts.add([
            (reuse != 0, property::REUSE),
            (is_set(net::SOCK_SNDBUF_LOCK), property::SEND_BUFFER),
            (is_set(net::SOCK_RCVBUF_LOCK), property::RECEIVE_BUFFER),
            (is_set(net::SOCK_BINDPORT_LOCK), property::OWN_PORT),
            (has_own_address, property::OWN_ADDRESS),
            (filter == Some(Filter::Classic), property::FILTER),
            (is_raw, property::RAW),
        ]);
        facts.refuse(cause([
            (filter == Some(Filter::Extended), "an eBPF filter"),
            (has_psock(guard), "an entry in a BPF sockmap"),
            (
                has_ip_options(inet),
                "IP options, extension headers or anycast addresses",
            ),
            (
                !guard.error_queue().is_empty(),
                "messages in its error queue",
            ),
        ]));
        match Tcp::of(guard) {
            Some(tcp) => facts.add_tcp(tcp, inet),
            None => {
                facts.refuse(cause([
                    (!guard.write_queue().is_empty(), "corked data"),
                    (
                        multicast::has_source_filter(inet),
                        "a multicast source filter",
                    ),
                    (
                        is_raw && may_be_router(inet),
                        "multicast routing or router alerts",
                    ),
                ]));
                facts.refuse(Udp::of(guard).and_then(Udp::unsupported));
            }
        }
        Some(facts)
    }

    fn add_tcp(&mut self, tcp: Tcp<'_>, inet: Inet<'_>) {
        let socket_state = tcp.socket_state();
        let is_retrying =
            inet.state() == net::TCP_SYN_SENT && read_once!(tcp.icsk(), icsk_retransmits) != 0;
        let was_reset_in_accept_queue = inet.state() == net::TCP_CLOSE && socket_state.is_none();
        self.add([
            (tcp.is_mptcp(), property::MULTIPATH),
            (is_retrying, property::BEGINS),
            (
                socket_state == Some(net::SS_CONNECTING),
                property::CONNECTING,
            ),
        ]);
        self.refuse(tcp.unsupported());
        self.refuse(was_reset_in_accept_queue.then_some("a reset"));
        self.is_in_handshake = tcp.is_in_handshake();
        self.connection = tcp.connection();
        self.shutdown = InetShutdown {
            flags: U32::new(flags([(inet.has_flag(net::SOCK_DONE), GOT_FIN)])),
            connect: U32::new(socket_state.unwrap_or(net::SS_FREE)),
            soft_error: U32::new(read_once!(inet.raw(), sk_err_soft).unsigned_abs()),
            port: U32::new(inet.port().into()),
            ..InetShutdown::new_zeroed()
        };
    }
}

/// Kinds of socket filters.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Filter {
    /// `SO_GET_FILTER` returns its program.
    Classic,
    /// eBPF has no original program to return (`sk_get_filter()`, net/core/filter.c).
    Extended,
}

fn filter_of(sk: &Sock) -> Option<Filter> {
    let _rcu = rcu::read_lock();
    let filter = read_once!(sk.raw(), sk_filter);
    // SAFETY: A filter and its program are freed a grace period after they were detached (`sk_filter_release()`).
    let program = unsafe {
        Live::from_ptr(
            (*Live::from_ptr(filter)?.as_ptr())
                .prog
                .cast::<bindings::bpf_prog>(),
        )
    }?;
    Some(match read_once!(program, orig_prog).is_null() {
        true => Filter::Extended,
        false => Filter::Classic,
    })
}

/// Whether it is in a BPF sockmap.
fn has_psock(sk: &Sock) -> bool {
    let _rcu = rcu::read_lock();
    // SAFETY: The socket is borrowed, and the function asks for the RCU lock.
    !unsafe { net::sk_psock(sk.as_ptr()) }.is_null()
}

/// Whether it has IP options, IPv6 extension headers or anycast memberships, which are not captured.
fn has_ip_options(inet: Inet<'_>) -> bool {
    let has_ipv6_options = inet.ipv6_fields().is_some_and(|ipv6| {
        !read_once!(ipv6, opt).is_null() || !read_once!(ipv6, ipv6_ac_list).is_null()
    });
    has_ipv6_options || !read_once!(inet.fields(), inet_opt).is_null()
}

/// Whether a raw socket may be a multicast router's, or receives router alerts. The kernel does not say which socket
/// routes, nor which alerts one receives.
fn may_be_router(inet: Inet<'_>) -> bool {
    #[cfg(CONFIG_IPV6_MROUTE)]
    if inet.protocol() == net::IPPROTO_ICMPV6 {
        // SAFETY: A namespace has `devconf_all` from its creation to its end (net/ipv6/addrconf.c), or never if IPv6 is
        // disabled.
        let settings =
            unsafe { Live::from_ptr(*net::pmig_net_ipv6_devconf_all(inet.net().as_ptr())) };
        if settings.is_some_and(|all| read_once!(all, mc_forwarding.counter) != 0) {
            return true;
        }
    }
    // SAFETY: It is an `inet_sock`, which has the flag.
    let has_alerts = unsafe { net::pmig_inet6_rtalert(inet.as_ptr()) };
    (has_alerts && inet.ipv6_fields().is_some()) || inet.protocol() == net::IPPROTO_IGMP
}
