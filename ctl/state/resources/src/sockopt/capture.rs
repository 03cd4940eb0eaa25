// SPDX-License-Identifier: GPL-2.0
//! Captures the socket options of IP, netlink and packet sockets.

use nix::sys::socket::AddressFamily;
use nix::sys::socket::SockType;
use pmig_files::held;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::sockopt::OptionValue;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::net;
use pmig_wire::file::FileKind;
use pmig_wire::inet::FILTER;
use pmig_wire::inet::MAX_OPTION;
use pmig_wire::inet::MPTCP;
use pmig_wire::netlink_socket;
use pmig_wire::packet;
use std::cell::LazyCell;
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

// Neither libc nor linux-raw-sys has these.
const ICMP_FILTER: i32 = 1;
const ICMPV6_FILTER: i32 = 1;

/// Returns the sockets that have no record yet, each with a duplicate of its file descriptor.
pub(crate) fn unknown(
    tree: &Tree,
    capture_mode: CaptureMode,
) -> Result<Vec<(&OpenFile, OwnedFd)>, CaptureError> {
    let uses = LazyCell::new(|| tree.uses());
    let mut found = Vec::new();
    let sockets = tree.files.iter().filter(|of| of.kind() == FileKind::Socket);
    for of in sockets.filter(|of| !tree.knows_socket(of.id())) {
        let Some(holder) = uses.descriptors(of.id()).first() else {
            continue;
        };
        match held::duplicate(of, holder.name(), capture_mode) {
            Ok(copy) => found.push((of, copy)),
            Err(_) if capture_mode == CaptureMode::Running => {}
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
    (
        SOCKET,
        &[
            libc::SO_REUSEADDR,
            libc::SO_DONTROUTE,
            libc::SO_BROADCAST,
            libc::SO_KEEPALIVE,
            libc::SO_OOBINLINE,
            libc::SO_NO_CHECK,
            libc::SO_PRIORITY,
            libc::SO_LINGER,
            libc::SO_REUSEPORT,
            libc::SO_RCVLOWAT,
            libc::SO_RCVTIMEO,
            libc::SO_SNDTIMEO,
            libc::SO_BINDTODEVICE,
            libc::SO_TIMESTAMP,
            libc::SO_TIMESTAMPNS,
            libc::SO_MARK,
            libc::SO_TIMESTAMPING,
            libc::SO_RXQ_OVFL,
            libc::SO_PEEK_OFF,
            libc::SO_LOCK_FILTER,
            libc::SO_SELECT_ERR_QUEUE,
            libc::SO_BUSY_POLL,
            libc::SO_MAX_PACING_RATE,
            libc::SO_ZEROCOPY,
            libc::SO_TXTIME,
            libc::SO_PREFER_BUSY_POLL,
            libc::SO_BUSY_POLL_BUDGET,
            libc::SO_RESERVE_MEM,
            libc::SO_TXREHASH,
            libc::SO_RCVMARK,
            linux_raw_sys::net::SO_RCVPRIORITY as i32,
        ],
    ),
    (
        IP,
        &[
            libc::IP_TOS,
            libc::IP_TTL,
            libc::IP_RECVOPTS,
            libc::IP_RETOPTS,
            libc::IP_PKTINFO,
            libc::IP_MTU_DISCOVER,
            libc::IP_RECVERR,
            libc::IP_RECVTTL,
            libc::IP_RECVTOS,
            libc::IP_FREEBIND,
            libc::IP_PASSSEC,
            libc::IP_TRANSPARENT,
            libc::IP_ORIGDSTADDR,
            libc::IP_MINTTL,
            libc::IP_CHECKSUM,
            libc::IP_BIND_ADDRESS_NO_PORT,
            libc::IP_RECVFRAGSIZE,
            linux_raw_sys::net::IP_RECVERR_RFC4884 as i32,
            libc::IP_MULTICAST_TTL,
            libc::IP_MULTICAST_LOOP,
            libc::IP_MULTICAST_ALL,
            linux_raw_sys::net::IP_LOCAL_PORT_RANGE as i32,
        ],
    ),
    (
        IPV6,
        &[
            libc::IPV6_UNICAST_HOPS,
            libc::IPV6_MULTICAST_HOPS,
            libc::IPV6_MULTICAST_LOOP,
            libc::IPV6_MTU_DISCOVER,
            libc::IPV6_RECVERR,
            libc::IPV6_V6ONLY,
            libc::IPV6_MULTICAST_ALL,
            linux_raw_sys::net::IPV6_RECVERR_RFC4884 as i32,
            libc::IPV6_RECVPKTINFO,
            libc::IPV6_RECVHOPLIMIT,
            libc::IPV6_RECVRTHDR,
            libc::IPV6_RECVHOPOPTS,
            libc::IPV6_RECVDSTOPTS,
            libc::IPV6_DONTFRAG,
            libc::IPV6_RECVTCLASS,
            libc::IPV6_TCLASS,
            libc::IPV6_AUTOFLOWLABEL,
            libc::IPV6_MINHOPCOUNT,
            libc::IPV6_TRANSPARENT,
            libc::IPV6_RECVFRAGSIZE,
            libc::IPV6_FREEBIND,
        ],
    ),
    (
        OF_TCP,
        &[
            libc::TCP_NODELAY,
            libc::TCP_CORK,
            libc::TCP_KEEPIDLE,
            libc::TCP_KEEPINTVL,
            libc::TCP_KEEPCNT,
            libc::TCP_SYNCNT,
            libc::TCP_LINGER2,
            libc::TCP_DEFER_ACCEPT,
            libc::TCP_CONGESTION,
            libc::TCP_THIN_LINEAR_TIMEOUTS,
            libc::TCP_USER_TIMEOUT,
            libc::TCP_NOTSENT_LOWAT,
            libc::TCP_SAVE_SYN,
            libc::TCP_INQ,
            linux_raw_sys::net::TCP_TX_DELAY as i32,
            linux_raw_sys::net::TCP_RTO_MAX_MS as i32,
            linux_raw_sys::net::TCP_RTO_MIN_US as i32,
            linux_raw_sys::net::TCP_DELACK_MAX_US as i32,
        ],
    ),
    (
        OF_UDP,
        &[
            libc::UDP_NO_CHECK6_TX,
            libc::UDP_NO_CHECK6_RX,
            libc::UDP_SEGMENT,
            libc::UDP_GRO,
        ],
    ),
    (
        netlink_socket::LEVEL as i32,
        &[
            libc::NETLINK_PKTINFO,
            libc::NETLINK_BROADCAST_ERROR,
            libc::NETLINK_NO_ENOBUFS,
            libc::NETLINK_LISTEN_ALL_NSID,
            netlink_socket::GROUPS as i32,
            libc::NETLINK_CAP_ACK,
            libc::NETLINK_EXT_ACK,
            libc::NETLINK_GET_STRICT_CHK,
        ],
    ),
    (
        packet::LEVEL as i32,
        &[
            libc::PACKET_COPY_THRESH,
            libc::PACKET_AUXDATA,
            libc::PACKET_ORIGDEV,
            libc::PACKET_VERSION,
            libc::PACKET_RESERVE,
            libc::PACKET_LOSS,
            libc::PACKET_TIMESTAMP,
            libc::PACKET_TX_HAS_OFF,
            libc::PACKET_QDISC_BYPASS,
            libc::PACKET_IGNORE_OUTGOING,
            libc::PACKET_VNET_HDR_SZ,
        ],
    ),
];

/// Additional options of packet sockets.
const OF_PACKETS: [(i32, i32); 6] = [
    (SOCKET, libc::SO_SNDBUF),
    (SOCKET, libc::SO_RCVBUF),
    (SOCKET, libc::SO_WIFI_STATUS),
    (SOCKET, libc::SO_NOFCS),
    (SOCKET, libc::SO_TIMESTAMP_NEW),
    (SOCKET, libc::SO_TIMESTAMPNS_NEW),
];

/// Additional options of netlink sockets.
const OF_NETLINK: [(i32, i32); 4] = [
    (SOCKET, libc::SO_SNDBUF),
    (SOCKET, libc::SO_RCVBUF),
    (SOCKET, libc::SO_PASSCRED),
    (SOCKET, libc::SO_PASSSEC),
];

/// Options of raw sockets only.
const OF_RAW: [(i32, i32); 7] = [
    (IP, libc::IP_HDRINCL),
    (IP, libc::IP_ROUTER_ALERT),
    (IP, libc::IP_NODEFRAG),
    (IPV6, libc::IPV6_CHECKSUM),
    (IPV6, libc::IPV6_HDRINCL),
    (libc::SOL_RAW, ICMP_FILTER),
    (libc::SOL_ICMPV6, ICMPV6_FILTER),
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

/// The level and name of an option, and its value if a new socket has one.
type DefaultOption = ((i32, i32), Option<Vec<u8>>);

/// A cache of the default options of each kind of socket.
#[derive(Default)]
pub(crate) struct DefaultOptions(HashMap<SocketKind, Vec<DefaultOption>>);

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
                self.0.entry(kind).or_insert(values(&fresh, kind)?)
            }
        };
        let (mut changed, mut buffer) = (Vec::new(), [0; MAX_OPTION]);
        for (name, default) in defaults {
            let value = read(socket, *name, &mut buffer)?;
            if let Some(value) = value.filter(|value| default.as_deref() != Some(value)) {
                changed.push(OptionValue {
                    level: name.0 as u32,
                    name: name.1 as u32,
                    value: value.to_vec(),
                });
            }
        }
        Ok(changed)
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

/// Returns `None` for an option that the socket lacks, such as one of another address family.
fn read<'a>(
    socket: &OwnedFd,
    name: (i32, i32),
    buffer: &'a mut [u8],
) -> Result<Option<&'a [u8]>, CaptureError> {
    let value = net::read_option(socket.as_fd(), name, buffer).unless_unreadable();
    value.map_err(|error| io("read a socket option")(error))
}

/// Reads all options that apply to a socket of this kind, except its filter.
fn values(
    socket: &OwnedFd,
    [family, kind, protocol]: SocketKind,
) -> Result<Vec<DefaultOption>, CaptureError> {
    let is_level = |level: i32| match level {
        OF_TCP if protocol == MPTCP => true,
        OF_TCP | OF_UDP => level as u32 == protocol,
        IPV6 => family == libc::AF_INET6 as u32,
        _ if level == packet::LEVEL as i32 => family == packet::PACKET,
        _ if level == netlink_socket::LEVEL as i32 => family == netlink_socket::NETLINK,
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
    let of = |name| {
        Ok((
            name,
            read(socket, name, &mut [0; MAX_OPTION])?.map(Vec::from),
        ))
    };
    all.filter(has)
        .chain(more.iter().copied())
        .map(of)
        .collect()
}

/// Gives the sockets that cannot migrate their family and protocol as a name, for the refusal.
pub(crate) fn name_unknown(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    let name = |(of, copy): (&OpenFile, OwnedFd)| {
        let [family, kind, protocol] = [libc::SO_DOMAIN, libc::SO_TYPE, libc::SO_PROTOCOL]
            .map(|name| number(copy.as_fd(), name).ok());
        let (family, kind) = (family? as i32, kind? as i32);
        let family = match family {
            libc::AF_ALG => "AF_ALG".to_owned(),
            _ => AddressFamily::from_i32(family).map_or(format!("family {family}"), |own| {
                format!("AF_{own:?}").to_uppercase()
            }),
        };
        let kind = SockType::try_from(kind).map_or(format!("type {kind}"), |own| {
            format!("SOCK_{own:?}")
                .to_uppercase()
                .replace("DATAGRAM", "DGRAM")
        });
        Some((of.id(), format!("{family}, {kind}, protocol {}", protocol?)))
    };
    let names: Vec<_> = unknown(tree, capture_mode)?
        .into_iter()
        .filter_map(name)
        .collect();
    for (id, name) in names {
        if let Some(of) = tree.file_mut(id) {
            of.path = name.into_bytes();
        }
    }
    Ok(())
}
