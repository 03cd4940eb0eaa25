// SPDX-License-Identifier: GPL-2.0
//! IPv4 and IPv6 sockets: endpoints, TCP state, queued data, options, and the addresses that migrate with them.

use crate::define::wire_struct;
use crate::record::payload;
use crate::record::MAX_PAYLOAD;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;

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

/// First ID of sockets without an open file: connections in an accept queue, and orphans that the program has closed.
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
    /// The states of a connected socket.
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
    /// Has state that cannot be restored: a filter, a ULP such as kTLS, TCP signatures, urgent data.
    pub const SPECIAL: u32 = 1;
    /// Bound to an explicit port (`SOCK_BINDPORT_LOCK`).
    pub const OWN_PORT: u32 = 1 << 1;
    /// Bound to an explicit address (`SOCK_BINDADDR_LOCK`).
    pub const OWN_ADDRESS: u32 = 1 << 2;
    /// It is, or has, a connection with an unfinished handshake. A survey reports only handshakes that have been
    /// pending for long.
    pub const BEGINS: u32 = 1 << 3;
    /// `SO_REUSEADDR`
    pub const REUSE: u32 = 1 << 4;
    /// The program has set `SO_SNDBUF`.
    pub const SEND_BUFFER: u32 = 1 << 5;
    /// The program has set `SO_RCVBUF`.
    pub const RECEIVE_BUFFER: u32 = 1 << 6;
    /// `connect` is in progress, or has not reported success yet.
    pub const CONNECTING: u32 = 1 << 7;
    /// A raw socket.
    pub const RAW: u32 = 1 << 8;
    /// It has a filter ([`super::FILTER`]).
    pub const FILTER: u32 = 1 << 9;
    /// An MPTCP listener.
    pub const MULTIPATH: u32 = 1 << 10;
    /// Cannot be restored without its [`super::InetShutdown`].
    pub const SHUT: u32 = 1 << 11;
    /// All of them.
    pub const ALL: u32 = (1 << 12) - 1;
}

wire_struct! {
    /// An IPv4 or IPv6 socket.
    pub struct InetSocket, size = 88 {
        /// ID of its [`crate::file::File`], or an ID from [`FIRST_WAITING`] on.
        pub socket: U32,
        /// The listener whose accept queue holds it; 0 for none, and for an orphan. For the module: a file descriptor of
        /// the caller.
        pub listener: U32,
        /// [`IPV4`] or [`IPV6`]
        pub family: U32,
        /// `IPPROTO_*`
        pub protocol: U32,
        /// One of [`state`].
        pub state: U32,
        /// Bits of [`property`].
        pub flags: U32,
        /// `sk_shutdown`: 1 is `RCV_SHUTDOWN`, 2 is `SEND_SHUTDOWN`.
        pub shutdown: U32,
        /// The `listen` backlog.
        pub backlog: U32,
        /// The pending error (`sk_err`); 0 for none.
        pub error: U32,
        /// Local port, 0 for none.
        pub port: U32,
        /// Remote port, 0 for none.
        pub peer_port: U32,
        /// Index of the bound interface, 0 for any.
        pub interface: U32,
        /// `SO_SNDBUF` as `getsockopt` returns it.
        pub send_buffer: U32,
        /// `SO_RCVBUF` as `getsockopt` returns it.
        pub receive_buffer: U32,
        /// Local address; zeroes for any. IPv4 uses the first four bytes.
        pub address: [u8; 16],
        /// Remote address, likewise.
        pub peer: [u8; 16],
    }
}
payload!(InetSocket, InetSocket);

wire_struct! {
    /// Why an IP or unix socket is `SPECIAL`. The tail is ASCII that can follow "a socket with".
    pub struct SocketCause, size = 4 {
        /// [`InetSocket::socket`] or [`crate::unix::UnixSocket::file`]
        pub socket: U32,
    }
}
payload!(SocketCause, SocketCause, tail = true, critical = false);

/// Values of `socket_state` (include/uapi/linux/net.h).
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

wire_struct! {
    /// The state of a used TCP socket that is in `TCP_CLOSE`. For other protocols only `socket` is set, and the record asks
    /// for [`InetSocket::shutdown`] and [`InetSocket::error`] to be restored. It is not critical: see [`property::SHUT`].
    pub struct InetShutdown, size = 56 {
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
        /// With a former peer: the address that `getsockname` reports. IPv4 uses the first four bytes.
        pub address: [u8; 16],
        /// The address of the former peer, likewise.
        pub peer: [u8; 16],
    }
}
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
    /// Window scaling was negotiated.
    pub const WINDOW_SCALE: u32 = 1;
    /// SACK was negotiated.
    pub const SACK: u32 = 1 << 1;
    /// Timestamps were negotiated.
    pub const TIMESTAMPS: u32 = 1 << 2;
    /// Timestamps count microseconds.
    pub const MICROSECONDS: u32 = 1 << 3;
    /// ECN was negotiated (RFC 3168).
    pub const ECN: u32 = 1 << 4;
    /// All of them.
    pub const ALL: u32 = (1 << 5) - 1;
}

wire_struct! {
    /// The state of a TCP connection (`struct tcp_sock`, include/linux/tcp.h), after its socket. Sequence numbers are those
    /// on the wire.
    pub struct TcpConnection, size = 80 {
        /// [`InetSocket::socket`]
        pub socket: U32,
        /// Bits of [`option`].
        pub options: U32,
        /// First unacknowledged byte (`snd_una`).
        pub send_first: U32,
        /// First unsent byte (`snd_nxt`).
        pub send_next: U32,
        /// End of the send queue, including a queued FIN (`write_seq`).
        pub send_end: U32,
        /// First unread byte (`copied_seq`).
        pub receive_first: U32,
        /// Next expected byte (`rcv_nxt`).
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
        /// The current timestamp value.
        pub timestamp: U32,
        /// The peer's most recent timestamp.
        pub peer_timestamp: U32,
        /// `srtt_us`
        pub round_trip: U32,
        /// `mdev_us`
        pub deviation: U32,
        /// `rttvar_us`
        pub variation: U32,
    }
}
payload!(TcpConnection, TcpConnection);

wire_struct! {
    /// A chunk of a TCP queue. The tail is the data; the records of one queue are in order. A survey has none.
    pub struct TcpData, size = 8 {
        /// [`InetSocket::socket`]
        pub socket: U32,
        /// `TCP_RECV_QUEUE` (1) or `TCP_SEND_QUEUE` (2) of include/uapi/linux/tcp.h.
        pub queue: U32,
    }
}
payload!(TcpData, TcpData, tail = true);

/// A value of [`TcpData::queue`]: unread data.
pub const RECEIVED: u32 = 1;
/// A value of [`TcpData::queue`]: unacknowledged data.
pub const SENT: u32 = 2;

wire_struct! {
    /// A multicast membership of a UDP socket, or its outgoing multicast interface, after that socket. The tail is the
    /// interface name, which the agent looks up.
    #[doc(alias = "multicast")]
    pub struct Group, size = 28 {
        /// [`InetSocket::socket`]
        pub socket: U32,
        /// [`IPV4`] or [`IPV6`]
        pub family: U32,
        /// Interface index on the source.
        pub interface: U32,
        /// The group address (IPv4 uses the first four bytes); zeroes for the outgoing interface.
        pub address: [u8; 16],
    }
}
payload!(Group, Group, tail = true);

wire_struct! {
    /// A datagram queued in a UDP socket, in order after that socket. The tail is its payload. A survey has none.
    pub struct Datagram, size = 64 {
        /// [`InetSocket::socket`]
        pub socket: U32,
        /// [`IPV4`] or [`IPV6`]; an IPv6 socket receives both.
        pub family: U32,
        /// Destination port.
        pub port: U32,
        /// Source port.
        pub peer_port: U32,
        /// `IP_TOS` or `IPV6_TCLASS`
        pub traffic_class: U32,
        /// `IP_TTL` or `IPV6_HOPLIMIT`
        pub hops: U32,
        /// Receive timestamp, nanoseconds of `CLOCK_REALTIME`; 0 for none.
        pub time: I64,
        /// Destination address. IPv4 uses the first four bytes.
        pub address: [u8; 16],
        /// Source address, likewise.
        pub peer: [u8; 16],
    }
}
payload!(Datagram, Datagram, tail = true);

/// Maximum size of a migratable datagram, in bytes.
pub const MAX_DATAGRAM: usize = MAX_PAYLOAD - size_of::<Datagram>();

wire_struct! {
    /// A socket option that differs from its default. The tail is its value, as `getsockopt` returns it.
    pub struct SocketOption, size = 12 {
        /// ID of the socket's [`crate::file::File`].
        pub socket: U32,
        /// `SOL_SOCKET`, `IPPROTO_TCP` …
        pub level: U32,
        /// `SO_REUSEADDR`, `TCP_NODELAY` …
        pub name: U32,
    }
}
payload!(SocketOption, SocketOption, tail = true);

/// Maximum size of an option value in bytes, except for [`FILTER`].
pub const MAX_OPTION: usize = 64;

/// `SO_ATTACH_FILTER`: the value is the program, instructions of 8 bytes (`struct sock_filter`, include/uapi/linux/filter.h).
pub const FILTER: u32 = 26;
/// Maximum size of a filter program in bytes (`BPF_MAXINSNS`).
pub const MAX_FILTER: usize = 4096 * 8;

/// A bit of [`MovedAddress::flags`]: the address is the host's, which NATs its connections into the tree's network
/// namespace.
pub const OUTSIDE: u32 = 1;

wire_struct! {
    /// An address of the source that moves with the processes.
    pub struct MovedAddress, size = 28 {
        /// [`IPV4`] or [`IPV6`]
        pub family: U32,
        /// Prefix length.
        pub prefix: U32,
        /// [`OUTSIDE`] or 0.
        pub flags: U32,
        /// The address. IPv4 uses the first four bytes.
        pub address: [u8; 16],
    }
}
payload!(MovedAddress, MovedAddress);

/// A bit of [`Translation::flags`]: the connection is outgoing.
pub const BEGUN_INSIDE: u32 = 1;

wire_struct! {
    /// The conntrack NAT mapping of a connection: the local endpoint as the peer sees it. It follows its socket.
    #[doc(alias = "conntrack")]
    #[doc(alias = "nat")]
    pub struct Translation, size = 32 {
        /// [`InetSocket::socket`]
        pub socket: U32,
        /// [`BEGUN_INSIDE`] or 0.
        pub flags: U32,
        /// [`IPV4`] or [`IPV6`]
        pub family: U32,
        /// The port.
        pub port: U32,
        /// The address. IPv4 uses the first four bytes.
        pub address: [u8; 16],
    }
}
payload!(Translation, Translation);
