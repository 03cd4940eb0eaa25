// SPDX-License-Identifier: GPL-2.0
//! Makes sockets for the addresses of [`crate::protocol`], at either end.

use crate::protocol::Address;
use nix::errno::Errno;
use pmig_relay::files::Place;
use pmig_sys::gone::UnlessGone;
use pmig_sys::net;
use pmig_sys::procfs;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::net::Ipv6Addr;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;

/// A visitor has the /etc/resolv.conf of its host, which may name a resolver on loopback.
const DNS_PORT: u16 = 53;

/// Returns the root directory of a view.
pub(crate) fn root() -> Place {
    Place {
        root: 0,
        path: Vec::new(),
    }
}

/// Returns a `struct sockaddr_un`.
pub(crate) fn unix_name(path: &[u8]) -> Vec<u8> {
    [&(libc::AF_UNIX as u16).to_ne_bytes(), path].concat()
}

/// Returns a `struct sockaddr_in` or `sockaddr_in6`.
pub(crate) fn inet_name(address: SocketAddr) -> Vec<u8> {
    let (family, rest) = match address.ip() {
        IpAddr::V4(ip) => (libc::AF_INET, [&ip.octets()[..], &[0; 8]].concat()),
        IpAddr::V6(ip) => (
            libc::AF_INET6,
            [&[0; 4], &ip.octets()[..], &[0; 4]].concat(),
        ),
    };
    [
        &(family as u16).to_ne_bytes()[..],
        &address.port().to_be_bytes(),
        &rest,
    ]
    .concat()
}

/// Parses a `struct sockaddr`. A path may be relative, and an IP address any.
pub(crate) fn parse(name: &[u8]) -> Option<Address> {
    let (family, rest) = name.split_first_chunk()?;
    let inet = |ip: IpAddr| {
        Some(Address::Tcp(SocketAddr::new(
            ip,
            u16::from_be_bytes(*rest.first_chunk()?),
        )))
    };
    match (i32::from(u16::from_ne_bytes(*family)), rest) {
        (libc::AF_INET, _) => inet((*rest.get(2..)?.first_chunk::<4>()?).into()),
        (libc::AF_INET6, _) => inet((*rest.get(6..)?.first_chunk::<16>()?).into()),
        (libc::AF_UNIX, [0, name @ ..]) => Some(Address::Abstract(name.to_vec())),
        (libc::AF_UNIX, [_, ..]) => Some(Address::File(
            rest.split(|byte| *byte == 0).next()?.to_vec(),
        )),
        _ => None,
    }
}

/// Returns the loopback address that a `connect` to `address` reaches, if it does.
pub(crate) fn loopback(address: SocketAddr) -> Option<SocketAddr> {
    let ip = match address.ip().to_canonical() {
        ip if ip.is_loopback() => ip,
        ip if !ip.is_unspecified() => return None,
        ip if ip.is_ipv4() => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv6Addr::LOCALHOST.into(),
    };
    Some(SocketAddr::new(ip, address.port()))
}

/// Returns the address of the home node that a visitor means by `address`, if it means one.
pub(crate) fn at_home(address: SocketAddr) -> Option<SocketAddr> {
    loopback(address).filter(|address| address.port() != DNS_PORT)
}

pub(crate) fn is_udp(socket: &OwnedFd) -> bool {
    let option = |name| net::number_option(socket.as_fd(), (libc::SOL_SOCKET, name)).ok();
    option(libc::SO_TYPE) == Some(libc::SOCK_DGRAM)
        && option(libc::SO_PROTOCOL) == Some(libc::IPPROTO_UDP)
        && option(libc::SO_DOMAIN) != Some(libc::AF_NETLINK)
}

pub(crate) fn is_unix_datagram(socket: &OwnedFd) -> bool {
    let option = |name| net::number_option(socket.as_fd(), (libc::SOL_SOCKET, name)).ok();
    option(libc::SO_TYPE) == Some(libc::SOCK_DGRAM)
        && option(libc::SO_DOMAIN) == Some(libc::AF_UNIX)
}

/// Returns the port of each bound UDP socket of this network namespace, by its inode number.
pub(crate) fn udp_sockets() -> io::Result<HashMap<u64, u16>> {
    let parse = |line: &str| {
        let mut words = line.split_ascii_whitespace();
        let port = u16::from_str_radix(words.nth(1)?.split_once(':')?.1, 16).ok()?;
        Some((words.nth(7)?.parse::<u64>().ok()?, port))
    };
    let mut all = HashMap::new();
    for table in ["net/udp", "net/udp6"] {
        let text = procfs::read_to_string(procfs::path::of(procfs::path::SELF, table));
        all.extend(
            text.unless_gone()?
                .unwrap_or_default()
                .lines()
                .filter_map(parse),
        );
    }
    Ok(all)
}

/// Returns a new socket for a loopback address or an abstract name, and the `struct sockaddr` of that.
pub(crate) fn open(kind: i32, address: &Address) -> io::Result<(OwnedFd, Vec<u8>)> {
    let (family, name) = match address {
        Address::Tcp(own) if !own.ip().to_canonical().is_loopback() => {
            return Err(Errno::EACCES.into())
        }
        Address::Tcp(own) if own.is_ipv4() => (libc::AF_INET, inet_name(*own)),
        Address::Tcp(own) => (libc::AF_INET6, inet_name(*own)),
        Address::Abstract(name) => (libc::AF_UNIX, unix_name(&[&[0], &name[..]].concat())),
        Address::File(_) => return Err(Errno::EINVAL.into()),
    };
    Ok((socket(family, kind)?, name))
}

/// Returns a new socket of a kind that is relayed.
pub(crate) fn socket(family: i32, kind: i32) -> io::Result<OwnedFd> {
    match kind & !libc::SOCK_NONBLOCK {
        libc::SOCK_STREAM => net::socket(family, kind, 0),
        libc::SOCK_SEQPACKET if family == libc::AF_UNIX => net::socket(family, kind, 0),
        libc::SOCK_DGRAM if family != libc::AF_UNIX => net::socket(family, kind, 0),
        _ => Err(Errno::ESOCKTNOSUPPORT.into()),
    }
}

/// Fails with `ECONNREFUSED` if nobody has the address, for UDP too.
pub(crate) fn connect(kind: i32, address: &Address) -> io::Result<OwnedFd> {
    let (socket, name) = open(kind, address)?;
    if let (libc::SOCK_DGRAM, Address::Tcp(target)) = (kind, address)
        && !udp_sockets()?.values().any(|port| *port == target.port())
    {
        return Err(Errno::ECONNREFUSED.into());
    }
    net::connect(socket.as_fd(), &name).map(|()| socket)
}

/// Returns the `struct sockaddr` by which this process reaches an open socket file.
pub(crate) fn name_of(file: &File) -> io::Result<Vec<u8>> {
    Ok(unix_name(procfs::path::own_fd(file.as_raw_fd()).as_bytes()))
}

pub(crate) fn connect_to_file(kind: i32, file: &File) -> io::Result<OwnedFd> {
    let socket = socket(libc::AF_UNIX, kind)?;
    net::connect(socket.as_fd(), &name_of(file)?).map(|()| socket)
}
