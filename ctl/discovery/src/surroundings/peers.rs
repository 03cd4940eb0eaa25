// SPDX-License-Identifier: GPL-2.0
//! Finds the servers that a workload reaches on its own host, and refuses it unless the same ones answer on the destination.

use crate::declarations::Declaration;
use crate::host::existing;
use crate::host::Host;
use crate::mentions::commands_in;
use crate::mentions::word_pairs_in;
use crate::service::Service;
use crate::surroundings::texts::Texts;
use crate::surroundings::Comparison;
use crate::surroundings::Inhabitants;
use pmig_core::obstacle::surroundings::LOCAL_PEER;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_host::process::ProcessFacts;
use pmig_host::surroundings::Endpoint;
use pmig_host::surroundings::Peer;
use pmig_host::surroundings::Server;
use pmig_host::workload::Workload;
use pmig_runtime::systemd::service;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::names;
use pmig_sys::procfs::path;
use pmig_sys::procfs::tasks;
use procfs::net::TcpNetEntries;
use procfs::net::TcpState;
use procfs::net::UdpNetEntries;
use procfs::FromReadSI;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;

/// The ports at which any host's server will do: mail relays and resolvers.
const INTERCHANGEABLE_PORTS: [u16; 3] = [25, 53, 587];
/// The sockets of the host's own daemons that systemd may hold.
const HOST_SOCKETS: [&str; 3] = ["/run/dbus", "/run/docker.sock", "/run/systemd"];
/// The processes that hold the published ports of containers.
const ENGINE_PROCESSES: [&str; 3] = ["conmon", "docker-proxy", "dockerd"];
/// From here on, a UDP socket without a peer is taken for a client's.
const FIRST_EPHEMERAL_PORT: u16 = 32768;
/// `__SO_ACCEPTCON`, as `/proc/net/unix` prints it.
const UNIX_LISTENING: &str = "00010000";

/// The endpoints that the texts of a service name.
#[derive(Clone, Debug, Default)]
pub(super) struct Wanted {
    /// The ports that follow a loopback address.
    named: BTreeSet<u16>,
    /// The ports without a host, and the default ports of clients. They count if a server of the source listens there.
    possible: BTreeSet<u16>,
    /// Any of them may be a socket file.
    paths: BTreeSet<PathBuf>,
}

fn is_loopback(word: &str) -> bool {
    ["localhost", "::1"].contains(&word) || word.parse().is_ok_and(|ip: Ipv4Addr| ip.is_loopback())
}

impl Wanted {
    pub(super) fn of(declarations: &[Declaration], service: &Service<'_>, texts: &Texts) -> Self {
        let mut wanted = Self {
            paths: texts.paths.clone(),
            ..Self::default()
        };
        let is_static = |path: &PathBuf| path.starts_with("/usr") || path.starts_with("/etc");
        wanted.paths.retain(|path| !is_static(path));
        for text in texts.all() {
            let text = text.replace("[::1]", "localhost");
            let mut pairs = word_pairs_in(&text).peekable();
            while let Some((key, value)) = pairs.next() {
                let is_port_key = || key == "-p" || key.to_ascii_lowercase().ends_with("port");
                let has_port = |(_, next): &(&str, &str)| next.parse::<u16>().is_ok();
                match value.parse() {
                    Ok(port) if is_loopback(key) => _ = wanted.named.insert(port),
                    // Access lists name the well-known ports.
                    Ok(port @ 1024..) if is_port_key() => _ = wanted.possible.insert(port),
                    _ if key == "http" && is_loopback(value) => {
                        let default = (!pairs.peek().is_some_and(has_port)).then_some(80);
                        wanted.possible.extend(default);
                    }
                    _ => {}
                }
            }
        }
        let words = BTreeSet::from_iter(texts.scripts.iter().flat_map(|text| commands_in(text)));
        // Packaged units are ordered after all that they might use.
        let after = Some(service.setting("After")).filter(|_| !service.has_packaged_unit());
        for server in declarations {
            let mut after = after.unwrap_or_default().split_whitespace();
            if server.clients.iter().any(|name| words.contains(&**name))
                || after.any(|unit| server.covers(unit))
            {
                wanted.possible.extend(server.port);
            }
        }
        wanted
    }
}

#[derive(Clone)]
enum Socket {
    TcpListener(SocketAddr),
    UdpServer(SocketAddr),
    UnixListener(PathBuf),
    /// A TCP connection to this port of the loopback interface.
    Connection(u16),
}

impl Socket {
    /// Returns where local clients reach it.
    fn endpoint(&self) -> Option<Endpoint> {
        match self {
            Self::TcpListener(address) => {
                let ip = address.ip().to_canonical();
                (ip.is_loopback() || ip.is_unspecified()).then_some(Endpoint::Tcp(address.port()))
            }
            Self::UnixListener(path) => Some(Endpoint::Unix(path.clone())),
            Self::UdpServer(_) | Self::Connection(_) => None,
        }
    }
}

/// Sockets of the host's network namespace, each with its inode number.
pub(super) struct Sockets(Vec<(u64, Socket)>);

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

fn socket_inodes(pid: u32) -> io::Result<Vec<u64>> {
    let mut inodes = Vec::new();
    for link in tasks::fd_links(pid)? {
        let target = fs::read_link(link).unless_unreadable()?;
        inodes.extend(target.and_then(pmig_sys::procfs::socket_inode));
    }
    Ok(inodes)
}

/// Returns the path without symlinks of the socket file that `path` leads to.
fn socket_file(host: &Host, path: &std::path::Path) -> io::Result<Option<PathBuf>> {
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
        let mut all = Vec::new();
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
        for table in tables::<UdpNetEntries>(["udp", "udp6"])? {
            let servers = table.0.into_iter().filter(|entry| {
                entry.remote_address.port() == 0
                    && entry.local_address.port() < FIRST_EPHEMERAL_PORT
            });
            all.extend(servers.map(|entry| (entry.inode, Socket::UdpServer(entry.local_address))));
        }
        for line in pmig_sys::procfs::read_to_string(path::net("unix"))?.lines() {
            let fields = Vec::from_iter(line.split_ascii_whitespace());
            let [_, _, _, UNIX_LISTENING, _, _, inode, name] = fields[..] else {
                continue;
            };
            let name = names::unescape(name);
            // Some are bound through a symlink, such as `/var/run`.
            let file = match name.starts_with(b"/") {
                true => socket_file(host, path_of(&name)).unless_unreadable()?,
                false => None,
            };
            let socket = file.flatten().map(Socket::UnixListener);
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
        let own = self.0.iter().filter(|(inode, _)| inodes.contains(inode));
        Ok(Self(own.cloned().collect()))
    }

    pub(super) fn endpoints(&self) -> BTreeSet<Endpoint> {
        let all = self.0.iter();
        all.filter_map(|(_, socket)| socket.endpoint()).collect()
    }

    /// Returns the protocols and addresses at which other hosts may reach them.
    pub(super) fn exposed(&self) -> BTreeSet<(&'static str, SocketAddr)> {
        let mut all = BTreeSet::new();
        for (_, socket) in &self.0 {
            let (protocol, address) = match socket {
                Socket::TcpListener(address) => ("tcp", address),
                Socket::UdpServer(address) => ("udp", address),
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

    /// Returns who answers at each of the `endpoints`.
    fn servers(
        &self,
        endpoints: BTreeSet<Endpoint>,
        inhabitants: &Inhabitants,
    ) -> io::Result<Vec<Peer>> {
        let mut holders = Vec::new();
        if !endpoints.is_disjoint(&self.endpoints()) {
            for process in ProcessFacts::all()? {
                holders.push((self.of(&[process.pid])?.endpoints(), process));
            }
        }
        let peer = |endpoint: Endpoint| {
            let holders = holders.iter().filter(|(held, _)| held.contains(&endpoint));
            // systemd has the listeners of socket units too.
            let holder = holders.min_by_key(|(_, process)| process.pid == 1);
            Peer {
                server: holder.map(|(_, process)| server(process, &endpoint, inhabitants)),
                endpoint,
            }
        };
        Ok(endpoints.into_iter().map(peer).collect())
    }

    /// Returns the peers of the workload that has the sockets `own`.
    pub(super) fn peers(
        &self,
        host: &Host,
        wanted: &Wanted,
        own: &Self,
        inhabitants: &Inhabitants,
    ) -> io::Result<Vec<Peer>> {
        let connected = own.0.iter().filter_map(|(_, socket)| match socket {
            Socket::Connection(port) => Some(port),
            _ => None,
        });
        let ports = wanted.possible.iter().chain(connected);
        let mut endpoints = BTreeSet::from_iter(ports.copied().map(Endpoint::Tcp));
        for path in &wanted.paths {
            let file = socket_file(host, path).unless_unreadable()?;
            endpoints.extend(file.flatten().map(Endpoint::Unix));
        }
        endpoints = &endpoints & &self.endpoints();
        endpoints.extend(wanted.named.iter().copied().map(Endpoint::Tcp));
        self.servers(&endpoints - &own.endpoints(), inhabitants)
    }
}

fn server(holder: &ProcessFacts, endpoint: &Endpoint, inhabitants: &Inhabitants) -> Server {
    let has_it = |workload: &&Workload| {
        let surroundings = workload.surroundings.as_ref();
        surroundings.is_some_and(|own| own.listeners.contains(endpoint))
    };
    let unit = service::name_of(&holder.cgroup);
    let unit = unit
        .filter(|unit| holder.cgroup.starts_with("/system.slice/") && !unit.starts_with("run-"));
    let (is_agent, is_engine) = (
        holder.comm.starts_with("pmig"),
        ENGINE_PROCESSES.contains(&holder.comm.as_str()),
    );
    let mut residents = inhabitants.residents.iter();
    let known = match unit {
        _ if is_agent => inhabitants.absent.iter().find(has_it),
        Some(unit) if !is_engine => residents.find(|workload| workload.name == unit),
        _ => residents.find(has_it),
    };
    let is_hosts = match endpoint {
        // It also has the sockets of servers that are yet to be activated.
        Endpoint::Unix(path) if holder.pid == 1 => {
            HOST_SOCKETS.iter().any(|own| path.starts_with(own))
        }
        _ => unit.is_some_and(|unit| !inhabitants.services.contains(unit)),
    };
    let name = match known {
        Some(workload) => &workload.name,
        None => unit.filter(|_| !is_engine).unwrap_or(&holder.comm),
    };
    Server {
        name: name.into(),
        lineage: known.map(|workload| workload.lineage.clone()),
        is_forwarded: is_agent && known.is_some(),
        is_interchangeable: (is_hosts && !is_engine && known.is_none())
            || matches!(endpoint, Endpoint::Tcp(port) if INTERCHANGEABLE_PORTS.contains(port)),
    }
}

/// Returns the refusal unless it is all the same to the workload that the server `here` takes the place of that of `peer`.
pub(super) fn difference(
    comparison: Comparison<'_>,
    peer: &Peer,
    here: Option<&Server>,
) -> Option<Found> {
    let is_alike = match (&peer.server, here) {
        (Some(there), _) if comparison.moves_along(&there.name) => true,
        (Some(there), Some(here)) => {
            (there.is_interchangeable && here.is_interchangeable)
                || (there.lineage.is_some() && there.lineage == here.lineage)
        }
        (Some(_), None) => false,
        (None, here) => here.is_none_or(|here| here.is_interchangeable || here.is_forwarded),
    };
    let name = |server: Option<&Server>| server.map(|server| server.name.clone());
    let is_as_before = comparison.former.is_some_and(|former| {
        let mut before = former.peers.iter();
        let before = before.find(|before| before.endpoint == peer.endpoint);
        before.map_or(comparison.is_recall(), |before| {
            name(before.server.as_ref()) == name(here)
        })
    });
    let there = name(peer.server.as_ref()).unwrap_or("nothing".into());
    let here = name(here).map_or("nothing".into(), |name| format!("its own {name}"));
    let object = format!(
        "{} ({there} listens there on the source, and {here} on the destination)",
        peer.endpoint
    );
    (!is_alike && !is_as_before).then(|| Found::new(&LOCAL_PEER, object))
}

pub(super) fn compare(
    host: &Host,
    comparison: Comparison<'_>,
    inhabitants: &Inhabitants,
) -> io::Result<Vec<Found>> {
    let peers = &comparison.source.peers;
    if peers.is_empty() {
        return Ok(Vec::new());
    }
    let endpoints = peers.iter().map(|peer| peer.endpoint.clone()).collect();
    let here = Sockets::read(host)?.servers(endpoints, inhabitants)?;
    let refusal = |peer: &Peer| {
        let own = here.iter().find(|own| own.endpoint == peer.endpoint)?;
        difference(comparison, peer, own.server.as_ref())
    };
    Ok(peers.iter().filter_map(refusal).collect())
}
