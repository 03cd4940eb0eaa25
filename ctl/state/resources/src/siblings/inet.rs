// SPDX-License-Identifier: GPL-2.0
//! Finds the IP sockets whose peer is in another member.

use crate::inet::capture::keep_orphans;
use crate::inet::capture::listed;
use crate::inet::capture::Listed;
use crate::inet::conntrack::plain;
use crate::siblings::census::Census;
use crate::siblings::census::FrozenGroup;
use crate::siblings::census::Network;
use crate::siblings::census::Snapshot;
use pmig_host::addresses;
use pmig_image::inet::InetSocketImage;
use pmig_image::siblings;
use pmig_image::socket_states::Link;
use pmig_image::tree::Tree;
use pmig_sys::sync::lock;
use pmig_wire::inet::state;
use pmig_wire::inet::TcpConnection;
use pmig_wire::inet::TCP;
use std::collections::HashMap;
use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;

fn network_of(tree: &Tree) -> u64 {
    tree.first()
        .map_or(0, |image| image.namespaces.net.get().into())
}

fn is_local(end: &InetSocketImage) -> bool {
    let [own, peer] = [end.own(), end.peer()].map(plain);
    peer.port() != 0 && (own.ip().is_loopback() || own.ip() == peer.ip())
}

pub(super) fn link(tree: &mut Tree, frozen: Option<&FrozenGroup>) -> io::Result<()> {
    let host = Network::host()?;
    let linked = match network_of(tree) == host.0 {
        true => on_host(tree, frozen)?,
        false => on_bridge(tree, frozen, &host)?,
    };
    tree.socket_links
        .extend(linked.into_iter().map(|id| (id, Link::Inet)));
    Ok(())
}

/// Returns the sockets that are connected to an address in the private network namespace of another member.
fn on_bridge(tree: &Tree, frozen: Option<&FrozenGroup>, host: &Network) -> io::Result<Vec<u32>> {
    let ends = || {
        tree.inet_sockets
            .iter()
            .filter(|end| end.has_peer() && !is_local(end))
    };
    if ends().next().is_none() {
        return Ok(Vec::new());
    }
    let census = match frozen {
        Some(frozen) => lock(&frozen.census).clone(),
        None => Census::take(siblings::group(tree))?,
    };
    let mut theirs = HashSet::new();
    for network in census
        .networks
        .values()
        .filter(|network| ![host.0, network_of(tree)].contains(&network.0))
    {
        theirs.extend(
            network
                .run(addresses::all)?
                .iter()
                .map(|found| found.address),
        );
    }
    let is_theirs = |peer: IpAddr| !peer.is_loopback() && theirs.contains(&peer);
    Ok(ends()
        .filter(|end| is_theirs(plain(end.peer()).ip()))
        .map(InetSocketImage::id)
        .collect())
}

/// Returns the sockets that are connected to a member's within the host's network namespace.
fn on_host(tree: &Tree, frozen: Option<&FrozenGroup>) -> io::Result<Vec<u32>> {
    if !tree.inet_sockets.iter().any(is_local) {
        return Ok(Vec::new());
    }
    let snapshot = Snapshot::take(
        siblings::group(tree),
        frozen,
        |_| listed(),
        |socket| socket.inode,
    )?;
    let (bound, connected): (Vec<&Listed>, Vec<_>) = snapshot
        .sockets
        .iter()
        .partition(|socket| socket.peer.port() == 0);
    let connected: HashMap<_, _> = connected
        .into_iter()
        .map(|socket| ((socket.is_tcp, socket.end, socket.peer), socket))
        .collect();
    let is_served = |is_tcp: bool, address: SocketAddr| {
        let servers = |ip: &dyn Fn(IpAddr) -> bool| {
            let all = bound.iter().filter(|socket| {
                socket.is_tcp == is_tcp
                    && socket.end.port() == address.port()
                    && ip(socket.end.ip())
            });
            all.map(|socket| snapshot.is_inside(socket.inode))
                .reduce(|all, next| all && next)
        };
        servers(&|ip| ip == address.ip()).or_else(|| servers(&|ip| ip.is_unspecified()))
            == Some(true)
    };
    let is_linked = |end: &&InetSocketImage| {
        let (is_tcp, own, peer) = (end.protocol() == TCP, plain(end.own()), plain(end.peer()));
        match connected.get(&(is_tcp, peer, own)) {
            Some(other) if other.inode != 0 => snapshot.is_inside(other.inode),
            // It is in an accept queue.
            Some(other) if [state::ESTABLISHED, state::CLOSE_WAIT].contains(&other.state) => {
                is_served(true, peer)
            }
            // An orphan moves only with an address. On loopback it has to deliver its data first.
            Some(_) => snapshot.is_running() || !own.ip().is_loopback(),
            None if !is_tcp && is_served(false, peer) => true,
            None => {
                snapshot.is_running()
                    && connected
                        .get(&(is_tcp, own, peer))
                        .is_none_or(|now| now.state != state::ESTABLISHED)
            }
        }
    };
    Ok(tree
        .inet_sockets
        .iter()
        .filter(|end| is_local(end))
        .filter(is_linked)
        .map(InetSocketImage::id)
        .collect())
}

/// Drops the orphans that another member brings: each has found all those on the host's moving addresses. One goes with the
/// listener on its port, which must be bound first, and otherwise with the first member in the host's network namespace.
pub(super) fn share_orphans(tree: &mut Tree, frozen: &FrozenGroup) -> io::Result<()> {
    let shared: HashSet<IpAddr> = lock(&frozen.addresses)
        .values()
        .flatten()
        .copied()
        .collect();
    let is_shared = |end: &InetSocketImage| shared.contains(&plain(end.own()).ip());
    if !tree
        .inet_sockets
        .iter()
        .any(|end| end.is_closed() && is_shared(end))
    {
        return Ok(());
    }
    let (census, host, mut listeners) = (lock(&frozen.census).clone(), Network::host()?, listed()?);
    listeners.retain(|socket| socket.is_tcp && socket.state == state::LISTEN);
    let first = census
        .networks
        .iter()
        .find(|(_, network)| network.0 == host.0)
        .map(|(index, _)| *index);
    let bearer = |own: SocketAddr| {
        let serves =
            |end: SocketAddr| end == own || end.port() == own.port() && end.ip().is_unspecified();
        listeners
            .iter()
            .filter(|socket| serves(socket.end))
            .filter_map(|socket| census.owner(socket.inode))
            .min()
            .or(first)
    };
    let index = siblings::index(tree);
    keep_orphans(tree, |end| {
        !is_shared(end) || bearer(plain(end.own())) == index
    });
    Ok(())
}

/// Returns a connection whose two ends were captured in states that do not fit. Blocking loopback would stall the whole host,
/// so a timer may have sent data in between.
pub(super) fn torn_connection(tree: &Tree, frozen: &FrozenGroup) -> Option<SocketAddr> {
    let (mut captured, network) = (lock(&frozen.connections), network_of(tree));
    let mut ends = siblings::links(tree).filter_map(|(id, _)| tree.inet_socket(id));
    ends.find_map(|end| {
        let (state, own, peer) = (end.connection?, plain(end.own()), plain(end.peer()));
        captured.insert((network, own, peer), state);
        let other = captured.get(&(network, peer, own))?;
        (!can_resume(&state, other) || !can_resume(other, &state)).then_some(peer)
    })
}

/// Returns whether the receiver has all that was acknowledged, and nothing that was not sent.
fn can_resume(sender: &TcpConnection, receiver: &TcpConnection) -> bool {
    let offset = |sequence: u32| sequence.wrapping_sub(sender.send_first.get());
    offset(receiver.receive_next.get()) <= offset(sender.send_next.get())
}
