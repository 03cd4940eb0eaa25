// SPDX-License-Identifier: GPL-2.0
//! The stages of a migration at which a resource may act, and what it is given at each.

use crate::engine::fdstore::FdStore;
use crate::engine::fdstore::FileRestorer;
use crate::engine::needs::Needs;
use crate::engine::states::States;
use crate::engine::task::Task;
use pmig_files::plan::Plan;
use pmig_files::undo_log::UndoLog;
use pmig_host::error::VesselError;
use pmig_host::found::Found;
use pmig_host::report::Report;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::CaptureError;
use pmig_image::process::Image;
use pmig_image::records::Buffer;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_proto::CopyMode;
use pmig_runtime::container::image::Container;
use pmig_sys::procfs::system;
use pmig_vessels::restore_plan::RestorePlan;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_vessels::vessel::Vessel;
use pmig_wire::record::Kind;
use std::collections::HashMap;
use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::path::Path;

type Restored = Result<(), VesselError>;
pub(crate) type CaptureFn = fn(&mut Tree, &mut Capture) -> Result<(), CaptureError>;
pub(crate) type RestoreFn = fn(&Tree, &mut Restore<'_>) -> Restored;
type OpenFn = fn(&FileRestorer<'_>) -> Restored;
pub(crate) type RecordsFn = fn(&Tree, &ModuleRecords<'_>, &mut Buffer);
/// Copies the restore helper's fd of an open file.
pub(crate) type CopyFd<'a> = Box<dyn Fn(u32) -> Result<OwnedFd, VesselError> + 'a>;
/// Lazy, since each holds an fd.
pub(crate) type Sockets<'a> = Box<dyn Iterator<Item = Result<PendingSocket, VesselError>> + 'a>;
/// Returns the display name of an open file.
type FileName<'a> = &'a dyn Fn(u32) -> String;

/// The work of a resource at one stage. A `usize` is the index of a process in the tree.
pub enum Stage {
    // The source captures what the module leaves to it. The processes must not be able to observe that.
    /// Mounts, and paths that depend on them, from outside the tree's mount namespace. Admission refuses what is left out.
    CaptureMounts(fn(&mut Tree, Option<&Container>)),
    /// Decides which mounts the calling thread enters.
    CaptureView(fn(&mut Tree)),
    /// Before the capture opens or reads any file, which a watch would report.
    CaptureEventQueues(CaptureFn),
    /// Completes the list of files, and their names.
    CaptureFileList(CaptureFn),
    /// Metadata of the listed files, and the file manifest.
    CaptureFileMetadata(CaptureFn),
    /// The state behind open files.
    CaptureOpenFiles(CaptureFn),
    /// cgroups and namespaces, and the state that depends on them or belongs to no open file.
    CaptureEnvironment(CaptureFn),
    /// Instead of the above, for processes that an earlier agent froze: what `Resource::leftovers` needs.
    CaptureLeftovers(CaptureFn),

    // Both sides report obstacles, before anything is created.
    /// On the source, in records that may form no valid tree.
    AdmitRecords(fn(&[u8], FileName<'_>, &mut Vec<Found>)),
    /// In the tree. Slow checks are made only while the processes run.
    AdmitTree(fn(&Tree, CaptureMode, &mut Vec<Found>)),
    /// Only for a tree that has a fork plan, and whose files could be inspected.
    AdmitPlan(fn(&Tree, &RestorePlan, &mut Vec<Found>)),
    /// On the destination: its limits, features and IDs. The file manifest is judged here.
    CheckHost(fn(&Tree, &mut Check<'_>)),
    /// Paths, which may be ones that the restore creates: [`Check::plan`] is complete.
    CheckPaths(fn(&Tree, &mut Check<'_>)),

    // The restore helper gets what all processes inherit, and fills the fdstore.
    /// The helper exists, in a new PID namespace if the `bool` says so. The tree may be a survey.
    RestoreSpawned(fn(&Tree, &mut Restore<'_>, &SpawnOptions, bool) -> Restored),
    /// Before vessels are forked for a survey.
    RestorePrebuild(RestoreFn),
    /// In the reverse order of the registry: what was captured relative to another resource precedes it. The path is the
    /// helper's cgroup, if it is meant for the tree.
    RestoreInherited(fn(&Tree, &mut Restore<'_>, Option<&Path>) -> Restored),
    /// Files that exist here, shared memory, IPC objects and anonymous inodes.
    OpenObjects(OpenFn),
    /// Files that are created from a `Contents` record: ghost files, staged files and FIFOs.
    OpenContents(OpenFn),
    /// pidfds of reaped tasks, pipes, ptys, network devices and sockets.
    OpenChannels(OpenFn),
    /// Lists the sockets that the module puts into states that no system call can reach.
    ModuleSockets(for<'a> fn(&'a Tree, CopyFd<'a>) -> Sockets<'a>),

    // The processes are built.
    /// A vessel is new, and has no threads yet.
    RestoreForked(fn(&Tree, &mut Restore<'_>, &Forked<'_>) -> Restored),
    /// A process has called `setsid`.
    RestoreSessionLeader(fn(&Tree, &mut Restore<'_>, usize) -> Restored),
    /// A process is about to get its mappings.
    RestoreUnmapped(fn(&Tree, &mut Restore<'_>, usize) -> Restored),
    /// The temporary helpers have exited, so the sessions and process groups are final.
    RestoreSessions(RestoreFn),
    /// Opens the files that refer to processes. Future zombies are still alive.
    RestoreLateFiles(RestoreFn),
    /// Fills queues and sets values that name processes. The zombies have exited.
    RestoreQueues(RestoreFn),
    /// The files are complete. The last stage at which the processes have the fdstore, and none of their own fds.
    RestoreUninstalled(RestoreFn),
    /// The file descriptors are installed. The last stage at which the restore helper is alive.
    RestoreInstalled(RestoreFn),
    /// All pages have arrived.
    RestorePrivileged(RestoreFn),
    /// For each process, in parallel: it has closed its last temporary fd, and is about to drop its privileges.
    RestoreComplete(fn(&Vessel, &Tree, usize) -> Restored),
    /// The agent applies what would have limited the restore, and creates what the module assigns to the processes. A
    /// thread group leader may have exited.
    RestoreLimits(RestoreFn),
    /// Last, so that the restore itself causes no inotify or fanotify events.
    RestoreWatches(RestoreFn),

    // The module restores these groups of records in each frozen vessel.
    /// Before all other records, since io_uring instances and procfs files take the credentials of the tasks.
    ModuleCredentials(RecordsFn),
    /// Security labels, before any object takes the credentials of a thread.
    ModuleLabels(RecordsFn),
    /// Peer credentials of sockets.
    ModulePeers(RecordsFn),
    /// Other open files and IPC objects.
    ModuleObjects(RecordsFn),

    // Changes to the destination are logged, and then completed or undone.
    /// Enters what must be undone together with the frozen processes.
    UndoHandOver(fn(&Tree, &States, &mut UndoLog) -> Restored),
    /// The processes run here.
    UndoSettle(fn(&UndoLog)),
    /// They never will.
    UndoDiscard(fn(&UndoLog)),
    /// An earlier agent has died during a restore, before it had a log.
    UndoRecover(fn()),
}

/// The parameters and caches of a capture.
pub struct Capture {
    pub mode: CaptureMode,
    /// Which files are offered for copying.
    pub copies: Option<CopyMode>,
    pub states: States,
}

impl Capture {
    pub fn new(mode: CaptureMode) -> Self {
        Self {
            mode,
            copies: None,
            states: States::default(),
        }
    }
}

/// The parameters and results of the admission checks.
pub struct Check<'a> {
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

/// A restore in progress.
pub struct Restore<'a> {
    /// It exits after [`Stage::RestoreInstalled`].
    pub helper: &'a Vessel,
    /// The processes, then the future zombies, by index in the tree.
    pub vessels: &'a HashMap<usize, Vessel>,
    pub store: &'a mut FdStore,
    /// Notes for the user on what will differ from the source.
    pub notes: &'a mut Vec<String>,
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

/// The process for which records are encoded.
pub struct ModuleRecords<'a> {
    /// Its index in the tree.
    pub index: usize,
    pub uses: &'a Uses<'a>,
    /// Its threads and its zombie children.
    pub tasks: &'a [Task],
    pub states: &'a States,
    /// Maps a file ID to the agent's fd.
    pub descriptor: &'a dyn Fn(u32) -> Option<u32>,
}

/// A vessel that has just been forked.
pub struct Forked<'a> {
    pub vessel: &'a Vessel,
    pub image: &'a Image,
    /// The process that has forked it, unless a helper has.
    pub creator: Option<&'a Image>,
    pub by_temporary_helper: bool,
}

/// A socket whose state the module still has to restore.
#[derive(Debug)]
pub struct PendingSocket {
    /// The socket. A TCP connection is in `TCP_REPAIR` mode.
    pub socket: OwnedFd,
    /// The state records, in chunks that the module accepts in one command.
    pub records: Vec<Vec<u8>>,
    /// The listener whose accept queue the socket belongs in. Kept open because the records name its fd.
    pub(crate) _listener: Option<OwnedFd>,
}
