// SPDX-License-Identifier: GPL-2.0
//! Write-ahead undo log of a migration's changes to the host. After an agent crash, the next agent completes or undoes
//! them.
//!
//! A staged file has a temporary name next to its final one, and is renamed only on commit. Unix socket files are
//! treated alike. Files that already have their final name, such as FIFOs, are only removed on abort.

pub mod files;
mod hidden_backup;
pub mod network;
mod outcome;
pub mod placement;
mod replaced;
#[cfg(test)]
mod tests;

use crate::undo_log::files::remove_directory;
use crate::undo_log::files::DirectoryChanges;
use crate::undo_log::files::Entry;
use crate::undo_log::files::Stamp;
use crate::undo_log::network::HostVeth;
use crate::undo_log::network::NatMapping;
use nix::errno::Errno;
use nix::sys::statfs::statfs;
use nix::sys::statfs::TMPFS_MAGIC;
use pmig_host::addresses::InterfaceAddress;
use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_image::filesync::StaleCopy;
use pmig_proto::MigrationId;
use pmig_runtime::adapters;
use pmig_runtime::runtime::Entries;
use pmig_runtime::runtime::Event;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::credentials;
use pmig_sys::credentials::CredentialsGuard;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// The undo log of one migration: staged files, created directories, moving addresses, and service or container state.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UndoLog {
    #[serde(skip)]
    file: Option<PathBuf>,
    /// See [`Entries::failures`].
    #[serde(skip)]
    failures: Vec<String>,
    pub entries: Vec<Entry>,
    /// Whether an entry tells that it was placed during the restore. In a log of 0.4.0 it does not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) marks_placed: bool,
    /// The paths at which a file is replaced or removed that may be this host's own, and so is set aside.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) precious: BTreeSet<Vec<u8>>,
    /// Created directories, parents first.
    pub(crate) directories: Vec<Vec<u8>>,
    /// The directories that the source has removed. They exist only until the files in them are open and unlinked.
    #[serde(default)]
    pub(crate) transient: Vec<Vec<u8>>,
    /// Stale copies from an earlier stay on this host whose files have since been deleted.
    pub(crate) removed: Vec<(Vec<u8>, Stamp)>,
    /// Changes to the directories of copied trees.
    #[serde(default, skip_serializing_if = "DirectoryChanges::is_empty")]
    pub(crate) directory_changes: DirectoryChanges,
    /// Stale copies on other hosts.
    pub remnants: Vec<StaleCopy>,
    /// Addresses that this host gains on commit.
    pub arriving: Vec<InterfaceAddress>,
    /// The arriving addresses that are already assigned.
    #[serde(default)]
    pub received: Vec<InterfaceAddress>,
    /// Addresses that this host gives up on commit.
    pub leaving: Vec<InterfaceAddress>,
    /// Conntrack NAT entries for connections from those addresses into the tree's network namespace.
    #[serde(default)]
    pub translations: Vec<NatMapping>,
    /// Host ends that connect the tree's network namespace when the processes run here.
    #[serde(default)]
    pub plugs: Vec<HostVeth>,
    /// Host ends to remove when the processes have left, since others may keep the namespace alive.
    #[serde(default)]
    pub unplugged: Vec<HostVeth>,
    /// Whether the paths are relative to a root directory other than this host's.
    #[serde(default)]
    pub has_other_root: bool,
    /// The service that awaits the processes here, and the host PID of its main process.
    #[serde(default)]
    pub service: Option<(String, u32)>,
    /// Whether a checkpoint has left that service fenced, which its arrival ends, also after a reboot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_suspended: bool,
    /// The service that leaves this host, and the host PID of its main process.
    #[serde(default)]
    pub departs: Option<(String, u32)>,
    /// The systemd scope that was created for the processes, and its limits.
    #[serde(default)]
    pub scope: Option<(String, Vec<(String, String)>)>,
    /// The container of the arriving processes, as `ENGINE/ID` unless it is podman's, and the host PID of its init.
    #[serde(default)]
    pub container: Option<(String, u32)>,
    /// The container's restart policy.
    #[serde(default)]
    pub restart: String,
    /// The container that leaves this host, and the PID of its monitor.
    #[serde(default)]
    pub left_container: Option<(String, u32)>,
    /// The named volumes of either container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// The destination of the container that leaves, if its client stays attached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) attached_to: Option<String>,
    /// Who renames and removes the files, unless root does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<FileCredentials>,
}

impl Stored for UndoLog {
    const MODE: u32 = 0o666;
}

/// Returns whether `path` is known to be on a tmpfs, once its directories exist.
fn is_in_memory(path: &Path) -> bool {
    let mut above = path.ancestors().skip(1).map(statfs);
    let found = above.find(|found| !matches!(found, Err(Errno::ENOENT)));
    found.is_some_and(|found| found.is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC))
}

impl UndoLog {
    /// Creates an empty log for a migration, to be stored in `directory`.
    pub fn new(directory: &Path, migration: MigrationId) -> Self {
        Self {
            file: Some(directory.join(migration.to_string())),
            ..Self::default()
        }
    }

    /// Loads the log of a migration from `directory`. A missing log is empty.
    pub fn load(directory: &Path, migration: MigrationId) -> io::Result<Self> {
        let fresh = Self::new(directory, migration);
        let path = directory.join(migration.to_string());
        match fs::read(&path).unless_gone()? {
            Some(json) if !json.is_empty() => Ok(Self {
                file: fresh.file,
                ..Self::from_json(&json).map_err(|error| error.in_file(&path))?
            }),
            // It is empty if the host crashed before the unsynced log reached the disk; nothing that it named survives a reboot.
            _ => Ok(fresh),
        }
    }

    /// Lists the migrations that have a log in `directory`.
    pub fn all(directory: &Path) -> io::Result<Vec<MigrationId>> {
        let migration = |path: &PathBuf| path.file_name()?.to_str()?.parse().ok();
        let paths = stored::entries(directory)?;
        Ok(paths.iter().filter_map(migration).collect())
    }

    /// Writes the log to disk. Must precede the creation of anything that it names.
    pub fn write(&self) -> Result<(), VesselError> {
        let failed = || VesselError::agent("write the undo log");
        let Some(file) = &self.file else {
            let text = "this agent has no state directory";
            return Err(failed()(io::Error::other(text)));
        };
        self.write_to(file).map_err(failed())
    }

    fn write_to(&self, path: &Path) -> io::Result<()> {
        let _root = credentials::assume(
            self.user
                .as_ref()
                .map(|_| FileCredentials::default())
                .as_ref(),
        )?;
        stored::create_private_directory(path.parent().unwrap_or(Path::new("/")))?;
        let durability = match self.outlives_host() {
            true => Durability::Full,
            false => Durability::Volatile,
        };
        self.store(path, durability)
    }

    /// Returns whether the log names state that survives a reboot: files on a disk, or what other programs persist. Only then is
    /// it synced, since the processes wait for that. The drop-ins of a service are in `/run`.
    fn outlives_host(&self) -> bool {
        let has_left = !self.leaving.is_empty() || !self.unplugged.is_empty();
        let has_container = self.container.is_some() || self.left_container.is_some();
        let mut created = self
            .entries
            .iter()
            .map(|one| &one.path)
            .chain(&self.directories);
        let has_changes = !self.removed.is_empty() || !self.directory_changes.is_empty();
        // The caller need not be in their view.
        let lasts = |path: &Vec<u8>| self.has_other_root || !is_in_memory(path_of(path));
        has_left || has_container || self.is_suspended || has_changes || created.any(lasts)
    }

    /// Returns who changes its files, if it has any.
    pub(crate) fn file_user(&self) -> Option<FileCredentials> {
        self.user.clone().filter(|_| self.has_files())
    }

    /// For steps that change no file, and are left to root if this fails.
    pub(crate) fn assume_user(&self) -> Option<CredentialsGuard> {
        let user = self.user.as_ref().filter(|_| self.has_files());
        let guard = credentials::assume(user);
        guard
            .inspect_err(|error| tracing::error!(%error, "cannot become the user"))
            .ok()
    }

    fn has_files(&self) -> bool {
        let has_changes = !self.removed.is_empty() || !self.directory_changes.is_empty();
        !self.entries.is_empty() || !self.directories.is_empty() || has_changes
    }

    /// Records a container that must be removed because its processes end on this host.
    pub fn doom(&mut self, id: String) {
        self.container = Some((id, 0));
        if let Err(error) = self.write() {
            tracing::warn!(%error, "a container may be left behind if the agent exits now");
        }
    }

    /// Tells systemd and the container engines of `event`.
    pub(crate) fn notify(&mut self, event: Event) {
        let mut entries = self.runtime_entries();
        adapters::notify(event, &mut entries);
        self.failures.append(&mut entries.failures);
    }

    /// Clears the log and deletes its file.
    fn forget(&mut self) {
        self.notify(Event::Forgotten);
        let is_supervised = self.container.is_some() || self.service.is_some();
        *self = Self {
            file: self.file.take(),
            failures: take_failures(self),
            user: self.user.take(),
            has_other_root: self.has_other_root,
            ..Self::default()
        };
        if let Some(file) = &self.file {
            let _ = fs::remove_file(file);
            // If a crash brought the log back, the next agent would end a service or container that has arrived.
            if let Some(Err(error)) = is_supervised.then(|| atomic_file::sync_directory(file)) {
                tracing::error!(%error, "cannot sync the removal of an undo log");
            }
        }
    }

    /// Returns the entries of systemd and the container engines.
    pub fn runtime_entries(&self) -> Entries {
        Entries {
            service: self.service.clone(),
            departs: self.departs.clone(),
            container: self.container.clone(),
            restart: self.restart.clone(),
            left_container: self.left_container.clone(),
            volumes: self.volumes.clone(),
            attached_to: self.attached_to.clone(),
            ..Entries::default()
        }
    }

    /// Replaces those entries.
    pub fn set_runtime_entries(&mut self, entries: Entries) {
        Entries {
            service: self.service,
            departs: self.departs,
            container: self.container,
            restart: self.restart,
            left_container: self.left_container,
            volumes: self.volumes,
            attached_to: self.attached_to,
            ..
        } = entries;
    }

    /// Syncs the renames, and clears the log.
    pub(crate) fn settle_files(&mut self) {
        let parents = self
            .entries
            .iter()
            .filter_map(|one| path_of(&one.path).parent());
        for parent in parents.collect::<BTreeSet<_>>() {
            let synced = credentials::act(self.user.as_ref(), || File::open(parent)?.sync_all());
            if let Err(error) = synced {
                tracing::warn!(%error, directory = %parent.display(), "cannot sync a directory");
            }
        }
        self.forget();
    }

    /// Undoes the placement, removes the staged files and created directories, and clears the log.
    pub(crate) fn discard_files(&mut self) {
        self.report_as_user(|log, failures| {
            log.roll_back(failures);
            log.entries.iter().for_each(Entry::remove);
            log.directories
                .iter()
                .rev()
                .for_each(|path| remove_directory(path));
        });
        self.forget();
    }

    /// Runs `work` as the log's user, and keeps its messages for [`take_failures`].
    fn report_as_user(&mut self, work: impl FnOnce(&Self, &mut Vec<String>)) {
        let mut failures = Vec::new();
        let done = credentials::within(self.file_user().as_ref(), || {
            work(self, &mut failures);
            Ok(())
        });
        if let Err(error) = done {
            failures.push(format!(
                "cannot become the user, whose staged files stay as they are: {error}"
            ));
        }
        for failure in &failures {
            tracing::error!("{failure}");
        }
        self.failures.append(&mut failures);
    }

    /// Fails if a file that is to be replaced has changed since staging began.
    pub(crate) fn verify(&self) -> Result<(), VesselError> {
        let verified = credentials::within(self.file_user().as_ref(), || Ok(self.verify_entries()));
        verified.map_err(VesselError::agent("become the user"))?
    }

    fn verify_entries(&self) -> Result<(), VesselError> {
        for one in &self.entries {
            let what = || String::from_utf8_lossy(&one.path).into_owned();
            let now = Stamp::of_path(&one.path)
                .map_err(VesselError::agent(format!("stat {}", what())))?;
            if now != one.before {
                return Err(VesselError::FileDiffers {
                    path: what(),
                    difference: "it was modified while it was being copied".to_owned(),
                });
            }
        }
        Ok(())
    }
}

/// Runs a step that cannot fail.
pub fn as_user(user: Option<&FileCredentials>, work: impl FnOnce()) {
    let done = credentials::within(user, || {
        work();
        Ok(())
    });
    if let Err(error) = done {
        tracing::error!(%error, "cannot become the user, whose staged files stay as they are");
    }
}

/// Returns what has failed while `log` was settled or discarded, which was too late to fail the migration.
pub fn take_failures(log: &mut UndoLog) -> Vec<String> {
    std::mem::take(&mut log.failures)
}
