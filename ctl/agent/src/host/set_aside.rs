// SPDX-License-Identifier: GPL-2.0
//! Sets aside the files of a container that has left, and settles those of one that has arrived.

use crate::host::machine::HostMachine;
use crate::machine::Machine;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_host::set_aside::Store;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_runtime::lifecycle::ownership;
use pmig_runtime::lifecycle::removal::Removal;
use pmig_runtime::runtime::Entries;
use pmig_switchover::Workloads;
use std::io;

impl HostMachine {
    fn store(&self) -> Option<Store> {
        self.state_directory().map(Store::new)
    }

    /// See [`Removal::begin`].
    pub(super) fn begin_removal(&self, entries: &Entries) -> Result<Option<Removal>, Failure> {
        if entries.left_container.is_none() {
            return Ok(None);
        }
        Removal::begin(entries, self.store()).map_err(|error| {
            let text = format!("the container has left, but its old copy stays frozen until its files can be set aside: {error}");
            Failure::new(FailureCode::SystemError, text)
        })
    }

    /// Removes a container that had left when an earlier agent died.
    pub(super) fn resume_removal(&self, entries: &Entries) -> Option<ObstacleReport> {
        // `UndoLog::doom` has named it as both. Otherwise it may have to run here.
        entries.container.as_ref()?;
        report(Removal::resume(entries, self.store()))
    }

    /// See [`Workloads::withdraw_volumes`].
    pub(super) fn withdraw_volumes(&self, migration: MigrationId) {
        let withdraw = |state| Workloads::new(state).withdraw_volumes(migration);
        if let Some(Err(error)) = self.state_directory().map(withdraw) {
            tracing::warn!(%error, %migration, "the replicas of its volumes are removed with a container");
        }
    }

    /// Lets a service or container start that had arrived when an earlier agent, or the host, died.
    pub(super) fn resume_arrival(&self, migration: MigrationId, entries: &Entries) {
        let resumed = match (&entries.service, &entries.container, self.state_directory()) {
            (Some((unit, _)), _, Some(state)) => Workloads::new(state).resume(unit),
            (None, Some((id, _)), _) => ownership::revive(id, &entries.restart),
            _ => Ok(()),
        };
        if let Err(error) = resumed {
            self.transition(migration, Role::Destination)
                .report(0, &[format!("it has arrived, but may not start: {error}")]);
        }
    }
}

/// Logs a failed removal, and returns the note for the user.
pub(super) fn report(removed: io::Result<()>) -> Option<ObstacleReport> {
    let note = Found::new(&source::CONTAINER_REMAINS, removed.err()?).report();
    tracing::error!("{}", note.message);
    Some(note)
}
