// SPDX-License-Identifier: GPL-2.0
//! Tells from their sockets whether two sets of processes are connected, or use the same address.

use pmig_resources::siblings::unix_diag;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::path;
use pmig_sys::procfs::tasks;
use pmig_sys::setns;
use procfs::net::TcpNetEntries;
use procfs::net::UdpNetEntries;
use procfs::FromReadSI;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

/// From here on, by default, the kernel chooses the ports of clients (`ip_local_port_range`).
const FIRST_EPHEMERAL_PORT: u16 = 32768;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Endpoint {
    /// A loopback address has its network namespace.
    Tcp(IpAddr, u16, Option<u64>),
    Udp(IpAddr),
    /// By its inode.
    Unix(u64),
}

/// The sockets of some processes.
#[derive(Default)]
pub(super) struct Endpoints {
    local: HashSet<Endpoint>,
    peers: HashSet<Endpoint>,
    pub(super) addresses: BTreeSet<IpAddr>,
    /// Whether one of them waits for clients.
    pub(super) has_listener: bool,
}

impl Endpoints {
    /// Returns why `other` belongs to these, which are those of `name`.
    pub(super) fn link(&self, other: &Self, name: &str) -> Option<String> {
        // Behind DNAT, only one end knows the address of the other.
        if !self.local.is_disjoint(&other.peers) || !self.peers.is_disjoint(&other.local) {
            return Some(format!("it is connected to {name}"));
        }
        let address = self.addresses.intersection(&other.addresses).next()?;
        Some(format!("it shares the address {address} with {name}"))
    }
}

/// The sockets of the network namespaces that have been read.
#[derive(Default)]
pub(super) struct Tables {
    namespaces: HashSet<u64>,
    /// The local end and the peer, by inode.
    sockets: HashMap<u64, (Endpoint, Option<Endpoint>)>,
    /// The inodes of those that are bound and have no peer.
    listeners: HashSet<u64>,
}

impl Tables {
    pub(super) fn endpoints_of(&mut self, pids: &[u32]) -> io::Result<Endpoints> {
        let mut endpoints = Endpoints::default();
        for &pid in pids {
            let Some(network) = fs::File::open(path::of(pid, "ns/net")).unless_unreadable()? else {
                continue;
            };
            let namespace = network.metadata()?.ino();
            if self.namespaces.insert(namespace) {
                setns::within(network.as_fd(), || {
                    self.read_inet(namespace).and_then(|()| self.read_unix())
                })?;
            }
            for link in tasks::fd_links(pid)? {
                let name = fs::read_link(link).unless_unreadable()?;
                let inode = name.and_then(pmig_sys::procfs::socket_inode);
                let Some(&(local, peer)) = inode.and_then(|inode| self.sockets.get(&inode)) else {
                    continue;
                };
                endpoints.has_listener |=
                    inode.is_some_and(|inode| self.listeners.contains(&inode));
                endpoints.local.insert(local);
                endpoints.peers.extend(peer);
                if let Endpoint::Tcp(address, ..) | Endpoint::Udp(address) = local {
                    endpoints.addresses.insert(address);
                }
            }
        }
        Ok(endpoints)
    }

    fn read_inet(&mut self, namespace: u64) -> io::Result<()> {
        let tcp = |end: SocketAddr| {
            let address = end.ip().to_canonical();
            Endpoint::Tcp(
                address,
                end.port(),
                address.is_loopback().then_some(namespace),
            )
        };
        for table in net_tables::<TcpNetEntries>(["tcp", "tcp6"])? {
            let unconnected = table
                .0
                .iter()
                .filter(|entry| entry.remote_address.port() == 0);
            self.listeners.extend(unconnected.map(|entry| entry.inode));
            self.sockets.extend(table.0.iter().map(|entry| {
                (
                    entry.inode,
                    (tcp(entry.local_address), Some(tcp(entry.remote_address))),
                )
            }));
        }
        for table in net_tables::<UdpNetEntries>(["udp", "udp6"])? {
            let unconnected = table.0.iter().filter(|entry| {
                entry.remote_address.port() == 0
                    && entry.local_address.port() < FIRST_EPHEMERAL_PORT
            });
            self.listeners.extend(unconnected.map(|entry| entry.inode));
            self.sockets.extend(table.0.iter().map(|entry| {
                (
                    entry.inode,
                    (Endpoint::Udp(entry.local_address.ip().to_canonical()), None),
                )
            }));
        }
        Ok(())
    }

    fn read_unix(&mut self) -> io::Result<()> {
        let all =
            unix_diag::all().map_err(|error| io::Error::other(format!("unix_diag: {error}")))?;
        for (inode, facts) in all {
            let peer = (facts.peer != 0).then_some(Endpoint::Unix(facts.peer));
            self.listeners
                .extend((facts.has_name && peer.is_none()).then_some(inode));
            self.sockets.insert(inode, (Endpoint::Unix(inode), peer));
        }
        Ok(())
    }
}

/// Parses those tables of the calling thread's network namespace that the kernel has.
fn net_tables<T: FromReadSI>(names: [&str; 2]) -> io::Result<Vec<T>> {
    let texts = names
        .into_iter()
        .filter_map(|name| fs::read(path::net(name)).unless_gone().transpose());
    texts
        .map(|text| {
            T::from_read(&text?[..], procfs::current_system_info()).map_err(io::Error::other)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::net::TcpStream;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::process::Command;
    use std::process::Stdio;

    #[test]
    #[ignore = "needs root"]
    fn only_the_two_ends_of_a_connection_are_linked() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let (client, (left, right)) = (
            TcpStream::connect(listener.local_addr()?)?,
            UnixStream::pair()?,
        );
        let ends: [OwnedFd; 5] = [
            client.into(),
            listener.accept()?.0.into(),
            left.into(),
            right.into(),
            listener.into(),
        ];
        let hold = |end| {
            Command::new("cat")
                .stdin(Stdio::piped())
                .stdout(end)
                .stderr(Stdio::null())
                .spawn()
        };
        let holders = ends.into_iter().map(hold).collect::<io::Result<Vec<_>>>()?;
        let (mut tables, mut all) = (Tables::default(), Vec::new());
        for mut holder in holders {
            all.push(tables.endpoints_of(&[holder.id()])?);
            holder.wait()?;
        }
        let listening = all.iter().map(|endpoints| endpoints.has_listener);
        assert_eq!(
            Vec::from_iter(listening),
            [false, false, false, false, true]
        );
        for (first, second) in [(0, 1), (1, 0), (2, 3), (3, 2)] {
            assert_eq!(
                all[first].link(&all[second], "a").as_deref(),
                Some("it is connected to a")
            );
            assert_eq!(all[first].link(&all[(first + 2) % 4], "a"), None);
        }
        Ok(())
    }
}
