// SPDX-License-Identifier: GPL-2.0
//! Delivers the datagrams of the old host's clients to a workload on this host, and collects the replies.
//!
//! Each client gets a socket with its own IP address, in the network namespace of the workload's socket. It never gets
//! another address, which the workload might trust more.

use crate::ties::forwarding::delivery::Delivery;
use crate::ties::forwarding::port::Port;
use crate::ties::forwarding::routes;
use nix::sched::CloneFlags;
use nix::sys::stat::fstat;
use pmig_proto::Target;
use pmig_relay::poll;
use pmig_relay::proxy::network;
use pmig_sys::job;
use pmig_sys::net;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_sys::setns;
use serde::Deserialize;
use serde::Serialize;
use std::collections::HashMap;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// A new flow beyond these replaces the one whose client has been silent the longest.
const MAX_FLOWS: usize = 1024;

/// A datagram from or to a client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Datagram {
    /// The address of the port, and that of the client.
    pub addresses: [SocketAddr; 2],
    /// Its data.
    pub payload: Vec<u8>,
}

/// Returns the payload and the sender of the next datagram.
pub fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddr)> {
    let mut buffer = vec![0; 1 << 16];
    let (length, sender) = socket.recv_from(&mut buffer)?;
    Ok((buffer[..length].to_vec(), sender))
}

/// The socket of one client.
#[derive(Debug)]
struct Flow {
    socket: UdpSocket,
    /// The scratch network namespace that has a [rule](routes) for it, and its address.
    rule: Option<(Arc<OwnedFd>, SocketAddr)>,
}

impl Drop for Flow {
    fn drop(&mut self) {
        if let Some((scratch, client)) = &self.rule
            && let Err(error) = setns::within(scratch.as_fd(), || routes::set(*client, false))
        {
            tracing::warn!(%error, %client, "datagrams to a former client will be lost without an error");
        }
    }
}

/// The UDP clients of one host and one workload.
#[derive(Debug)]
pub struct Flows {
    delivery: Delivery,
    /// The network namespace of the workload's socket for each port; `None` for the host's.
    networks: HashMap<SocketAddr, Option<Arc<OwnedFd>>>,
    /// By [`Datagram::addresses`], the most recently used first.
    sockets: VecDeque<([SocketAddr; 2], Flow)>,
}

impl Flows {
    /// Prepares for the clients of `target`.
    pub fn new(target: Target) -> Self {
        Self {
            delivery: Delivery::new(target, None),
            networks: HashMap::new(),
            sockets: VecDeque::new(),
        }
    }

    /// Sends `datagram` to the workload. `PermissionDenied` is final; any other error may pass.
    pub fn deliver(&mut self, datagram: &Datagram) -> io::Result<()> {
        self.follow(datagram.addresses[0])?;
        let known = self
            .sockets
            .iter()
            .position(|(addresses, _)| *addresses == datagram.addresses);
        let flow = match known.and_then(|index| self.sockets.remove(index)) {
            Some((_, flow)) => flow,
            None => self
                .open(datagram.addresses)
                .map_err(|error| io::Error::new(io::ErrorKind::PermissionDenied, error))?,
        };
        flow.socket.send(&datagram.payload)?;
        self.sockets.push_front((datagram.addresses, flow));
        self.sockets.truncate(MAX_FLOWS);
        Ok(())
    }

    /// Looks up the workload's socket for `address`, unless that is known.
    fn follow(&mut self, address: SocketAddr) -> io::Result<()> {
        let port = Port::Udp { address };
        if self.networks.contains_key(&address) && self.delivery.is_unchanged(&port) {
            return Ok(());
        }
        self.networks.remove(&address);
        self.sockets.retain(|([local, _], _)| *local != address);
        let network = net::namespace(self.delivery.listener(&port)?.1.as_fd())?;
        let own = setns::file(THREAD_SELF, CloneFlags::CLONE_NEWNET)?;
        let is_scratch = fstat(&network)?.st_ino != fstat(&own)?.st_ino;
        self.networks
            .insert(address, is_scratch.then(|| Arc::new(network)));
        Ok(())
    }

    fn open(&self, [local, client]: [SocketAddr; 2]) -> io::Result<Flow> {
        let flow = match self.networks.get(&local) {
            Some(Some(scratch)) if client != local => Flow {
                socket: setns::within(scratch.as_fd(), || {
                    let socket = network::bound(libc::SOCK_DGRAM, client)?;
                    routes::set(client, true).map(|()| socket.into())
                })?,
                rule: Some((scratch.clone(), client)),
            },
            // Its port may be in use here.
            Some(None) if local.ip().is_loopback() && client.ip().is_loopback() => Flow {
                socket: UdpSocket::bind((client.ip(), 0))?,
                rule: None,
            },
            _ => {
                return Err(io::Error::other(
                    "the socket there cannot be shown its address",
                ))
            }
        };
        flow.socket.set_nonblocking(true)?;
        flow.socket.connect(local)?;
        Ok(flow)
    }

    /// Waits at most `limit` for replies, or for input on `other`. Returns them, and whether there is such input.
    pub fn wait(
        &self,
        other: BorrowedFd<'_>,
        limit: Duration,
    ) -> io::Result<(Vec<Datagram>, bool)> {
        let mut entries = vec![poll::entry(other, libc::POLLIN)];
        entries.extend(
            self.sockets
                .iter()
                .map(|(_, flow)| poll::entry(flow.socket.as_fd(), libc::POLLIN)),
        );
        job::poll(&mut entries, Some(limit))?;
        let mut replies = Vec::new();
        for ((addresses, flow), entry) in self.sockets.iter().zip(&entries[1..]) {
            // An error says that the workload has closed its socket, which the next delivery finds.
            if let Some(Ok((payload, _))) = (entry.revents != 0).then(|| receive(&flow.socket)) {
                replies.push(Datagram {
                    addresses: *addresses,
                    payload,
                });
            }
        }
        Ok((replies, entries[0].revents != 0))
    }
}
