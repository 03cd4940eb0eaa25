// SPDX-License-Identifier: GPL-2.0
//! Describes the channels of a relay, and where its home node is.

use pmig_proto::MigrationId;
use pmig_sys::terminal::Termios;
use pmig_sys::terminal::Window;
use serde::Deserialize;
use serde::Serialize;
use std::net::SocketAddr;

/// Names a channel within its relay. IDs are never reused.
pub type ChannelId = u32;

/// A relayed file, as the process sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Endpoint {
    /// One end of a pipe or FIFO.
    Pipe {
        /// Whether the process reads it.
        is_input: bool,
        /// Its capacity in bytes.
        capacity: u32,
        /// Whether the processes have its other end too, as the clients of make's jobserver do.
        has_both_ends: bool,
    },
    /// A terminal.
    Terminal {
        /// Its settings, as last seen.
        termios: Termios,
        /// Its size, as last seen.
        window: Window,
        /// Whether it is the controlling terminal.
        is_controlling: bool,
        /// Whether it is the process's standard output too, which suggests that no other program reads its keys.
        is_output: bool,
    },
    /// A connected unix socket.
    Unix {
        /// `SOCK_STREAM`, `SOCK_DGRAM` or `SOCK_SEQPACKET`.
        kind: i32,
        /// Its own `sun_path` and that of its peer; empty for none.
        names: [Vec<u8>; 2],
        /// The UID and GID of `SO_PEERCRED`.
        peer_ids: [u32; 2],
    },
    /// A TCP connection, with its local and its peer's address.
    Tcp([SocketAddr; 2]),
    /// A connected UDP socket, with its local and its peer's address.
    Udp([SocketAddr; 2]),
    /// A listening TCP socket.
    Listener {
        /// Its address.
        address: SocketAddr,
        /// Its backlog.
        backlog: u32,
    },
}

impl Endpoint {
    /// Returns whether it carries datagrams or packets, whose boundaries are kept.
    pub fn has_messages(&self) -> bool {
        match self {
            Self::Unix { kind, .. } => *kind != libc::SOCK_STREAM,
            other => matches!(other, Self::Udp(_)),
        }
    }

    /// Returns whether it is a terminal.
    pub fn is_terminal(&self) -> bool {
        matches!(self, Self::Terminal { .. })
    }

    /// Returns whether it is the controlling terminal.
    pub fn is_controlling(&self) -> bool {
        matches!(self, Self::Terminal { is_controlling, .. } if *is_controlling)
    }

    /// Returns whether it is an IP socket.
    pub fn is_inet(&self) -> bool {
        matches!(self, Self::Tcp(_) | Self::Udp(_) | Self::Listener { .. })
    }

    /// Returns whether it is a socket.
    pub fn is_socket(&self) -> bool {
        !matches!(self, Self::Pipe { .. } | Self::Terminal { .. })
    }
}

/// One channel of a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelSpec {
    /// Its ID.
    pub id: ChannelId,
    /// What it relays.
    pub endpoint: Endpoint,
    /// Whether other processes at home may use the same end. Its input is then read only when a task waits for it.
    pub is_shared: bool,
}

impl ChannelSpec {
    /// Returns whether its input is read only on demand. The proxy then also holds the process's end, to see the demand.
    pub fn is_on_demand(&self) -> bool {
        self.is_shared
            && !matches!(
                self.endpoint,
                Endpoint::Pipe {
                    is_input: false,
                    ..
                }
            )
    }
}

/// A connection of a forwarder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forwarded {
    /// Its channel.
    pub spec: ChannelSpec,
    /// The UID and GID in whose name data is written to a unix socket.
    pub sender: Option<[u32; 2]>,
}

impl Forwarded {
    /// Returns the end that speaks for the peer of the workload. An unknown peer is `nobody`, and never root.
    pub fn from_peer(spec: ChannelSpec) -> Self {
        const NOBODY: u32 = 65534;
        let sender = match spec.endpoint {
            Endpoint::Unix { peer_ids, .. } if peer_ids.contains(&u32::MAX) => Some([NOBODY; 2]),
            Endpoint::Unix { peer_ids, .. } => Some(peer_ids),
            _ => None,
        };
        Self { spec, sender }
    }
}

/// Where a proxy's agent finds the deputy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The address of the home node.
    pub host: String,
    /// The port of its agent.
    pub port: u16,
    /// The migration that made the deputy. Knowing it is the right to reach the deputy.
    pub migration: MigrationId,
    /// The number of migrations since then. The home node refuses the proxies of earlier ones.
    pub epoch: u32,
}
