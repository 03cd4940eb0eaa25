// SPDX-License-Identifier: GPL-2.0
//! The agent's entry points: it recovers, serves peers and `pmigctl`, and runs migrations.

use crate::agent::Agent;
use crate::api::MigrateRequest;
use crate::checkpoint::schedules;
use crate::commit::recovery;
use crate::commit::resolution;
use crate::history::HistoryRecord;
use crate::migrate::phases::Observer;
use crate::migrate::source;
use crate::peers;
use crate::requests;
use crate::requests::LocalSocket;
use crate::ties;
use pmig_net::cancel::Cancel;
use pmig_net::transport::Listener;
use pmig_proto::Decision;
use pmig_proto::Failure;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationId;
use pmig_proto::MigrationReport;
use pmig_proto::Progress;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;

impl Agent {
    /// Recovers the migrations that the previous agent left unfinished. Must precede [`Agent::serve`].
    pub fn recover(&self) -> Result<(), Failure> {
        if let Some(table) = self.machine.ties() {
            ties::transition::recover(&table, &self.machine.sessions()?);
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
        let last = Mutex::new(None);
        let name = || last.lock().unwrap_or_else(PoisonError::into_inner);
        let result = source::migrate(self, (request, options), cancel, &|progress| {
            if let Progress::Started(migration) = progress {
                *name() = Some(migration);
            }
            observer(progress);
        });
        if !request.dry_run {
            let history_record = HistoryRecord::of(request.target.pid(), &request.host, &result);
            let migration = *name();
            self.remember(HistoryRecord {
                migration,
                ..history_record
            });
        }
        result
    }

    /// Applies an administrator's decision to an in-doubt migration. `name` is its ID or a prefix of it.
    pub fn resolve(&self, name: &str, decision: Decision) -> Result<MigrationId, Failure> {
        resolution::resolve(self, name, decision)
    }
}
