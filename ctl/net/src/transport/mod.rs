// SPDX-License-Identifier: GPL-2.0
//! Connections between agents: TCP with kTLS, plain TCP with `--insecure`, or ssh.

pub mod address;
pub mod bind;
pub mod buffers;
pub mod compression;
pub mod ktls_keys;
pub mod listen_gate;
pub mod memory;
pub(crate) mod rekeying;
pub mod spool;
pub mod ssh;
pub mod tcp;
pub mod tls;
mod tls_errors;
pub mod unix;

use std::fmt;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Side;

use crate::transport::address::PeerAddress;
use crate::trust::join::JoinReply;
use crate::trust::join::JoinRequest;

/// A blocking, full-duplex connection to another agent.
pub trait Connection: Read + Write + Send + fmt::Debug {
    /// Sets the read timeout.
    fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()>;
    /// Sets the write timeout.
    fn set_write_timeout(&self, timeout: Option<Duration>) -> io::Result<()>;
    /// Disables all timeouts, including that for a peer which does not read. Something else must detect a lost peer and
    /// shut the connection down.
    fn wait_for_ever(&self) -> io::Result<()>;
    /// Keeps TCP keepalive from resetting the connection during an outage of up to `silence`.
    fn keep_alive_for(&self, _silence: Duration) -> io::Result<()> {
        Ok(())
    }
    /// Returns another handle to the same connection.
    fn try_clone(&self) -> io::Result<Box<dyn Connection>>;
    /// Shuts the connection down for all its handles and for the peer. Blocked calls return.
    fn shutdown(&self);
    /// Returns the peer's host, in a form that [`PeerAddress`] parses.
    fn peer(&self) -> String;
    /// Returns the node name in the peer's certificate, or else its address.
    fn identity(&self) -> String {
        self.peer()
    }
    /// Records the node name in the peer's certificate.
    fn identify(&mut self, name: String);
    /// Returns whether a write may be preceded by a TLS key update, which only a read by the peer's agent can handle.
    fn renews_keys(&self) -> bool {
        false
    }
    /// Returns the socket on which the module sends or receives pages.
    fn socket(&self) -> BorrowedFd<'_>;
}

/// Opens and authenticates connections.
pub trait Transport: Send + Sync + fmt::Debug {
    /// Connects to the agent at `peer`.
    fn connect(
        &self,
        peer: &PeerAddress,
        timeout: Duration,
    ) -> Result<Box<dyn Connection>, ConnectError>;
    /// Authenticates the caller of an accepted connection, before anything else is read from it.
    /// It may replace the connection with a handle that renews its keys.
    fn accept(&self, _connection: &mut Box<dyn Connection>) -> Result<Caller, Failure> {
        Ok(Caller::Anybody)
    }
    /// Answers a request to join the cluster.
    fn admit(&self, _wanted: &JoinRequest, _caller: &Caller) -> Result<JoinReply, Failure> {
        let text = "the agent was started with --insecure: it belongs to no cluster";
        Err(Failure::new(FailureCode::NotTrusted, text))
    }
    /// Returns the cluster's certificate revocation list, signed by its CA.
    fn revoked(&self) -> Vec<u8> {
        Vec::new()
    }
    /// Adopts a peer's revocation list if it is newer.
    fn learn(&self, _revoked: &[u8]) {}
}

/// The identity of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Not checked: the transport does no authentication.
    Anybody,
    /// A cluster member, with its certificate in DER.
    Member(Vec<u8>),
    /// A caller without TLS, who may only request a certificate.
    Stranger,
}

/// Accepts connections.
pub trait Listener: Send + fmt::Debug {
    /// Returns the next connection, or `None` after `timeout`.
    fn accept(&self, timeout: Duration) -> io::Result<Option<Box<dyn Connection>>>;
    /// Returns the port on which it listens.
    fn port(&self) -> u16;
}

/// Why connecting failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The name does not resolve.
    #[error("the host {host} is unknown: {source}")]
    UnknownHost {
        /// The name.
        host: String,
        /// The resolver's error.
        source: io::Error,
    },
    /// The peer is unreachable.
    #[error("cannot connect to the agent at {peer}: {source}")]
    Unreachable {
        /// The host and port.
        peer: PeerAddress,
        /// The underlying error.
        source: io::Error,
    },
    /// The TLS handshake failed on either side.
    #[error("the TLS handshake with the agent at {peer} failed: {reason}")]
    Untrusted {
        /// The host and port.
        peer: PeerAddress,
        /// The failure code.
        code: FailureCode,
        /// The reason, as text.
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
        let failure = Self::new(code, error.to_string());
        match code {
            FailureCode::Busy => failure.on(Side::Destination),
            _ => failure,
        }
    }
}
