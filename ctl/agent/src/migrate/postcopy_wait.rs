// SPDX-License-Identifier: GPL-2.0
//! Waits for post-copy transfers to finish.

use crate::agent::Agent;
use crate::shared::postcopy::PostcopyTable;
use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_sys::kernel::SessionInfo;
use pmig_wire::netlink::SessionState;
use std::time::Duration;

/// How often a waiter checks for cancellation or agent shutdown.
const STEP: Duration = Duration::from_millis(50);

impl PostcopyTable {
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
