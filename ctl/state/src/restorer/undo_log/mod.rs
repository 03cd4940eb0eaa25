// SPDX-License-Identifier: GPL-2.0
//! Write-ahead undo log of a migration's changes to the host. After an agent crash, the next agent completes or undoes
//! them.
//!
//! A staged file has a temporary name next to its final one, and is renamed only on commit. Unix socket files are
//! treated alike. Files that already have their final name, such as FIFOs, are only removed on abort.

pub(crate) mod files;
pub mod network;
#[cfg(test)]
mod tests;

use crate::filesync::image::StaleCopy;
use crate::filesync::trees::restore::DirectoryChanges;
use crate::host::addresses;
use crate::host::addresses::InterfaceAddress;
use crate::image::paths::path_of;
use crate::resources::cgroup;
use crate::resources::inet::conntrack::NatMapping;
use crate::resources::netns::devices;
use crate::restorer::error::VesselError;
use crate::restorer::undo_log::files::place;
use crate::restorer::undo_log::files::remove;
use crate::restorer::undo_log::files::remove_directory;
use crate::restorer::undo_log::files::Entry;
use crate::restorer::undo_log::files::Stamp;
use crate::restorer::undo_log::network::remove_addresses;
use crate::restorer::undo_log::network::HostVeth;
use crate::runtime::podman::container;
use crate::runtime::systemd;
use nix::sched::CloneFlags;
use pmig_proto::MigrationId;
use pmig_proto::Schema;
use pmig_sys::credentials;
use pmig_sys::credentials::CredentialsGuard;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::kernel::Kernel;
use pmig_sys::setns;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::path::PathBuf;

const SCHEMA: Schema = Schema(1);

/// The undo log of one migration: staged files, created directories, moving addresses, and service or container state.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UndoLog {
    #[serde(skip)]
    file: Option<PathBuf>,
    pub(crate) entries: Vec<Entry>,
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
    received: Vec<InterfaceAddress>,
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
    /// The service that leaves this host, and the host PID of its main process.
    #[serde(default)]
    pub departs: Option<(String, u32)>,
    /// The systemd scope that was created for the processes, and its limits.
    #[serde(default)]
    pub scope: Option<(String, Vec<(String, String)>)>,
    /// The podman container of the arriving processes, and the host PID of its init.
    #[serde(default)]
    pub container: Option<(String, u32)>,
    /// The container's restart policy.
    #[serde(default)]
    pub restart: String,
    /// The container that leaves this host, and the PID of its conmon.
    #[serde(default)]
    pub left_container: Option<(String, u32)>,
    /// Who renames and removes the files, unless root does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<FileCredentials>,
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
        match fs::read(&path) {
            // The host crashed before the unsynced log reached the disk; nothing that it named survives a reboot.
            Ok(bytes) if bytes.is_empty() => Ok(fresh),
            Ok(bytes) => Ok(Self {
                file: fresh.file,
                ..SCHEMA.parse(&bytes).map_err(|error| error.in_file(&path))?
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(fresh),
            Err(error) => Err(error),
        }
    }

    /// Lists the migrations that have a log in `directory`.
    pub fn all(directory: &Path) -> io::Result<Vec<MigrationId>> {
        let entries = match fs::read_dir(directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let name = |entry: fs::DirEntry| entry.file_name().into_string().ok();
        let entries: Vec<fs::DirEntry> = entries.collect::<Result<_, _>>()?;
        let names = entries.into_iter().filter_map(name);
        Ok(names.filter_map(|name| name.parse().ok()).collect())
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
        let directory = path.parent().unwrap_or(Path::new("/"));
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        let new = path.with_extension("new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec(&SCHEMA.tag(self))?)?;
        if !self.outlives_host() {
            return fs::rename(&new, path);
        }
        file.sync_all()?;
        fs::rename(&new, path)?;
        File::open(directory)?.sync_all()
    }

    /// Returns whether the log names state that survives a reboot: files, or what other programs persist. Only then is
    /// it synced, since the processes wait for that.
    fn outlives_host(&self) -> bool {
        let has_files = !self.entries.is_empty() || !self.directories.is_empty();
        let has_left = !self.leaving.is_empty() || !self.unplugged.is_empty();
        let has_container = self.container.is_some() || self.left_container.is_some();
        let has_service = self.service.is_some() || self.departs.is_some();
        has_files || has_left || has_container || has_service
    }

    /// For steps that cannot fail, and are then left to root.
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

    /// Returns the ID of the arriving or leaving container.
    pub fn container_id(&self) -> Option<String> {
        let own = self.container.as_ref().or(self.left_container.as_ref());
        own.map(|(id, _)| id.clone())
    }

    /// Records a container that must be removed because its processes end on this host.
    pub fn doom(&mut self, id: String) {
        self.container = Some((id, 0));
        if let Err(error) = self.write() {
            tracing::warn!(%error, "a container may be left behind if the agent exits now");
        }
    }

    /// Clears the log and deletes its file.
    fn forget(&mut self) {
        if let Some((id, monitor)) = self.left_container.take() {
            // Resume conmon, which lives as long as the container: the agent that stopped it may be dead.
            container::resume_monitor(&id, monitor);
        }
        self.entries.clear();
        self.directories.clear();
        self.transient.clear();
        self.removed.clear();
        self.directory_changes = DirectoryChanges::default();
        self.remnants.clear();
        self.arriving.clear();
        self.received.clear();
        self.translations.clear();
        self.leaving.clear();
        self.plugs.clear();
        self.unplugged.clear();
        self.service = None;
        self.scope = None;
        self.departs = None;
        self.container = None;
        if let Some(file) = &self.file {
            let _ = fs::remove_file(file);
        }
    }

    /// Fails if a file that is to be replaced has changed since staging began.
    pub(crate) fn verify(&self) -> Result<(), VesselError> {
        let _user = self.assume_user();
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

    /// Renames the staged files into place and removes stale copies. The migration has committed, so this cannot fail:
    /// a file that cannot be renamed keeps its temporary name, and a conflicting file is renamed aside.
    pub fn place(&self) {
        let _user = self.assume_user();
        for (path, stamp) in &self.removed {
            // Keep it if it was modified meanwhile.
            if Stamp::of_path(path).is_ok_and(|now| now.as_ref() == Some(stamp)) {
                remove(path);
            }
        }
        for one in &self.entries {
            let result = credentials::act(self.user.as_ref(), || place(one));
            if let Err(error) = result {
                let (copy, path) = (path_of(&one.temporary), path_of(&one.path));
                tracing::error!(%error, copy = %copy.display(), path = %path.display(),
                    "cannot rename a staged file; it keeps its temporary name");
            }
        }
        self.directory_changes.apply();
        self.transient
            .iter()
            .rev()
            .for_each(|path| remove_directory(path));
    }

    /// Assigns the arriving addresses and creates their conntrack NAT entries. Neighbours learn of them only from
    /// [`UndoLog::announce`].
    pub fn receive_addresses(&mut self) -> Result<(), VesselError> {
        for one in self.arriving.clone() {
            let failed = || VesselError::agent(format!("take over the address {}", one.address));
            let here = setns::outside(addresses::all).map_err(failed())?;
            if self.received.contains(&one) {
                // An earlier agent has already logged this address.
            } else if here.iter().any(|own| own.address == one.address) {
                let text = "it was assigned to this host in the meantime";
                return Err(failed()(io::Error::other(text)));
            } else {
                self.received.push(one);
                self.write()?;
            }
            setns::outside(|| addresses::add(&one)).map_err(failed())?;
        }
        let all = &self.translations;
        let made = || setns::outside(|| all.iter().try_for_each(NatMapping::make));
        match all.is_empty() {
            true => Ok(()),
            false => made().map_err(VesselError::agent("create conntrack NAT entries")),
        }
    }

    /// Announces the arriving addresses to the neighbours. Addresses that stay after an abort are announced by the
    /// module, once packets flow again and no earlier.
    pub fn announce(&self, kernel: &mut dyn Kernel) {
        for one in &self.plugs {
            if let Err(error) = kernel.announce(one.master.unwrap_or(one.index)) {
                tracing::warn!(%error, "cannot announce a network namespace to its neighbours");
            }
        }
        let interfaces = self.arriving.iter().map(|one| one.interface);
        for interface in interfaces.collect::<BTreeSet<_>>() {
            let told = setns::outside(|| Ok(kernel.announce(interface)));
            if let Err(error) = told.and_then(|told| told.map_err(io::Error::other)) {
                tracing::warn!(%error, interface, "cannot announce a new address to the neighbours");
            }
        }
    }

    /// Connects the tree's network namespace, which the calling thread must be in, to the host.
    pub fn plug_in(&self) -> Result<(), VesselError> {
        for one in &self.plugs {
            if let Some(mode) = one.macvlan {
                let failed = VesselError::agent("set the mode of a macvlan");
                devices::activate_macvlan(one.index, mode).map_err(failed)?;
                continue;
            }
            let [end, bridge] = [&one.end, &one.bridge].map(|own| String::from_utf8_lossy(own));
            let failed = VesselError::agent(format!("attach {end} to {bridge}"));
            setns::outside(|| devices::plug(&one.end, &one.bridge)).map_err(failed)?;
        }
        Ok(())
    }

    /// Removes the addresses and host ends that have moved away. The process `pid` is still in the tree's network
    /// namespace.
    pub fn release_addresses(&self, pid: u32) {
        remove_addresses(&self.leaving);
        for one in &self.unplugged {
            let removed = match one.macvlan {
                None => devices::remove(&one.end),
                Some(_) => {
                    setns::file(&pid.to_string(), CloneFlags::CLONE_NEWNET).and_then(|own| {
                        setns::within(own.as_fd(), || devices::remove_by_index(one.index))
                    })
                }
            };
            if let Err(error) = removed {
                let end = String::from_utf8_lossy(&one.end);
                tracing::error!(%error, %end, "cannot disconnect a network namespace that has migrated");
            }
        }
    }

    /// Hands the processes to systemd and podman, syncs the renames, and clears the log.
    pub fn settle(&mut self) {
        if let Some((name, main)) = &self.service {
            systemd::restore::take_over(name, *main);
        }
        if let Some((name, limits)) = &self.scope {
            if let Err(error) = cgroup::prepare::set_limits(name, limits) {
                tracing::warn!(%error, scope = name, "cannot set the limits of a scope in systemd");
            }
        }
        if let Some((id, first)) = &self.container {
            // The process has the program's start time by now.
            let adopted = container::adopt(id, *first);
            if let Err(error) = adopted.and_then(|()| container::set_restart(id, &self.restart)) {
                tracing::warn!(%error, id, "podman may consider a container stopped");
            }
            if let Err(error) = container::check_health(id) {
                tracing::warn!(%error, id, "cannot start the health check of a container");
            }
        }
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

    /// Like [`UndoLog::discard`], for a caller outside the tree's mount namespace after the processes are gone.
    pub fn discard_outside(&mut self) {
        if let Some((id, _)) = &self.container {
            container::remove(id);
        }
        if self.has_other_root {
            self.entries.clear();
            self.directories.clear();
        }
        self.discard();
    }

    /// Undoes the migration: removes staged files, directories and received addresses, and stops the waiting service.
    pub fn discard(&mut self) {
        remove_addresses(&self.received);
        if !self.translations.is_empty() {
            let all = &self.translations;
            let _ = setns::outside(|| {
                all.iter().for_each(NatMapping::forget);
                Ok(())
            });
        }
        if let Some((name, _)) = &self.service {
            systemd::restore::dismiss(name);
        }
        let user = self.assume_user();
        self.entries.iter().for_each(Entry::remove);
        self.directories
            .iter()
            .rev()
            .for_each(|path| remove_directory(path));
        drop(user);
        self.forget();
    }
}
