// SPDX-License-Identifier: GPL-2.0
//! Gives a workload the sockets that the agent has: new ends of relayed connections, and listeners that were forwarded.

use crate::engine::fd_passing::give;
use crate::engine::fd_passing::make_mailbox;
use crate::engine::fdstore::FileRestorer;
use crate::inet::capture::moved;
use crate::service::activation;
use crate::ties::endpoints;
use crate::ties::forwarding::capture::is_plain_udp;
use crate::ties::forwarding::capture::is_udp_server;
use crate::ties::forwarding::capture::is_unfiltered;
use crate::ties::forwarding::capture::MigratedQueue;
use crate::ties::forwarding::routes;
use crate::ties::options;
use crate::ties::restore::make_inet_ends;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use nix::fcntl::OFlag;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::Backlog;
use nix::sys::socket::SockaddrStorage;
use pmig_host::addresses;
use pmig_host::addresses::InterfaceAddress;
use pmig_host::error::VesselError;
use pmig_image::inet::InetSocketImage;
use pmig_image::tree::Tree;
use pmig_relay::channel;
use pmig_relay::flow::Flow;
use pmig_relay::spec::Endpoint;
use pmig_relay::spec::Forwarded;
use pmig_sys::net;
use pmig_sys::setns;
use pmig_vessels::opener::status_flags;
use pmig_wire::inet::property;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// Creates the relayed connections of a frozen `tree`, and returns the forwarder's ends.
pub fn connect(tree: &mut Tree) -> io::Result<Vec<(Forwarded, OwnedFd)>> {
    let Some(image) = tree.ties.image.clone().filter(|image| image.is_forwarded()) else {
        return Ok(Vec::new());
    };
    for (id, socket) in stranded_udp_servers(tree)? {
        provide(tree, id, socket)?;
    }
    let mut all = HashMap::new();
    setns::outside(|| {
        for spec in image.channels() {
            if let Endpoint::Unix {
                kind,
                names,
                peer_ids,
            } = &spec.endpoint
            {
                all.insert(spec.id, endpoints::unix(*kind, names, *peer_ids)?);
            }
        }
        let inet = image.channels().filter(|spec| spec.endpoint.is_inet());
        make_inet_ends(inet.collect(), &mut all)
    })?;
    let (mut relayed, files) = (Vec::new(), image.files_by_channel());
    for (spec, flow) in &image.state.channels {
        let ends = all.remove(&spec.id).ok_or(io::ErrorKind::InvalidData)?;
        let (file, own) = files
            .of(spec.id)
            .next()
            .zip(ends.proxy)
            .ok_or(io::ErrorKind::InvalidData)?;
        for (name, value) in &file.options {
            options::restore(ends.process.as_fd(), *name, value, true)?;
        }
        provide(tree, file.file, ends.process)?;
        match *flow == Flow::reset() {
            true => channel::reset(&own),
            false => relayed.push((Forwarded::from_peer(spec.clone()), own)),
        }
    }
    Ok(relayed)
}

/// Creates the UDP servers whose address stays on an old host. They could neither receive nor send in this host's network
/// namespace, and get a scratch one.
fn stranded_udp_servers(tree: &Tree) -> io::Result<Vec<(u32, OwnedFd)>> {
    let moved = moved(tree);
    let mut servers: Vec<_> = tree.inet_sockets.iter().collect();
    servers.retain(|end| {
        let address = end.own().ip().to_canonical();
        is_udp_server(end)
            && is_plain_udp(end)
            && !address.is_loopback()
            && !moved.contains(&address)
            && !activation::is_activated(tree, end.id())
    });
    if servers.is_empty() || tree.network.is_some() {
        return Ok(Vec::new());
    }
    setns::outside(|| {
        let here = addresses::all()?;
        servers.retain(|end| is_foreign(end.own().ip().to_canonical(), &here));
        if !servers.is_empty() {
            endpoints::enter_scratch_network()?;
        }
        let family = |end: &&InetSocketImage| match end.own().ip().to_canonical() {
            IpAddr::V4(_) => libc::AF_INET,
            IpAddr::V6(_) => libc::AF_INET6,
        };
        for family in BTreeSet::from_iter(servers.iter().map(family)) {
            routes::close_all(family)?;
        }
        let mut all = Vec::new();
        for end in &servers {
            routes::set(end.own(), true)?;
            let server = net::socket(end.socket.family.get() as i32, libc::SOCK_DGRAM, 0)?;
            configure(&server, end)?;
            // A local route is not enough to use an IPv6 address.
            if end.own().is_ipv6() {
                socket::setsockopt(&server, sockopt::IpFreebind, &true)?;
            }
            socket::bind(server.as_raw_fd(), &SockaddrStorage::from(end.own()))?;
            all.push((end.id(), server));
        }
        Ok(all)
    })
}

/// Returns whether `address` is a unicast address that is not `here`. A bind cannot tell, because of `ip_nonlocal_bind`.
fn is_foreign(address: IpAddr, here: &[InterfaceAddress]) -> bool {
    let receives = |own: &InterfaceAddress| match own.address {
        IpAddr::V4(unicast) if own.prefix < 31 => {
            let broadcast = unicast | Ipv4Addr::from(u32::MAX >> own.prefix);
            address == unicast || address == broadcast
        }
        unicast => address == unicast,
    };
    !address.is_unspecified()
        && !address.is_multicast()
        && address != Ipv4Addr::BROADCAST
        && !here.iter().any(receives)
}

fn provide(tree: &mut Tree, id: u32, socket: OwnedFd) -> io::Result<()> {
    let flags = status_flags(tree.file(id).ok_or(io::ErrorKind::NotFound)?);
    fcntl(&socket, FcntlArg::F_SETFL(OFlag::from_bits_retain(flags)))?;
    tree.ties.provided.0.insert(id, Arc::new(socket));
    Ok(())
}

/// Returns whether a socket unit of `tree` binds a port with this number.
pub fn is_of_socket_unit(tree: &Tree, number: u16) -> bool {
    tree.inet_sockets
        .iter()
        .any(|end| end.own().port() == number && activation::is_activated(tree, end.id()))
}

/// Lets a frozen `tree` use the `listeners` that this host has on `address`, so that the port is never closed. Returns what
/// the restore adds to the queue of each, or `None` if the tree's own listeners differ.
pub fn adopt_listeners(
    tree: &mut Tree,
    address: SocketAddr,
    listeners: &[&OwnedFd],
) -> io::Result<Option<Vec<MigratedQueue>>> {
    let wanted = tree
        .inet_sockets
        .iter()
        .filter(|end| end.is_listening() && end.own() == address);
    let wanted: Vec<_> = wanted.cloned().collect();
    let fits =
        |(end, listener): (_, &&OwnedFd)| is_unfiltered(end) && configure(listener, end).is_ok();
    if tree.network.is_some()
        || wanted.len() != listeners.len()
        || !wanted.iter().zip(listeners).all(fits)
    {
        return Ok(None);
    }
    for (end, listener) in wanted.iter().zip(listeners) {
        provide(tree, end.id(), listener.try_clone()?)?;
    }
    Ok(Some(
        wanted
            .iter()
            .map(|end| MigratedQueue::of(tree, end.id()))
            .collect(),
    ))
}

/// Fails if an option differs that cannot be set once the socket is bound.
fn configure(listener: &OwnedFd, end: &InetSocketImage) -> io::Result<()> {
    for option in &end.options {
        let name = (option.level as i32, option.name as i32);
        if net::option(listener.as_fd(), name, option.value.len())? != option.value {
            net::set_option(listener.as_fd(), name, &option.value)?;
        }
    }
    // The kernel doubles the sizes.
    if end.has(property::SEND_BUFFER) {
        socket::setsockopt(
            listener,
            sockopt::SndBufForce,
            &(end.socket.send_buffer.get() as usize / 2),
        )?;
    }
    if end.has(property::RECEIVE_BUFFER) {
        socket::setsockopt(
            listener,
            sockopt::RcvBufForce,
            &(end.socket.receive_buffer.get() as usize / 2),
        )?;
    }
    if !end.is_listening() {
        return Ok(());
    }
    let backlog = Backlog::new(end.socket.backlog.get() as i32);
    Ok(socket::listen(
        listener,
        backlog.unwrap_or(Backlog::MAXALLOWABLE),
    )?)
}

/// Puts the provided sockets into the fdstore.
pub(crate) fn install(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    let provided = &restorer.tree.ties.provided.0;
    if provided.is_empty() {
        return Ok(());
    }
    let (own_end, mailbox) = make_mailbox(restorer)?;
    let sockets: Vec<_> = provided.values().map(AsFd::as_fd).collect();
    let fds = give(restorer, (mailbox.as_fd(), own_end), &sockets)?;
    for (id, fd) in provided.keys().zip(fds) {
        restorer.keep(*id, fd);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unicast_address_of_another_host_is_foreign() {
        let here = [InterfaceAddress {
            address: [10, 0, 0, 2].into(),
            prefix: 24,
            interface: 2,
            is_secondary: false,
        }];
        assert!(is_foreign([10, 0, 0, 1].into(), &here));
        for address in [
            [10u8, 0, 0, 2],
            [10, 0, 0, 255],
            [224, 0, 0, 1],
            [0; 4],
            [255; 4],
        ] {
            assert!(!is_foreign(address.into(), &here), "{address:?}");
        }
    }
}
