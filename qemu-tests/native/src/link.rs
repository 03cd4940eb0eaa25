// SPDX-License-Identifier: GPL-2.0
//! The two hosts, which are network namespaces, and the direct link between two ends of a relay.

use anyhow::Result;
use pmig_proto::MigrationId;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program::Spawned;
use pmig_relay::spec::Origin;
use pmig_sys::setns;
use std::fs::File;
use std::net::TcpListener;
use std::net::TcpStream;
use std::os::fd::AsFd;

/// The home node is the namespace of this process.
pub(crate) struct Hosts {
    remote: File,
    home: TcpListener,
}

impl Hosts {
    /// `netns` is the other namespace, which reaches this one at `address`.
    pub(crate) fn new(netns: &str, address: &str) -> Result<Self> {
        Ok(Self {
            remote: File::open(netns)?,
            home: TcpListener::bind((address, 0))?,
        })
    }

    /// Connects the end at `home`, which takes its link by `order`, to the `remote` one.
    pub(crate) fn link(&self, (home, order): (&Spawned, Order), remote: &Spawned) -> Result<()> {
        let address = self.home.local_addr()?;
        let theirs = setns::within(self.remote.as_fd(), || TcpStream::connect(address))?;
        for (end, order, socket) in [
            (home, order, self.home.accept()?.0),
            (remote, Order::Link, theirs),
        ] {
            socket.set_nodelay(true)?;
            mailbox::send(end.mailbox.as_fd(), &order, &[socket.as_fd()])?;
        }
        let origin = Origin {
            host: address.ip().to_string(),
            port: 0,
            migration: MigrationId::HIDDEN,
            epoch: 1,
        };
        mailbox::send(home.mailbox.as_fd(), &Order::Keep(None), &[])?;
        Ok(mailbox::send(
            remote.mailbox.as_fd(),
            &Order::Keep(Some(origin)),
            &[],
        )?)
    }
}
