// SPDX-License-Identifier: GPL-2.0
//! Tracks the incoming migrations that are in post-copy.

use crate::agent::Agent;
use pmig_net::cancel::Cancel;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_state::memory::postcopy::supplier::PostcopyTransfer;
use pmig_sys::kernel::SessionInfo;
use pmig_wire::netlink::SessionState;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::time::Duration;

/// How often a waiter checks for cancellation or agent shutdown.
const STEP: Duration = Duration::from_millis(50);

type Known = HashMap<MigrationId, Arc<dyn PostcopyTransfer>>;

/// The post-copy transfers in progress, by migration.
#[derive(Debug, Default)]
pub(crate) struct PostcopyTable(Mutex<Known>);

impl PostcopyTable {
    fn list(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, migration: MigrationId, supply: Box<dyn PostcopyTransfer>) {
        self.list().insert(migration, supply.into());
    }

    fn get(&self, migration: MigrationId) -> Option<Arc<dyn PostcopyTransfer>> {
        self.list().get(&migration).cloned()
    }

    /// Returns whether `migration` is still in post-copy.
    pub(crate) fn has(&self, migration: MigrationId) -> bool {
        let Some(supply) = self.get(migration) else {
            return false;
        };
        let is_over = supply.wait(Duration::ZERO);
        if is_over {
            self.list().remove(&migration);
        }
        !is_over
    }

    /// Hands a connection from the source to the post-copy of `migration`. Returns the connection if there is no such
    /// post-copy.
    pub(crate) fn connect(
        &self,
        migration: MigrationId,
        connection: Box<dyn Connection>,
    ) -> Option<Box<dyn Connection>> {
        match self.get(migration) {
            Some(supply) => {
                supply.connect(connection);
                None
            }
            None => Some(connection),
        }
    }

    /// If the process `pid` is still in post-copy, waits until that is complete. Returns whether it had to wait.
    pub(crate) fn finish(&self, agent: &Agent, pid: u32, cancel: &Cancel) -> Result<bool, Failure> {
        if self.list().is_empty() {
            return Ok(false);
        }
        let sessions = agent.machine.sessions()?;
        let is_it = |one: &&SessionInfo| one.state == SessionState::Supplied && one.pid == pid;
        let found = sessions.iter().find(is_it).map(|one| one.migration);
        let Some((migration, supply)) = found.and_then(|one| Some((one, self.get(one)?))) else {
            return Ok(false);
        };
        tracing::info!(%migration, pid, "waiting for post-copy to complete before migrating the process again");
        while !supply.wait(STEP) {
            cancel.check()?;
        }
        Ok(true)
    }

    /// Waits, without a time limit, until the post-copy of `migration` is complete.
    pub(crate) fn wait(&self, agent: &Agent, migration: MigrationId) -> Result<(), Failure> {
        while let Some(supply) = self.get(migration) {
            if supply.wait(STEP) {
                self.list().remove(&migration);
                break;
            }
            if agent.registry.is_stopping() || agent.is_ended() {
                let text = format!(
                    "the agent is stopping with {} bytes of post-copy outstanding; the next agent resumes it",
                    supply.missing()
                );
                return Err(Failure::new(FailureCode::ShuttingDown, text));
            }
        }
        Ok(())
    }
}
