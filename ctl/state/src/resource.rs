// SPDX-License-Identifier: GPL-2.0
//! The interface between the drivers and one kind of kernel state.
//!
//! Each driver calls one method on all resources, in the order of [`crate::registry`]. Where a single pass cannot satisfy
//! all dependencies, it makes one pass for each named stage.

use crate::authz::demands::Quotas;
use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::filesync::plan::Plan;
use crate::image::capture_mode::CaptureMode;
use crate::image::error::ImageError;
use crate::image::file::OpenFile;
use crate::image::tree::Tree;
use crate::image::tree::Uses;
use crate::resources::cgroup::restore::Groups;
use crate::resources::fsnotify::capture::Search;
use crate::resources::membership::cgroup_v1::CgroupsV1;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FdStore;
use crate::restorer::fdstore::FileRestorer;
use crate::restorer::report::Report;
use crate::restorer::security_state::SecurityState;
use crate::restorer::undo_log::UndoLog;
use crate::restorer::vessel::Vessel;
use crate::runtime::podman::container::Container;
use pmig_proto::CopyMode;
use pmig_sys::procfs::system;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::fmt::Debug;
use std::os::fd::OwnedFd;

/// One kind of kernel state that moves with a process tree.
pub(crate) trait Resource: Sync {
    /// Returns the kinds of record that it decodes. Each kind has one owner.
    fn kinds(&self) -> &'static [Kind] {
        &[]
    }

    /// Decodes a record of one of its kinds. References to other records are checked later.
    fn decode(
        &self,
        _tree: &mut Tree,
        _counts: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        Err(ImageError::Unconsumed(record.kind))
    }

    /// Sorts its lists after the last record, so that they can be searched.
    fn sort(&self, _tree: &mut Tree) {}

    /// Appends its records.
    fn encode(&self, _tree: &Tree, _out: &mut Buffer) {}

    /// Validates what was decoded. The peer is not trusted.
    fn validate(&self, _tree: &Tree) -> Result<(), ImageError> {
        Ok(())
    }

    /// Checks that a capture of frozen processes has all that the restore needs.
    fn require_complete(&self, _tree: &Tree) -> Result<(), ImageError> {
        Ok(())
    }

    /// Names the state that `user` could not have created on any host. The agent restores as root whatever the image
    /// describes, so there is no default.
    fn authorize(&self, user: &User, tree: &Tree, found: &mut Violations);

    /// Adds the sizes that a sysctl or `RLIMIT_MEMLOCK` limits for an unprivileged user.
    fn quotas(&self, _tree: &Tree, _quotas: &mut Quotas) {}

    /// Captures the state that the module leaves to the agent. The processes must not be able to observe it.
    fn capture(
        &self,
        _stage: CaptureStage,
        _tree: &mut Tree,
        _capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        Ok(())
    }

    /// Reports the obstacles on the destination, before anything is created.
    fn check(&self, _stage: CheckStage, _tree: &Tree, _check: &mut Check<'_>) {}

    /// Returns the kinds of open file that it creates. A file of a kind without an owner is refused.
    fn file_kinds(&self) -> &'static [FileKind] {
        &[]
    }

    /// Creates one open file of its kinds, before the first [`OpenStage`].
    fn open_file(&self, _restorer: &FileRestorer<'_>, _of: &OpenFile) -> Result<(), VesselError> {
        Ok(())
    }

    /// Creates its objects and open files in the restore helper, before the processes are forked.
    fn open(&self, _stage: OpenStage, _restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        Ok(())
    }

    /// Restores the state that needs the processes.
    fn restore(
        &self,
        _stage: RestoreStage,
        _tree: &Tree,
        _restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        Ok(())
    }

    /// Restores its state in the process at `index`, which has its pages, has closed its last temporary file descriptor
    /// and is still privileged.
    fn restore_process(
        &self,
        _vessel: &Vessel,
        _tree: &Tree,
        _index: usize,
    ) -> Result<(), VesselError> {
        Ok(())
    }

    /// Appends the records from which the module restores its state in one frozen vessel.
    fn module_records(
        &self,
        _stage: RecordStage,
        _tree: &Tree,
        _process: &ModuleRecords<'_>,
        _out: &mut Buffer,
    ) {
    }

    /// Enters into the undo log what must be undone together with the frozen processes.
    fn hand_over(
        &self,
        _stage: HandOverStage,
        _tree: &Tree,
        _store: &mut FdStore,
        _undo_log: &mut UndoLog,
    ) -> Result<(), VesselError> {
        Ok(())
    }

    /// Captures again what [`Resource::leftovers`] needs, for processes that an earlier agent froze.
    fn recapture(&self, _tree: &mut Tree) -> Result<(), CaptureError> {
        Ok(())
    }

    /// Returns the objects that outlive the processes on this host.
    fn leftovers(&self, _tree: &Tree) -> Option<Box<dyn Leftover>> {
        None
    }

    /// Removes what an earlier agent left behind when it died during a restore.
    fn recover(&self) {}

    /// Returns the name of the implementing type.
    #[cfg(test)]
    fn name(&self) -> &'static str {
        std::any::type_name::<Self>()
    }
}

/// The passes of a capture, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CaptureStage {
    /// Mounts, and paths that depend on them. The calling thread has not yet entered the tree's mount namespace.
    /// It ignores [`Capture::mode`] and must not fail: what cannot be captured is left for admission to refuse.
    Mounts,
    /// Completes the list of files, and their names.
    FileList,
    /// Metadata of the listed files, and the file manifest.
    FileMetadata,
    /// The state behind open files.
    OpenFiles,
    /// cgroups and namespaces, and the state that depends on them or belongs to no open file.
    Environment,
}

/// The parameters and caches of a capture.
pub(crate) struct Capture<'a> {
    pub(crate) mode: CaptureMode,
    /// Which files are offered for copying.
    pub(crate) copies: Option<CopyMode>,
    /// In [`CaptureStage::Mounts`], the Podman container that the tree runs as.
    pub(crate) container: Option<&'a Container>,
    /// Resolves inodes to paths.
    pub(crate) search: Search,
    /// The paths of the files that migrate with the processes whether or not they are open.
    pub(crate) followed: BTreeSet<Vec<u8>>,
}

/// The passes of the admission checks, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckStage {
    /// Limits, features and IDs of this host. The file manifest is judged here.
    Host,
    /// Paths, which may be ones that the restore creates: [`Check::plan`] is complete.
    Paths,
}

/// The parameters and results of the admission checks.
pub(crate) struct Check<'a> {
    pub(crate) mode: CaptureMode,
    /// Resident memory of the processes on the source in bytes, or 0 if unknown.
    pub(crate) resident: u64,
    /// An earlier survey that had no obstacles.
    pub(crate) survey: Option<&'a Tree>,
    /// The files and directories that the restore will create.
    pub(crate) plan: Plan,
    pub(crate) report: Report,
}

impl Check<'_> {
    /// Returns whether a count needs a check: there is no survey, or it has grown since.
    pub(crate) fn has_grown(&self, tree: &Tree, count: fn(&Tree) -> u64) -> bool {
        self.survey.is_none_or(|known| count(tree) > count(known))
    }

    /// Reads the limit on `count` from the sysctl `name`, unless the survey has passed it.
    pub(crate) fn limit(&self, tree: &Tree, name: &str, count: fn(&Tree) -> u64) -> Option<u64> {
        self.has_grown(tree, count).then(|| system::sysctl(name))?
    }
}

/// The passes that fill the fdstore, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenStage {
    /// Files that exist here, and shared memory, IPC objects and BPF maps.
    Objects,
    /// Files that are created from a `Contents` record: ghost files, staged files and FIFOs.
    Contents,
    /// pidfds of reaped tasks, pipes, ptys, network devices and sockets.
    Channels,
}

/// The passes of a restore after all processes exist, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoreStage {
    /// The temporary helpers have exited, so the sessions and process groups are final.
    Sessions,
    /// Opens the files that refer to processes. Future zombies are still alive.
    LateFiles,
    /// Fills queues and sets values that name processes. The zombies have exited.
    Queues,
    /// The file descriptors are installed. The last pass in which the restore helper is alive.
    Installed,
    /// All pages have arrived. The last pass before the processes drop their privileges.
    Privileged,
    /// The processes are complete. The agent applies what would have limited their restore.
    Limits,
    /// Creates the Landlock domains and audit sessions that the module assigns.
    Security,
    /// Last, so that the restore itself causes no inotify or fanotify events.
    Watches,
}

/// What resources keep from one [`RestoreStage`] to a later one, or for the module.
#[derive(Debug, Default)]
pub(crate) struct ResourceState {
    /// Open files that the module has to label, by ID.
    pub(crate) labelled: HashMap<u32, OwnedFd>,
    /// Landlock domains and audit sessions that the module has to assign.
    pub(crate) subjects: SecurityState,
    pub(crate) cgroups_v1: CgroupsV1,
    /// The tree's cgroups below that of the restore helper.
    pub(crate) groups: Option<Groups>,
}

/// A restore in progress.
pub(crate) struct Restore<'a> {
    /// It exits after [`RestoreStage::Installed`].
    pub(crate) helper: &'a Vessel,
    /// The processes, then the future zombies, by index in the tree.
    pub(crate) vessels: &'a HashMap<usize, Vessel>,
    pub(crate) store: &'a mut FdStore,
    pub(crate) state: &'a mut ResourceState,
    /// Notes for the user on what will differ from the source.
    pub(crate) notes: &'a mut Vec<String>,
}

impl<'a> Restore<'a> {
    /// Returns the vessel of the process at `index`.
    pub(crate) fn vessel(&self, index: usize) -> Result<&'a Vessel, VesselError> {
        let vessel = self.vessels.get(&index);
        vessel.ok_or(VesselError::Incomplete(Kind::Process))
    }

    /// Returns the host PID of the process at `index`.
    pub(crate) fn pid(&self, index: usize) -> Option<u32> {
        self.vessels.get(&index).map(Vessel::pid)
    }
}

/// The groups of records that the module restores after the threads of a process, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordStage {
    /// Security labels, before any object takes the credentials of a thread.
    Labels,
    /// Peer credentials of sockets.
    Peers,
    /// Other open files and IPC objects.
    Objects,
}

/// The process for which records are encoded.
pub(crate) struct ModuleRecords<'a> {
    /// Its index in the tree.
    pub(crate) index: usize,
    pub(crate) uses: &'a Uses<'a>,
    /// Maps a file ID to the agent's fd.
    pub(crate) descriptor: &'a dyn Fn(u32) -> Option<u32>,
}

/// The passes that fill the undo log, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandOverStage {
    /// Directory entries. The cleanup lists are given up after this pass.
    Files,
    /// IP addresses and NAT entries.
    Addresses,
    /// Host ends of network devices.
    Devices,
}

/// Objects that migrated processes leave on a host.
pub(crate) trait Leftover: Debug + Send + Sync {
    /// Removes them. The processes are dead.
    fn remove(&mut self);
}
