// SPDX-License-Identifier: GPL-2.0
//! The interface between the drivers and one kind of kernel state.
//!
//! Each driver calls one method on all resources, in the order of [`crate::registry`]. Where a single pass cannot satisfy
//! all dependencies, it makes one pass for each named stage.

use crate::engine::demands::Demands;
use crate::engine::fdstore::FdStore;
use crate::engine::fdstore::FileRestorer;
use crate::engine::needs::Needs;
use crate::engine::states::States;
use crate::engine::task::Task;
use crate::error::CaptureError;
use crate::files::plan::Plan;
use crate::image::capture_mode::CaptureMode;
use crate::image::error::ImageError;
use crate::image::process::Image;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::image::tree::Uses;
use crate::undo_log::UndoLog;
use crate::user::User;
use crate::vessels::restore_plan::RestorePlan;
use crate::vessels::spawn_options::SpawnOptions;
use crate::vessels::vessel::Vessel;
use pmig_host::error::VesselError;
use pmig_host::found::Found;
use pmig_host::report::Report;
use pmig_proto::CopyMode;
use pmig_runtime::podman::container::Container;
use pmig_sys::procfs::system;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::collections::HashMap;
use std::fmt::Debug;
use std::path::Path;

/// One kind of kernel state that moves with a process tree.
pub(crate) trait Resource: Sync {
    /// Returns the functions that read and write its records.
    fn codec(&self) -> Codec {
        Codec::NONE
    }

    /// Names the state that `user` could not have created on any host, and adds the sizes that have a quota. The agent
    /// restores as root whatever the image describes, so there is no default.
    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands);

    /// Captures the state that the module leaves to the agent. The processes must not be able to observe it.
    fn capture(
        &self,
        _stage: CaptureStage,
        _tree: &mut Tree,
        _capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        Ok(())
    }

    /// Reports the obstacles on the source that the module's records do not show by themselves.
    fn obstacles(&self, _stage: AdmissionStage<'_>, _found: &mut Vec<Found>) {}

    /// Adds what it needs of the restore helper.
    fn needs(&self, _tree: &Tree, _needs: &mut Needs) {}

    /// Reports the obstacles on the destination, before anything is created.
    fn check(&self, _stage: CheckStage, _tree: &Tree, _check: &mut Check<'_>) {}

    /// Returns the kinds of open file that it creates. A file of a kind without an owner is refused.
    fn file_kinds(&self) -> &'static [FileKind] {
        &[]
    }

    /// Creates its objects and open files in the restore helper, before the processes are forked.
    fn open(&self, _stage: OpenStage, _restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        Ok(())
    }

    /// Restores the state that needs the processes.
    fn restore(
        &self,
        _stage: RestoreStage<'_>,
        _tree: &Tree,
        _restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        Ok(())
    }

    /// Restores its state in the process at `index`. Several processes may be restored in parallel.
    fn restore_process(
        &self,
        _stage: ProcessStage<'_>,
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

    /// Returns the objects that outlive the processes on this host.
    fn leftovers(&self, _tree: &Tree) -> Option<Box<dyn Leftover>> {
        None
    }

    /// Records, completes or undoes its changes to the host.
    fn undo(&self, _stage: &mut UndoStage<'_>) -> Result<(), VesselError> {
        Ok(())
    }

    /// Returns the name of the implementing type.
    #[cfg(test)]
    fn name(&self) -> &'static str {
        std::any::type_name::<Self>()
    }
}

/// How the records of a resource become a part of the tree, and back.
#[derive(Clone, Copy)]
pub(crate) struct Codec {
    /// The kinds of record that it decodes. Each kind has one owner.
    pub(crate) kinds: &'static [Kind],
    /// Decodes a record of one of its kinds. References to other records are checked later.
    pub(crate) decode: fn(&mut Tree, &mut ByteCounts, &Record<'_>) -> Result<(), ImageError>,
    /// Sorts its lists after the last record, so that they can be searched.
    pub(crate) sort: fn(&mut Tree),
    /// Appends its records.
    pub(crate) encode: fn(&Tree, &mut Buffer),
    /// Validates what was decoded. The peer is not trusted.
    pub(crate) validate: fn(&Tree) -> Result<(), ImageError>,
    /// Checks that a capture of frozen processes has all that the restore needs.
    pub(crate) require_complete: fn(&Tree) -> Result<(), ImageError>,
}

impl Codec {
    pub(crate) const NONE: Self = Self {
        kinds: &[],
        decode: |_, _, record| Err(ImageError::Unconsumed(record.kind)),
        sort: |_| (),
        encode: |_, _| (),
        validate: |_| Ok(()),
        require_complete: |_| Ok(()),
    };
}

/// The passes of a capture, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CaptureStage {
    /// Mounts, and paths that depend on them. The calling thread has not yet entered the tree's mount namespace.
    /// It ignores [`Capture::mode`] and must not fail: what cannot be captured is left for admission to refuse.
    Mounts,
    /// Decides which mounts the calling thread enters. The rules of `Mounts` apply.
    View,
    /// Completes the list of files, and their names.
    FileList,
    /// Metadata of the listed files, and the file manifest.
    FileMetadata,
    /// The state behind open files.
    OpenFiles,
    /// cgroups and namespaces, and the state that depends on them or belongs to no open file.
    Environment,
    /// Instead of all others, for processes that an earlier agent froze: what [`Resource::leftovers`] needs.
    Leftovers,
}

/// The parameters and caches of a capture.
pub(crate) struct Capture<'a> {
    pub(crate) mode: CaptureMode,
    /// Which files are offered for copying.
    pub(crate) copies: Option<CopyMode>,
    /// In [`CaptureStage::Mounts`], the Podman container that the tree runs as.
    pub(crate) container: Option<&'a Container>,
    pub(crate) states: States,
}

impl Capture<'_> {
    pub(crate) fn new(mode: CaptureMode) -> Self {
        Self {
            mode,
            copies: None,
            container: None,
            states: States::default(),
        }
    }
}

/// The passes of the source's admission checks, in order.
#[derive(Clone, Copy)]
pub(crate) enum AdmissionStage<'a> {
    /// The records, which may form no valid tree, and the display names of open files.
    Records(&'a [u8], &'a dyn Fn(u32) -> String),
    /// The tree. Slow checks are made only while the processes run.
    Tree(&'a Tree, CaptureMode),
    /// Only for a tree that has a fork plan, and whose files could be inspected.
    Plan(&'a Tree, &'a RestorePlan),
}

/// The passes of the destination's admission checks, in order.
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
    pub(crate) needs: Needs,
    /// [`Needs::limit`] of that survey, or 0.
    pub(crate) surveyed_fd_limit: u64,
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
    /// Files that exist here, shared memory, IPC objects and anonymous inodes.
    Objects,
    /// Files that are created from a `Contents` record: ghost files, staged files and FIFOs.
    Contents,
    /// pidfds of reaped tasks, pipes, ptys, network devices and sockets.
    Channels,
}

/// The passes of a restore, in order.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RestoreStage<'a> {
    /// The restore helper exists, perhaps in a new PID namespace. The tree may be a survey.
    Spawned {
        options: &'a SpawnOptions,
        has_pid_namespace: bool,
    },
    /// Before vessels are forked for a survey.
    Prebuild,
    /// Gives the restore helper what all processes inherit, in the reverse order of the registry: what was captured
    /// relative to another resource precedes it. `cgroup` is the helper's, if it is meant for the tree.
    Inherited { cgroup: Option<&'a Path> },
    /// `vessel` is new and has no threads yet. `creator` is the process that has forked it, unless a helper has.
    Forked {
        vessel: &'a Vessel,
        image: &'a Image,
        creator: Option<&'a Image>,
        by_temporary_helper: bool,
    },
    /// The process at this index has called `setsid`.
    SessionLeader(usize),
    /// The process at this index is about to get its mappings.
    Unmapped(usize),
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
    /// The processes are complete. The agent applies what would have limited their restore, and creates what the module
    /// assigns to them.
    Limits,
    /// Last, so that the restore itself causes no inotify or fanotify events.
    Watches,
}

/// The passes over one process, in order.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ProcessStage<'a> {
    /// For each fd table, named by [`FdTableView::tid`](crate::image::fdtable::FdTableView::tid): the vessel has the
    /// fdstore, and none of its own fds yet.
    FdTable {
        tid: u32,
        helper: &'a Vessel,
        store: &'a FdStore,
    },
    /// It has its pages, has closed its last temporary file descriptor and is still privileged.
    Complete,
}

/// A restore in progress.
pub(crate) struct Restore<'a> {
    /// It exits after [`RestoreStage::Installed`].
    pub(crate) helper: &'a Vessel,
    /// The processes, then the future zombies, by index in the tree.
    pub(crate) vessels: &'a HashMap<usize, Vessel>,
    pub(crate) store: &'a mut FdStore,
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

/// The groups of records that the module restores in a process, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordStage {
    /// Before all other records, since io_uring instances and procfs files take the credentials of the tasks.
    Credentials,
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
    /// Its threads and its zombie children.
    pub(crate) tasks: &'a [Task],
    pub(crate) states: &'a States,
    /// Maps a file ID to the agent's fd.
    pub(crate) descriptor: &'a dyn Fn(u32) -> Option<u32>,
}

/// The passes over an undo log.
pub(crate) enum UndoStage<'a> {
    /// Enters what must be undone together with the frozen processes.
    HandOver(&'a Tree, &'a States, &'a mut UndoLog),
    /// The processes run here.
    Settle(&'a UndoLog),
    /// They never will.
    Discard(&'a UndoLog),
    /// An earlier agent has died during a restore, before it had a log.
    Recover,
}

/// Objects that migrated processes leave on a host.
pub(crate) trait Leftover: Debug + Send + Sync {
    /// Removes them. The processes are dead.
    fn remove(&mut self);
}
