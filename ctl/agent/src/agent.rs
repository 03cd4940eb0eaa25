// SPDX-License-Identifier: GPL-2.0
//! The state that the threads of one agent share.

use crate::machine::AnyMachine;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::address::DEFAULT_PORT;
use pmig_net::transport::Transport;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_proto::SessionReport;
use pmig_proto::StatusReport;
use pmig_sys::procfs::system::available_memory;
use pmig_wire::netlink::SessionState;

use crate::api::checkpoint::PEER;
use crate::api::Event;
use crate::events::Events;
use crate::faults::Faults;
use crate::history::HistoryEntry;
use crate::history::HistoryRecord;
use crate::journal::Journal;
use crate::machine::Machine;
use crate::options::Options;
use crate::policy::Arrivals;
use crate::registry::Registry;
use crate::shared::checkpoints::Store;
use crate::shared::cluster::Cluster;
use crate::shared::doubt::Doubts;
use crate::shared::postcopy::PostcopyTable;
use crate::shared::thaw_barrier::ThawBarrier;
use crate::shares::Shares;

/// The agent of one host.
#[derive(Debug)]
pub struct Agent {
    pub(crate) machine: Arc<dyn Machine>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) journal: Journal,
    pub(crate) options: Options,
    pub(crate) faults: Faults,
    pub(crate) registry: Registry,
    pub(crate) doubts: Doubts,
    pub(crate) thaw_barrier: ThawBarrier,
    pub(crate) postcopy_table: PostcopyTable,
    pub(crate) arrivals: Arrivals,
    pub(crate) events: Arc<Events>,
    pub(crate) checkpoints: Store,
    pub(crate) cluster: Cluster,
    pub(crate) shares: Shares,
    pub(crate) port: AtomicU16,
    ended: AtomicBool,
}

impl Agent {
    /// Creates an agent that is not serving yet.
    pub fn new(
        AnyMachine(machine): AnyMachine,
        transport: Arc<dyn Transport>,
        journal: Journal,
        options: Options,
        faults: Faults,
    ) -> Arc<Self> {
        let registry = Registry::new(options.max_migrations);
        Arc::new(Self {
            checkpoints: Store::new(machine.state_directory()),
            cluster: Cluster::new(machine.state_directory()),
            shares: Shares::new(options.max_migrations),
            machine,
            transport,
            journal,
            options,
            faults,
            registry,
            doubts: Doubts::default(),
            thaw_barrier: ThawBarrier::default(),
            postcopy_table: PostcopyTable::default(),
            arrivals: Arrivals::default(),
            events: Arc::default(),
            port: AtomicU16::new(DEFAULT_PORT),
            ended: AtomicBool::new(false),
        })
    }

    /// Records a migration of the workloads `names`. `reason` is why the agent has chosen the destination.
    pub(crate) fn remember(
        &self,
        history_record: HistoryRecord,
        mut names: Vec<String>,
        reason: Option<String>,
    ) {
        names.retain(|name| !name.is_empty());
        self.options.history.add(HistoryEntry {
            record: history_record.clone(),
            reason,
            names,
        });
        self.events.tell(&Event::End(history_record));
    }

    /// Records what recovery could not remove after `migration`: no client may be waiting to be told.
    pub(crate) fn remember_remains(&self, migration: MigrationId, remains: &ObstacleReport) {
        // A checkpoint has no entry.
        let entry = self.journal.entry(migration, Role::Source);
        let (pid, peer) = entry.map_or((0, PEER.to_owned()), |entry| (entry.pid, entry.peer.host));
        let record = HistoryRecord {
            migration: Some(migration),
            ..HistoryRecord::now(pid, &peer, Role::Source)
        };
        let note = format!("{} [{}]", remains.message, remains.code);
        self.options.history.add_note(record, note);
    }

    /// Cancels a migration on either side. `name` is its ID or a prefix of it.
    pub fn cancel(&self, name: &str) -> Result<MigrationId, Failure> {
        self.registry.cancel(name)
    }

    /// Returns the agent's status.
    pub fn status(&self) -> Result<StatusReport, Failure> {
        let sessions = self.machine.sessions()?;
        Ok(StatusReport {
            agent: crate::VERSION.to_owned(),
            stopping: self.registry.is_stopping(),
            drained: self.options.cordon.is_set(),
            available_bytes: available_memory().unwrap_or(0),
            active: self.registry.list(),
            in_doubt: self.doubts.list(),
            sessions: sessions
                .into_iter()
                .map(|session| SessionReport {
                    session: session.session,
                    migration: session.migration,
                    role: session.role.into(),
                    state: state_name(session.state).to_owned(),
                    pid: session.pid,
                    threads: session.threads,
                    owned: session.owned,
                })
                .collect(),
        })
    }

    /// Cancels the uncommitted migrations, waits at most `limit` for the others, and stops. Returns whether all had
    /// finished.
    pub fn stop(&self, limit: Duration) -> bool {
        self.registry.stop();
        let is_idle = self.registry.wait_idle(limit);
        self.end();
        is_idle
    }

    /// Stops the serving threads.
    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
        self.doubts.wake();
        self.thaw_barrier.close();
    }

    /// Stops all writes and messages as if the agent had died, for crash recovery tests.
    #[doc(hidden)]
    pub fn crash(&self) {
        self.journal.halt();
        self.end();
    }

    pub(crate) fn is_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Returns the address of the agent that calls itself `host`.
    pub(crate) fn address_of(&self, host: &str) -> PeerAddress {
        // Without a cluster the name is that of the host.
        let nodes = self.cluster.candidates().unwrap_or_default();
        let by_name = || PeerAddress {
            host: host.to_owned(),
            port: self.port(),
        };
        nodes
            .iter()
            .find(|node| node.name == host)
            .map_or_else(by_name, |node| node.address.into())
    }

    /// Returns the port on which this agent listens.
    pub(crate) fn port(&self) -> u16 {
        self.port.load(Ordering::Relaxed)
    }
}

fn state_name(state: SessionState) -> &'static str {
    match state {
        SessionState::Open => "open",
        SessionState::Frozen => "frozen",
        SessionState::Committed => "committed",
        SessionState::Ended => "ended",
        SessionState::Supplied => "supplied",
    }
}
