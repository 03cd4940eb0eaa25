// SPDX-License-Identifier: GPL-2.0
//! The deputies and proxies of this host.

use pmig_proto::MigrationId;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::sync::lock;
use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::sync::mpsc;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::Sender;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::time::Duration;

use pmig_net::transport::Connection;
use pmig_proto::Role;
use pmig_proto::TieReport;

use crate::failures::Failures;
use crate::forwarding_table::Forwardings;
use crate::record::End;
use crate::record::Key;
use crate::record::Record;

/// A connection from a proxy's agent, for the thread of its deputy, and the caller's [`Origin::epoch`].
///
/// [`Origin::epoch`]: pmig_relay::spec::Origin::epoch
pub(crate) type Caller = (Box<dyn Connection>, u32);

#[derive(Debug)]
struct Entry {
    record: Record,
    /// Whether its processes wait for the commit decision, so that it must not be served yet.
    is_parked: bool,
    /// Set once a thread serves it.
    callers: Option<Sender<Caller>>,
    links: i32,
    /// The frames and bytes that it has carried.
    traffic: [u64; 2],
}

#[derive(Debug, Default)]
struct State {
    entries: HashMap<Key, Entry>,
    is_closed: bool,
}

/// The records of this host, in memory and on disk.
#[derive(Debug)]
pub struct TieTable {
    directory: PathBuf,
    state: Mutex<State>,
    changed: Condvar,
    /// What has gone wrong with them.
    pub failures: Failures,
    pub(crate) forwardings: Forwardings,
}

impl TieTable {
    /// Loads the records in `directory`. None is served before it is [released](Self::release).
    pub fn load(directory: &Path) -> Self {
        let failures = Failures::load(directory.with_file_name("relay-failures.jsonl"));
        let report = |error: &io::Error| {
            failures.report(
                MigrationId::HIDDEN,
                0,
                &format!("a relay cannot be resumed: {error}"),
            )
        };
        let forwardings = Forwardings::load(directory.with_file_name("forwarding"), report);
        let all = Record::all(directory, report).into_iter();
        let entries = all.map(|record| (record.key(), Entry::new(record)));
        Self {
            directory: directory.to_owned(),
            state: Mutex::new(State {
                entries: entries.collect(),
                is_closed: false,
            }),
            changed: Condvar::new(),
            forwardings,
            failures,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Tells the user of a failure of the relay of `record`.
    pub(crate) fn report(&self, record: &Record, message: &str) {
        self.failures
            .report(record.migration, record.pid(), message);
    }

    pub(crate) fn records(&self) -> Vec<Record> {
        let state = self.lock();
        let all = state.entries.values();
        all.map(|entry| entry.record.clone()).collect()
    }

    pub(crate) fn get(&self, key: Key) -> Option<Record> {
        let state = self.lock();
        state.entries.get(&key).map(|entry| entry.record.clone())
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns `None` without such a record.
    pub(crate) fn is_linked(&self, key: Key) -> Option<bool> {
        Some(self.lock().entries.get(&key)?.links != 0)
    }

    pub(crate) fn has(&self, key: Key) -> bool {
        self.lock().entries.contains_key(&key)
    }

    pub(crate) fn insert(&self, record: Record) -> io::Result<()> {
        record.write(&self.directory, false)?;
        self.add(record);
        Ok(())
    }

    /// Takes a record that has been written.
    pub(crate) fn add(&self, record: Record) {
        self.lock().entries.insert(record.key(), Entry::new(record));
    }

    /// Changes a record, if it exists. See [`Record::write`] for `sync`.
    pub(crate) fn update(
        &self,
        key: Key,
        sync: bool,
        change: impl FnOnce(&mut Record),
    ) -> io::Result<()> {
        let mut state = self.lock();
        let Some(entry) = state.entries.get_mut(&key) else {
            return Ok(());
        };
        change(&mut entry.record);
        entry.record.write(&self.directory, sync)
    }

    /// Like [`Self::update`] without a sync, for a change that holds in this agent even if it cannot be stored.
    pub(crate) fn update_or_warn(&self, key: Key, change: impl FnOnce(&mut Record)) {
        if let Err(error) = self.update(key, false, change) {
            tracing::warn!(%error, "cannot update the record of a relay");
        }
    }

    /// Removes a record, which ends its thread.
    pub(crate) fn remove(&self, key: Key) {
        let mut state = self.lock();
        if let Some(entry) = state.entries.remove(&key) {
            // No process has ever run with that client.
            if matches!(entry.record.end, End::FileClient { root: 0, .. }) {
                self.failures.withdraw(key.0);
            }
            if let Err(error) = Record::remove(&self.directory, key) {
                tracing::warn!(%error, "cannot remove the record of a relay");
            }
        }
        self.changed.notify_all();
    }

    /// Lets a record be served.
    pub(crate) fn release(&self, key: Key) {
        if let Some(entry) = self.lock().entries.get_mut(&key) {
            entry.is_parked = false;
        }
        self.changed.notify_all();
    }

    /// Ends the thread of a record, which is not served until it is released again.
    pub(crate) fn withdraw(&self, key: Key) {
        if let Some(entry) = self.lock().entries.get_mut(&key) {
            (entry.is_parked, entry.callers, entry.links) = (true, None, 0);
        }
    }

    /// Lets [`Self::next_unserved`] return a record again, which has got no thread.
    pub(crate) fn requeue(&self, key: Key) {
        if let Some(entry) = self.lock().entries.get_mut(&key) {
            entry.callers = None;
        }
    }

    pub(crate) fn set_linked(&self, key: Key, is_linked: bool) {
        if let Some(entry) = self.lock().entries.get_mut(&key) {
            entry.links = is_linked.into();
        }
    }

    /// Counts a link of a file server, which may have several.
    pub(crate) fn count_link(&self, key: Key, change: i32) {
        if let Some(entry) = self.lock().entries.get_mut(&key) {
            entry.links += change;
        }
    }

    pub(crate) fn count_traffic(&self, key: Key, more: [u64; 2]) {
        if let Some(entry) = self.lock().entries.get_mut(&key) {
            entry.traffic = [0, 1].map(|index| entry.traffic[index] + more[index]);
        }
    }

    /// Returns the frames and bytes that have been relayed for each process with a home elsewhere, and the CPU ticks of its proxy, by PID.
    pub fn traffic(&self) -> HashMap<u32, [u64; 3]> {
        let (mut all, mut proxies) = (HashMap::<u32, [u64; 3]>::new(), Vec::new());
        for entry in self.lock().entries.values() {
            let pid = match &entry.record.end {
                End::Proxy { root, .. } => {
                    proxies.push((root.pid, entry.record.process.pid));
                    root.pid
                }
                End::FileClient { root, .. } => *root,
                _ => continue,
            };
            let [frames, bytes, _] = all.entry(pid).or_default();
            *frames += entry.traffic[0];
            *bytes += entry.traffic[1];
        }
        for (pid, proxy) in proxies {
            let [.., ticks] = all.entry(pid).or_default();
            *ticks += Stat::read(proxy)
                .ok()
                .and_then(|stat| stat.own_cpu_ticks())
                .unwrap_or(0);
        }
        all
    }

    /// Ends [`Self::next_unserved`].
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_all();
    }

    /// Waits for a record that needs a thread. Returns `None` once the table is closed.
    pub(crate) fn next_unserved(&self) -> Option<(Record, Receiver<Caller>)> {
        let mut state = self.lock();
        while !state.is_closed {
            let mut all = state.entries.values_mut();
            if let Some(entry) = all.find(|entry| !entry.is_parked && entry.callers.is_none()) {
                let (sender, receiver) = mpsc::channel();
                entry.callers = Some(sender);
                self.changed.notify_all();
                return Some((entry.record.clone(), receiver));
            }
            state = self
                .changed
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
        None
    }

    /// Returns the queue of a deputy's thread, waiting at most `limit` for the deputy to start. `Ok(None)` means that
    /// there is no such deputy.
    pub(crate) fn queue(&self, key: Key, limit: Duration) -> io::Result<Option<Sender<Caller>>> {
        let is_pending = |state: &mut State| {
            let entry = state.entries.get(&key);
            entry.is_some_and(|entry| entry.callers.is_none())
        };
        let waited = self
            .changed
            .wait_timeout_while(self.lock(), limit, is_pending);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if !state.entries.contains_key(&key) && Record::exists(&self.directory, key)? {
            let text = "the record of a relay cannot be read, and its process waits: repair it, and restart the agent";
            self.failures.report(key.0, 0, text);
            return Err(io::Error::other(text));
        }
        let queue = |entry: &Entry| entry.callers.clone().ok_or(io::ErrorKind::TimedOut.into());
        state.entries.get(&key).map(queue).transpose()
    }

    /// Returns the relays whose local end may be alive, by PID.
    pub(crate) fn reports(&self) -> Vec<TieReport> {
        let report = |entry: &Entry| {
            let peer = match &entry.record.end {
                End::Deputy { peer, .. } | End::FileServer { peer, .. } => peer,
                End::Proxy { origin, .. } | End::FileClient { origin, .. } => &origin.host,
            };
            TieReport {
                pid: entry.record.pid(),
                is_home: entry.record.key().1 == Role::Source,
                peer: peer.clone(),
                connected: entry.links != 0,
                ties: entry.record.ties.clone(),
            }
        };
        let state = self.lock();
        let all = state.entries.values().filter(|entry| !entry.is_parked);
        let all = all.filter(|entry| !matches!(entry.record.process.find(), Ok(None)));
        let mut all: Vec<_> = all.map(report).collect();
        all.retain(|report| report.pid != 0);
        all.sort_by_key(|report| (report.pid, report.is_home, report.ties == ["files"]));
        all.dedup_by(|files, first| {
            let is_same = (files.pid, files.is_home) == (first.pid, first.is_home);
            if is_same {
                first.connected &= files.connected;
                first.ties.append(&mut files.ties);
            }
            is_same
        });
        all
    }
}

impl Entry {
    fn new(record: Record) -> Self {
        Self {
            record,
            is_parked: true,
            callers: None,
            links: 0,
            traffic: [0; 2],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_cannot_be_listed_is_reported_and_severs_nothing() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        let directory = state.path().join("ties");
        std::fs::write(&directory, "")?;
        let table = TieTable::load(&directory);
        assert!(
            matches!(&table.failures.list()[..], [failure] if failure.message.contains("cannot be resumed"))
        );
        let key = (MigrationId::random().expect("an ID"), Role::Source);
        assert!(table.queue(key, Duration::ZERO).is_err());
        Ok(())
    }

    #[test]
    fn a_record_that_cannot_be_read_does_not_sever_its_process() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        let directory = state.path().join("ties");
        let key = (MigrationId::random().expect("an ID"), Role::Source);
        let queue = || TieTable::load(&directory).queue(key, Duration::ZERO);
        assert!(queue()?.is_none());
        std::fs::create_dir(&directory)?;
        std::fs::write(directory.join(format!("{}.source.json", key.0)), "{")?;
        let failures = TieTable::load(&directory).failures.list();
        assert!(matches!(&failures[..], [one] if one.message.contains(&key.0.to_string())));
        assert!(queue().is_err());
        Ok(())
    }
}
