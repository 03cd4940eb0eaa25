// SPDX-License-Identifier: GPL-2.0
//! The agent's entry points: it recovers, serves peers and `pmigctl`, and runs migrations.

use crate::commit::custody;
use crate::commit::mail;
use crate::commit::switchover;
use crate::commit::visits;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::Arc;

use pmig_core::commit::State;
use pmig_net::transport::Listener;
use pmig_proto::Decision;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_proto::Role;

use crate::agent::Agent;
use crate::checkpoint::schedules;
use crate::commit::ownership;
use crate::commit::recovery;
use crate::commit::resolution;
use crate::peers;
use crate::reboot::spare;
use crate::requests;
use crate::requests::LocalSocket;

impl Agent {
    /// Recovers the migrations that the previous agent left unfinished. Must precede [`Agent::serve`].
    pub fn recover(&self) -> Result<(), Failure> {
        if let Some(table) = self.machine.ties() {
            let has_run = |migration| {
                self.journal
                    .entry(migration, Role::Destination)
                    .is_some_and(|entry| entry.state == State::Running)
            };
            pmig_ties::transition::recover(&table, &self.machine.sessions()?, has_run).map_err(
                pmig_proto::system_error("cannot tell whether a relay lives"),
            )?;
        }
        recovery::recover(self)
    }

    /// Accepts connections from other agents and resolves in-doubt migrations, until [`Agent::end`].
    pub fn serve(self: &Arc<Self>, listener: &dyn Listener) -> io::Result<()> {
        self.port.store(listener.port(), Ordering::Relaxed);
        ownership::watch(self)?;
        custody::watch(self)?;
        visits::watch(self)?;
        mail::watch(self)?;
        spare::watch(self)?;
        crate::reboot::recall::serve_local_clients(self);
        switchover::retry(self)?;
        let agent = self.clone();
        let settling = std::thread::Builder::new()
            .name("doubts".into())
            .spawn(move || resolution::settle_all(&agent))?;
        let relays = self.machine.ties().map(|table| {
            table.failures.publish_to(self.events.clone());
            let agent: Arc<dyn pmig_ties::agent::Agent> = self.clone();
            let thread = std::thread::Builder::new().name("ties".into());
            thread.spawn(move || pmig_ties::service::serve(&agent, &table))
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

    /// Applies an administrator's decision to an in-doubt migration. `name` is its ID or a prefix of it.
    pub fn resolve(&self, name: &str, decision: Decision) -> Result<MigrationId, Failure> {
        resolution::resolve(self, name, decision)
    }
}
