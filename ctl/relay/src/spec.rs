// SPDX-License-Identifier: GPL-2.0
//! What an agent tells a deputy or a proxy at its start.

use crate::channel::Flow;
use crate::stream::Backlog;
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

/// The first message in a mailbox.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Setup {
    /// It comes with a file descriptor for each channel, except for the terminal of [`DeputySetup::opens_tty`].
    Deputy(DeputySetup),
    /// It comes with the scratch network namespace if [`ProxySetup::has_network`]; then for each channel with the proxy's
    /// end, except for a listener, and with the process's end if it [is on demand](ChannelSpec::is_on_demand).
    Proxy(Box<ProxySetup>),
    /// One end of homefs.
    Files(crate::files::FilesSetup),
    /// Only show that the program starts.
    Trial,
    /// A deputy again, after its process has failed to take its place.
    Resumed(Box<crate::homecoming::DeputyState>),
    /// [`Setup::Deputy`] for a process whose controlling terminal has moved with it. The pty that is left hangs up.
    DeputyOfOwnTerminal(DeputySetup),
    /// The leader of a logind session. It comes with the session's FIFO.
    Session {
        /// The user.
        uid: u32,
    },
    /// A [forwarder](crate::forwarder).
    Forwarder {
        /// Whether it is on the old host.
        is_home: bool,
    },
}

/// What a deputy needs to know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeputySetup {
    /// The process's `comm`.
    pub name: Vec<u8>,
    /// Its channels.
    pub channels: Vec<ChannelSpec>,
    /// The controlling terminal, if the deputy has to open it as `/dev/tty`.
    pub opens_tty: Option<ChannelId>,
    /// Whether the foreground process group was another one of the migrated processes, and has to be replaced.
    pub takes_foreground: bool,
    /// The signal by which the process was stopped, or 0.
    pub stop: i32,
    /// The set of signals that were pending, and have moved with the process.
    pub pending: u64,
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

/// The state of a proxy that moves on with its process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayState {
    /// The home node; `None` while that is still the source.
    pub origin: Option<Origin>,
    /// The channels.
    pub channels: Vec<(ChannelSpec, Flow)>,
    /// The messages that the deputy may not have yet.
    pub backlog: Backlog,
    /// How many `SIGCONT`s have come from the deputy.
    pub continues: u64,
    /// Whether the process has ended, and only descendants of it are left.
    pub has_exited: bool,
    /// Whether the job is in the background of its terminal.
    pub is_background: bool,
    /// Whether the home node is expected to go away. Terminal output then never waits for it.
    pub is_drained: bool,
    /// Whether the ties are severed, and only terminals are left.
    pub is_severed: bool,
    /// The last output of a terminal that nobody has seen.
    pub scrollback: Vec<u8>,
}

/// The processes below a proxy, by their IDs in its PID namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The process that the deputy stands in for.
    pub pid: u32,
    /// Its process group.
    pub group: u32,
    /// The process group that has the terminal while the job is in the foreground.
    pub foreground: u32,
}

/// What a proxy needs to know.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProxySetup {
    /// Its processes.
    pub job: Job,
    /// Its state.
    pub state: RelayState,
    /// For each channel, the inode number of the process's end, or the device number of a terminal.
    pub identities: Vec<u64>,
    /// Whether there is a scratch network namespace.
    pub has_network: bool,
}
