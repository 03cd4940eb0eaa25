// SPDX-License-Identifier: GPL-2.0
//! Connects a client of the old host to a workload on this host, with the client's own address or credentials.
//!
//! No listener is kept open, since the workload may close it or be restarted.

use crate::accounts::nss;
use crate::ties::endpoints;
use crate::ties::forwarding::port::leads_to;
use crate::ties::forwarding::port::Port;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::UnixAddr;
use nix::sys::stat::fstat;
use nix::unistd;
use nix::unistd::Group;
use nix::unistd::User;
use pmig_host::process_tree;
use pmig_proto::Target;
use pmig_relay::proxy::listeners;
use pmig_relay::proxy::network::ScratchNetwork;
use pmig_relay::spec::Endpoint;
use pmig_runtime::systemd::triggers;
use pmig_runtime::targets;
use pmig_sys::net;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::setns;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// A connection that the old host has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// Where it was accepted.
    pub port: Port,
    /// Its addresses or credentials.
    pub endpoint: Endpoint,
    /// The name that its UID has there.
    pub user: Option<String>,
}

/// Returns the name of an account of this host.
pub fn user_name(uid: u32) -> io::Result<Option<String>> {
    Ok(nss::entry(User::from_uid(uid.into()))?.map(|user| user.name))
}

/// The GID of a unix client, and its name on the old host.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClientGroup {
    gid: u32,
    name: Option<String>,
}

impl ClientGroup {
    /// Looks `gid` up on this host.
    pub fn of(gid: u32) -> io::Result<Self> {
        let name = nss::entry(Group::from_gid(gid.into()))?.map(|group| group.name);
        Ok(Self { gid, name })
    }

    /// Returns the GID of that group on this host. Fails with `PermissionDenied` if it has none, and its own is another group's.
    fn here(&self) -> io::Result<u32> {
        if let Some(name) = &self.name
            && let Some(group) = nss::entry(Group::from_name(name))?
        {
            return Ok(group.gid.into());
        }
        match Self::of(self.gid)?.name {
            Some(name) if Some(&name) != self.name.as_ref() => {
                let text = format!(
                    "its GID {} belongs to another group there, {name}",
                    self.gid
                );
                Err(io::Error::new(io::ErrorKind::PermissionDenied, text))
            }
            _ => Ok(self.gid),
        }
    }
}

impl Client {
    /// Returns it with the numbers that its accounts have on this host.
    pub fn renumbered(&self, group: Option<&ClientGroup>) -> io::Result<Self> {
        let mut client = self.clone();
        if let Endpoint::Unix {
            peer_ids: [uid, gid],
            ..
        } = &mut client.endpoint
        {
            if let Some(name) = &self.user {
                *uid = nss::entry(User::from_name(name))?.map_or(*uid, |user| user.uid.into());
            }
            *gid = group.map_or(Ok(*gid), ClientGroup::here)?;
        }
        Ok(client)
    }
}

/// Where a listener was last seen.
#[derive(Debug)]
struct Sighting {
    port: Port,
    holder: (u32, u32),
    inode: u64,
}

/// Delivers the clients of one host to one workload.
#[derive(Debug)]
pub struct Delivery {
    target: Target,
    /// The address of that host.
    old_host: Option<IpAddr>,
    sightings: Vec<Sighting>,
    network: Option<ScratchNetwork>,
}

impl Delivery {
    /// Prepares for the clients of `old_host`.
    pub fn new(target: Target, old_host: Option<IpAddr>) -> Self {
        Self {
            target,
            old_host,
            sightings: Vec::new(),
            network: None,
        }
    }

    /// Connects `client`, and passes its end to `relay`. `PermissionDenied` is final; any other error may pass.
    pub fn connect(
        &mut self,
        client: &Client,
        relay: impl FnOnce(Endpoint, OwnedFd) -> io::Result<()>,
    ) -> io::Result<()> {
        let (pid, listener) = self.listener(&client.port)?;
        let addresses = match (&client.port, &client.endpoint) {
            (Port::Unix { path, kind, .. }, Endpoint::Unix { peer_ids, .. }) => {
                let uid = peer_ids[0];
                if let Some(name) =
                    user_name(uid)?.filter(|name| Some(name) != client.user.as_ref())
                {
                    let text = format!("its UID {uid} belongs to another account there, {name}");
                    return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
                }
                let socket = connect_as(*peer_ids, &open_as_seen_by(pid, path)?, *kind)?;
                // Its user can replace the file with a link to a daemon that the client may not reach.
                let creator = |socket| socket::getsockopt(socket, sockopt::PeerCredentials);
                if creator(&socket)? != creator(&listener)? {
                    return Err(io::Error::other("its socket file leads to another process"));
                }
                return relay(client.endpoint.clone(), socket);
            }
            (Port::Tcp { .. }, Endpoint::Tcp(addresses)) => *addresses,
            (Port::Published { .. }, Endpoint::Tcp(addresses)) => {
                let bound = TcpListener::from(listener.try_clone()?).local_addr()?;
                seen_in_container(*addresses, bound, self.old_host).ok_or_else(|| {
                    io::Error::new(
                        io::ErrorKind::PermissionDenied,
                        "the container cannot be shown its address",
                    )
                })?
            }
            _ => return Err(io::ErrorKind::InvalidInput.into()),
        };
        let network = match self.network.take() {
            Some(network) => network,
            None => ScratchNetwork::of(setns::aside(endpoints::enter_scratch_network)?)?,
        };
        let (own, accepted) = self
            .network
            .insert(network)
            .pair(addresses[1], addresses[0])?;
        // First, so that a capture which finds the connection also finds it relayed.
        relay(Endpoint::Tcp(addresses), own)?;
        listeners::enqueue(accepted.as_fd(), listener.as_fd())
    }

    /// Returns whether the last listener for `port` is still there. A capture would take a copy of it for another holder.
    pub(super) fn is_unchanged(&self, port: &Port) -> bool {
        self.sightings.iter().any(|last| {
            last.port == *port
                && fs::read_link(procfs::path::fd(last.holder.0, last.holder.1))
                    .is_ok_and(|link| procfs::socket_inode(link) == Some(last.inode))
        })
    }

    /// Returns the workload's listener for `port`, and a process that has it.
    pub(super) fn listener(&mut self, port: &Port) -> io::Result<(u32, OwnedFd)> {
        let open = |holder: (u32, u32)| {
            let socket = process::copy_descriptor(holder).ok()?;
            let inode = fstat(&socket).ok()?.st_ino;
            matches!(serves(&socket, port), Ok(true)).then_some((holder, inode, socket))
        };
        let last = self
            .sightings
            .iter()
            .find(|sighting| sighting.port == *port);
        // The PID may be another process's by now.
        let mut found =
            last.and_then(|last| open(last.holder).filter(|(_, inode, _)| *inode == last.inode));
        // A socket unit listens even while its service is stopped.
        if let (None, Target::Unit(unit)) = (&found, &self.target)
            && let Some(of_init) = listeners::sockets_of(1).find_map(open)
        {
            let setting = listen_setting(&of_init.2, port)?;
            found = triggers::listening(unit)?
                .contains(&setting)
                .then_some(of_init);
        }
        if found.is_none() {
            let pids = process_tree::below(&targets::roots(&self.target)?)?;
            found = pids
                .into_iter()
                .flat_map(listeners::sockets_of)
                .find_map(open);
        }
        let (holder, inode, socket) =
            found.ok_or_else(|| io::Error::other("nothing listens for it there"))?;
        self.sightings.retain(|sighting| sighting.port != *port);
        self.sightings.push(Sighting {
            port: port.clone(),
            holder,
            inode,
        });
        Ok((holder.0, socket))
    }
}

/// Describes the `socket` that serves `port` as [`triggers::listening`] does.
fn listen_setting(socket: &OwnedFd, port: &Port) -> io::Result<String> {
    let kind = match net::number_option(socket.as_fd(), (libc::SOL_SOCKET, libc::SO_TYPE))? {
        libc::SOCK_STREAM => "Stream",
        libc::SOCK_DGRAM => "Datagram",
        _ => "SequentialPacket",
    };
    Ok(match port {
        Port::Unix { .. } => format!("{port} ({kind})"),
        _ => format!(
            "{} ({kind})",
            TcpListener::from(socket.try_clone()?).local_addr()?
        ),
    })
}

/// Returns whether `socket` is a listener that the clients of `port` would have reached.
fn serves(socket: &OwnedFd, port: &Port) -> io::Result<bool> {
    let takes_clients = match port {
        Port::Udp { .. } => {
            net::number_option(socket.as_fd(), (libc::SOL_SOCKET, libc::SO_PROTOCOL))?
                == libc::IPPROTO_UDP
        }
        _ => socket::getsockopt(socket, sockopt::AcceptConn)?,
    };
    if !takes_clients {
        return Ok(false);
    }
    let bound = || TcpListener::from(socket.try_clone()?).local_addr();
    Ok(match port {
        Port::Unix { path, .. } => {
            let name = socket::getsockname::<UnixAddr>(socket.as_raw_fd())?;
            name.path().is_some_and(|name| leads_to(name, path))
        }
        Port::Tcp { address, .. } => {
            let bound = bound()?;
            let is_alike = (bound.port(), bound.is_ipv6()) == (address.port(), address.is_ipv6());
            is_alike && (bound.ip() == address.ip() || bound.ip().is_unspecified())
        }
        Port::Udp { address } => {
            let bound = bound()?;
            let takes_family = bound.is_ipv6() == address.is_ipv6()
                || bound.is_ipv6() && !socket::getsockopt(socket, sockopt::Ipv6V6Only)?;
            bound.port() == address.port()
                && (bound.ip().to_canonical() == address.ip()
                    || bound.ip().is_unspecified() && takes_family)
        }
        Port::Published { target, .. } => {
            let bound = bound()?;
            let takes_ipv4 = bound.is_ipv4() || !socket::getsockopt(socket, sockopt::Ipv6V6Only)?;
            bound.port() == *target && !bound.ip().to_canonical().is_loopback() && takes_ipv4
        }
    })
}

/// Returns the addresses of a connection for a container's listener on `bound`. A client on the loopback address, or of
/// another family, gets the address of the old host, as an engine's proxy gives it that of the bridge.
fn seen_in_container(
    [local, client]: [SocketAddr; 2],
    bound: SocketAddr,
    old_host: Option<IpAddr>,
) -> Option<[SocketAddr; 2]> {
    let convert = |address: IpAddr| match address.to_canonical() {
        address if address.is_loopback() => None,
        IpAddr::V4(address) if bound.is_ipv6() => Some(address.to_ipv6_mapped().into()),
        address => (address.is_ipv6() == bound.is_ipv6()).then_some(address),
    };
    let (to, from) = convert(local.ip())
        .zip(convert(client.ip()))
        .or_else(|| convert(old_host?).map(|host| (host, host)))?;
    Some([
        SocketAddr::new(to, bound.port()),
        SocketAddr::new(from, client.port()),
    ])
}

/// Opens the file that the process `pid` sees at `path`.
fn open_as_seen_by(pid: u32, path: &Path) -> io::Result<File> {
    let path =
        Path::new(&procfs::path::of(pid, "root")).join(path.strip_prefix("/").unwrap_or(path));
    File::options()
        .read(true)
        .custom_flags(libc::O_PATH | libc::O_NOFOLLOW)
        .open(path)
}

/// Connects to a socket `file`, so that `SO_PEERCRED` gives these IDs.
pub fn connect_as([uid, gid]: [u32; 2], file: &impl AsRawFd, kind: i32) -> io::Result<OwnedFd> {
    let address = UnixAddr::new(procfs::path::own_fd(file.as_raw_fd()).as_str())?;
    setns::aside(|| {
        process::set_thread_effective_ids(uid, gid)?;
        // The old host has checked the client's access, with its supplementary groups.
        unistd::setfsuid(0.into());
        let socket = net::socket(libc::AF_UNIX, kind | libc::SOCK_NONBLOCK, 0)?;
        socket::connect(socket.as_raw_fd(), &address)?;
        Ok(socket)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_never_joins_another_group() -> io::Result<()> {
        let check = |gid, name: Option<&str>| {
            let name = name.map(str::to_owned);
            ClientGroup { gid, name }.here()
        };
        for name in [Some("only-on-the-old-host"), None] {
            let error = check(0, name).expect_err("a refusal");
            assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
            assert_eq!(
                error.to_string(),
                "its GID 0 belongs to another group there, root"
            );
        }
        assert_eq!(check(0, Some("daemon"))?, 1);
        assert_eq!(check(987_654, Some("only-on-the-old-host"))?, 987_654);
        Ok(())
    }

    #[test]
    fn a_container_never_takes_a_client_of_its_published_port_for_localhost() {
        let parse = |text: &str| text.parse::<SocketAddr>().expect("an address");
        let seen = |local, client, bound| {
            seen_in_container(
                [parse(local), parse(client)],
                parse(bound),
                "10.0.0.1".parse().ok(),
            )
            .expect("addresses")[1]
        };
        assert_eq!(
            seen("10.0.0.1:8080", "10.0.0.9:7", "0.0.0.0:80"),
            parse("10.0.0.9:7")
        );
        assert_eq!(
            seen("10.0.0.1:8080", "10.0.0.9:7", "[::]:80"),
            parse("[::ffff:10.0.0.9]:7")
        );
        assert_eq!(
            seen("127.0.0.1:8080", "127.0.0.1:7", "0.0.0.0:80"),
            parse("10.0.0.1:7")
        );
        assert_eq!(
            seen("[::1]:8080", "[::1]:7", "0.0.0.0:80"),
            parse("10.0.0.1:7")
        );
    }
}
