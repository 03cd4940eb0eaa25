// SPDX-License-Identifier: GPL-2.0
//! Captures the options and conntrack NAT of IPv4 and IPv6 sockets, and selects the addresses that migrate with them.

use crate::inet::conntrack;
use crate::netns::configuration;
use crate::sockopt;
use crate::sockopt::capture::DefaultOptions;
use nix::sched::CloneFlags;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_files::held;
use pmig_host::addresses;
use pmig_host::addresses::InterfaceAddress;
use pmig_host::process_tree::below;
use pmig_host::view;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::inet::address_of;
use pmig_image::inet::to_wire;
use pmig_image::inet::InetSocketImage;
use pmig_image::process::Image;
use pmig_image::siblings;
use pmig_image::sockopt::OptionValue;
use pmig_image::tree::Tree;
use pmig_runtime::adapters;
use pmig_sys::procfs;
use pmig_sys::setns;
use pmig_wire::inet;
use pmig_wire::inet::property;
use pmig_wire::inet::state;
use pmig_wire::inet::MovedAddress;
use pmig_wire::inet::BEGUN_INSIDE;
use pmig_wire::inet::FIRST_WAITING;
use pmig_wire::inet::OUTSIDE;
use pmig_wire::inet::TCP;
use pmig_wire::namespace::DEVICE_CLOSED;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;

/// Captures the non-default options of all IP sockets. A socket that a running process has closed gets none.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    if tree.inet_sockets.is_empty() {
        return Ok(());
    }
    let mut found: HashMap<u32, Vec<OptionValue>> = HashMap::new();
    {
        let uses = LazyCell::new(|| tree.uses());
        let mut defaults = DefaultOptions::default();
        for end in tree
            .inet_sockets
            .iter()
            .filter(|end| end.id() < FIRST_WAITING)
        {
            // Only an io_uring holds it, or a running process has just received it.
            let Some((of, holder)) = tree.file(end.id()).zip(uses.descriptors(end.id()).first())
            else {
                continue;
            };
            let copy = match held::duplicate(of, holder.name(), capture_mode) {
                Err(_) if capture_mode == CaptureMode::Running => continue,
                copy => copy.map_err(io(format!("duplicate file descriptor {}", holder.fd())))?,
            };
            let kind = [end.socket.family.get(), end.kind(), end.protocol()];
            // The filter comes first, because `SO_LOCK_FILTER` forbids attaching it later. The module has checked that
            // it is readable.
            let filter = end
                .has(property::FILTER)
                .then(|| sockopt::capture::filter(&copy));
            let filter = match filter.transpose() {
                // A running process may have attached an eBPF program since.
                Err(_) if capture_mode == CaptureMode::Running => None,
                filter => filter.map_err(io("read the filter of a socket"))?.flatten(),
            };
            let mut own: Vec<OptionValue> = filter.into_iter().collect();
            own.extend(defaults.changed(&copy, kind)?);
            found.insert(end.id(), own);
        }
    }
    for end in &mut tree.inet_sockets {
        // A connection in an accept queue has inherited the options of its listener.
        let whose = match end.socket.listener.get() {
            0 => end.id(),
            listener => listener,
        };
        end.options = found.get(&whose).cloned().unwrap_or_default();
        for (group, name) in &mut end.groups {
            *name = addresses::interface_name(group.interface.get())
                .map_err(io("look up an interface"))?
                .unwrap_or_default();
        }
    }
    Ok(())
}

/// Looks up in conntrack how the host NATs the connections of the tree's own network namespace.
pub(crate) fn translate(tree: &mut Tree) -> Result<(), CaptureError> {
    if !is_routed(tree) {
        return Ok(());
    }
    let ends = &mut tree.inet_sockets;
    let found = setns::outside(|| {
        for end in ends.iter_mut().filter(|end| end.connection.is_some()) {
            let own = conntrack::mapping_of(end.own(), end.peer())?;
            end.translation = own.map(|own| {
                let (family, address) = to_wire(own.outside.ip());
                inet::Translation {
                    socket: end.socket.socket,
                    flags: if own.begun_inside { BEGUN_INSIDE } else { 0 }.into(),
                    family: family.into(),
                    port: u32::from(own.outside.port()).into(),
                    address,
                }
            });
        }
        Ok(())
    });
    found.map_err(io("look up the NAT of connections in conntrack"))
}

/// Returns whether the host routes or NATs packets of the tree's own network namespace. Which device a given connection
/// uses is unknown.
fn is_routed(tree: &Tree) -> bool {
    let mut devices = tree.network.iter().flat_map(|own| &own.devices);
    devices.any(|one| one.flags.get() & DEVICE_CLOSED != 0)
}

/// Returns the addresses that migrate: those in `wanted`, and those that belong to the tree. An address belongs to the
/// tree if it is a secondary or a /32 or /128 address, and only the tree uses it. The members of a group or pod must
/// agree, so only `wanted` addresses and those of their workload move with them.
pub fn migrating_addresses(
    tree: &Tree,
    wanted: &[IpAddr],
) -> Result<Vec<MovedAddress>, CaptureError> {
    if !siblings::has_addresses(tree) {
        return Ok(Vec::new());
    }
    let known = data::workload(tree).map_or(&[][..], |workload| &workload.addresses);
    let wanted = &[wanted, known].concat();
    let is_alone = siblings::group(tree).is_empty();
    let failed = || io("list the addresses of this host");
    if tree.network.is_none() {
        let mut here = addresses::all().map_err(failed())?;
        let brought: HashSet<IpAddr> = configuration::of_tuns(&tree.tuns).collect();
        here.retain(|one| !brought.contains(&one.address));
        let used = tree
            .inet_sockets
            .iter()
            .filter(|_| is_alone)
            .map(own_address)
            .collect();
        let others = others(tree, &used).map_err(io("list the sockets of this host"))?;
        return select_addresses(&here, wanted, &used, &others, 0).map_err(failed());
    }
    // All addresses of the network namespace, and the host addresses under which it is reached.
    let own = addresses::all().map_err(failed())?.into_iter();
    let own = own.filter(|one| !one.address.is_loopback());
    let mut all: Vec<MovedAddress> = own.map(|one| to_move(&one, 0)).collect();
    let ports = tree.container.iter().flat_map(|own| &own.ports);
    let ports: HashSet<SocketAddr> = ports.copied().collect();
    let ends = tree
        .inet_sockets
        .iter()
        .filter_map(InetSocketImage::outside);
    let used = ends.chain(ports.iter().copied()).map(|end| end.ip());
    let used = used.filter(|_| is_alone && !tree.has_siblings()).collect();
    let id = tree.container.as_ref().map(|own| own.id.as_str());
    let outside = setns::outside(|| {
        let here = addresses::all()?;
        // The engine may hold these ports bound to reserve them.
        let others = listed()?.into_iter().map(|one| one.end);
        let others = others.filter(|end| !ports.contains(end));
        let others = others.chain(id.map_or(Ok(Vec::new()), adapters::published_by_others)?);
        let others = others.map(|end| end.ip()).collect();
        select_addresses(&here, wanted, &used, &others, OUTSIDE)
    });
    all.extend(outside.map_err(failed())?);
    Ok(all)
}

/// Selects the addresses of `here` that migrate: `wanted` ones, and permanent ones that are `used` by the tree alone.
fn select_addresses(
    here: &[InterfaceAddress],
    wanted: &[IpAddr],
    used: &HashSet<IpAddr>,
    others: &HashSet<IpAddr>,
    flags: u32,
) -> std::io::Result<Vec<MovedAddress>> {
    let movable = service_addresses(here)?;
    let moves = |one: &&InterfaceAddress| {
        let is_own = used.contains(&one.address)
            && movable.contains(&one.address)
            && !others.contains(&one.address);
        !one.address.is_loopback() && (wanted.contains(&one.address) || is_own)
    };
    let selected = here.iter().filter(moves);
    Ok(selected.map(|one| to_move(one, flags)).collect())
}

/// Returns the addresses of `here` that may belong to a program rather than to the host.
pub(crate) fn service_addresses(here: &[InterfaceAddress]) -> std::io::Result<Vec<IpAddr>> {
    // A DHCPv6 lease is a /128 too, and belongs to the host.
    let leased = addresses::leased()?;
    let is_apart = |one: &&InterfaceAddress| {
        one.is_secondary || one.prefix == if one.address.is_ipv4() { 32 } else { 128 }
    };
    let apart = here.iter().filter(is_apart).map(|one| one.address);
    Ok(apart
        .filter(|address| !address.is_loopback() && !leased.contains(address))
        .collect())
}

fn to_move(one: &InterfaceAddress, flags: u32) -> MovedAddress {
    let (family, address) = to_wire(one.address);
    MovedAddress {
        family: family.into(),
        prefix: u32::from(one.prefix).into(),
        flags: flags.into(),
        address,
    }
}

/// Returns the local address of a socket, with an IPv4-mapped address converted to IPv4.
fn own_address(end: &InetSocketImage) -> IpAddr {
    end.own().ip().to_canonical()
}

/// Returns the `used` addresses that sockets of other processes are bound to as well.
fn others(tree: &Tree, used: &HashSet<IpAddr>) -> std::io::Result<HashSet<IpAddr>> {
    /// Delay before each check of the owners, in milliseconds. A socket has no fd while it is being accepted or its
    /// process is exiting.
    const PAUSES: [u64; 3] = [0, 10, 50];
    let inode = |end: &InetSocketImage| tree.file(end.id()).map(|of| of.file.inode.get());
    let own: HashSet<u64> = tree.inet_sockets.iter().filter_map(inode).collect();
    // Orphans and connections in an accept queue have no inode.
    let is_other = |one: &Listed| one.inode != 0 && !own.contains(&one.inode);
    let mut found: Vec<Listed> = listed()?.into_iter().filter(is_other).collect();
    let may_move = |address: IpAddr| {
        used.contains(&address) && !address.is_unspecified() && !address.is_loopback()
    };
    found.retain(|one| may_move(one.end.ip()));
    let pids: Vec<u32> = tree.processes.iter().map(Image::host_pid).collect();
    for pause in PAUSES {
        if found.is_empty() {
            break;
        }
        thread::sleep(Duration::from_millis(pause));
        // Since they were inspected, the processes may have accepted connections and passed them to new children; this
        // order misses none. Sockets that have been closed by now count as the tree's too.
        let tables = tree.processes.iter().flat_map(Image::tables);
        let mut fresh: HashSet<u64> = tables.flat_map(|table| sockets(table.host_tid)).collect();
        let born = below(&pids)?.into_iter().filter(|pid| !pids.contains(pid));
        fresh.extend(born.flat_map(sockets));
        let left: HashSet<u64> = listed()?.into_iter().map(|one| one.inode).collect();
        found.retain(|one| left.contains(&one.inode) && !fresh.contains(&one.inode));
    }
    Ok(found.into_iter().map(|one| one.end.ip()).collect())
}

/// Returns the inode numbers of the sockets that a thread has open.
fn sockets(tid: u32) -> Vec<u64> {
    let all = fs::read_dir(procfs::path::fds(tid));
    let links = all.into_iter().flatten().flatten();
    let inode = |link: fs::DirEntry| procfs::socket_inode(fs::read_link(link.path()).ok()?);
    links.filter_map(inode).collect()
}

/// Returns the addresses that migrate with the tree.
pub(crate) fn moved(tree: &Tree) -> HashSet<IpAddr> {
    let all = tree.addresses.iter();
    all.map(|one| address_of(one.family.get(), one.address))
        .chain(configuration::of_tuns(&tree.tuns))
        .collect()
}

/// A socket listed in `/proc/net`.
pub(crate) struct Listed {
    pub(crate) is_tcp: bool,
    pub(crate) end: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) state: u32,
    /// 0 if it has no open file.
    pub(crate) inode: u64,
}

/// Lists all TCP and UDP sockets of the calling thread's network namespace.
pub(crate) fn listed() -> std::io::Result<Vec<Listed>> {
    let mut found = Vec::new();
    for name in ["tcp", "tcp6", "udp", "udp6"] {
        match procfs::read_to_string(procfs::path::net(name)) {
            // A host without IPv6.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            text => found.extend(text?.lines().skip(1).filter_map(line).map(|one| Listed {
                is_tcp: name.starts_with("tcp"),
                ..one
            })),
        }
    }
    Ok(found)
}

fn line(text: &str) -> Option<Listed> {
    let mut words = text.split_ascii_whitespace();
    let end_in = |word: &str| {
        let (address, port) = word.split_once(':')?;
        let port = u16::from_str_radix(port, 16).ok()?;
        Some(SocketAddr::new(parse(address)?, port))
    };
    Some(Listed {
        is_tcp: false,
        end: end_in(words.nth(1)?)?,
        peer: end_in(words.next()?)?,
        state: u32::from_str_radix(words.next()?, 16).ok()?,
        inode: words.nth(5)?.parse().ok()?,
    })
}

/// Parses an address of `/proc/thread-self/net/tcp`: 32-bit words in host byte order.
fn parse(text: &str) -> Option<IpAddr> {
    let mut bytes = Vec::with_capacity(16);
    for place in (0..text.len()).step_by(8) {
        let word = u32::from_str_radix(text.get(place..place + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let old = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
    let any = old.or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from));
    any.ok().map(|address| address.to_canonical())
}

/// Selects the host-local connections that lose nothing by migrating: those in `CLOSE_WAIT` whose peer has closed its
/// socket. A peer that has only shut down its sending side still reads.
fn with_closed_peer(tree: &Tree, mut ends: Vec<&InetSocketImage>) -> HashSet<u32> {
    ends.retain(|end| end.socket.state.get() == state::CLOSE_WAIT);
    let Some(first) = tree.first().filter(|_| !ends.is_empty()) else {
        return HashSet::new();
    };
    let look = || {
        let open = listed()?.into_iter().filter(|one| one.inode != 0);
        let open: HashSet<_> = open.map(|one| (one.end, one.peer)).collect();
        let mut closed = HashSet::new();
        for end in &ends {
            if !open.contains(&conntrack::opposite(end.own(), end.peer())?) {
                closed.insert(end.id());
            }
        }
        Ok(closed)
    };
    let network = setns::file(&first.host_tid().to_string(), CloneFlags::CLONE_NEWNET);
    let found = network.and_then(|network| setns::within(network.as_fd(), look));
    // If the lookup fails, assume that the peers exist.
    found.unwrap_or_default()
}

/// Drops the orphans that another container of the pod brings: each has found all of the calling thread's network namespace.
/// One goes with the listener on its port, which must be bound first, and otherwise with the first container.
pub(crate) fn share_orphans(tree: &mut Tree) -> std::io::Result<()> {
    if !tree.has_siblings() || !tree.inet_sockets.iter().any(InetSocketImage::is_closed) {
        return Ok(());
    }
    let listeners = listed()?
        .into_iter()
        .filter(|one| one.is_tcp && one.peer.port() == 0);
    let all: HashSet<u16> = listeners.map(|one| one.end.port()).collect();
    let own = tree.inet_sockets.iter().filter(|end| end.is_listening());
    let own: HashSet<u16> = own.map(|end| end.own().port()).collect();
    let is_first = !tree.is_follower();
    let is_own = |port| own.contains(&port) || is_first && !all.contains(&port);
    keep_orphans(tree, |end| is_own(end.own().port()));
    Ok(())
}

/// Drops the orphans other than those that are the tree's own.
pub(crate) fn keep_orphans(tree: &mut Tree, is_own: impl Fn(&InetSocketImage) -> bool) {
    let shutdowns = &mut tree.socket_states.shutdowns;
    tree.inet_sockets.retain(|end| {
        let stays = !end.is_closed() || is_own(end);
        if !stays {
            shutdowns.remove(&end.id());
        }
        stays
    });
}

/// Returns whether the other end of a connection is in an accept queue of the tree's network namespace, or open in a process of that.
pub(crate) fn has_peer_in_namespace(tree: &Tree, end: &InetSocketImage) -> std::io::Result<bool> {
    let tid = tree.first().map_or(0, Image::host_tid);
    let plain = |end: SocketAddr| (end.ip().to_canonical(), end.port());
    let network = setns::file(&tid.to_string(), CloneFlags::CLONE_NEWNET)?;
    let mut all = setns::within(network.as_fd(), listed)?.into_iter();
    let Some(peer) =
        all.find(|one| [one.end, one.peer].map(plain) == [end.peer(), end.own()].map(plain))
    else {
        return Ok(false);
    };
    let own = view::namespace(tid, "net")?;
    for pid in procfs::tasks::processes()? {
        let pid = pid?;
        if view::namespace(pid, "net")? == own && sockets(pid).contains(&peer.inode) {
            return Ok(true);
        }
    }
    Ok(peer.inode == 0)
}

/// Returns the sockets that would lose their peer or change their address, each with its obstacle.
pub fn stranded_sockets(tree: &Tree) -> Vec<(u32, &'static Obstacle)> {
    let moved = moved(tree);
    let ends: HashSet<_> = tree
        .inet_sockets
        .iter()
        .map(InetSocketImage::tuple)
        .collect();
    // A datagram socket's peer need not be connected back to it.
    let is_open =
        |end: &&InetSocketImage| end.socket.protocol.get() != TCP && end.peer().port() == 0;
    let open = tree.inet_sockets.iter().filter(is_open);
    let open: HashSet<SocketAddr> = open.map(|end| end.tuple()[0]).collect();
    let is_open = |peer: SocketAddr| {
        let any = match peer.ip() {
            IpAddr::V4(_) => IpAddr::from([0; 4]),
            IpAddr::V6(_) => IpAddr::from([0; 16]),
        };
        open.contains(&peer) || open.contains(&SocketAddr::new(any, peer.port()))
    };
    let is_routed = is_routed(tree);
    // The other processes in that network namespace migrate too.
    let is_pods = tree.has_siblings() && tree.network.is_some();
    let is_here = |end: &InetSocketImage| {
        let address = own_address(end);
        address.is_loopback() || address == end.peer().ip().to_canonical()
    };
    let is_inside = |end: &InetSocketImage| {
        let [own, peer] = end.tuple();
        ends.contains(&[peer, own])
            || siblings::link(tree, end.id()).is_some()
            || (end.socket.protocol.get() != TCP && (is_open(peer) || is_open(end.peer())))
    };
    let is_outside = |end: &InetSocketImage| {
        end.peer().port() != 0 && is_here(end) && !is_inside(end) && !is_pods
    };
    let outside = tree.inet_sockets.iter().filter(|end| is_outside(end));
    let peer_closed: HashSet<u32> = with_closed_peer(tree, outside.collect());
    let mut found = Vec::new();
    for end in &tree.inet_sockets {
        let (address, peer) = (own_address(end), end.peer());
        // A connection in `SYN_SENT` is checked once it is established. A terminated one has no peer.
        if end.socket.state.get() == state::SYN_SENT || tree.is_disconnected(end) {
            continue;
        }
        if data::is_in_place(tree) {
            // Its server sees a client go that ends with the host, as it would at any time.
            let serves = |other: &InetSocketImage| {
                other.is_listening() && other.own().port() == end.own().port()
            };
            let is_lost = is_outside(end)
                && !peer_closed.contains(&end.id())
                && !tree.inet_sockets.iter().any(serves);
            found.extend(is_lost.then_some((end.id(), &source::CONNECTION_OUTSIDE)));
        } else if is_outside(end) && !peer_closed.contains(&end.id()) {
            found.push((end.id(), &source::CONNECTION_OUTSIDE));
        } else if !address.is_unspecified() && !address.is_loopback() && !moved.contains(&address) {
            // A socket connected to its own address needs that address.
            let leads_away = peer.port() == 0 || !is_here(end);
            let why = match end.can_change_address() && leads_away {
                true => &source::ADDRESS_CHANGES,
                false => &source::ADDRESS_STAYS,
            };
            found.push((end.id(), why));
        } else if is_routed
            && end.socket.protocol.get() == TCP
            && peer.port() != 0
            && !is_here(end)
            && !is_inside(end)
            && !end.outside().is_some_and(|own| moved.contains(&own.ip()))
        {
            found.push((end.id(), &source::CONNECTION_ROUTED));
        }
    }
    found
}

/// Lets the sockets whose `connect` has had no answer begin it again, from the destination's address.
pub fn restart_connects(tree: &mut Tree) {
    for end in &mut tree.inet_sockets {
        let is_local =
            end.peer().ip().to_canonical().is_loopback() || end.peer().ip() == end.own().ip();
        if end.socket.state.get() == state::SYN_SENT && !is_local && !end.has(property::OWN_ADDRESS)
        {
            end.socket.flags &= !(property::BEGINS | property::CONNECTING);
            end.socket.address = [0; 16];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zerocopy::FromZeros;

    #[test]
    fn addresses_are_read_as_the_kernel_writes_them() {
        assert_eq!(parse("0100007F"), "127.0.0.1".parse().ok());
        let new = "0000000000000000FFFF00000100007F";
        assert_eq!(parse(new), "127.0.0.1".parse().ok());
        assert_eq!(
            parse("00000000000000000000000001000000"),
            "::1".parse().ok()
        );
        assert_eq!(parse("zz"), None);
    }

    #[test]
    fn sockets_are_read_as_the_kernel_lists_them() {
        let text = "  21: 0100007F:0016 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 17554 1 0000 100 0 0 10 0";
        let found = line(text).expect("a socket");
        let own = "127.0.0.1:22".parse().expect("an end");
        assert_eq!((found.end, found.inode), (own, 17554));
        assert_eq!(found.peer, "0.0.0.0:0".parse().expect("an end"));
    }

    /// Returns the obstacle codes of a UDP socket with this address and peer, in a tree that also has a socket at
    /// `other`.
    fn datagrams(own: &str, peer: &str, other: &str) -> Vec<&'static str> {
        let end = |id: u32, own: &str, peer: &str| {
            let mut socket = pmig_wire::inet::InetSocket::new_zeroed();
            let (own, peer): (SocketAddr, SocketAddr) = match (own.parse(), peer.parse()) {
                (Ok(own), Ok(peer)) => (own, peer),
                _ => panic!("{own}, {peer}"),
            };
            socket.socket.set(id);
            (socket.address, socket.peer) = (to_wire(own.ip()).1, to_wire(peer.ip()).1);
            socket.family.set(to_wire(own.ip()).0);
            socket.protocol.set(libc::IPPROTO_UDP as u32);
            socket.port.set(own.port().into());
            socket.peer_port.set(peer.port().into());
            // The kernel chooses the local address of a connecting socket.
            let is_own = peer.port() == 0;
            socket
                .flags
                .set(if is_own { property::OWN_ADDRESS } else { 0 });
            InetSocketImage::new(socket)
        };
        let mut tree = Tree::default();
        tree.inet_sockets.push(end(1, own, peer));
        tree.inet_sockets.push(end(2, other, "0.0.0.0:0"));
        let found = stranded_sockets(&tree)
            .into_iter()
            .filter(|(id, _)| *id == 1);
        found.map(|(_, obstacle)| obstacle.code).collect()
    }

    #[test]
    fn a_connection_between_an_ipv4_and_an_ipv6_socket_of_the_tree_moves_whole() {
        let mut tree = Tree::default();
        for (id, address, ports) in [
            (1, "127.0.0.1", [4000, 9090]),
            (2, "::ffff:127.0.0.1", [9090, 4000]),
        ] {
            let (family, address) = to_wire(address.parse().expect("an address"));
            tree.inet_sockets
                .push(InetSocketImage::new(inet::InetSocket {
                    socket: id.into(),
                    family: family.into(),
                    protocol: TCP.into(),
                    state: state::ESTABLISHED.into(),
                    address,
                    peer: address,
                    port: ports[0].into(),
                    peer_port: ports[1].into(),
                    ..FromZeros::new_zeroed()
                }));
        }
        assert_eq!(stranded_sockets(&tree), []);
        tree.inet_sockets.pop();
        assert_eq!(stranded_sockets(&tree), [(1, &source::CONNECTION_OUTSIDE)]);
    }

    #[test]
    fn udp_needs_a_migrating_address_or_a_peer_in_the_tree() {
        let (stays, changes) = (["address-stays"], ["address-changes"]);
        let outside = ["connection-outside"];
        let none = "0.0.0.0:0";
        assert_eq!(datagrams("10.0.0.5:53", none, none), stays);
        assert_eq!(
            datagrams("10.0.0.5:99", "8.8.8.8:53", "0.0.0.0:53"),
            changes
        );
        assert_eq!(
            datagrams("127.0.0.1:9", "127.0.0.1:53", "0.0.0.0:54"),
            outside
        );
        assert!(datagrams("127.0.0.1:9", "127.0.0.1:53", "0.0.0.0:53").is_empty());
        assert!(datagrams("0.0.0.0:53", none, none).is_empty());
    }
}
