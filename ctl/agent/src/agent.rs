// SPDX-License-Identifier: GPL-2.0
//! The agent: sends and receives processes, and journals the commit decisions.
//!
//! Everything is synchronous. Each role of a migration is one straight-line `run` ([`source`], [`destination`]) on its
//! own thread, because calls into the kernel module block. Other threads reach a running migration only through its
//! [`Cancel`].

use crate::commit::doubt;
use crate::commit::recovery;
use crate::machine::Machine;
use crate::migrate::phases::Faults;
use crate::migrate::phases::Observer;
use crate::migrate::source;
use crate::peers;
use crate::requests;
use crate::requests::LocalSocket;
use pmig_net::cancel::Cancel;

use crate::api::Event;
use crate::api::MigrateRequest;
use crate::commit::doubt::Doubts;
use crate::config::ConfigFile;
use crate::drain::cordon::Cordon;
use crate::events::Events;
use crate::history::History;
use crate::history::HistoryRecord;
use crate::journal::Journal;
use crate::migrate::postcopy::PostcopyTable;
use crate::policy::Arrivals;
use crate::registry::Registry;
use pmig_net::link::LinkOptions;
use pmig_net::transport::address::DEFAULT_PORT;
use pmig_net::transport::Listener;
use pmig_net::transport::Transport;
use pmig_proto::Decision;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_proto::MigrationReport;
use pmig_proto::Progress;
use pmig_proto::SessionReport;
use pmig_proto::StatusReport;
use pmig_state::restorer::check::available_memory;
use pmig_wire::netlink::SessionState;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU16;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::Duration;

/// The settings of an agent.
#[derive(Clone, Debug)]
pub struct Options {
    /// The maximum number of concurrent migrations, both roles together.
    pub max_migrations: usize,
    /// The maximum number of open peer connections.
    pub max_connections: usize,
    /// The heartbeat settings of control links.
    pub link: LinkOptions,
    /// How long the freeze may take. Processes keep forking until the last one is frozen.
    pub freeze_deadline: Duration,
    /// How long one side waits for a step of the other, as long as heartbeats arrive.
    pub step_limit: Duration,
    /// The initial delay between queries about an in-doubt migration.
    pub doubt_first_delay: Duration,
    /// The maximum of that delay, which backs off exponentially.
    pub doubt_last_delay: Duration,
    /// How long the client waits for an in-doubt migration to be resolved.
    pub doubt_wait: Duration,
    /// The log of finished migrations.
    pub history: History,
    /// The configuration file, with the policies for users and peers.
    pub config: ConfigFile,
    /// The marker of a drained host.
    pub cordon: Cordon,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_migrations: 8,
            max_connections: 64,
            link: LinkOptions::default(),
            freeze_deadline: Duration::from_secs(20),
            step_limit: Duration::from_secs(600),
            doubt_first_delay: Duration::from_millis(500),
            doubt_last_delay: Duration::from_secs(15),
            doubt_wait: Duration::from_secs(20),
            history: History::default(),
            config: ConfigFile::default(),
            cordon: Cordon::default(),
        }
    }
}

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
    pub(crate) supplies: PostcopyTable,
    pub(crate) arrivals: Arrivals,
    pub(crate) events: Events,
    /// The number of active migrations of unprivileged users.
    pub(crate) users: AtomicUsize,
    port: AtomicU16,
    ended: AtomicBool,
}

impl Agent {
    /// Creates an agent that is not serving yet.
    pub fn new(
        machine: Arc<dyn Machine>,
        transport: Arc<dyn Transport>,
        journal: Journal,
        options: Options,
        faults: Faults,
    ) -> Arc<Self> {
        let registry = Registry::new(options.max_migrations);
        Arc::new(Self {
            machine,
            transport,
            journal,
            options,
            faults,
            registry,
            doubts: Doubts::default(),
            supplies: PostcopyTable::default(),
            arrivals: Arrivals::default(),
            events: Events::default(),
            users: AtomicUsize::new(0),
            port: AtomicU16::new(DEFAULT_PORT),
            ended: AtomicBool::new(false),
        })
    }

    /// Recovers the migrations that the previous agent left unfinished. Must precede [`Agent::serve`].
    pub fn recover(&self) -> Result<(), Failure> {
        recovery::recover(self)
    }

    /// Accepts connections from other agents and resolves in-doubt migrations, until [`Agent::end`].
    pub fn serve(self: &Arc<Self>, listener: &dyn Listener) -> io::Result<()> {
        self.port.store(listener.port(), Ordering::Relaxed);
        let agent = self.clone();
        let settling = std::thread::Builder::new()
            .name("doubts".into())
            .spawn(move || doubt::settle_all(&agent))?;
        let result = peers::serve(self, listener);
        self.end();
        drop(settling.join());
        result
    }

    /// Accepts requests from `pmigctl`, until [`Agent::end`].
    pub fn serve_requests(self: &Arc<Self>, socket: &LocalSocket) -> io::Result<()> {
        requests::serve(self, socket)
    }

    /// Migrates processes to another host. `cancel` takes effect until the commit point.
    pub fn migrate(
        &self,
        request: &MigrateRequest,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<MigrationReport, Failure> {
        let last = Mutex::new(None);
        let name = || last.lock().unwrap_or_else(PoisonError::into_inner);
        let result = source::migrate(self, request, cancel, &|progress| {
            if let Progress::Started(migration) = progress {
                *name() = Some(migration);
            }
            observer(progress);
        });
        if !request.dry_run {
            let past = HistoryRecord::of(request.target.pid(), &request.host, &result);
            let migration = *name();
            self.remember(HistoryRecord { migration, ..past });
        }
        result
    }

    pub(crate) fn remember(&self, past: HistoryRecord) {
        self.options.history.add(&past);
        self.events.tell(&Event::End(past));
    }

    /// Cancels a migration on either side. `name` is its ID or a prefix of it.
    pub fn cancel(&self, name: &str) -> Result<MigrationId, Failure> {
        self.registry.cancel(name)
    }

    /// Returns the agent's status.
    pub fn status(&self) -> Result<StatusReport, Failure> {
        let sessions = self.machine.sessions()?;
        Ok(StatusReport {
            agent: env!("CARGO_PKG_VERSION").to_owned(),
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

    /// Applies an administrator's decision to an in-doubt migration. `name` is its ID or a prefix of it.
    pub fn resolve(&self, name: &str, decision: Decision) -> Result<MigrationId, Failure> {
        doubt::resolve(self, name, decision)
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
