// SPDX-License-Identifier: GPL-2.0

//! The port of an agent. It is closed until the host belongs to a cluster: nobody could be let in before.

use super::Connection;
use super::Listener;
use super::TcpPort;
use crate::trust::Trust;
use std::cell::OnceCell;
use std::io;
use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

/// A [`TcpPort`] that may not be open yet.
#[derive(Debug)]
pub struct Gate {
    address: SocketAddr,
    trust: Option<Trust>,
    port: OnceCell<TcpPort>,
}

impl Gate {
    /// Listens on `address` as soon as `trust` exists; at once if none is needed.
    pub fn new(address: SocketAddr, trust: Option<Trust>) -> io::Result<Self> {
        let gate = Self {
            address,
            trust,
            port: OnceCell::new(),
        };
        if gate.open()?.is_none() {
            tracing::info!("this host belongs to no cluster: until it does, only ssh leads here");
        }
        Ok(gate)
    }

    fn open(&self) -> io::Result<Option<&TcpPort>> {
        if self.port.get().is_none() && self.trust.as_ref().is_none_or(Trust::exists) {
            let port = TcpPort::listen(self.address)?;
            self.port.get_or_init(|| port);
        }
        Ok(self.port.get())
    }
}

impl Listener for Gate {
    fn accept(&self, timeout: Duration) -> io::Result<Option<Box<dyn Connection>>> {
        // That ends the agent, as it would have at its start.
        let closed = |error| {
            io::Error::new(
                io::ErrorKind::NotConnected,
                format!("cannot listen on {}: {error}", self.address),
            )
        };
        match self.open().map_err(closed)? {
            Some(port) => port.accept(timeout),
            None => {
                thread::sleep(timeout);
                Ok(None)
            }
        }
    }

    fn port(&self) -> u16 {
        self.port.get().map_or(self.address.port(), TcpPort::port)
    }
}
