// SPDX-License-Identifier: GPL-2.0
//! Connections between agents: TCP, encrypted by the kernel unless the user has said that it need not be; or ssh.
#![forbid(unsafe_code)]

mod address;
mod gate;
mod keys;
mod memory;
mod packer;
mod rekeying;
mod ssh;
mod tcp;
mod tls;
mod unix;

pub use address::ParsePeerError;
pub use address::PeerAddress;
pub use gate::Gate;
pub use memory::MemoryListener;
pub use memory::MemoryTransport;
pub use memory::Network;
pub use packer::pays as packing_pays;
pub use packer::unpack;
pub use packer::Packer;
pub use ssh::Ssh;
pub use ssh::SshTransport;
pub(crate) use ssh::RELAYS;
pub(crate) use ssh::RELAY_VERB;
pub(crate) use tcp::wait_readable;
pub use tcp::TcpPort;
pub use tcp::TcpTransport;
pub use tls::TlsTransport;
pub(crate) use unix::UnixConnection;

use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::trust::JoinReply;
use crate::trust::JoinRequest;
use std::fmt;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::BorrowedFd;
use std::time::Duration;

/// A connection to another agent. Blocking, both ways at the same time.
pub trait Connection: Read + Write + Send + fmt::Debug {
    /// How long a read may wait before it fails.
    fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()>;
    /// How long a write may wait before it fails.
    fn set_write_timeout(&self, timeout: Option<Duration>) -> io::Result<()>;
    /// Lets every read and write wait as long as it takes, also while the other end reads nothing: somebody else watches
    /// whether the peer still lives, and ends the connection if it does not.
    fn wait_for_ever(&self) -> io::Result<()>;
    /// Another handle of the same connection.
    fn try_clone(&self) -> io::Result<Box<dyn Connection>>;
    /// Ends the connection for all its handles, here and there. Whoever waits in a call on it comes back.
    fn shutdown(&self);
    /// The other host, in a form that [`PeerAddress`] understands.
    fn peer(&self) -> String;
    /// Who that is, as far as it has proved it: the name in its certificate if it has shown one, or where it is.
    fn identity(&self) -> String {
        self.peer()
    }
    /// It has shown a certificate with this name.
    fn identify(&mut self, name: String);
    /// Whether a write may be preceded by a TLS key update, which only a read of the peer's agent can take.
    fn renews_keys(&self) -> bool {
        false
    }
    /// The socket that the module sends pages on, or receives them from.
    fn socket(&self) -> BorrowedFd<'_>;
}

/// Makes connections.
pub trait Transport: Send + Sync + fmt::Debug {
    /// Connects to the agent at `peer`.
    fn connect(
        &self,
        peer: &PeerAddress,
        timeout: Duration,
    ) -> Result<Box<dyn Connection>, ConnectError>;
    /// Finds out who is calling, before anything else is read from a connection that was taken.
    fn receive(&self, _connection: &mut dyn Connection) -> Result<Caller, Failure> {
        Ok(Caller::Anybody)
    }
    /// The same, but may put another handle in the place of the connection: one that renews its keys.
    fn accept(&self, connection: &mut Box<dyn Connection>) -> Result<Caller, Failure> {
        self.receive(connection.as_mut())
    }
    /// Answers who wants to belong to the cluster.
    fn admit(&self, _wanted: &JoinRequest, _caller: &Caller) -> Result<JoinReply, Failure> {
        let text = "the agent was started with --insecure: it belongs to no cluster";
        Err(Failure::new(FailureCode::NotTrusted, text))
    }
    /// Who is trusted no more, as the authority of the cluster has signed it.
    fn revoked(&self) -> Vec<u8> {
        Vec::new()
    }
    /// Hears that from a peer.
    fn learn(&self, _revoked: &[u8]) {}
}

/// Who is calling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Nobody has asked.
    Anybody,
    /// The node of the cluster that has shown this certificate, in DER.
    Member(Vec<u8>),
    /// Somebody who does not encrypt. That is enough to ask for a certificate.
    Stranger,
}

/// Takes connections.
pub trait Listener: Send + fmt::Debug {
    /// The next connection, or none if none came in time.
    fn accept(&self, timeout: Duration) -> io::Result<Option<Box<dyn Connection>>>;
    /// The port on which it listens.
    fn port(&self) -> u16;
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The name does not resolve.
    #[error("the host {host} is unknown: {source}")]
    UnknownHost {
        /// The name.
        host: String,
        /// Why it does not.
        source: io::Error,
    },
    /// Nobody answers there.
    #[error("cannot connect to the agent at {peer}: {source}")]
    Unreachable {
        /// The host and port.
        peer: PeerAddress,
        /// Why.
        source: io::Error,
    },
    /// One of the two does not trust the other.
    #[error("no trust between this host and the agent at {peer}: {reason}")]
    Untrusted {
        /// The host and port.
        peer: PeerAddress,
        /// What is missing.
        code: FailureCode,
        /// In words.
        reason: String,
    },
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        let code = match &error {
            ConnectError::UnknownHost { .. } => FailureCode::UnknownHost,
            ConnectError::Unreachable { .. } => FailureCode::CannotConnect,
            ConnectError::Untrusted { code, .. } => *code,
        };
        Self::new(code, error.to_string())
    }
}
