// SPDX-License-Identifier: GPL-2.0
//! Reads, creates and deletes the conntrack entries of TCP connections that the host translates (NAT) for a private
//! network namespace (`net/netfilter/nf_conntrack_netlink.c`).

use pmig_files::undo_log::network::NatMapping;
use pmig_host::addresses::parse_address;
use pmig_host::modules::is_loaded;
use pmig_sys::gone::UnlessGone;
use pmig_sys::rtnetlink::attribute;
use pmig_sys::rtnetlink::attributes;
use pmig_sys::rtnetlink::exchange;
use pmig_sys::rtnetlink::message;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;

/// `struct nfgenmsg`
const HEADER: usize = 4;
/// `IPCTNL_MSG_CT_NEW`, `_GET` and `_DELETE`.
const NEW: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8;
const GET: u16 = NEW + 1;
const DELETE: u16 = NEW + 2;
/// `CTA_TUPLE_ORIG`, `CTA_TUPLE_REPLY`
const TUPLE_ORIG: u16 = 1;
const TUPLE_REPLY: u16 = 2;

/// A conntrack tuple: source and destination.
type Tuple = (SocketAddr, SocketAddr);

fn header(address: IpAddr) -> Vec<u8> {
    let family = match address {
        IpAddr::V4(_) => libc::AF_INET,
        IpAddr::V6(_) => libc::AF_INET6,
    };
    let mut bytes = vec![family as u8];
    bytes.resize(HEADER, 0);
    bytes
}

fn bytes(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(own) => own.octets().to_vec(),
        IpAddr::V6(own) => own.octets().to_vec(),
    }
}

/// Returns the address attributes: `CTA_IP_V4_SRC` and `CTA_IP_V4_DST`, or their IPv6 counterparts.
fn names(address: IpAddr) -> [u16; 2] {
    match address {
        IpAddr::V4(_) => [1, 2],
        IpAddr::V6(_) => [3, 4],
    }
}

fn encode_tuple(kind: u16, (from, to): Tuple) -> Vec<u8> {
    /// `CTA_TUPLE_IP`, `CTA_TUPLE_PROTO`
    const ADDRESSES: u16 = 1;
    const PROTOCOL: u16 = 2;
    let [source, destination] = names(from.ip());
    let addresses = [
        attribute(source, &bytes(from.ip())),
        attribute(destination, &bytes(to.ip())),
    ];
    // `CTA_PROTO_NUM`, `CTA_PROTO_SRC_PORT`, `CTA_PROTO_DST_PORT`
    let protocol = [
        attribute(1, &[libc::IPPROTO_TCP as u8]),
        attribute(2, &from.port().to_be_bytes()),
        attribute(3, &to.port().to_be_bytes()),
    ];
    let parts = [
        attribute(ADDRESSES, &addresses.concat()),
        attribute(PROTOCOL, &protocol.concat()),
    ];
    attribute(kind, &parts.concat())
}

fn way(content: &[u8]) -> Option<Tuple> {
    let parts = attributes(content);
    let [addresses, protocol] = [1, 2].map(|wanted| {
        let found = parts.iter().find(|(kind, _)| *kind == wanted);
        found.map(|(_, payload)| attributes(payload))
    });
    let address = |names: [u16; 2]| {
        let all = addresses.iter().flatten();
        let mut own = all.filter(|(kind, _)| names.contains(kind));
        parse_address(own.next()?.1)
    };
    let port = |name: u16| {
        let mut all = protocol.iter().flatten();
        let (_, bytes) = all.find(|(kind, _)| *kind == name)?;
        Some(u16::from_be_bytes(<[u8; 2]>::try_from(*bytes).ok()?))
    };
    Some((
        SocketAddr::new(address([1, 3])?, port(2)?),
        SocketAddr::new(address([2, 4])?, port(3)?),
    ))
}

/// Returns an endpoint as it appears in packets: an IPv4-mapped IPv6 address becomes IPv4.
pub(crate) fn plain(end: SocketAddr) -> SocketAddr {
    SocketAddr::new(end.ip().to_canonical(), end.port())
}

/// Looks up the conntrack entry with this tuple in the calling thread's network namespace.
fn lookup(way: Tuple) -> io::Result<Option<Vec<u8>>> {
    if !is_loaded("nf_nat") {
        return Ok(None);
    }
    let request = [header(way.0.ip()), encode_tuple(TUPLE_ORIG, way)].concat();
    // A missing entry is reported as an error.
    exchange(&message(GET, 0, &request)).unless_unreadable()
}

/// Returns the entry's tuple other than `own`, and whether `own` is the original direction.
fn other_tuple(own: Tuple, reply: &[u8]) -> Option<(Tuple, bool)> {
    let parts = attributes(reply.get(HEADER..)?);
    let [first, back] = [TUPLE_ORIG, TUPLE_REPLY].map(|wanted| {
        let found = parts.iter().find(|(kind, _)| *kind == wanted);
        found.and_then(|(_, payload)| way(payload))
    });
    let (first, back) = (first?, back?);
    let is_first = first == own;
    Some((if is_first { back } else { first }, is_first))
}

/// Returns the local and remote address of the socket at the other end of a connection, applying NAT in the calling
/// thread's network namespace.
pub(crate) fn opposite(own: SocketAddr, peer: SocketAddr) -> io::Result<Tuple> {
    let way = (plain(own), plain(peer));
    let known = lookup(way)?.and_then(|reply| other_tuple(way, &reply));
    Ok(known.map_or((way.1, way.0), |(other, _)| other))
}

/// Looks up the mapping of a connection in the calling thread's network namespace. Returns `None` unless the local
/// endpoint, and only that, is translated.
pub(crate) fn mapping_of(own: SocketAddr, peer: SocketAddr) -> io::Result<Option<NatMapping>> {
    let (own, peer) = (plain(own), plain(peer));
    Ok(lookup((own, peer))?.and_then(|reply| parse(own, peer, &reply)))
}

fn parse(own: SocketAddr, peer: SocketAddr, reply: &[u8]) -> Option<NatMapping> {
    let ((other, outside), begun_inside) = other_tuple((own, peer), reply)?;
    (outside != own && other == peer).then_some(NatMapping {
        own,
        peer,
        outside,
        begun_inside,
    })
}

/// Creates the conntrack entry in the calling thread's network namespace.
pub(crate) fn make(mapping: &NatMapping) -> io::Result<()> {
    // A stale entry may remain from an earlier stay on this host.
    forget(mapping);
    let flags = libc::NLM_F_CREATE | libc::NLM_F_EXCL | libc::NLM_F_ACK;
    exchange(&message(NEW, flags, &content(mapping))).map(drop)
}

/// Deletes the conntrack entries for both directions from the calling thread's network namespace.
pub(crate) fn forget(mapping: &NatMapping) {
    for way in [(mapping.own, mapping.peer), (mapping.peer, mapping.outside)] {
        let old = [header(mapping.own.ip()), encode_tuple(TUPLE_ORIG, way)].concat();
        // The entry may not exist.
        let _ = exchange(&message(DELETE, libc::NLM_F_ACK, &old));
    }
}

fn content(mapping: &NatMapping) -> Vec<u8> {
    /// `CTA_STATUS`: `IPS_SEEN_REPLY`, `IPS_ASSURED`, `IPS_CONFIRMED`
    const STATUS: (u16, u32) = (3, 2 | 4 | 8);
    /// `CTA_PROTOINFO`, and in it `CTA_PROTOINFO_TCP`
    const STATE: (u16, u16) = (4, 1);
    /// `TCP_CONNTRACK_ESTABLISHED`
    const ESTABLISHED: u8 = 3;
    /// `struct nf_ct_tcp_flags` with `IP_CT_TCP_FLAG_BE_LIBERAL`: conntrack has not seen the sequence numbers.
    const LIBERAL: [u8; 2] = [8, 8];
    /// `CTA_TIMEOUT` in seconds: the default for established connections (`tcp_timeouts`,
    /// net/netfilter/nf_conntrack_proto_tcp.c).
    const TIMEOUT: (u16, u32) = (7, 5 * 24 * 3600);
    // The original tuple, and the reply tuple as it would be without NAT.
    let (ways, (kind, to)) = match mapping.begun_inside {
        // `CTA_NAT_SRC`
        true => (
            [(mapping.own, mapping.peer), (mapping.peer, mapping.own)],
            (6, mapping.outside),
        ),
        // `CTA_NAT_DST`
        false => (
            [
                (mapping.peer, mapping.outside),
                (mapping.outside, mapping.peer),
            ],
            (13, mapping.own),
        ),
    };
    // `CTA_NAT_V4_MINIP` and `CTA_NAT_V4_MAXIP`, or their IPv6 counterparts; `CTA_NAT_PROTO` with the minimum and
    // maximum port.
    let [least, most] = match to.ip() {
        IpAddr::V4(_) => [1, 2],
        IpAddr::V6(_) => [4, 5],
    };
    let port = to.port().to_be_bytes();
    let ports = [attribute(1, &port), attribute(2, &port)].concat();
    let translated = [
        attribute(least, &bytes(to.ip())),
        attribute(most, &bytes(to.ip())),
        attribute(3, &ports),
    ];
    // `CTA_PROTOINFO_TCP_STATE`, `_FLAGS_ORIGINAL`, `_FLAGS_REPLY`
    let state = [
        attribute(1, &[ESTABLISHED]),
        attribute(4, &LIBERAL),
        attribute(5, &LIBERAL),
    ];
    let [first, back] = ways;
    [
        header(mapping.own.ip()),
        encode_tuple(TUPLE_ORIG, first),
        encode_tuple(TUPLE_REPLY, back),
        attribute(kind, &translated.concat()),
        attribute(STATUS.0, &STATUS.1.to_be_bytes()),
        attribute(STATE.0, &attribute(STATE.1, &state.concat())),
        attribute(TIMEOUT.0, &TIMEOUT.1.to_be_bytes()),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends() -> [SocketAddr; 3] {
        ["10.88.0.5:6379", "10.0.0.9:4711", "10.0.0.100:80"].map(|end| end.parse().expect("an end"))
    }

    #[test]
    fn both_directions_are_understood() {
        let [own, peer, outside] = ends();
        let reply = |first, back| {
            let parts = [
                header(own.ip()),
                encode_tuple(TUPLE_ORIG, first),
                encode_tuple(TUPLE_REPLY, back),
            ];
            parse(own, peer, &parts.concat())
        };
        let expected = |begun_inside| {
            Some(NatMapping {
                own,
                peer,
                outside,
                begun_inside,
            })
        };
        assert_eq!(reply((peer, outside), (own, peer)), expected(false));
        assert_eq!(reply((own, peer), (peer, outside)), expected(true));
        // No NAT.
        assert_eq!(reply((own, peer), (peer, own)), None);
        // The peer is translated too.
        assert_eq!(reply((outside, outside), (own, peer)), None);
    }

    #[test]
    fn ipv6_tuples_round_trip() {
        let ends = ["[fd00::5]:1", "[fd00::9]:2"].map(|end| end.parse().expect("an end"));
        let bytes = encode_tuple(TUPLE_ORIG, (ends[0], ends[1]));
        let parts = attributes(&bytes);
        assert_eq!(way(parts[0].1), Some((ends[0], ends[1])));
    }
}
