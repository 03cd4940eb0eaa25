// SPDX-License-Identifier: GPL-2.0
//! Suspends relaying for a deputy while its returning process is restored into its task.

use crate::record::End;
use crate::record::Key;
use crate::record::Recall;
use crate::record::Record;
use crate::table::TieTable;
use pmig_image::ties::TiesImage;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_relay::program;
use std::io;
use std::sync::Arc;

/// A deputy of this host whose process arrives. Unless it is [kept](Self::keep), dropping it serves the deputy again.
#[derive(Debug)]
pub struct AwaitedDeputy {
    table: Arc<TieTable>,
    key: Key,
    /// The deputy's PID.
    pub pid: u32,
    is_recalled: bool,
}

impl AwaitedDeputy {
    /// Returns the deputy of the relay in `image`, if it is here and the source had the process.
    pub fn of(table: &Arc<TieTable>, image: &TiesImage) -> io::Result<Option<Self>> {
        let awaited = image.state.origin.as_ref().and_then(|origin| {
            let record = table.get((origin.migration, Role::Source))?;
            let is_current =
                matches!(record.end, End::Deputy { epoch, .. } if origin.epoch > epoch);
            (is_current && record.is_active && !record.is_caller).then_some(record)
        });
        let Some(record) = awaited.filter(|_| !image.state.is_severed) else {
            return Ok(None);
        };
        let is_there = record.process.find()?.is_some() && program::is_run_by(record.process.pid)?;
        Ok(is_there.then(|| Self {
            table: table.clone(),
            key: record.key(),
            pid: record.process.pid,
            is_recalled: false,
        }))
    }

    /// Before `migration` recalls the deputy.
    pub fn recall(&mut self, migration: MigrationId, mailboxes: [u64; 2]) -> io::Result<()> {
        self.is_recalled = true;
        self.table.withdraw(self.key);
        let recall = Recall {
            by: Some(migration),
            mailboxes,
        };
        self.table
            .update(self.key, false, |record| record.recall = Some(recall))
    }

    /// Leaves the record to the [commit](super::transition).
    pub fn keep(mut self) {
        self.is_recalled = false;
    }
}

impl Drop for AwaitedDeputy {
    fn drop(&mut self) {
        if self.is_recalled {
            resume(&self.table, self.key);
        }
    }
}

/// Returns the migration that has recalled a deputy, and may yet succeed.
pub(super) fn recalled_by(record: &Record) -> Option<MigrationId> {
    record.recall.as_ref()?.by
}

/// Serves a deputy again, whose process has not come home after all.
pub(super) fn resume(table: &TieTable, key: Key) {
    table.update_or_warn(key, |record| {
        record.is_active = true;
        record.recall.iter_mut().for_each(|recall| recall.by = None);
    });
    table.release(key);
}
