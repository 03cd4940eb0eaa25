// SPDX-License-Identifier: GPL-2.0
//! The tables of the listeners of the processes, and of the routes of their datagrams.

use crate::client::intercept::job::Holder;
use crate::protocol::Address;
use pmig_relay::spec::ChannelId;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::net::UdpSocket;

#[derive(Debug)]
pub(super) struct Known {
    pub(super) holder: Holder,
    pub(super) kind: i32,
    /// As it is bound.
    pub(super) address: Address,
    /// Where the server listens for it, by the second part of the [`ListenerId`]. A socket file has `None`.
    pub(super) at_home: Vec<Option<Address>>,
}

#[derive(Debug, Default)]
pub(super) struct Listeners {
    pub(super) all: HashMap<u64, Known>,
    /// Whether those of the restore have been found.
    pub(super) is_complete: bool,
}

impl Known {
    pub(super) fn accepts(&self, address: &Address) -> bool {
        let is_any = matches!((&self.address, address), (Address::Tcp(own), Address::Tcp(asked))
            if own.ip().is_unspecified() && own.port() == asked.port() && asked.is_ipv4() && own.is_ipv4());
        is_any || self.at_home.iter().flatten().any(|own| own == address)
    }
}

/// Where the datagrams of a socket go that are meant for a loopback address.
#[derive(Debug)]
pub(super) struct Route {
    /// Its inode number and its port, which a disconnect gives up.
    pub(super) socket: (u64, u16),
    pub(super) target: SocketAddr,
    pub(super) via: Via,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Via {
    /// The receiver is one of the processes or their client.
    ThisHost,
    /// Neither host has the port, so this one can give the ICMP error.
    Unbound,
    /// Only a stranger on this host has the port.
    Nowhere,
    /// The channel to the home node, and its socket on this host.
    Relay {
        channel: ChannelId,
        inode: u64,
        port: u16,
    },
}

/// A UDP socket that was connected to a loopback port which had no receiver.
#[derive(Debug)]
pub(super) struct EarlySender {
    pub(super) holder: Holder,
    pub(super) inode: u64,
    pub(super) asked: SocketAddr,
    /// Its peer while a stranger has the port. It is connected to itself, so datagrams bring `ECONNREFUSED`.
    pub(super) dead_end: Option<UdpSocket>,
}

impl Via {
    /// Returns the address that stands for `asked` on this host, or `None` if nobody is to get the datagrams.
    pub(super) fn address(self, asked: SocketAddr) -> Option<SocketAddr> {
        match self {
            Self::ThisHost | Self::Unbound => Some(asked),
            Self::Nowhere => None,
            Self::Relay { port, .. } => Some(SocketAddr::new(asked.ip(), port)),
        }
    }
}

impl Route {
    pub(super) fn relay_inode(&self) -> Option<u64> {
        match self.via {
            Via::Relay { inode, .. } => Some(inode),
            _ => None,
        }
    }
}
