// SPDX-License-Identifier: GPL-2.0
//! The agent's entry points: it recovers, serves peers and `pmigctl`, and runs migrations.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::sync::Mutex;

use pmig_cluster::offer::Node;
use pmig_core::commit::State;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Listener;
use pmig_proto::Decision;
use pmig_proto::Failure;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationId;
use pmig_proto::MigrationReport;
use pmig_proto::Progress;
use pmig_proto::Role;
use pmig_sys::sync::lock;

use crate::agent::Agent;
use crate::api::MigrateRequest;
use crate::checkpoint::schedules;
use crate::cluster::residents::JobInfo;
use crate::commit::recovery;
use crate::commit::resolution;
use crate::history::HistoryRecord;
use crate::host::common::first_pid;
use crate::migrate::phases::Observer;
use crate::migrate::source;
use crate::migrate::source::Order;
use crate::peers;
use crate::requests;
use crate::requests::LocalSocket;
use crate::ties;

impl Agent {
    /// Recovers the migrations that the previous agent left unfinished. Must precede [`Agent::serve`].
    pub fn recover(&self) -> Result<(), Failure> {
        if let Some(table) = self.machine.ties() {
            let has_run = |migration| {
                self.journal
                    .entry(migration, Role::Destination)
                    .is_some_and(|entry| entry.state == State::Running)
            };
            ties::transition::recover(&table, &self.machine.sessions()?, has_run).map_err(
                pmig_proto::system_error("cannot tell whether a relay lives"),
            )?;
        }
        recovery::recover(self)
    }

    /// Accepts connections from other agents and resolves in-doubt migrations, until [`Agent::end`].
    pub fn serve(self: &Arc<Self>, listener: &dyn Listener) -> io::Result<()> {
        self.port.store(listener.port(), Ordering::Relaxed);
        let agent = self.clone();
        let settling = std::thread::Builder::new()
            .name("doubts".into())
            .spawn(move || resolution::settle_all(&agent))?;
        let relays = self.machine.ties().map(|table| {
            let (agent, thread) = (
                self.clone(),
                std::thread::Builder::new().name("ties".into()),
            );
            thread.spawn(move || ties::service::serve(&agent, &table))
        });
        let relays = relays.transpose()?;
        let result = peers::serve(self, listener);
        self.end();
        self.machine.ties().inspect(|table| table.close());
        drop(relays.map(std::thread::JoinHandle::join));
        drop(settling.join());
        result
    }

    /// Accepts requests from `pmigctl` and takes periodic checkpoints, until [`Agent::end`].
    pub fn serve_requests(self: &Arc<Self>, socket: &LocalSocket) -> io::Result<()> {
        schedules::resume(self)?;
        requests::serve(self, socket)
    }

    /// Migrates processes to another host. `cancel` takes effect until the commit point.
    pub fn migrate(
        &self,
        request: &MigrateRequest,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<MigrationReport, Failure> {
        self.migrate_with(request, &MigrateOptions::default(), cancel, observer)
    }

    /// [`Agent::migrate`] with options.
    pub fn migrate_with(
        &self,
        request: &MigrateRequest,
        options: &MigrateOptions,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<MigrationReport, Failure> {
        let pid = first_pid(&request.target).unwrap_or(0);
        let info = JobInfo {
            is_pinned: !options.home.is_drain(),
            ..self.cluster.residents.info(pid, self.cluster.name())
        };
        self.migrate_and_record(
            (request, options, &info),
            &request.host,
            None,
            cancel,
            observer,
        )
    }

    /// Migrates to a node that this agent has chosen for a `reason`.
    pub(crate) fn migrate_to(
        &self,
        node: &Node,
        (request, options, info): Order<'_>,
        reason: &str,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<MigrationReport, Failure> {
        let PeerAddress { host, port } = node.address.into();
        let request = MigrateRequest {
            host,
            port,
            ..request.clone()
        };
        let report = self.migrate_and_record(
            (&request, options, info),
            &node.name,
            Some(reason),
            cancel,
            observer,
        )?;
        Ok(MigrationReport {
            destination: format!("{}:{port}", node.name),
            ..report
        })
    }

    fn migrate_and_record(
        &self,
        order @ (request, ..): Order<'_>,
        peer: &str,
        reason: Option<&str>,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<MigrationReport, Failure> {
        let last = Mutex::new(None);
        let name = || lock(&last);
        let result = source::attempts::migrate(self, order, cancel, &|progress| {
            if let Progress::Started(migration) = progress {
                *name() = Some(migration);
            }
            observer(progress);
        });
        if !request.dry_run {
            let history_record = HistoryRecord::of(request.target.pid(), peer, &result);
            let migration = *name();
            let refusal = result
                .as_ref()
                .err()
                .and_then(|failure| failure.obstacles.iter().find(|one| one.refuses()));
            let refusal = refusal
                .map(|one| format!("; refused: {} [{}]", one.message, one.code))
                .unwrap_or_default();
            self.remember_with(
                HistoryRecord {
                    migration,
                    ..history_record
                },
                reason.map(|reason| format!("{reason}{refusal}")),
            );
        }
        result
    }

    /// Applies an administrator's decision to an in-doubt migration. `name` is its ID or a prefix of it.
    pub fn resolve(&self, name: &str, decision: Decision) -> Result<MigrationId, Failure> {
        resolution::resolve(self, name, decision)
    }
}
