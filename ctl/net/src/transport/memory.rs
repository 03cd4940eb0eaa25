// SPDX-License-Identifier: GPL-2.0
//! An in-process network for tests, with named hosts and links that can be cut.

use crate::transport::address::PeerAddress;
use crate::transport::unix::UnixConnection;
use crate::transport::ConnectError;
use crate::transport::Connection;
use crate::transport::Listener;
use crate::transport::Transport;
use pmig_sys::sync::lock;
use std::collections::HashMap;
use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::channel;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::mpsc::Sender;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::time::Duration;

/// Hosts and the links between them.
#[derive(Clone, Debug, Default)]
pub struct Network {
    inner: Arc<Mutex<Wires>>,
}

#[derive(Debug, Default)]
struct Wires {
    listeners: HashMap<String, Sender<UnixConnection>>,
    open: Vec<UnixStream>,
    cut: bool,
}

impl Network {
    fn wires(&self) -> MutexGuard<'_, Wires> {
        lock(&self.inner)
    }

    /// Listens as the host `name`, replacing any earlier listener of that name.
    pub fn listen(&self, name: &str) -> MemoryListener {
        let (sender, receiver) = channel();
        self.wires().listeners.insert(name.to_owned(), sender);
        MemoryListener {
            receiver: Mutex::new(receiver),
        }
    }

    /// Returns the transport of the host `name`.
    pub fn transport(&self, name: &str) -> MemoryTransport {
        MemoryTransport {
            network: self.clone(),
            name: name.to_owned(),
        }
    }

    /// Shuts down every connection, and refuses new ones until [`Network::heal`].
    pub fn cut(&self) {
        let mut wires = self.wires();
        wires.cut = true;
        drop_all(&mut wires);
    }

    /// Shuts down every connection.
    pub fn reset(&self) {
        drop_all(&mut self.wires());
    }

    /// Allows new connections again.
    pub fn heal(&self) {
        self.wires().cut = false;
    }

    /// Removes the listener of the host `name`.
    pub fn silence(&self, name: &str) {
        self.wires().listeners.remove(name);
    }
}

fn drop_all(wires: &mut Wires) {
    for stream in wires.open.drain(..) {
        let _ = stream.shutdown(Shutdown::Both);
    }
}

/// Connects over a [`Network`].
#[derive(Clone, Debug)]
pub struct MemoryTransport {
    network: Network,
    name: String,
}

impl Transport for MemoryTransport {
    fn connect(
        &self,
        peer: &PeerAddress,
        _timeout: Duration,
    ) -> Result<Box<dyn Connection>, ConnectError> {
        let unreachable = |source| ConnectError::Unreachable {
            peer: peer.clone(),
            source,
        };
        let refused = || unreachable(io::ErrorKind::ConnectionRefused.into());
        let mut wires = self.network.wires();
        if wires.cut {
            return Err(unreachable(io::ErrorKind::NetworkUnreachable.into()));
        }
        let (here, there) = UnixStream::pair().map_err(unreachable)?;
        for stream in [&here, &there] {
            wires.open.push(stream.try_clone().map_err(unreachable)?);
        }
        let listener = wires.listeners.get(&peer.host).ok_or_else(refused)?;
        let other = UnixConnection {
            stream: there,
            peer: self.name.clone(),
        };
        listener.send(other).map_err(|_| refused())?;
        Ok(Box::new(UnixConnection {
            stream: here,
            peer: peer.host.clone(),
        }))
    }
}

/// Accepts the connections of one host of a [`Network`].
#[derive(Debug)]
pub struct MemoryListener {
    receiver: Mutex<Receiver<UnixConnection>>,
}

impl Listener for MemoryListener {
    fn accept(&self, timeout: Duration) -> io::Result<Option<Box<dyn Connection>>> {
        let receiver = lock(&self.receiver);
        match receiver.recv_timeout(timeout) {
            Ok(connection) => Ok(Some(Box::new(connection))),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn port(&self) -> u16 {
        1
    }
}
