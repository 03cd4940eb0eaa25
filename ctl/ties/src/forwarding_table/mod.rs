// SPDX-License-Identifier: GPL-2.0
//! The workloads whose clients this host forwards or gets. Each record is a JSON file in `forwarding/` of the state directory.

pub(crate) mod listener;
pub mod standby;

use crate::failures::Failures;
use crate::forwarding_table::listener::Listener;
use crate::forwarding_table::listener::Waiting;
use crate::forwarding_table::standby::Standbys;
use crate::record::Key;
use pmig_host::stored_process::Process;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::MigrationId;
use pmig_resources::ties::forwarding::capture::ForwardingPlan;
use pmig_resources::ties::forwarding::port::Port;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use pmig_sys::sync::lock;
use serde::Deserialize;
use serde::Serialize;
use std::collections::HashMap;
use std::collections::VecDeque;
use std::fmt::Display;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::Duration;

const OUTLET: &str = "outlet";
/// An outlet as of the freeze, which is not synced. It stands for the [intent](crate::forwarding::transition::Intent) in its file.
const FROZEN: &str = "frozen";
const INLET: &str = "inlet";
/// The file that tells the next agent that this host has been shut down.
const SHUTDOWN: &str = "shutdown";

/// Names a workload on all hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadId {
    pub(crate) name: String,
    pub(crate) lineage: String,
}

impl WorkloadId {
    /// Returns what stands for a reused PID in `pmigctl ties` and `sever` on its old host. It is above `PID_MAX_LIMIT`.
    pub(crate) fn handle(&self) -> u32 {
        10_000_000 + crc32c::crc32c(self.name.as_bytes()) % 90_000_000
    }
}

impl From<&pmig_host::workload::Workload> for WorkloadId {
    fn from(workload: &pmig_host::workload::Workload) -> Self {
        Self {
            name: workload.name.clone(),
            lineage: workload.lineage.clone(),
        }
    }
}

/// A pair of forwarders, as the old host knows it. The first has the ID of the migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) id: MigrationId,
    pub(crate) forwarder: Option<Process>,
}

/// What is stored of an outlet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutletRecord {
    /// The migration that took the workload away; random once it has moved on.
    pub(crate) id: MigrationId,
    pub(crate) workload: WorkloadId,
    /// The PID that it had here.
    pub(crate) pid: u32,
    pub(crate) destination: PeerAddress,
    /// Where this host listens for it.
    pub(crate) ports: Vec<Port>,
    /// Set until its frozen copy is killed.
    pub(crate) plan: Option<ForwardingPlan>,
    pub(crate) session: Option<Session>,
}

impl OutletRecord {
    /// Returns the record of a `workload` that the migration `id` takes to `destination`, with nothing to forward yet.
    pub fn new(id: MigrationId, workload: WorkloadId, pid: u32, destination: PeerAddress) -> Self {
        Self {
            id,
            workload,
            pid,
            destination,
            ports: Vec::new(),
            plan: None,
            session: None,
        }
    }

    /// Tells the user of a failure.
    pub(crate) fn report(&self, failures: &Failures, cause: impl Display) {
        let text = format!(
            "forwarding to {} on {}: {cause}",
            self.workload.name, self.destination.host
        );
        failures.report(self.id, self.pid, &text);
    }
}

/// The old host's end of the forwarding for one workload.
#[derive(Debug)]
pub(crate) struct Outlet {
    pub(crate) record: OutletRecord,
    /// One whose port is not in the record is closed once its queue is empty.
    pub(crate) listeners: Vec<Listener>,
    pub(crate) waiting: VecDeque<Waiting>,
    /// The connections of the plan, while the frozen copy is killed.
    pub(crate) taken: Vec<OwnedFd>,
    /// The migration that brings the workload back, and needs its ports.
    pub(crate) lent_to: Option<MigrationId>,
    /// The arrivals that were parked when this agent started. Any may have the ports.
    pub(crate) awaited: Vec<Key>,
    /// Whether its ports have been closed since the previous agent ended, other than by a shutdown of this host.
    pub(crate) is_interrupted: bool,
    pub(crate) is_served: bool,
    pub(crate) is_unreachable: bool,
}

pub(crate) type SharedOutlet = Arc<Mutex<Outlet>>;

impl From<OutletRecord> for Outlet {
    fn from(record: OutletRecord) -> Self {
        Self {
            record,
            listeners: Vec::new(),
            waiting: VecDeque::new(),
            taken: Vec::new(),
            lent_to: None,
            awaited: Vec::new(),
            is_interrupted: false,
            is_served: false,
            is_unreachable: false,
        }
    }
}

impl Outlet {
    /// Closes the listeners that `is_closed` selects. Their queued clients are still forwarded.
    pub(crate) fn close(&mut self, is_closed: impl Fn(&Listener) -> bool) -> io::Result<()> {
        let closed: Vec<_>;
        (closed, self.listeners) = std::mem::take(&mut self.listeners)
            .into_iter()
            .partition(is_closed);
        closed
            .into_iter()
            .try_for_each(|listener| listener.close(&mut self.waiting))
    }

    /// Stops listening for good.
    pub(crate) fn give_up_ports(&mut self) -> io::Result<()> {
        self.record.ports.clear();
        self.close(|_| true)
    }
}

/// The new host's end of a [`Session`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inlet {
    pub(crate) session: MigrationId,
    pub(crate) workload: WorkloadId,
    /// The old host.
    pub(crate) peer: String,
    pub(crate) forwarder: Process,
    /// False until the migration that has made it has succeeded.
    pub(crate) is_active: bool,
    #[serde(skip)]
    pub(crate) links: i32,
}

impl Stored for OutletRecord {}
impl Stored for Inlet {}

/// The outlets and inlets of this host. An outlet may be locked before either map, and never after.
#[derive(Debug)]
pub(crate) struct Forwardings {
    directory: PathBuf,
    outlets: Mutex<HashMap<MigrationId, SharedOutlet>>,
    inlets: Mutex<HashMap<MigrationId, Inlet>>,
    pub(crate) standbys: Standbys,
    /// Whether an outlet may need a thread.
    is_due: (Mutex<bool>, Condvar),
}

impl Forwardings {
    /// Loads the records. One that cannot be read is passed to `report`, and left as it is.
    pub(crate) fn load(directory: PathBuf, report: impl Fn(&io::Error)) -> Self {
        let all = Self {
            directory,
            outlets: Mutex::default(),
            inlets: Mutex::default(),
            standbys: Standbys::default(),
            is_due: Default::default(),
        };
        for record in OutletRecord::load_all(&all.directory, OUTLET) {
            match record {
                Ok(record) => {
                    let frozen = all.frozen(&record).inspect_err(&report).unwrap_or_default();
                    all.add_outlet(frozen.unwrap_or(record).into());
                }
                Err(error) => report(&error),
            }
        }
        for inlet in Inlet::load_all(&all.directory, INLET) {
            match inlet {
                Ok(inlet) => drop(lock(&all.inlets).insert(inlet.session, inlet)),
                Err(error) => report(&error),
            }
        }
        all
    }

    /// Returns the [`FROZEN`] record of an intent, unless a crash of this host has left it empty or lost it.
    fn frozen(&self, record: &OutletRecord) -> io::Result<Option<OutletRecord>> {
        let path = self.path(record.id, FROZEN);
        let size = path
            .metadata()
            .unless_gone()?
            .map_or(0, |inode| inode.len());
        match record.plan.is_some() && size != 0 {
            true => OutletRecord::load(&path),
            false => Ok(None),
        }
    }

    fn path(&self, id: MigrationId, kind: &str) -> PathBuf {
        self.directory.join(format!("{id}.{kind}"))
    }

    fn write(&self, path: &Path, record: &impl Stored, durability: Durability) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        record.store(path, durability)
    }

    fn unlink(&self, id: MigrationId, kind: &str) {
        if let Err(error) = stored::remove(&self.path(id, kind)) {
            tracing::warn!(%error, "cannot remove the record of a forwarding");
        }
    }

    pub(crate) fn note_shutdown(&self) -> io::Result<()> {
        atomic_file::replace(&self.directory.join(SHUTDOWN), &[], 0o600, Durability::Full).map(drop)
    }

    /// Returns whether the previous agent has ended with a shutdown of this host, and forgets that.
    pub(crate) fn take_shutdown(&self) -> io::Result<bool> {
        stored::remove(&self.directory.join(SHUTDOWN))
    }

    pub(crate) fn outlets(&self) -> Vec<SharedOutlet> {
        lock(&self.outlets).values().cloned().collect()
    }

    pub(crate) fn outlet(&self, id: MigrationId) -> Option<SharedOutlet> {
        lock(&self.outlets).get(&id).cloned()
    }

    pub(crate) fn add_outlet(&self, outlet: Outlet) {
        lock(&self.outlets).insert(outlet.record.id, Arc::new(Mutex::new(outlet)));
        self.wake();
    }

    pub(crate) fn save_outlet(
        &self,
        record: &OutletRecord,
        durability: Durability,
    ) -> io::Result<()> {
        self.write(&self.path(record.id, OUTLET), record, durability)?;
        self.unlink(record.id, FROZEN);
        Ok(())
    }

    pub(crate) fn save_frozen(&self, record: &OutletRecord) -> io::Result<()> {
        self.write(&self.path(record.id, FROZEN), record, Durability::Volatile)
    }

    pub(crate) fn unlink_outlet(&self, id: MigrationId) {
        self.unlink(id, FROZEN);
        self.unlink(id, OUTLET);
    }

    pub(crate) fn remove_outlet(&self, id: MigrationId) {
        if lock(&self.outlets).remove(&id).is_some() {
            self.unlink_outlet(id);
        }
    }

    pub(crate) fn inlets(&self) -> Vec<Inlet> {
        let all = lock(&self.inlets);
        all.values().cloned().collect()
    }

    pub(crate) fn inlet(&self, session: MigrationId) -> Option<Inlet> {
        lock(&self.inlets).get(&session).cloned()
    }

    pub(crate) fn save_inlet(&self, inlet: Inlet) -> io::Result<()> {
        self.write(
            &self.path(inlet.session, INLET),
            &inlet,
            Durability::Volatile,
        )?;
        lock(&self.inlets).insert(inlet.session, inlet);
        Ok(())
    }

    pub(crate) fn count_link(&self, session: MigrationId, change: i32) {
        if let Some(inlet) = lock(&self.inlets).get_mut(&session) {
            inlet.links += change;
        }
    }

    pub(crate) fn remove_inlet(&self, session: MigrationId) {
        lock(&self.inlets).remove(&session);
        self.unlink(session, INLET);
    }

    /// Ends [`Self::wait`].
    pub(crate) fn wake(&self) {
        *lock(&self.is_due.0) = true;
        self.is_due.1.notify_all();
    }

    /// Waits at most `limit` until an outlet may need a thread.
    pub(crate) fn wait(&self, limit: Duration) {
        let waited = self
            .is_due
            .1
            .wait_timeout_while(lock(&self.is_due.0), limit, |is_due| !*is_due);
        *waited.unwrap_or_else(PoisonError::into_inner).0 = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_of_release_0_17_0_open_whole() {
        let outlets: Vec<OutletRecord> = crate::released_records::whole("forwarding", OUTLET);
        let inlets: Vec<Inlet> = crate::released_records::whole("forwarding", INLET);
        assert_eq!((outlets.len(), inlets.len()), (1, 1));
        assert_eq!(
            (outlets[0].pid, inlets[0].forwarder.pid),
            (1_000_960, 2_000_623)
        );
    }

    #[test]
    fn records_keep_their_format() -> io::Result<()> {
        let (first, second) = include_str!("golden-1.json")
            .trim()
            .split_once('\n')
            .expect("two records");
        let outlet = OutletRecord::from_json(first.as_bytes()).expect("an outlet");
        let inlet = Inlet::from_json(second.as_bytes()).expect("an inlet");
        assert_eq!((outlet.pid, outlet.destination.port), (7, 7788));
        assert_eq!((inlet.session, inlet.forwarder.pid), (outlet.id, 8));
        assert_eq!(outlet.to_json()?, first);
        assert_eq!(inlet.to_json()?, second);
        Ok(())
    }
}
