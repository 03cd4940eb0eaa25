// SPDX-License-Identifier: GPL-2.0
//! Captures the socket options of IP, netlink and packet sockets.

use crate::capture::error::io;
use crate::capture::error::CaptureError;
use crate::image::capture_mode::CaptureMode;
use crate::image::file::OpenFile;
use crate::image::tree::Tree;
use crate::resources::sockopt::image::OptionValue;
use pmig_sys::net;
use pmig_sys::process;
use pmig_wire::file::FileKind;
use pmig_wire::inet::FILTER;
use pmig_wire::inet::MAX_OPTION;
use pmig_wire::inet::MPTCP;
use pmig_wire::netlink_socket;
use pmig_wire::packet;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

const SOCKET: i32 = libc::SOL_SOCKET;
const IP: i32 = libc::IPPROTO_IP;
const IPV6: i32 = libc::IPPROTO_IPV6;
const OF_TCP: i32 = libc::IPPROTO_TCP;
const OF_UDP: i32 = libc::IPPROTO_UDP;

/// Returns the sockets that have no record yet, each with a duplicate of its file descriptor.
pub(crate) fn unknown(
    tree: &Tree,
    moment: CaptureMode,
) -> Result<Vec<(&OpenFile, OwnedFd)>, CaptureError> {
    let uses = tree.uses();
    let mut found = Vec::new();
    let sockets = tree.files.iter().filter(|of| of.kind() == FileKind::Socket);
    for of in sockets.filter(|of| !tree.knows_socket(of.id())) {
        let Some(holder) = uses.descriptors(of.id()).first() else {
            continue;
        };
        match process::copy_descriptor(holder.name()) {
            Ok(copy) => found.push((of, copy)),
            Err(_) if moment == CaptureMode::Running => {}
            Err(error) => {
                return Err(io(format!("duplicate file descriptor {}", holder.fd()))(
                    error,
                ))
            }
        }
    }
    Ok(found)
}

/// Reads an integer `SOL_SOCKET` option.
pub(crate) fn number(socket: BorrowedFd<'_>, name: i32) -> std::io::Result<u32> {
    let value = net::option(socket, (SOCKET, name), size_of::<u32>())?;
    let bytes = value.first_chunk();
    Ok(bytes.map_or(0, |bytes| u32::from_ne_bytes(*bytes)))
}

/// Options whose `getsockopt` value can be passed to `setsockopt`, by level (include/uapi/asm-generic/socket.h,
/// include/uapi/linux/in.h, in6.h, tcp.h, udp.h, netlink.h, if_packet.h). For IP sockets, buffer sizes and the
/// `SO_REUSEADDR` of connections are in the socket record.
const OPTIONS: [(i32, &[i32]); 7] = [
    // SO_REUSEADDR, SO_DONTROUTE, SO_BROADCAST, SO_KEEPALIVE, SO_OOBINLINE, SO_NO_CHECK, SO_PRIORITY, SO_LINGER, SO_REUSEPORT,
    // SO_RCVLOWAT, SO_RCVTIMEO, SO_SNDTIMEO, SO_BINDTODEVICE, SO_TIMESTAMP, SO_TIMESTAMPNS, SO_MARK, SO_TIMESTAMPING, SO_RXQ_OVFL,
    // SO_PEEK_OFF, SO_LOCK_FILTER, SO_SELECT_ERR_QUEUE, SO_BUSY_POLL, SO_MAX_PACING_RATE, SO_ZEROCOPY, SO_TXTIME, SO_PREFER_BUSY_POLL,
    // SO_BUSY_POLL_BUDGET, SO_RESERVE_MEM, SO_TXREHASH, SO_RCVMARK, SO_RCVPRIORITY
    (
        SOCKET,
        &[
            2, 5, 6, 9, 10, 11, 12, 13, 15, 18, 20, 21, 25, 29, 35, 36, 37, 40, 42, 44, 45, 46, 47,
            60, 61, 69, 70, 73, 74, 75, 82,
        ],
    ),
    // IP_TOS, IP_TTL, IP_RECVOPTS, IP_RETOPTS, IP_PKTINFO, IP_MTU_DISCOVER, IP_RECVERR, IP_RECVTTL, IP_RECVTOS, IP_FREEBIND,
    // IP_PASSSEC, IP_TRANSPARENT, IP_ORIGDSTADDR, IP_MINTTL, IP_CHECKSUM, IP_BIND_ADDRESS_NO_PORT, IP_RECVFRAGSIZE,
    // IP_RECVERR_RFC4884, IP_MULTICAST_TTL, IP_MULTICAST_LOOP, IP_MULTICAST_ALL, IP_LOCAL_PORT_RANGE
    (
        IP,
        &[
            1, 2, 6, 7, 8, 10, 11, 12, 13, 15, 18, 19, 20, 21, 23, 24, 25, 26, 33, 34, 49, 51,
        ],
    ),
    // IPV6_UNICAST_HOPS, IPV6_MULTICAST_HOPS, IPV6_MULTICAST_LOOP, IPV6_MTU_DISCOVER, IPV6_RECVERR, IPV6_V6ONLY,
    // IPV6_MULTICAST_ALL, IPV6_RECVERR_RFC4884, IPV6_RECVPKTINFO, IPV6_RECVHOPLIMIT, IPV6_RECVRTHDR, IPV6_RECVHOPOPTS,
    // IPV6_RECVDSTOPTS, IPV6_DONTFRAG, IPV6_RECVTCLASS, IPV6_TCLASS, IPV6_AUTOFLOWLABEL, IPV6_MINHOPCOUNT, IPV6_TRANSPARENT,
    // IPV6_RECVFRAGSIZE, IPV6_FREEBIND
    (
        IPV6,
        &[
            16, 18, 19, 23, 25, 26, 29, 31, 49, 51, 56, 53, 58, 62, 66, 67, 70, 73, 75, 77, 78,
        ],
    ),
    // TCP_NODELAY, TCP_CORK, TCP_KEEPIDLE, TCP_KEEPINTVL, TCP_KEEPCNT, TCP_SYNCNT, TCP_LINGER2, TCP_DEFER_ACCEPT,
    // TCP_CONGESTION, TCP_THIN_LINEAR_TIMEOUTS, TCP_USER_TIMEOUT, TCP_NOTSENT_LOWAT, TCP_SAVE_SYN, TCP_INQ, TCP_TX_DELAY,
    // TCP_RTO_MAX_MS, TCP_RTO_MIN_US, TCP_DELACK_MAX_US
    (
        OF_TCP,
        &[
            1, 3, 4, 5, 6, 7, 8, 9, 13, 16, 18, 25, 27, 36, 37, 44, 45, 46,
        ],
    ),
    // UDP_NO_CHECK6_TX, UDP_NO_CHECK6_RX, UDP_SEGMENT, UDP_GRO
    (OF_UDP, &[101, 102, 103, 104]),
    // NETLINK_PKTINFO, NETLINK_BROADCAST_ERROR, NETLINK_NO_ENOBUFS, NETLINK_LISTEN_ALL_NSID, NETLINK_LIST_MEMBERSHIPS, NETLINK_CAP_ACK,
    // NETLINK_EXT_ACK, NETLINK_GET_STRICT_CHK
    (
        netlink_socket::LEVEL as i32,
        &[3, 4, 5, 8, netlink_socket::GROUPS as i32, 10, 11, 12],
    ),
    // PACKET_COPY_THRESH, PACKET_AUXDATA, PACKET_ORIGDEV, PACKET_VERSION, PACKET_RESERVE, PACKET_LOSS, PACKET_TIMESTAMP,
    // PACKET_TX_HAS_OFF, PACKET_QDISC_BYPASS, PACKET_IGNORE_OUTGOING, PACKET_VNET_HDR_SZ
    (
        packet::LEVEL as i32,
        &[7, 8, 9, 10, 12, 14, 17, 19, 20, 23, 24],
    ),
];

/// Additional options of packet sockets: buffer sizes, `SO_WIFI_STATUS`, `SO_NOFCS`, `SO_TIMESTAMP_NEW`,
/// `SO_TIMESTAMPNS_NEW`.
const OF_PACKETS: [(i32, i32); 6] = [
    (SOCKET, libc::SO_SNDBUF),
    (SOCKET, libc::SO_RCVBUF),
    (SOCKET, 41),
    (SOCKET, 43),
    (SOCKET, 63),
    (SOCKET, 64),
];

/// Additional options of netlink sockets.
const OF_NETLINK: [(i32, i32); 4] = [
    (SOCKET, libc::SO_SNDBUF),
    (SOCKET, libc::SO_RCVBUF),
    (SOCKET, libc::SO_PASSCRED),
    (SOCKET, libc::SO_PASSSEC),
];

/// Options of raw sockets only: `IP_HDRINCL`, `IP_ROUTER_ALERT`, `IP_NODEFRAG`, `IPV6_CHECKSUM`, `IPV6_HDRINCL`,
/// `ICMP_FILTER`, `ICMPV6_FILTER`.
const OF_RAW: [(i32, i32); 7] = [
    (IP, 3),
    (IP, 5),
    (IP, 22),
    (IPV6, 7),
    (IPV6, 36),
    (libc::SOL_RAW, 1),
    (libc::SOL_ICMPV6, 1),
];

/// Options that stream sockets lack: `IP_MULTICAST_*`, `IPV6_MULTICAST_*`.
const OF_DATAGRAMS: [(i32, i32); 6] = [
    (IP, 33),
    (IP, 34),
    (IP, 49),
    (IPV6, 18),
    (IPV6, 19),
    (IPV6, 29),
];

/// Options that may require a capability: `SO_MARK`, `SO_BUSY_POLL`, `SO_TXTIME`, `SO_PREFER_BUSY_POLL`,
/// `SO_BUSY_POLL_BUDGET`, `IP_TRANSPARENT`, `IPV6_TRANSPARENT`, `NETLINK_LISTEN_ALL_NSID`.
const PRIVILEGED: [(i32, i32); 8] = [
    (SOCKET, 36),
    (SOCKET, 46),
    (SOCKET, 61),
    (SOCKET, 69),
    (SOCKET, 70),
    (IP, 19),
    (IPV6, 75),
    (netlink_socket::LEVEL as i32, 8),
];

/// Returns whether an option is one that migrates and needs no privilege. Others could, for example, change the
/// firewall.
pub(crate) fn is_unprivileged_option(one: &OptionValue) -> bool {
    let own = (one.level as i32, one.name as i32);
    let is_listed = |(level, names): &(i32, &[i32])| *level == own.0 && names.contains(&own.1);
    match own {
        // `sk_set_prio_allowed()`, net/core/sock.c
        (SOCKET, libc::SO_PRIORITY) => matches!(one.value[..], [0..=6, 0, 0, 0]),
        _ if PRIVILEGED.contains(&own) => false,
        _ => {
            OPTIONS.iter().any(is_listed)
                || OF_NETLINK.contains(&own)
                || one.is(SOCKET, FILTER as i32)
        }
    }
}

/// Domain, type and protocol of a socket, as `socket(2)` takes them.
type SocketKind = [u32; 3];

/// A cache of the default options of each kind of socket.
#[derive(Default)]
pub(crate) struct DefaultOptions(HashMap<SocketKind, Vec<OptionValue>>);

impl DefaultOptions {
    /// Returns the options of a socket that differ from those of a new socket of its kind.
    pub(crate) fn changed(
        &mut self,
        socket: &OwnedFd,
        kind: SocketKind,
    ) -> Result<Vec<OptionValue>, CaptureError> {
        let defaults = match self.0.get(&kind) {
            Some(defaults) => defaults,
            None => {
                let [family, how, protocol] = kind.map(|number| number as i32);
                let fresh = match net::socket(family, how, protocol) {
                    // Only groups in `ping_group_range` may create ping sockets. Raw sockets have the same defaults.
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                        net::socket(family, libc::SOCK_RAW, protocol)
                    }
                    fresh => fresh,
                };
                let fresh = fresh.map_err(io("create a socket"))?;
                self.0.entry(kind).or_insert(values(&fresh, kind))
            }
        };
        let own = values(socket, kind).into_iter();
        Ok(own.filter(|one| !defaults.contains(one)).collect())
    }
}

/// Reads the classic BPF filter of a socket, if any. `SO_GET_FILTER` waits for the socket lock, and fails for an eBPF
/// program.
pub(crate) fn filter(socket: &OwnedFd) -> std::io::Result<Option<OptionValue>> {
    let program = net::filter(socket.as_fd())?;
    Ok((!program.is_empty()).then_some(OptionValue {
        level: SOCKET as u32,
        name: FILTER,
        value: program,
    }))
}

/// Reads all options that apply to a socket of this kind, except its filter.
fn values(socket: &OwnedFd, [family, kind, protocol]: SocketKind) -> Vec<OptionValue> {
    let mut found = Vec::new();
    let is_level = |level: i32| match level {
        OF_TCP if protocol == MPTCP => true,
        OF_TCP | OF_UDP => level as u32 == protocol,
        IPV6 => family == libc::AF_INET6 as u32,
        _ if level == packet::LEVEL as i32 => family == packet::PACKET,
        _ => true,
    };
    let more: &[(i32, i32)] = match (family, kind as i32) {
        (netlink_socket::NETLINK, _) => &OF_NETLINK,
        (packet::PACKET, _) => &OF_PACKETS,
        (_, libc::SOCK_RAW) => &OF_RAW,
        _ => &[],
    };
    let has = |one: &(i32, i32)| kind != libc::SOCK_STREAM as u32 || !OF_DATAGRAMS.contains(one);
    let all = OPTIONS.into_iter().filter(|(level, _)| is_level(*level));
    let all = all.flat_map(|(level, names)| names.iter().map(move |name| (level, *name)));
    for (level, name) in all.filter(has).chain(more.iter().copied()) {
        // Options of other address families fail, and are skipped.
        if let Ok(value) = net::option(socket.as_fd(), (level, name), MAX_OPTION) {
            found.push(OptionValue {
                level: level as u32,
                name: name as u32,
                value,
            });
        }
    }
    found
}
