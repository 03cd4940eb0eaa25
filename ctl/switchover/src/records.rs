// SPDX-License-Identifier: GPL-2.0
//! The records in the directory `workloads` of the agent's state.

use crate::disk::crash_point;
use crate::placement::Placement;
use nix::fcntl::Flock;
use nix::fcntl::FlockArg;
use pmig_host::logs::LOGS;
use pmig_host::set_aside::Entry;
use pmig_host::set_aside::Store;
use pmig_host::view;
use pmig_host::workload::DataItem;
use pmig_host::workload::Workload;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_runtime::lifecycle::ownership::LeavingContainer;
use pmig_runtime::systemd::fence::FENCES;
use pmig_sys::atomic_file::sync_directory;
use pmig_sys::atomic_file::Durability;
use pmig_sys::procfs::system::boot_id;
use pmig_sys::setns;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

const RESIDENCE: &str = "json";
/// A switchover's outcome is the extension of its record, since a rename succeeds on a full disk.
const OUTCOMES: [Option<Outcome>; 3] = [None, Some(Outcome::Committed), Some(Outcome::Aborted)];

/// How a migration has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The destination owns the workload.
    Committed,
    /// The source does.
    Aborted,
}

fn extension(outcome: Option<Outcome>) -> &'static str {
    match outcome {
        None => "undecided",
        Some(Outcome::Committed) => "committed",
        Some(Outcome::Aborted) => "aborted",
    }
}

/// How a workload leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The name of the other host.
    pub peer: String,
    /// The address of its agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The container that the workload is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<LeavingContainer>,
    /// Whether only the processes leave: into a checkpoint, or to a release that takes no data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaves_data: bool,
    /// The items that are not sent, because the other host has an equal copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared: Vec<PathBuf>,
}

impl From<&str> for Handover {
    fn from(peer: &str) -> Self {
        Self {
            peer: peer.to_owned(),
            ..Self::default()
        }
    }
}

/// One side of a migration that is not settled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Switchover {
    pub(crate) migration: MigrationId,
    pub(crate) role: Role,
    /// A destination has only the peer.
    #[serde(flatten)]
    pub(crate) handover: Handover,
    /// The boot in which it began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) boot_id: Option<String>,
    /// When it began, in seconds since the epoch.
    pub(crate) time: u64,
    pub(crate) workload: Workload,
    /// Sorted by path, so an item precedes those within it.
    pub(crate) placements: Vec<Placement>,
}

impl Switchover {
    pub(crate) fn has_rebooted(&self) -> io::Result<bool> {
        let current = boot_id()?;
        Ok(self.boot_id.as_ref().is_some_and(|begun| *begun != current))
    }

    pub(crate) fn absence(&self) -> Absence {
        Absence {
            host: self.handover.peer.clone(),
            address: self.handover.address.clone(),
            time: self.time,
        }
    }

    /// Returns whether it is [`Workloads::take_back`], which names the new lineage after it.
    pub(crate) fn is_take_back(&self) -> bool {
        self.workload.lineage == self.migration.to_string()
    }
}

/// Where a workload has gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    /// The node that it went to, or else that host as it was named.
    pub host: String,
    /// See [`Self::address`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<String>,
    /// When its migration began, in seconds since the epoch. The data that it left is no older.
    pub time: u64,
}

impl Absence {
    /// Returns the address of that host's agent, for `PeerAddress::parse`. In a record of 0.6.0 it may lack the port.
    pub fn address(&self) -> &str {
        self.address.as_ref().unwrap_or(&self.host)
    }
}

/// Another host that may own a copy of a workload, because one of the two has taken it back or forgotten it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rival {
    /// Its name.
    pub host: String,
    /// The address of its agent.
    pub address: String,
    /// The lineage of its copy.
    pub lineage: String,
    /// Whether it has said that it owns that.
    pub is_confirmed: bool,
}

impl Rival {
    pub(crate) fn at(absence: &Absence, lineage: &str) -> Self {
        Self {
            host: absence.host.clone(),
            address: absence.address().to_owned(),
            lineage: lineage.to_owned(),
            is_confirmed: false,
        }
    }
}

/// A workload that is or was on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Residence {
    /// As it last arrived or left.
    pub(crate) workload: Workload,
    pub(crate) absence: Option<Absence>,
    /// What it has brought, and is still in place.
    pub(crate) brought: Vec<Placement>,
    /// What was set aside when it left.
    pub(crate) left: Vec<Placement>,
    /// What its engine's adapter set aside then, and can put back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) managed: Vec<Entry>,
    /// Where its processes are, if they have left its data in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) suspension: Option<Absence>,
    /// The units that its arrival has enabled or disabled, and whether they were enabled before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) toggled: Vec<(String, bool)>,
    /// The migration that has brought it, and the boot in which that was settled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) arrival: Option<(MigrationId, String)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rival: Option<Rival>,
    /// The node whose temporary drain had brought the workload, once that has left again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) visitor_of: Option<String>,
    /// Whether it was first started on this host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_origin: bool,
    /// Whether this host had a fence for that name before the visit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_fenced: bool,
    /// The IDs of what it had brought, but did not take along when it left.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unclaimed: Vec<String>,
    /// Where a visitor has gone, once nothing else is left of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) trail: Option<Rival>,
    /// The digests of the last messages that its maildrops have taken from other hosts, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) receipts: Vec<String>,
    /// Whether the rival was forgotten, and has not been asked since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_forgotten: bool,
}

impl Residence {
    /// Returns the host to which the workload has gone from this one.
    pub(crate) fn successor(&self) -> Option<Rival> {
        let absence = self.absence.as_ref();
        absence
            .map(|absence| Rival::at(absence, &self.workload.lineage))
            .or(self.trail.clone())
    }

    /// Returns whether `workload` leaves in a temporary drain of this host.
    pub(crate) fn drains(&self, workload: &Workload) -> bool {
        workload.returns_to.is_some() && self.home_of(workload).is_none()
    }

    /// Returns the node for which this host has `workload`, or had it until its departure.
    pub(crate) fn home_of(&self, workload: &Workload) -> Option<&String> {
        let home = match self.absence {
            Some(_) => &self.visitor_of,
            None => &self.workload.returns_to,
        };
        home.as_ref()
            .filter(|_| self.workload.lineage == workload.lineage)
    }
}

/// The workloads of this host. All methods, and those of its guards, work from any mount namespace.
#[derive(Clone, Debug)]
pub struct Workloads {
    pub(crate) state: PathBuf,
    pub(crate) fences: PathBuf,
    pub(crate) logs: PathBuf,
}

pub(crate) fn random_id() -> io::Result<MigrationId> {
    MigrationId::random().map_err(io::Error::other)
}

/// Returns a new entry in `holder` for a copy of `item`, which does not expire yet.
pub(crate) fn held_entry(
    holder: &Path,
    workload: &Workload,
    item: &DataItem,
    role: String,
    reason: String,
) -> io::Result<Entry> {
    let entry = Entry::new(&workload.name, &item.path)?;
    Ok(Entry {
        path: holder.join(&entry.id),
        role,
        reason,
        is_file: item.is_file,
        is_held: true,
        ..entry
    })
}

impl Stored for Switchover {}
impl Stored for Residence {}

pub(crate) fn write(path: &Path, record: &impl Stored) -> io::Result<()> {
    crash_point()?;
    record.store(path, Durability::Full)
}

impl Workloads {
    /// Refers to the records in the agent's `state` directory.
    pub fn new(state: &Path) -> Self {
        Self {
            state: view::on_host(state),
            fences: FENCES.into(),
            logs: LOGS.into(),
        }
    }

    pub(crate) fn store(&self) -> Store {
        Store::new(&self.state)
    }

    pub(crate) fn save_entry(&self, entry: &Entry) -> io::Result<()> {
        crash_point()?;
        self.store().save(entry)
    }

    pub(crate) fn directory(&self) -> PathBuf {
        self.state.join("workloads")
    }

    /// Returns when a record was last written, renamed or removed.
    pub fn changed_at(&self) -> io::Result<std::time::SystemTime> {
        fs::metadata(self.directory())?.modified()
    }

    /// Runs `work` in the host's namespaces, while no other thread or process changes the records.
    pub(crate) fn locked<T: Send>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        setns::outside(|| {
            let directory = self.directory();
            stored::create_durable_directory(&directory)?;
            let _lock = Flock::lock(File::open(directory)?, FlockArg::LockExclusive)
                .map_err(|(_, errno)| errno)?;
            work()
        })
    }

    /// Reads the records that have one of `extensions`. It needs no lock: a record may be renamed to a later extension meanwhile, once.
    fn read_all<T: Stored>(&self, extensions: &[&str]) -> io::Result<Vec<T>> {
        let mut names = BTreeSet::new();
        // A listing may miss both names.
        for _ in 0..2 {
            for path in stored::entries(&self.directory())? {
                if extensions
                    .iter()
                    .any(|wanted| path.extension() == Some(wanted.as_ref()))
                {
                    names.insert(path.with_extension(extensions[0]));
                }
            }
        }
        let first = |name: &PathBuf| {
            let mut all = extensions.iter();
            all.find_map(|extension| T::load(&name.with_extension(extension)).transpose())
        };
        names.iter().filter_map(first).collect()
    }

    pub(crate) fn residence_path(&self, name: &str) -> PathBuf {
        let name = name.replace('%', "%25").replace('/', "%2f");
        self.directory().join(format!("{name}.{RESIDENCE}"))
    }

    pub(crate) fn residence(&self, name: &str) -> io::Result<Residence> {
        Ok(Residence::load(&self.residence_path(name))?.unwrap_or_default())
    }

    /// Returns when the record of the workload `name` was last written, in seconds since the epoch.
    pub fn recorded_at(&self, name: &str) -> io::Result<i64> {
        Ok(self.residence_path(name).metadata()?.mtime())
    }

    pub(crate) fn residences(&self) -> io::Result<Vec<Residence>> {
        self.read_all(&[RESIDENCE])
    }

    /// Returns the workloads that have left this host, as they left, by name.
    pub fn absent(&self) -> io::Result<Vec<(Workload, Absence)>> {
        let residences = self.residences()?.into_iter();
        let mut absent: Vec<_> = residences
            .filter_map(|residence| Some((residence.workload, residence.absence?)))
            .collect();
        absent.sort_by(|first, second| first.0.name.cmp(&second.0.name));
        Ok(absent)
    }

    /// Returns the address of the agent to which this `lineage` of the workload `name` has gone.
    pub fn next_address(&self, name: &str, lineage: &str) -> io::Result<Option<String>> {
        let next = self.residence(name)?.successor();
        Ok(next
            .filter(|next| next.lineage == lineage)
            .map(|next| next.address))
    }

    /// Returns the workload `name` as it arrived, if this host owns it. It need not be running.
    pub fn resident(&self, name: &str) -> io::Result<Option<Workload>> {
        let known = self.residence(name)?;
        Ok(
            (known.absence.is_none() && !known.workload.lineage.is_empty())
                .then_some(known.workload),
        )
    }

    /// Returns [`Self::resident`] for all names.
    pub fn residents(&self) -> io::Result<Vec<Workload>> {
        let mut all = self.residences()?;
        all.retain(|known| known.absence.is_none() && !known.workload.lineage.is_empty());
        Ok(all.into_iter().map(|known| known.workload).collect())
    }

    /// Like [`Self::resident`], also while the switchover of a thawed arrival is being finished.
    pub fn arrived(&self, name: &str) -> io::Result<Option<Workload>> {
        // In this order, since a switchover is removed after its result is written.
        let committed: Vec<Switchover> = self.read_all(&[extension(Some(Outcome::Committed))])?;
        let is_its = |one: &Switchover| one.role == Role::Destination && one.workload.name == name;
        match committed.into_iter().find(is_its) {
            Some(switchover) => Ok(Some(switchover.workload)),
            None => self.resident(name),
        }
    }

    pub(crate) fn save_residence(&self, residence: &Residence) -> io::Result<()> {
        write(&self.residence_path(&residence.workload.name), residence)
    }

    /// Drops the record of a rootless container that has migrated without a switchover, as it does for its user.
    pub fn drop_record(&self, name: &str) -> io::Result<()> {
        let path = self.residence_path(name);
        if !path.try_exists()? {
            return Ok(());
        }
        self.locked(|| {
            stored::remove(&path)?;
            sync_directory(&path)
        })
    }

    fn switchover_path(
        &self,
        migration: MigrationId,
        role: Role,
        outcome: Option<Outcome>,
    ) -> PathBuf {
        self.directory()
            .join(format!("{migration}-{role}.{}", extension(outcome)))
    }

    pub(crate) fn switchover(
        &self,
        migration: MigrationId,
        role: Role,
    ) -> io::Result<Option<(Switchover, Option<Outcome>)>> {
        for outcome in OUTCOMES {
            if let Some(switchover) =
                Switchover::load(&self.switchover_path(migration, role, outcome))?
            {
                return Ok(Some((switchover, outcome)));
            }
        }
        Ok(None)
    }

    pub(crate) fn switchovers(&self) -> io::Result<Vec<Switchover>> {
        self.read_all(&OUTCOMES.map(extension))
    }

    pub(crate) fn save_switchover(&self, switchover: &Switchover) -> io::Result<()> {
        write(
            &self.switchover_path(switchover.migration, switchover.role, None),
            switchover,
        )
    }

    pub(crate) fn remove_switchover(
        &self,
        switchover: &Switchover,
        outcome: Outcome,
    ) -> io::Result<()> {
        crash_point()?;
        let path = self.switchover_path(switchover.migration, switchover.role, Some(outcome));
        fs::remove_file(&path)?;
        sync_directory(&path)
    }

    /// Records the outcome of a switchover durably, unless it has one or does not exist.
    pub fn decide(&self, migration: MigrationId, role: Role, outcome: Outcome) -> io::Result<()> {
        let [from, to] =
            [None, Some(outcome)].map(|outcome| self.switchover_path(migration, role, outcome));
        if !from.try_exists()? {
            return Ok(());
        }
        crash_point()?;
        fs::rename(from, &to)?;
        sync_directory(&to)
    }

    /// Returns whether a reboot has interrupted this switchover.
    pub fn has_rebooted(&self, migration: MigrationId, role: Role) -> io::Result<bool> {
        self.switchover(migration, role)?
            .map_or(Ok(false), |(switchover, _)| switchover.has_rebooted())
    }

    /// Returns the switchovers that are not finished.
    pub fn unsettled(&self) -> io::Result<Vec<(MigrationId, Role)>> {
        Ok(self
            .switchovers()?
            .iter()
            .map(|switchover| (switchover.migration, switchover.role))
            .collect())
    }
}
