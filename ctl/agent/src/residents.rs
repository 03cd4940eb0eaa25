// SPDX-License-Identifier: GPL-2.0
//! The process trees that have migrated to this host, in `residents.json` of the state directory.

use crate::tickets::Ticket;
use nix::sys::signal::kill;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use pmig_host::process_tree;
use pmig_host::stored_process::Process;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_relay::program;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored::Stored;
use pmig_sys::sync::lock;
use serde::Deserialize;
use serde::Serialize;
use std::collections::VecDeque;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::time::Duration;
use std::time::UNIX_EPOCH;

const FILE_NAME: &str = "residents.json";

/// As many as `--max-migrations` allows.
const MAX_EXPECTED: usize = 256;
/// Bounds the labels and node names of a peer's [`JobInfo`].
const MAX_NAME_BYTES: usize = 512;

/// What travels with a job, for placement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct JobInfo {
    /// The node on which it was started.
    pub(crate) home: String,
    pub(crate) moves: u32,
    /// Whether `[balance]` has selected it on an earlier host. Its cgroup may differ here.
    pub(crate) is_balanced: bool,
    /// Whether a person has named its host.
    pub(crate) is_pinned: bool,
    /// See [`crate::api::cluster::Placement`].
    pub(crate) is_new: bool,
    pub(crate) labels: Vec<String>,
    /// As last measured. At home it cannot be, and the job would be sent away again.
    pub(crate) relay_cost: f32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ticket: Option<Ticket>,
    /// Whether this is the dry run of a recall, which a drained host answers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_recall_check: bool,
}

impl JobInfo {
    /// Returns that of a plan for a recall. The migration fills in the rest.
    pub(crate) fn of_recall() -> Self {
        Self {
            is_recall_check: true,
            ..Self::default()
        }
    }

    /// Encodes it for a `Hello`.
    pub(crate) fn encode(&self) -> io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(self)?)
    }

    /// Decodes a peer's, and checks its bounds.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Failure> {
        let invalid = |why: String| {
            let message = format!("the job's placement record is invalid: {why}");
            Failure::new(FailureCode::ProtocolError, message)
        };
        let info: Self =
            serde_json::from_slice(bytes).map_err(|error| invalid(error.to_string()))?;
        let node = info.ticket.as_ref().map_or(0, |ticket| ticket.node.len());
        if info.home.len() + node + info.labels.join(" ").len() > MAX_NAME_BYTES {
            return Err(invalid(format!(
                "its labels and node names are longer than {MAX_NAME_BYTES} bytes in all"
            )));
        }
        if !(0.0..1e3).contains(&info.relay_cost) {
            return Err(invalid(format!("its relay cost is {}", info.relay_cost)));
        }
        Ok(info)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Resident {
    pub(crate) process: Process,
    /// When it arrived, in seconds since the Unix epoch.
    since: u64,
    pub(crate) info: JobInfo,
}

impl Stored for Resident {
    const MODE: u32 = 0o666;
}

impl Resident {
    pub(crate) fn residence(&self) -> Duration {
        UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .saturating_sub(Duration::from_secs(self.since))
    }

    /// A deputy has the PID and the start time of the process that has left.
    fn is_here(&self) -> bool {
        !matches!(self.process.has_ended(), Ok(true))
            && !matches!(program::is_run_by(self.process.pid), Ok(true))
    }
}

#[derive(Debug, Default)]
struct State {
    all: Vec<Resident>,
    expected: VecDeque<(MigrationId, JobInfo)>,
}

#[derive(Debug)]
pub(crate) struct Residents {
    path: Option<PathBuf>,
    state: Mutex<State>,
}

impl Residents {
    pub(crate) fn load(state_directory: Option<&Path>) -> Self {
        let mut path = state_directory.map(|directory| directory.join(FILE_NAME));
        let bytes = path.as_ref().map(|path| fs::read(path).unless_gone());
        let bytes = bytes.unwrap_or(Ok(None)).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read {FILE_NAME}: earlier arrivals are not listed");
            // The next agent may be able to.
            path = None;
            None
        });
        let bytes = bytes.filter(|bytes| !bytes.is_empty());
        let all = bytes
            .map_or(Ok(Vec::new()), |bytes| Vec::from_json(&bytes))
            .unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot read {FILE_NAME}: earlier arrivals are not listed");
                path.take_if(|_| matches!(error, pmig_proto::SchemaError::Newer { .. }));
                Vec::new()
            });
        Self {
            path,
            state: Mutex::new(State {
                all,
                expected: VecDeque::new(),
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(crate) fn all(&self) -> Vec<Resident> {
        let mut state = self.lock();
        state.all.retain(Resident::is_here);
        state.all.clone()
    }

    /// Returns what is known of the job that `pid` is part of. `host` is the name of this node.
    pub(crate) fn info(&self, pid: u32, host: String) -> JobInfo {
        let all = self.lock().all.clone();
        let lineage = if all.is_empty() {
            Vec::new()
        } else {
            process_tree::lineage(pid)
        };
        let found = lineage.iter().find_map(|pid| {
            all.iter()
                .find(|one| one.process.pid == *pid && one.is_here())
        });
        found.map_or(
            JobInfo {
                home: host,
                ..JobInfo::default()
            },
            |one| JobInfo {
                // A descendant that leaves by itself is another job.
                ticket: one.info.ticket.clone().filter(|_| one.process.pid == pid),
                ..one.info.clone()
            },
        )
    }

    /// Returns the PID of the job that has this ticket.
    pub(crate) fn with_ticket(&self, id: MigrationId) -> Option<u32> {
        let has_it = |resident: &Resident| {
            resident
                .info
                .ticket
                .as_ref()
                .is_some_and(|ticket| ticket.id == id)
        };
        self.all()
            .into_iter()
            .find(has_it)
            .map(|resident| resident.process.pid)
    }

    pub(crate) fn set_relay_cost(&self, pid: u32, cost: f32) {
        self.lock()
            .all
            .iter_mut()
            .filter(|one| one.process.pid == pid)
            .for_each(|one| one.info.relay_cost = cost);
    }

    /// Takes note of a migration that begins.
    pub(crate) fn expect(&self, migration: MigrationId, info: JobInfo) {
        let mut state = self.lock();
        state.expected.truncate(MAX_EXPECTED - 1);
        state.expected.push_front((migration, info));
    }

    /// Adds the process that a migration from `peer` has thawed, and starts it if it is new.
    pub(crate) fn arrived(&self, migration: MigrationId, pid: u32, peer: &str) {
        let Ok(process) = Process::of(pid) else {
            return;
        };
        let mut state = self.lock();
        let expected = state
            .expected
            .iter()
            .find(|(id, _)| *id == migration)
            .map(|(_, info)| info.clone());
        let mut info = expected.unwrap_or_else(|| JobInfo {
            home: peer.to_owned(),
            ..JobInfo::default()
        });
        if std::mem::take(&mut info.is_new) {
            // It may have been killed.
            let _ = kill(Pid::from_raw(pid as i32), Signal::SIGCONT);
        }
        info.moves = info.moves.saturating_add(1);
        // Checking all at each arrival would make a drain quadratic.
        let is_due = state.all.len().is_multiple_of(32);
        state
            .all
            .retain(|one| one.process.pid != pid && (!is_due || one.is_here()));
        state.all.push(Resident {
            process,
            since: UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
            info,
        });
        // The processes do not outlive a crash of the host, so nothing is synced.
        let store = |path| state.all.store(path, Durability::Volatile);
        if let Some(Err(error)) = self.path.as_deref().map(store) {
            tracing::warn!(%error, "cannot write {FILE_NAME}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_opens_whole() {
        let golden = include_str!("../tests/residents-1.json").trim_end();
        let all: Vec<Resident> = Vec::from_json(golden.as_bytes()).expect("it parses");
        assert_eq!(
            (all[0].process.pid, all[0].info.home.as_str()),
            (4711, "node1")
        );
        assert_eq!(all.to_json().expect("JSON"), golden);
    }

    #[test]
    fn a_file_that_cannot_be_read_is_not_replaced() {
        let state = tempfile::tempdir().expect("a directory");
        let file = state.path().join(FILE_NAME);
        std::os::unix::fs::symlink(&file, &file).expect("a loop");
        Residents::load(Some(state.path())).arrived(MigrationId::HIDDEN, std::process::id(), "a");
        assert!(file.is_symlink());
    }

    #[test]
    fn those_of_release_0_3_0_are_read_whole() {
        let all = Residents::load(Some(&crate::golden::path("state")));
        let all = all.lock().all.clone();
        crate::golden::assert_covers("state/residents.json", &pmig_proto::Schema(1).tag_all(&all));
        assert_eq!((all[0].info.home.as_str(), all[0].info.moves), ("node1", 1));
    }
}
