// SPDX-License-Identifier: GPL-2.0
//! Tracks the incoming migrations that are in post-copy.

use pmig_memory::postcopy::receiver::PostcopyTransfer;
use pmig_net::transport::Connection;
use pmig_proto::MigrationId;
use pmig_sys::sync::lock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::time::Duration;

type Known = HashMap<MigrationId, Arc<dyn PostcopyTransfer>>;

/// The post-copy transfers in progress, by migration.
#[derive(Debug, Default)]
pub(crate) struct PostcopyTable(Mutex<Known>);

impl PostcopyTable {
    pub(crate) fn list(&self) -> MutexGuard<'_, Known> {
        lock(&self.0)
    }

    pub(crate) fn add(&self, migration: MigrationId, supply: Box<dyn PostcopyTransfer>) {
        self.list().insert(migration, supply.into());
    }

    pub(crate) fn get(&self, migration: MigrationId) -> Option<Arc<dyn PostcopyTransfer>> {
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
}
