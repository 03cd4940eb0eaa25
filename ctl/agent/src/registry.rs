// SPDX-License-Identifier: GPL-2.0
//! The registry of this agent's active migrations.

use std::collections::HashMap;
use std::collections::HashSet;
use std::sync::mpsc::sync_channel;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::SyncSender;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::time::Duration;
use std::time::Instant;

use crate::siblings;
use pmig_memory::postcopy::receiver::POSTCOPY_CONNECTIONS;
use pmig_memory::strategy::MAX_STREAMS;
use pmig_net::cancel::Cancel;
use pmig_net::transport::spool::Spool;
use pmig_net::transport::Connection;
use pmig_proto::ActiveMigration;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Progress;
use pmig_proto::Role;
use pmig_sys::sync::lock;

type Key = (MigrationId, Role);

/// How long a new migration waits for the rollback of a cancelled one of the same process.
const ROLLBACK_LIMIT: Duration = Duration::from_secs(20);

/// The active migrations, and the limit on their number.
#[derive(Debug)]
pub(crate) struct Registry {
    inner: Mutex<Inner>,
    changed: Condvar,
    limit: usize,
}

#[derive(Debug, Default)]
struct Inner {
    active: HashMap<Key, Active>,
    stopping: bool,
}

#[derive(Debug)]
struct Active {
    pid: u32,
    peer: String,
    phase: String,
    /// Bytes done and bytes in total, in this phase.
    bytes: (u64, u64),
    since: Instant,
    cancel: Cancel,
    /// See [`ActiveGuard::give_way`].
    gives_way: bool,
    /// What its page streams may hold, and their number.
    spool: Option<(Spool, u8)>,
    copies: SyncSender<Box<dyn Connection>>,
    pages: SyncSender<Box<dyn Connection>>,
    stripes: SyncSender<Box<dyn Connection>>,
    lines: SyncSender<Box<dyn Connection>>,
}

impl Active {
    fn report(&self, (migration, role): Key) -> ActiveMigration {
        ActiveMigration {
            migration,
            role,
            pid: self.pid,
            peer: self.peer.clone(),
            phase: self.phase.clone(),
            age_ms: u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX),
            done_bytes: self.bytes.0,
            total_bytes: self.bytes.1,
        }
    }
}

/// The kind of a migration's data connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Channel {
    /// File data that is sent before the freeze.
    Copies,
    /// The first page stream: file data and pages that are sent before the thaw.
    Pages,
    /// An additional page stream.
    Stripes,
    /// Post-copy page requests.
    Memory,
}

/// Keeps a migration registered until dropped.
#[derive(Debug)]
pub(crate) struct ActiveGuard<'a> {
    registry: &'a Registry,
    key: Key,
    /// The file connection. It may arrive after the first page stream.
    pub(crate) copies: Receiver<Box<dyn Connection>>,
    /// The first page stream.
    pub(crate) pages: Receiver<Box<dyn Connection>>,
    /// The additional page streams.
    pub(crate) stripes: Receiver<Box<dyn Connection>>,
    /// The post-copy connections.
    pub(crate) lines: Receiver<Box<dyn Connection>>,
}

impl Registry {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            inner: Mutex::new(Inner::default()),
            changed: Condvar::new(),
            limit,
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }

    /// Registers a migration, unless the limit is reached, the process is already being migrated or the agent is
    /// stopping.
    pub(crate) fn begin(
        &self,
        migration: MigrationId,
        role: Role,
        pid: u32,
        peer: String,
        cancel: Cancel,
    ) -> Result<ActiveGuard<'_>, Failure> {
        self.begin_counted((migration, role), pid, peer, cancel, true)
    }

    /// Like [`Self::begin`]. The limit applies to each migration, unless the caller is trusted with `groups`.
    pub(crate) fn begin_counted(
        &self,
        (migration, role): Key,
        pid: u32,
        peer: String,
        cancel: Cancel,
        groups: bool,
    ) -> Result<ActiveGuard<'_>, Failure> {
        let mut inner = self.inner();
        if inner.stopping {
            return Err(Failure::new(
                FailureCode::ShuttingDown,
                "the agent is shutting down",
            ));
        }
        let unit = |&(id, role): &Key| (if groups { siblings::group_of(id) } else { id }, role);
        let counted: HashSet<Key> = inner.active.keys().map(unit).collect();
        if counted.len() >= self.limit && !counted.contains(&unit(&(migration, role))) {
            let message = format!("the agent already runs {} migrations", inner.active.len());
            return Err(Failure::new(FailureCode::Busy, message));
        }
        let is_moved =
            |(key, active): (&Key, &Active)| key.1 == Role::Source && active.pid == pid && pid != 0;
        if role == Role::Source && inner.active.iter().any(is_moved) {
            return Err(Failure::new(
                FailureCode::Busy,
                format!("process {pid} is already being moved"),
            ));
        }
        let key = (migration, role);
        if inner.active.contains_key(&key) {
            return Err(Failure::new(
                FailureCode::ProtocolError,
                "a migration with this ID is already active",
            ));
        }
        // A well-behaved source opens no more than this at a time. The bounds keep others from exhausting this agent's
        // file descriptors.
        let (copy_sender, copies) = sync_channel(1);
        let (page_sender, pages) = sync_channel(1);
        let (stripe_sender, stripes) = sync_channel(MAX_STREAMS.into());
        let (line_sender, lines) = sync_channel(POSTCOPY_CONNECTIONS);
        let active = Active {
            pid,
            peer,
            phase: "negotiate".to_owned(),
            bytes: (0, 0),
            since: Instant::now(),
            cancel,
            gives_way: false,
            spool: None,
            copies: copy_sender,
            pages: page_sender,
            stripes: stripe_sender,
            lines: line_sender,
        };
        inner.active.insert(key, active);
        Ok(ActiveGuard {
            registry: self,
            key,
            copies,
            pages,
            stripes,
            lines,
        })
    }

    /// Waits until cancelled migrations of `pid` in this role have been rolled back. Ctrl-C and `pmigctl cancel` return
    /// before that, and a retry would find the process busy or its PID taken.
    pub(crate) fn wait_for_rollback(&self, role: Role, pid: u32) {
        let is_rolling_back = |(key, active): (&Key, &Active)| {
            key.1 == role
                && active.pid == pid
                && (active.gives_way || active.cancel.check().is_err())
        };
        for (_, active) in self
            .inner()
            .active
            .iter()
            .filter(|one| is_rolling_back(*one) && one.1.gives_way)
        {
            active.cancel.trip(Failure::new(
                FailureCode::Cancelled,
                "another request has precedence",
            ));
        }
        let wait = self
            .changed
            .wait_timeout_while(self.inner(), ROLLBACK_LIMIT, |inner| {
                inner.active.iter().any(is_rolling_back)
            });
        drop(wait);
    }

    /// Records a migration's progress. Returns its state if a phase has begun.
    pub(crate) fn advance(&self, key: Key, progress: &Progress) -> Option<ActiveMigration> {
        let mut inner = self.inner();
        let active = inner.active.get_mut(&key)?;
        match progress {
            Progress::Phase(name) => {
                (active.phase, active.bytes) = (name.clone(), (0, 0));
                return Some(active.report(key));
            }
            Progress::Bytes { done, total } => active.bytes = (*done, *total),
            Progress::Started(_) | Progress::Round { .. } => {}
        }
        None
    }

    /// Cancels the migration whose ID starts with `name`.
    pub(crate) fn cancel(&self, name: &str) -> Result<MigrationId, Failure> {
        let inner = self.inner();
        let is_meant = |key: &Key| !name.is_empty() && key.0.to_string().starts_with(name);
        let found: Vec<_> = inner
            .active
            .iter()
            .filter(|(key, _)| is_meant(key))
            .collect();
        let [((migration, _), active)] = found.as_slice() else {
            let text = format!("`{name}` matches {} active migrations", found.len());
            return Err(Failure::new(FailureCode::NoSuchMigration, text));
        };
        let reason = Failure::new(FailureCode::Cancelled, "cancelled by an administrator");
        if !active.cancel.trip(reason) {
            let text = format!("migration {migration} can no longer be cancelled on this host");
            return Err(Failure::new(FailureCode::TooLate, text));
        }
        Ok(*migration)
    }

    pub(crate) fn set_pid(&self, migration: MigrationId, role: Role, pid: u32) {
        if let Some(active) = self.inner().active.get_mut(&(migration, role)) {
            active.pid = pid;
        }
    }

    /// Shares a spool among so many page streams, which an incoming migration has yet to get.
    pub(crate) fn set_spool(&self, migration: MigrationId, spool: Option<(Spool, u8)>) {
        if let Some(active) = self.inner().active.get_mut(&(migration, Role::Destination)) {
            active.spool = spool;
        }
    }

    pub(crate) fn is_active(&self, migration: MigrationId, role: Role) -> bool {
        self.inner().active.contains_key(&(migration, role))
    }

    /// Hands a connection to the destination's side of `migration`.
    pub(crate) fn deliver(
        &self,
        migration: MigrationId,
        connection: Box<dyn Connection>,
        carries: Channel,
    ) -> Result<(), Failure> {
        let unknown = || {
            Failure::new(
                FailureCode::ProtocolError,
                "there is no such migration here",
            )
        };
        let inner = self.inner();
        let active = inner
            .active
            .get(&(migration, Role::Destination))
            .ok_or_else(unknown)?;
        let refused = |_| {
            let message = "the migration has its page connections already";
            Failure::new(FailureCode::ProtocolError, message)
        };
        if let (Some((spool, count)), Channel::Pages | Channel::Stripes) = (&active.spool, carries)
        {
            spool
                .make_room(connection.socket(), *count)
                .map_err(pmig_proto::system_error("the page connection"))?;
        }
        let to = match carries {
            Channel::Copies => &active.copies,
            Channel::Pages => &active.pages,
            Channel::Stripes => &active.stripes,
            Channel::Memory => &active.lines,
        };
        to.try_send(connection).map_err(refused)
    }

    /// Refuses new migrations, and cancels those that can still be cancelled.
    pub(crate) fn stop(&self) {
        let mut inner = self.inner();
        inner.stopping = true;
        for active in inner.active.values() {
            active.cancel.trip(Failure::new(
                FailureCode::ShuttingDown,
                "the agent is shutting down",
            ));
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.inner().stopping
    }

    /// Waits at most `limit` until no migration is active. Returns whether none is.
    pub(crate) fn wait_idle(&self, limit: Duration) -> bool {
        let inner = self.inner();
        let wait = self
            .changed
            .wait_timeout_while(inner, limit, |inner| !inner.active.is_empty());
        let (inner, _) = wait.unwrap_or_else(PoisonError::into_inner);
        inner.active.is_empty()
    }

    pub(crate) fn list(&self) -> Vec<ActiveMigration> {
        let inner = self.inner();
        let mut list: Vec<ActiveMigration> = inner
            .active
            .iter()
            .map(|(key, active)| active.report(*key))
            .collect();
        list.sort_by_key(|active| std::cmp::Reverse(active.age_ms));
        list
    }
}

impl ActiveGuard<'_> {
    /// Lets [`Registry::wait_for_rollback`] cancel it, so that a periodic checkpoint or the balancer never makes a drain fail.
    pub(crate) fn give_way(&self) {
        if let Some(active) = self.registry.inner().active.get_mut(&self.key) {
            active.gives_way = true;
        }
    }
}

impl Drop for ActiveGuard<'_> {
    fn drop(&mut self) {
        self.registry.inner().active.remove(&self.key);
        self.registry.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    fn begin<'a>(registry: &'a Registry, cancel: &Cancel) -> Result<ActiveGuard<'a>, Failure> {
        registry.wait_for_rollback(Role::Source, 7);
        let id = MigrationId::random().expect("an id");
        registry.begin(id, Role::Source, 7, "b".to_owned(), cancel.clone())
    }

    #[test]
    fn a_retry_waits_for_the_rollback_of_a_cancelled_migration() {
        let (registry, cancel) = (Registry::new(4), Cancel::new());
        let first = begin(&registry, &cancel).expect("the first");
        let concurrent = begin(&registry, &Cancel::new()).expect_err("a concurrent one");
        assert_eq!(concurrent.code, FailureCode::Busy);

        cancel.trip(Failure::new(FailureCode::Cancelled, "Ctrl-C"));
        let (done, result) = sync_channel(1);
        thread::scope(|scope| {
            scope.spawn(|| done.send(begin(&registry, &Cancel::new()).map(drop)));
            let early = result.recv_timeout(Duration::from_millis(100));
            assert!(early.is_err(), "it has not waited: {early:?}");
            drop(first);
            assert_eq!(result.recv(), Ok(Ok(())));
        });
    }
}
