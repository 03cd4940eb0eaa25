// SPDX-License-Identifier: GPL-2.0
//! The agent: sends and receives processes, and journals the commit decisions.
//!
//! Everything is synchronous. Each role of a migration is one straight-line `run` ([`source`], [`destination`]) on its
//! own thread, because calls into the kernel module block. Other threads reach a running migration only through its
//! [`Cancel`].
#![forbid(unsafe_code)]

mod cancel;
mod client;
mod destination;
mod doubt;
mod events;
pub mod fake;
mod harvest;
mod host;
mod machine;
mod page_link;
mod peer;
mod peers;
mod phases;
mod policy;
mod recovery;
mod registry;
mod requests;
mod source;
mod supplies;
mod vfork;

pub use cancel::Cancel;
pub use cancel::CancelGuard;
pub use client::Client;
pub use harvest::HarvestError;
pub use harvest::WAIT_VERB;
pub use host::HostMachine;
pub use machine::Captured;
pub use machine::Destination;
pub use machine::Machine;
pub use machine::Parked;
pub use machine::Rounds;
pub use machine::Source;
pub use machine::Supply;
pub use machine::Survey;
pub use peer::ask_to_join;
pub use peer::inspect;
pub use peer::status_of;
pub use peer::tell;
pub use peer::Inspection;
pub use phases::Faults;
pub use phases::Observer;
pub use policy::Allowance;
pub use requests::LocalSocket;

use crate::cli::DEFAULT_PORT;
use crate::config::ConfigFile;
use crate::drain::Cordon;
use crate::history::History;
use crate::history::Past;
use crate::journal::Journal;
use crate::proto::Decision;
use crate::proto::Event;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::proto::LinkOptions;
use crate::proto::MigrateRequest;
use crate::proto::MigrationId;
use crate::proto::MigrationReport;
use crate::proto::Progress;
use crate::proto::SessionReport;
use crate::proto::StatusReport;
use crate::restore::available_memory;
use crate::transport::Listener;
use crate::transport::Transport;
use doubt::Doubts;
use events::Events;
use pmig_wire::netlink::SessionState;
use policy::Arrivals;
use registry::Registry;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU16;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::Duration;
use supplies::PostcopyTable;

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
    arrivals: Arrivals,
    events: Events,
    /// The number of active migrations of unprivileged users.
    users: AtomicUsize,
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
            let past = Past::of(request.target.pid(), &request.host, &result);
            let migration = *name();
            self.remember(Past { migration, ..past });
        }
        result
    }

    fn remember(&self, past: Past) {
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

/// Maps an I/O error to a failure, prefixed with `what`.
pub(crate) fn system_error(what: &'static str) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(FailureCode::SystemError, format!("{what}: {error}"))
}
