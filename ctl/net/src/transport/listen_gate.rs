// SPDX-License-Identifier: GPL-2.0

//! The agent's port, which stays closed until the host is in a cluster: no peer could be authenticated before.

use crate::transport::tcp::TcpPort;
use crate::transport::Connection;
use crate::transport::Listener;
use crate::trust::Trust;
use std::io;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

/// How soon the port opens once the host has joined a cluster.
const JOIN_INTERVAL: Duration = Duration::from_millis(200);

/// A [`TcpPort`] that may not be open yet.
#[derive(Debug)]
pub struct ClusterListener {
    address: SocketAddr,
    trust: Option<Trust>,
    port: OnceLock<TcpPort>,
}

impl ClusterListener {
    /// Listens on `address` as soon as `trust` exists, or at once if it is `None`.
    pub fn new(address: SocketAddr, trust: Option<Trust>) -> io::Result<Self> {
        let gate = Self {
            address,
            trust,
            port: OnceLock::new(),
        };
        if gate.open()?.is_none() {
            tracing::info!("this host belongs to no cluster: until it joins one, it is reachable only over ssh");
        }
        Ok(gate)
    }

    /// Stops listening, which ends a wait in [`Listener::accept`] with an error.
    pub fn shut_down(&self) -> io::Result<()> {
        self.port.get().map_or(Ok(()), TcpPort::shut_down)
    }

    fn open(&self) -> io::Result<Option<&TcpPort>> {
        if self.port.get().is_none() && self.trust.as_ref().is_none_or(Trust::exists) {
            let port = TcpPort::listen(self.address)?;
            self.port.get_or_init(|| port);
        }
        Ok(self.port.get())
    }
}

impl Listener for ClusterListener {
    fn accept(&self, timeout: Duration) -> io::Result<Option<Box<dyn Connection>>> {
        // This error kind stops the agent, as a failure to listen at startup would.
        let closed = |error| {
            io::Error::new(
                io::ErrorKind::NotConnected,
                format!("cannot listen on {}: {error}", self.address),
            )
        };
        match self.open().map_err(closed)? {
            Some(port) => port.accept(timeout),
            None => {
                thread::sleep(timeout.min(JOIN_INTERVAL));
                Ok(None)
            }
        }
    }

    fn port(&self) -> u16 {
        self.port.get().map_or(self.address.port(), TcpPort::port)
    }
}
