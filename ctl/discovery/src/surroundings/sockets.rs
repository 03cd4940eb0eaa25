// SPDX-License-Identifier: GPL-2.0
//! Reads the listeners and loopback connections of the host's network namespace.

use crate::host::existing;
use crate::host::Host;
use pmig_host::paths::path_of;
use pmig_host::surroundings::Endpoint;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::names;
use pmig_sys::procfs::path;
use pmig_sys::procfs::tasks;
use procfs::net::TcpNetEntries;
use procfs::net::TcpState;
use procfs::net::UdpNetEntries;
use procfs::FromReadSI;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;

/// Servers use the ports below it even if `ip_local_port_range` has been widened.
const FIRST_EPHEMERAL_PORT: u16 = 32768;
/// `__SO_ACCEPTCON`, as `/proc/net/unix` prints it.
const UNIX_LISTENING: &str = "00010000";

#[derive(Clone)]
enum Socket {
    TcpListener(SocketAddr),
    UdpServer(SocketAddr),
    /// A UDP socket without a peer whose address the kernel may have chosen.
    UdpEphemeral(SocketAddr),
    UnixListener(PathBuf),
    /// A TCP connection to this port of the loopback interface.
    Connection(u16),
}

impl Socket {
    /// Classifies a UDP socket without a peer. The kernel binds a client to the wildcard address and an `ephemeral` port.
    fn udp(address: SocketAddr, ephemeral: &RangeInclusive<u16>) -> Self {
        let port = address.port();
        match address.ip().to_canonical().is_unspecified()
            && port >= FIRST_EPHEMERAL_PORT
            && ephemeral.contains(&port)
        {
            true => Self::UdpEphemeral(address),
            false => Self::UdpServer(address),
        }
    }

    /// Returns where local clients reach it.
    fn endpoint(&self) -> Option<Endpoint> {
        let local_port = |address: &SocketAddr| {
            let ip = address.ip().to_canonical();
            (ip.is_loopback() || ip.is_unspecified()).then_some(address.port())
        };
        match self {
            Self::TcpListener(address) => local_port(address).map(Endpoint::Tcp),
            Self::UdpServer(address) => local_port(address).map(Endpoint::Udp),
            Self::UnixListener(path) => Some(Endpoint::Unix(path.clone())),
            Self::UdpEphemeral(_) | Self::Connection(_) => None,
        }
    }
}

/// Sockets of the host's network namespace, by their inode numbers.
pub(super) struct Sockets(BTreeMap<u64, Socket>);

fn tables<T: FromReadSI>(names: [&str; 2]) -> io::Result<Vec<T>> {
    let mut tables = Vec::new();
    for name in names {
        if let Some(text) = fs::read(path::net(name)).unless_gone()? {
            let table = T::from_read(&text[..], procfs::current_system_info());
            tables.push(table.map_err(io::Error::other)?);
        }
    }
    Ok(tables)
}

fn ephemeral_ports() -> io::Result<RangeInclusive<u16>> {
    let text = pmig_sys::procfs::read_to_string(path::sysctl("net/ipv4/ip_local_port_range"))?;
    match Vec::from_iter(text.split_ascii_whitespace().map(str::parse))[..] {
        [Ok(first), Ok(last)] => Ok(first..=last),
        _ => Err(io::Error::other(format!("ip_local_port_range is {text:?}"))),
    }
}

fn socket_inodes(pid: u32) -> io::Result<Vec<u64>> {
    let mut inodes = Vec::new();
    for link in tasks::fd_links(pid)? {
        let target = fs::read_link(link).unless_unreadable()?;
        inodes.extend(target.and_then(pmig_sys::procfs::socket_inode));
    }
    Ok(inodes)
}

/// Returns the path without symlinks of the socket file that `path` leads to.
pub(super) fn socket_file(host: &Host, path: &std::path::Path) -> io::Result<Option<PathBuf>> {
    // A dead server would block the lookup.
    if host.remote_mount(path)?.is_some() || host.lstat(path)?.is_none() {
        return Ok(None);
    }
    let metadata = existing(fs::metadata(path), path)?;
    match metadata.is_some_and(|metadata| metadata.file_type().is_socket()) {
        true => existing(fs::canonicalize(path), path),
        false => Ok(None),
    }
}

impl Sockets {
    pub(super) fn read(host: &Host) -> io::Result<Self> {
        let mut all = BTreeMap::new();
        for table in tables::<TcpNetEntries>(["tcp", "tcp6"])? {
            all.extend(table.0.into_iter().filter_map(|entry| {
                let is_local = entry.remote_address.ip().to_canonical().is_loopback();
                let socket = match entry.state {
                    TcpState::Listen => Socket::TcpListener(entry.local_address),
                    _ if is_local => Socket::Connection(entry.remote_address.port()),
                    _ => return None,
                };
                Some((entry.inode, socket))
            }));
        }
        let ephemeral = ephemeral_ports()?;
        for table in tables::<UdpNetEntries>(["udp", "udp6"])? {
            let servers = table
                .0
                .into_iter()
                .filter(|entry| entry.remote_address.port() == 0);
            all.extend(
                servers.map(|entry| (entry.inode, Socket::udp(entry.local_address, &ephemeral))),
            );
        }
        for line in pmig_sys::procfs::read_to_string(path::net("unix"))?.lines() {
            let fields = Vec::from_iter(line.split_ascii_whitespace());
            let [_, _, _, UNIX_LISTENING, _, _, inode, name] = fields[..] else {
                continue;
            };
            let name = names::unescape(name);
            // Some are bound through a symlink, such as `/var/run`.
            let file = match name.first() {
                Some(b'/') => socket_file(host, path_of(&name)).unless_unreadable()?,
                Some(b'@') => Some(Some(path_of(&name).to_owned())),
                _ => None,
            };
            // JSON has no other paths.
            let file = file.flatten().filter(|path| path.to_str().is_some());
            let socket = file.map(Socket::UnixListener);
            all.extend(inode.parse().ok().zip(socket));
        }
        Ok(Self(all))
    }

    /// Returns those of the processes `pids`.
    pub(super) fn of(&self, pids: &[u32]) -> io::Result<Self> {
        let mut inodes = BTreeSet::new();
        for pid in pids {
            inodes.extend(socket_inodes(*pid)?);
        }
        let entry = |inode: u64| Some((inode, self.0.get(&inode)?.clone()));
        Ok(Self(inodes.into_iter().filter_map(entry).collect()))
    }

    pub(super) fn endpoints(&self) -> BTreeSet<Endpoint> {
        self.0.values().filter_map(Socket::endpoint).collect()
    }

    /// Returns the protocols and addresses at which other hosts may reach them. procfs does not tell the ports that
    /// the kernel has chosen for UDP clients.
    pub(super) fn exposed(&self) -> BTreeSet<(&'static str, SocketAddr)> {
        let mut all = BTreeSet::new();
        for socket in self.0.values() {
            let (protocol, address) = match socket {
                Socket::TcpListener(address) => ("tcp", address),
                Socket::UdpServer(address) | Socket::UdpEphemeral(address) => ("udp", address),
                _ => continue,
            };
            let (ip, port) = (address.ip().to_canonical(), address.port());
            if !ip.is_loopback() {
                all.insert((protocol, (ip, port).into()));
            }
            // procfs does not tell whether it has `IPV6_V6ONLY`.
            if ip.is_unspecified() {
                all.insert((protocol, (Ipv4Addr::UNSPECIFIED, port).into()));
            }
        }
        all
    }

    /// Returns the ports of the loopback interface to which they are connected.
    pub(super) fn connected(&self) -> impl Iterator<Item = u16> + '_ {
        self.0.values().filter_map(|socket| match socket {
            Socket::Connection(port) => Some(*port),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_udp_socket_is_a_server_unless_the_kernel_may_have_bound_it() {
        for (address, is_server) in [
            ("127.0.0.1:40000", true),
            ("[::1]:40000", true),
            ("0.0.0.0:61000", true),
            ("0.0.0.0:8125", true),
            ("0.0.0.0:40000", false),
            ("[::]:40000", false),
        ] {
            let socket = Socket::udp(address.parse().expect("an address"), &(1024..=60999));
            assert_eq!(socket.endpoint().is_some(), is_server, "{address}");
        }
    }
}
