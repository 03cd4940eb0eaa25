// SPDX-License-Identifier: GPL-2.0
//! In-doubt migrations, whose outcome this host does not know, and their resolution.
//!
//! A source that has committed queries the destination until that reports either that the process runs there (the
//! frozen copy is then killed) or that it never will (the copy is then thawed). A destination that is ready queries the
//! source for its decision. A peer that has lost its journal cannot answer, and an administrator has to decide.

use crate::journal::Entry;
use crate::machine::Parked;
use pmig_core::commit::Answer;
use pmig_memory::postcopy::server::PageServer;
use pmig_net::transport::Connection;
use pmig_proto::InDoubtMigration;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_sys::deadline::Deadline;
use pmig_sys::sync::lock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::Duration;
use std::time::Instant;

/// The outcome of an in-doubt migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The process runs on the destination.
    OnDestination,
    /// The process runs on the source.
    OnSource,
}

/// One migration in doubt.
#[derive(Debug)]
pub(crate) struct Doubt {
    pub(crate) migration: MigrationId,
    pub(crate) entry: Entry,
    pub(crate) parked: Option<Box<dyn Parked>>,
    /// On the destination: the local copy is being killed.
    pub(crate) is_given_up: bool,
    /// On the destination: its group runs here, and its own thaw has failed.
    pub(crate) is_stuck: bool,
    /// Only an administrator can resolve it.
    pub(crate) manual: bool,
    pub(crate) attempts: u32,
    pub(crate) last_error: String,
    pub(crate) outcome: Option<Outcome>,
    /// When the local copy was thawed, in nanoseconds of `CLOCK_REALTIME`; 0 if it was not.
    pub(crate) thawed_at_ns: i64,
    pub(crate) next_attempt: Instant,
    pub(crate) delay: Duration,
    /// On the source: the page server, while the destination is in post-copy.
    pub(crate) server: Option<PageServer>,
    /// What could not be removed with the local copy.
    pub(crate) remains: Option<ObstacleReport>,
}

impl Doubt {
    pub(crate) fn new(
        migration: MigrationId,
        entry: Entry,
        parked: Option<Box<dyn Parked>>,
        first: Duration,
    ) -> Self {
        Self {
            migration,
            entry,
            parked,
            is_given_up: false,
            is_stuck: false,
            manual: false,
            attempts: 0,
            last_error: String::new(),
            outcome: None,
            thawed_at_ns: 0,
            next_attempt: Instant::now(),
            delay: first,
            server: None,
            remains: None,
        }
    }

    fn report(&self) -> InDoubtMigration {
        InDoubtMigration {
            migration: self.migration,
            role: self.entry.role,
            pid: self.entry.pid,
            peer: self.entry.peer.to_string(),
            copy_here: self.parked.is_some(),
            attempts: self.attempts,
            last_error: self.last_error.clone(),
        }
    }
}

/// An in-doubt migration, shared by outgoing queries, incoming queries and `resolve`.
pub(crate) type SharedDoubt = Arc<Mutex<Doubt>>;

/// All migrations in doubt.
#[derive(Debug, Default)]
pub(crate) struct Doubts {
    pub(crate) list: Mutex<HashMap<(MigrationId, Role), SharedDoubt>>,
    /// Signalled when one is added or resolved.
    changed: Condvar,
}

impl Doubts {
    pub(crate) fn add(&self, doubt: Doubt) -> SharedDoubt {
        tracing::warn!(migration = %doubt.migration, role = %doubt.entry.role, "the outcome of a migration is in doubt");
        let key = (doubt.migration, doubt.entry.role);
        let doubt = Arc::new(Mutex::new(doubt));
        lock(&self.list).insert(key, doubt.clone());
        self.changed.notify_all();
        doubt
    }

    pub(crate) fn get(&self, migration: MigrationId, role: Role) -> Option<SharedDoubt> {
        lock(&self.list).get(&(migration, role)).cloned()
    }

    pub(crate) fn list(&self) -> Vec<InDoubtMigration> {
        let doubts: Vec<_> = lock(&self.list).values().cloned().collect();
        // Locking one that is being resolved blocks for at most one attempt.
        let mut list: Vec<_> = doubts.iter().map(|doubt| lock(doubt).report()).collect();
        list.sort_by_key(|doubt| (doubt.migration, doubt.role));
        list
    }

    pub(crate) fn wake(&self) {
        let _list = lock(&self.list);
        self.changed.notify_all();
    }

    /// Records the outcome and removes the migration from the list.
    pub(crate) fn settled(&self, doubt: &mut Doubt, outcome: Outcome) {
        tracing::info!(migration = %doubt.migration, ?outcome, "the outcome of a migration is known");
        doubt.outcome = Some(outcome);
        lock(&self.list).remove(&(doubt.migration, doubt.entry.role));
        self.changed.notify_all();
    }

    /// Waits at most `limit` for `doubt` to be resolved. The limit restarts while post-copy pages are being served.
    pub(crate) fn wait(&self, doubt: &Mutex<Doubt>, limit: Duration) -> Option<Outcome> {
        let mut deadline = Deadline::after(limit);
        loop {
            {
                let doubt = lock(doubt);
                if let Some(outcome) = doubt.outcome {
                    return Some(outcome);
                }
                if doubt
                    .server
                    .as_ref()
                    .is_some_and(|server| !server.is_over())
                {
                    deadline = Deadline::after(limit);
                }
            }
            if !deadline.pause(deadline.left().min(Duration::from_millis(10))) {
                return None;
            }
        }
    }

    pub(crate) fn due(&self) -> Vec<SharedDoubt> {
        let doubts: Vec<_> = lock(&self.list).values().cloned().collect();
        let now = Instant::now();
        doubts
            .into_iter()
            .filter(|doubt| {
                let doubt = lock(doubt);
                !doubt.manual && doubt.outcome.is_none() && doubt.next_attempt <= now
            })
            .collect()
    }

    /// Waits for a change. `limit` is told whether any migration is in doubt, under the lock, so that no wakeup is lost.
    pub(crate) fn sleep(&self, limit: impl FnOnce(bool) -> Duration) {
        let list = lock(&self.list);
        let limit = limit(!list.is_empty());
        drop(
            self.changed
                .wait_timeout(list, limit)
                .unwrap_or_else(PoisonError::into_inner),
        );
    }
}

pub(crate) type Asked = (Answer, Option<Box<dyn Connection>>);
