// SPDX-License-Identifier: GPL-2.0
//! Sockets of IPv4 and IPv6: whom they are connected to, how far, and what waits in them; and addresses that move with them.

use crate::record::payload;
use crate::record::MAX_PAYLOAD;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// `AF_INET`
pub const IPV4: u32 = 2;
/// `AF_INET6`
pub const IPV6: u32 = 10;

/// `IPPROTO_TCP`
pub const TCP: u32 = 6;
/// `IPPROTO_UDP`
pub const UDP: u32 = 17;
/// `IPPROTO_MPTCP`
pub const MPTCP: u32 = 262;

/// Connections that nobody has accepted yet, or that the program has closed, have no open file. They are known by numbers from
/// this one on.
pub const FIRST_WAITING: u32 = 1 << 30;

/// States of a TCP socket (include/net/tcp_states.h).
pub mod state {
    /// `TCP_ESTABLISHED`
    pub const ESTABLISHED: u32 = 1;
    /// `TCP_SYN_SENT`
    pub const SYN_SENT: u32 = 2;
    /// `TCP_FIN_WAIT1`
    pub const FIN_WAIT1: u32 = 4;
    /// `TCP_FIN_WAIT2`
    pub const FIN_WAIT2: u32 = 5;
    /// `TCP_CLOSE`
    pub const CLOSE: u32 = 7;
    /// `TCP_CLOSE_WAIT`
    pub const CLOSE_WAIT: u32 = 8;
    /// `TCP_LAST_ACK`
    pub const LAST_ACK: u32 = 9;
    /// `TCP_LISTEN`
    pub const LISTEN: u32 = 10;
    /// `TCP_CLOSING`
    pub const CLOSING: u32 = 11;
    /// Those of a connection.
    pub const CONNECTED: [u32; 6] = [
        ESTABLISHED,
        FIN_WAIT1,
        FIN_WAIT2,
        CLOSE_WAIT,
        LAST_ACK,
        CLOSING,
    ];
}

/// Bits of [`InetSocket::flags`].
pub mod property {
    /// A property that is not rebuilt: a filter, an upper protocol such as kTLS, signatures, urgent data.
    pub const SPECIAL: u32 = 1;
    /// It has a port that the program has chosen.
    pub const OWN_PORT: u32 = 1 << 1;
    /// It has an address that the program has chosen.
    pub const OWN_ADDRESS: u32 = 1 << 2;
    /// It is, or has, a connection whose handshake does not end. Of processes that run, only that is told which has lasted long.
    pub const BEGINS: u32 = 1 << 3;
    /// `SO_REUSEADDR`
    pub const REUSE: u32 = 1 << 4;
    /// The program has chosen the size of the buffer for what it sends.
    pub const SEND_BUFFER: u32 = 1 << 5;
    /// The program has chosen the size of the buffer for what it receives.
    pub const RECEIVE_BUFFER: u32 = 1 << 6;
    /// A call that connects it has not ended, or was not told of success.
    pub const CONNECTING: u32 = 1 << 7;
    /// A raw socket: it gets all packets of its protocol.
    pub const RAW: u32 = 1 << 8;
    /// It has a filter ([`super::FILTER`]).
    pub const FILTER: u32 = 1 << 9;
    /// It waits for connections of MPTCP as well.
    pub const MULTIPATH: u32 = 1 << 10;
    /// It cannot be made without its [`super::InetShutdown`].
    pub const SHUT: u32 = 1 << 11;
    /// All of them.
    pub const ALL: u32 = (1 << 12) - 1;
}

/// A socket of IPv4 or IPv6.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct InetSocket {
    /// Identity of its [`crate::file::File`], or a number from [`FIRST_WAITING`] on.
    pub socket: U32,
    /// The socket that it waits in to be accepted; 0 for none, then also for what was closed. For the module: a descriptor of the caller.
    pub listener: U32,
    /// [`IPV4`] or [`IPV6`]
    pub family: U32,
    /// `IPPROTO_*`
    pub protocol: U32,
    /// One of [`state`].
    pub state: U32,
    /// Bits of [`property`].
    pub flags: U32,
    /// 1: nothing comes in any more; 2: nothing goes out any more.
    pub shutdown: U32,
    /// How many connections may wait.
    pub backlog: U32,
    /// What the next call fails with; 0 for nothing.
    pub error: U32,
    /// Its port, 0 for none.
    pub port: U32,
    /// The port that it is connected to, 0 for none.
    pub peer_port: U32,
    /// The interface that it is bound to, 0 for any.
    pub interface: U32,
    /// `SO_SNDBUF` as it is read.
    pub send_buffer: U32,
    /// `SO_RCVBUF` as it is read.
    pub receive_buffer: U32,
    /// Its address; zeroes for any. Of IPv4 the first four bytes.
    pub address: [u8; 16],
    /// The address that it is connected to, likewise.
    pub peer: [u8; 16],
}
const _: () = assert!(size_of::<InetSocket>() == 88);
payload!(InetSocket, InetSocket);

/// What `connect` has made of a socket so far (`socket_state`, include/uapi/linux/net.h).
pub mod connect {
    /// `SS_UNCONNECTED`
    pub const UNCONNECTED: u32 = 1;
    /// `SS_CONNECTING`
    pub const CONNECTING: u32 = 2;
    /// `SS_CONNECTED`
    pub const CONNECTED: u32 = 3;
    /// `SS_DISCONNECTING`
    pub const DISCONNECTING: u32 = 4;
}

/// The peer's FIN has arrived (`SOCK_DONE`). A bit of [`InetShutdown::flags`].
pub const GOT_FIN: u32 = 1;

/// What is left of a TCP socket in `TCP_CLOSE` that was in use. For other protocols only `socket` is set, and the record asks
/// for [`InetSocket::shutdown`] and [`InetSocket::error`] to be restored. It is not critical: see [`property::SHUT`].
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct InetShutdown {
    /// [`InetSocket::socket`]
    pub socket: U32,
    /// [`GOT_FIN`] or 0.
    pub flags: U32,
    /// One of [`connect`].
    pub connect: U32,
    /// `sk_err_soft`: what `SO_ERROR` reports after [`InetSocket::error`].
    pub soft_error: U32,
    /// The port that `getsockname` reports, also after it was released.
    pub port: U32,
    /// The port of the former peer, 0 for none.
    pub peer_port: U32,
    /// With a former peer: the address that `getsockname` reports. Of IPv4 the first four bytes.
    pub address: [u8; 16],
    /// The address of the former peer, likewise.
    pub peer: [u8; 16],
}
const _: () = assert!(size_of::<InetShutdown>() == 56);
payload!(InetShutdown, InetShutdown, critical = false);

impl InetShutdown {
    /// Whether the kernel can leave `socket` in this state.
    pub fn fits(&self, socket: &InetSocket) -> bool {
        const MAX_ERRNO: u32 = 4095;
        let is_tcp = socket.protocol.get() == TCP && socket.flags.get() & property::RAW == 0;
        let is_closed = socket.state.get() == state::CLOSE && socket.peer_port.get() == 0;
        let ports = [self.port.get(), self.peer_port.get()];
        let is_possible = match self.connect.get() {
            0 => !is_tcp && ports == [0, 0],
            // Such a socket may listen or connect, which a former peer would disturb.
            connect::UNCONNECTED => is_tcp && is_closed && self.peer_port.get() == 0,
            connect::CONNECTING..=connect::DISCONNECTING => is_tcp && is_closed,
            _ => false,
        };
        is_possible
            && self.socket == socket.socket
            && socket.socket.get() < FIRST_WAITING
            && socket.shutdown.get() <= 3
            && self.flags.get() & !GOT_FIN == 0
            && socket.error.get().max(self.soft_error.get()) <= MAX_ERRNO
            && ports.iter().all(|port| u16::try_from(*port).is_ok())
    }

    /// Whether `socket` may hold unread bytes: it was connected, and receives no more.
    pub fn has_queue(&self, socket: &InetSocket) -> bool {
        self.peer_port.get() != 0 && socket.shutdown.get() & 1 != 0
    }
}

/// Bits of [`TcpConnection::options`].
pub mod option {
    /// Window scaling was agreed.
    pub const WINDOW_SCALE: u32 = 1;
    /// Selective acknowledgements were agreed.
    pub const SACK: u32 = 1 << 1;
    /// Time stamps were agreed.
    pub const TIMESTAMPS: u32 = 1 << 2;
    /// Time stamps count microseconds.
    pub const MICROSECONDS: u32 = 1 << 3;
    /// The two tell each other of congestion (RFC 3168).
    pub const ECN: u32 = 1 << 4;
    /// All of them.
    pub const ALL: u32 = (1 << 5) - 1;
}

/// How far a TCP connection is (`struct tcp_sock`, include/linux/tcp.h). Sequence numbers are those on the wire. It comes
/// after its socket.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct TcpConnection {
    /// [`InetSocket::socket`]
    pub socket: U32,
    /// Bits of [`option`].
    pub options: U32,
    /// First byte that the peer has not acknowledged.
    pub send_first: U32,
    /// First byte that was not sent.
    pub send_next: U32,
    /// Behind the last byte that waits to be sent or acknowledged, and behind the end of the stream if that is among them.
    pub send_end: U32,
    /// First byte that the program has not read.
    pub receive_first: U32,
    /// First byte that has not arrived.
    pub receive_next: U32,
    /// `snd_wl1`
    pub window_update: U32,
    /// `snd_wnd`, bytes.
    pub send_window: U32,
    /// `max_window`, bytes.
    pub send_window_most: U32,
    /// `rcv_wnd`, bytes.
    pub receive_window: U32,
    /// `rcv_wup`
    pub receive_window_start: U32,
    /// `mss_clamp`, bytes.
    pub segment: U32,
    /// `snd_wscale`
    pub send_scale: U32,
    /// `rcv_wscale`
    pub receive_scale: U32,
    /// The time stamp that it would send now.
    pub timestamp: U32,
    /// The time stamp that the peer has sent last.
    pub peer_timestamp: U32,
    /// `srtt_us`
    pub round_trip: U32,
    /// `mdev_us`
    pub deviation: U32,
    /// `rttvar_us`
    pub variation: U32,
}
const _: () = assert!(size_of::<TcpConnection>() == 80);
payload!(TcpConnection, TcpConnection);

/// Bytes that wait in a connection. Those of one queue follow each other in order. A survey tells of none. The tail is the
/// bytes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct TcpData {
    /// [`InetSocket::socket`]
    pub socket: U32,
    /// `TCP_RECV_QUEUE` (1) or `TCP_SEND_QUEUE` (2) of include/uapi/linux/tcp.h.
    pub queue: U32,
}
const _: () = assert!(size_of::<TcpData>() == 8);
payload!(TcpData, TcpData, tail = true);

/// A value of [`TcpData::queue`]: what the program has not read.
pub const RECEIVED: u32 = 1;
/// A value of [`TcpData::queue`]: what the peer has not acknowledged.
pub const SENT: u32 = 2;

/// A group of hosts that a socket of UDP has joined, or over which interface it sends to groups, after that socket. The tail is the
/// name of the interface, which the agent finds out.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Group {
    /// [`InetSocket::socket`]
    pub socket: U32,
    /// [`IPV4`] or [`IPV6`]
    pub family: U32,
    /// The number of the interface on the host that it was described on.
    pub interface: U32,
    /// The address of the group, of IPv4 the first four bytes; zeroes for what is sent.
    pub address: [u8; 16],
}
const _: () = assert!(size_of::<Group>() == 28);
payload!(Group, Group, tail = true);

/// A datagram that waits in a socket of UDP, after that socket and in order. A survey tells of none. The tail is its bytes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Datagram {
    /// [`InetSocket::socket`]
    pub socket: U32,
    /// [`IPV4`] or [`IPV6`]; a socket of IPv6 gets both.
    pub family: U32,
    /// The port that it was sent to.
    pub port: U32,
    /// The port that it came from.
    pub peer_port: U32,
    /// `IP_TOS` or `IPV6_TCLASS`
    pub traffic_class: U32,
    /// `IP_TTL` or `IPV6_HOPLIMIT`
    pub hops: U32,
    /// When it came, by the wall clock; nanoseconds, 0 if that was not noted.
    pub time: I64,
    /// The address that it was sent to. Of IPv4 the first four bytes.
    pub address: [u8; 16],
    /// The address that it came from, likewise.
    pub peer: [u8; 16],
}
const _: () = assert!(size_of::<Datagram>() == 64);
payload!(Datagram, Datagram, tail = true);

/// The longest datagram that moves, bytes.
pub const MAX_DATAGRAM: usize = MAX_PAYLOAD - size_of::<Datagram>();

/// An option of a socket that is not what a new socket has. The tail is its value, as `getsockopt` tells it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct SocketOption {
    /// Identity of the socket's [`crate::file::File`].
    pub socket: U32,
    /// `SOL_SOCKET`, `IPPROTO_TCP` …
    pub level: U32,
    /// `SO_REUSEADDR`, `TCP_NODELAY` …
    pub name: U32,
}
const _: () = assert!(size_of::<SocketOption>() == 12);
payload!(SocketOption, SocketOption, tail = true);

/// The longest value of an option, bytes; but for [`FILTER`].
pub const MAX_OPTION: usize = 64;

/// `SO_ATTACH_FILTER`: the value is the program, instructions of 8 bytes (`struct sock_filter`, include/uapi/linux/filter.h).
pub const FILTER: u32 = 26;
/// The longest program of a filter, bytes (`BPF_MAXINSNS`).
pub const MAX_FILTER: usize = 4096 * 8;

/// A bit of [`MovedAddress::flags`]: it is the host's, which translates connections to it for the processes' own network.
pub const OUTSIDE: u32 = 1;

/// An address of the source that moves with the processes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct MovedAddress {
    /// [`IPV4`] or [`IPV6`]
    pub family: U32,
    /// Bits of the address that are those of its network.
    pub prefix: U32,
    /// [`OUTSIDE`] or 0.
    pub flags: U32,
    /// The address; of IPv4 the first four bytes.
    pub address: [u8; 16],
}
const _: () = assert!(size_of::<MovedAddress>() == 28);
payload!(MovedAddress, MovedAddress);

/// A bit of [`Translation::flags`]: the processes have begun the connection.
pub const BEGUN_INSIDE: u32 = 1;

/// How the peer of a connection knows the end that the processes have: the host translates it (NAT). It comes after its socket.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Translation {
    /// [`InetSocket::socket`]
    pub socket: U32,
    /// [`BEGUN_INSIDE`] or 0.
    pub flags: U32,
    /// [`IPV4`] or [`IPV6`]
    pub family: U32,
    /// The port.
    pub port: U32,
    /// The address; of IPv4 the first four bytes.
    pub address: [u8; 16],
}
const _: () = assert!(size_of::<Translation>() == 32);
payload!(Translation, Translation);
