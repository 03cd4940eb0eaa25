// SPDX-License-Identifier: GPL-2.0
//! What an agent tells a relay at its start, and the state with which a relay is resumed.

use crate::flow::queued;
use crate::flow::Flow;
use crate::spec::ChannelId;
use crate::spec::ChannelSpec;
use crate::spec::Endpoint;
use crate::spec::Origin;
use crate::stream::Backlog;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;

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
    Resumed(Box<crate::setup::DeputyState>),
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
    /// The parent of a file server's [guards](crate::guard). It comes with a socket for the requests.
    Guards,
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

/// All that a deputy knows. It comes with a file descriptor for each channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeputyState {
    /// Its name, its channels, and whether it is stopped.
    pub setup: DeputySetup,
    /// Whether its job is in the background of its terminal.
    pub is_background: bool,
    pub(crate) flows: BTreeMap<ChannelId, Flow>,
    pub(crate) backlog: Backlog,
    /// How many `SIGCONT`s it has forwarded.
    pub(crate) continues: u64,
    /// The ID of the next connection that it accepts.
    pub(crate) next_id: ChannelId,
}

impl From<DeputySetup> for DeputyState {
    fn from(setup: DeputySetup) -> Self {
        let last = setup.channels.iter().map(|spec| spec.id).max();
        Self {
            next_id: last.unwrap_or(0).wrapping_add(1),
            setup,
            ..Self::default()
        }
    }
}

impl DeputyState {
    /// Returns how many bytes of the process's output a terminal or socket has not taken yet.
    pub fn unwritten(&self, spec: &ChannelSpec) -> Option<usize> {
        let flow = self.flows.get(&spec.id)?;
        let waits = !flow.inbox.is_empty() && !matches!(spec.endpoint, Endpoint::Pipe { .. });
        waits.then(|| queued(flow).map(<[u8]>::len).sum())
    }
}
