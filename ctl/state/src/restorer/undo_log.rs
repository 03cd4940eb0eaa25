// SPDX-License-Identifier: GPL-2.0
//! Write-ahead undo log of a migration's changes to the host. After an agent crash, the next agent completes or undoes
//! them.
//!
//! A staged file has a temporary name next to its final one, and is renamed only on commit. Unix socket files are
//! treated alike. Files that already have their final name, such as FIFOs, are only removed on abort.

use crate::filesync::image::StaleCopy;
use crate::filesync::trees::restore::DirectoryChanges;
use crate::host::addresses;
use crate::host::addresses::InterfaceAddress;
use crate::image::paths::path_of;
use crate::image::tree::Tree;
use crate::resources::cgroup;
use crate::resources::files::symlinks::Parent;
use crate::resources::inet::conntrack::NatMapping;
use crate::resources::namespaces::image::NamespaceImage;
use crate::resources::netns::devices;
use crate::resources::netns::image::device_name;
use crate::restorer::error::VesselError;
use crate::runtime::podman::container;
use crate::runtime::systemd;
use nix::errno::Errno;
use nix::fcntl::renameat2;
use nix::fcntl::RenameFlags;
use nix::fcntl::AT_FDCWD;
use nix::sched::CloneFlags;
use pmig_proto::MigrationId;
use pmig_proto::Schema;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::kernel::Kernel;
use pmig_sys::setns;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::namespace::DEVICE_MACVLAN;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::ffi::CString;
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

/// The identity and version of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    device: u64,
    inode: u64,
    size: u64,
    mtime: (i64, u32),
}

impl From<&Status> for Stamp {
    fn from(status: &Status) -> Self {
        Self {
            device: status.device,
            inode: status.inode,
            size: status.size,
            mtime: (status.mtime_seconds, status.mtime_nanoseconds),
        }
    }
}

impl Stamp {
    /// Returns whether this is the stale copy `one`. The device is ignored, since its number may change at reboot.
    pub(crate) fn is_of(&self, one: &StaleCopy) -> bool {
        (self.inode, self.size, self.mtime) == (one.inode, one.size, one.mtime)
    }

    /// Returns the stamp of the file at `path`, or `None` if there is none.
    pub(crate) fn of_path(path: &[u8]) -> io::Result<Option<Self>> {
        let path = CString::new(path)?;
        match file::status_of_path(&path, false) {
            Ok(status) => Ok(Some(Self::from(&status))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// A staged file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Its current path.
    pub(crate) temporary: Vec<u8>,
    /// Its final path.
    pub(crate) path: Vec<u8>,
    /// The file at the final path when staging began.
    pub(crate) before: Option<Stamp>,
    /// Its own stamp, if others could create a file under its current name.
    #[serde(default)]
    pub(crate) made: Option<Stamp>,
}

impl Entry {
    /// Removes the file, unless another has replaced it.
    fn remove(&self) {
        let is_it = |made: &Stamp| {
            let now = Stamp::of_path(&self.temporary).ok().flatten();
            now.is_some_and(|now| (now.device, now.inode) == (made.device, made.inode))
        };
        if self.made.as_ref().is_none_or(is_it) {
            remove(&self.temporary);
        }
    }
}

/// The host side of a veth pair or macvlan of the tree's network namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostVeth {
    /// Name of the host end.
    pub end: Vec<u8>,
    /// The bridge that it joins when the processes run.
    pub bridge: Vec<u8>,
    /// The ifindex of the device in the tree's network namespace.
    pub index: u32,
    /// The mode, if the device is a macvlan, which has no host end.
    #[serde(default)]
    pub macvlan: Option<u16>,
    /// The ifindex of the device's bridge in the tree's network namespace, which then has the addresses.
    #[serde(default)]
    pub master: Option<u32>,
}

impl HostVeth {
    /// Returns the host ends of a tree, with the names that they had at capture.
    pub fn of(tree: &Tree) -> Vec<Self> {
        let all = tree.network.iter().flat_map(NamespaceImage::plugged);
        let plug = |one: &NetworkDevice| Self {
            end: device_name(&one.peer).to_vec(),
            bridge: device_name(&one.bridge).to_vec(),
            index: one.index.get(),
            macvlan: (one.flags.get() & DEVICE_MACVLAN != 0).then(|| one.mode.get()),
            master: Some(one.master.get()).filter(|index| *index != 0),
        };
        all.map(plug).collect()
    }
}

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
        let names = entries.flatten().filter_map(name);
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
        for (path, stamp) in &self.removed {
            // Keep it if it was modified meanwhile.
            if Stamp::of_path(path).is_ok_and(|now| now.as_ref() == Some(stamp)) {
                remove(path);
            }
        }
        for one in &self.entries {
            let result = place(one);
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
            let synced = File::open(parent).and_then(|directory| directory.sync_all());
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
        self.entries.iter().for_each(Entry::remove);
        self.directories
            .iter()
            .rev()
            .for_each(|path| remove_directory(path));
        self.forget();
    }
}

/// Removes addresses from this host, without losing others.
fn remove_addresses(all: &[InterfaceAddress]) {
    if all.is_empty() {
        return;
    }
    let done = setns::outside(|| {
        remove_addresses_here(all);
        Ok(())
    });
    if let Err(error) = done {
        tracing::error!(%error, "cannot remove migrated addresses");
    }
}

fn remove_addresses_here(all: &[InterfaceAddress]) {
    let before = addresses::all().unwrap_or_default();
    let is_in = |list: &[InterfaceAddress], one: &InterfaceAddress| {
        let mut list = list.iter();
        list.any(|own| (own.address, own.interface) == (one.address, one.interface))
    };
    for one in all.iter().filter(|one| is_in(&before, one)) {
        if let Err(error) = addresses::remove(one) {
            tracing::error!(%error, address = %one.address, "cannot remove a migrated address");
        }
    }
    // Removing a primary address also removes its secondaries, unless `promote_secondaries` is set
    // (net/ipv4/devinet.c).
    let Ok(now) = addresses::all() else { return };
    for one in before
        .iter()
        .filter(|one| !is_in(&now, one) && !is_in(all, one))
    {
        if let Err(error) = addresses::add(one) {
            tracing::error!(%error, address = %one.address, "cannot restore a secondary address");
        }
    }
}

/// Removes a staged file or a stale copy.
pub(crate) fn remove(path: &[u8]) {
    match Parent::of(path).and_then(|parent| fs::remove_file(parent.reach(path))) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, path = %path_of(path).display(), "a file could not be removed");
        }
        _ => {}
    }
}

/// Removes a created directory, unless another process has put files into it.
pub(crate) fn remove_directory(path: &[u8]) {
    let _ = Parent::of(path).and_then(|parent| fs::remove_dir(parent.reach(path)));
}

fn place(one: &Entry) -> io::Result<()> {
    // Already in place, perhaps renamed by the previous agent.
    if one.temporary == one.path || Stamp::of_path(&one.temporary)?.is_none() {
        return Ok(());
    }
    let (home, goal) = (Parent::of(&one.temporary)?, Parent::of(&one.path)?);
    let (from, to) = (home.reach(&one.temporary), goal.reach(&one.path));
    if one.before.is_some() && Stamp::of_path(&one.path)? == one.before {
        return fs::rename(from, to);
    }
    let how = RenameFlags::RENAME_NOREPLACE;
    match renameat2(AT_FDCWD, &from, AT_FDCWD, &to, how) {
        Ok(()) => Ok(()),
        // The file system does not support `RENAME_NOREPLACE`.
        Err(Errno::EINVAL) if !to.exists() => fs::rename(from, to),
        Err(Errno::EEXIST | Errno::EINVAL) => {
            let mut aside = one.temporary.clone();
            aside.extend(b".other");
            tracing::error!(path = %path_of(&one.path).display(), now = %path_of(&aside).display(),
                "a file was created or modified while it was being copied here; it was renamed");
            fs::rename(&to, home.reach(&aside))?;
            fs::rename(from, to)
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal::Signal;
    use nix::sys::wait::waitpid;
    use nix::sys::wait::WaitPidFlag;
    use nix::sys::wait::WaitStatus;
    use nix::unistd::Pid;
    use std::io::Read;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::process::CommandExt;
    use std::process::Command;
    use std::process::Stdio;

    fn bytes(path: &Path) -> Vec<u8> {
        path.as_os_str().as_bytes().to_vec()
    }

    /// If the agent dies before its decision, conmon must resume unaware and the container must keep running.
    #[test]
    fn conmon_resumes_after_an_abort() {
        let mut monitor = Command::new("sh");
        let monitor = monitor
            .arg0("conmon")
            .args(["-c", "echo; read line", "", "id"]);
        let monitor = monitor.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut monitor = monitor.spawn().expect("started");
        // Its command line is readable once it runs.
        let output = monitor.stdout.as_mut().expect("an output");
        output.read_exact(&mut [0]).expect("a line");
        let pid = Pid::from_raw(monitor.id() as i32);
        container::hold("id", monitor.id());
        let stopped = WaitStatus::Stopped(pid, Signal::SIGSTOP);
        let next = |what| waitpid(pid, Some(what)).expect("a change");
        assert_eq!(next(WaitPidFlag::WUNTRACED), stopped);
        let mut undo_log = UndoLog {
            left_container: Some(("id".into(), monitor.id())),
            ..UndoLog::default()
        };
        undo_log.discard_outside();
        let goes_on = next(WaitPidFlag::WCONTINUED);
        assert_eq!(goes_on, WaitStatus::Continued(pid));
        monitor.kill().expect("killed");
        monitor.wait().expect("ended");
    }

    struct Fixture {
        directory: tempfile::TempDir,
        undo_log: UndoLog,
    }

    /// Stages a new file in a created directory, and a replacement for an existing file.
    fn scene() -> Fixture {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path();
        let mut undo_log = UndoLog::new(&root.join("state"), MigrationId::from_bytes([7; 16]));
        fs::create_dir(root.join("made")).expect("made");
        fs::write(root.join("old"), "old").expect("written");
        for (name, path) in [("1", "made/fresh"), ("2", "old")] {
            fs::write(root.join(name), format!("copy {name}")).expect("written");
            let path = bytes(&root.join(path));
            undo_log.entries.push(Entry {
                temporary: bytes(&root.join(name)),
                before: Stamp::of_path(&path).expect("a status"),
                path,
                made: None,
            });
        }
        undo_log.directories.push(bytes(&root.join("made")));
        undo_log.write().expect("written");
        Fixture {
            directory,
            undo_log,
        }
    }

    fn text(scene: &Fixture, name: &str) -> Option<String> {
        fs::read_to_string(scene.directory.path().join(name)).ok()
    }

    #[test]
    fn placing_copies_is_idempotent() {
        let mut scene = scene();
        scene.undo_log.verify().expect("nobody was here");
        scene.undo_log.place();
        scene.undo_log.place();
        assert_eq!(text(&scene, "made/fresh").as_deref(), Some("copy 1"));
        assert_eq!(text(&scene, "old").as_deref(), Some("copy 2"));
        scene.undo_log.settle();
        let state = scene.directory.path().join("state");
        assert!(UndoLog::all(&state).expect("listed").is_empty());
    }

    #[test]
    fn discard_leaves_no_trace() {
        let scene = scene();
        let state = scene.directory.path().join("state");
        let all = UndoLog::all(&state).expect("listed");
        assert_eq!(all, [MigrationId::from_bytes([7; 16])]);
        // As the next agent would.
        UndoLog::load(&state, all[0]).expect("read").discard();
        assert_eq!(text(&scene, "old").as_deref(), Some("old"));
        for gone in ["1", "2", "made"] {
            assert!(!scene.directory.path().join(gone).exists(), "{gone}");
        }
        assert!(UndoLog::all(&state).expect("listed").is_empty());
    }

    #[test]
    fn discard_keeps_a_replaced_file() {
        let mut scene = scene();
        let name = bytes(&scene.directory.path().join("1"));
        let made = Stamp::of_path(&name).expect("a status");
        scene.undo_log.entries[0].made = made;
        fs::write(scene.directory.path().join("new"), "theirs").expect("written");
        fs::rename(scene.directory.path().join("new"), path_of(&name)).expect("renamed");
        scene.undo_log.discard();
        assert_eq!(text(&scene, "1").as_deref(), Some("theirs"));
        assert_eq!(text(&scene, "2"), None);
    }

    #[test]
    fn conflicting_files_are_renamed_aside() {
        let scene = scene();
        let root = scene.directory.path();
        fs::write(root.join("made/fresh"), "theirs").expect("written");
        fs::write(root.join("old"), "theirs too").expect("written");
        assert!(scene.undo_log.verify().is_err());
        scene.undo_log.place();
        assert_eq!(text(&scene, "made/fresh").as_deref(), Some("copy 1"));
        assert_eq!(text(&scene, "1.other").as_deref(), Some("theirs"));
        assert_eq!(text(&scene, "2.other").as_deref(), Some("theirs too"));
    }
}
