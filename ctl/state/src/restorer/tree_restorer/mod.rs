// SPDX-License-Identifier: GPL-2.0
//! The tree restorer: drives all vessels of a tree, from spawning the restore helper to the hand-over to the module.

mod helper;
mod init;
pub mod loader;
mod memory;
mod prebuilt;
pub(crate) mod precopied;
mod recall;
mod sharing;
pub(crate) mod steps;

use crate::restorer;
use crate::restorer::open_files;
use crate::restorer::prebuild::forks;
use crate::restorer::tree_restorer::prebuilt::Prebuilt;
use pmig_files::staging::StagedFiles;
use pmig_files::undo_log::UndoLog;
use pmig_host::error::VesselError;
use pmig_image::parallel;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_memory::contents;
use pmig_memory::staged::StagedMemory;
use pmig_resources::codec::encode;
use pmig_resources::engine::deferred_close::DeferredClose;
use pmig_resources::engine::fdstore::FdStore;
use pmig_resources::engine::fdstore::FileRestorer;
use pmig_resources::engine::needs::Needs;
use pmig_resources::engine::proxy::Proxy;
use pmig_resources::engine::rendezvous::Participant;
use pmig_resources::engine::stage::ModuleRecords;
use pmig_resources::engine::stage::PendingSocket;
use pmig_resources::engine::stage::Restore;
use pmig_resources::engine::task::Task;
use pmig_resources::mempolicy;
use pmig_resources::namespaces;
use pmig_resources::namespaces::users::PreparedUserNamespace;
use pmig_resources::registry;
use pmig_resources::registry::stage;
use pmig_sys::deadline::Deadline;
use pmig_sys::process;
use pmig_vessels::abi;
use pmig_vessels::control::Control;
use pmig_vessels::fork_planner::model::Plan;
use pmig_vessels::fork_planner::model::PlanProcess;
use pmig_vessels::fork_planner::model::Step;
use pmig_vessels::plan;
use pmig_vessels::restore_plan::RestorePlan;
use pmig_vessels::spawn::HelperNamespaces;
use pmig_vessels::spawn::Spawner;
use pmig_vessels::tids::wait_until_free;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mm::Vma;
use pmig_wire::record::Kind;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::VecDeque;
use std::io::Read;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A process that is not yet registered with the module.
#[derive(Debug, Clone, Copy)]
struct Unregistered {
    /// PID on this host.
    pid: u32,
    /// Depth of its PID namespace below that of the tree.
    depth: usize,
}

/// How long to wait for killed vessels to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Restores a process tree in vessels. They are killed on drop, unless they were released.
#[derive(Debug)]
pub struct TreeRestorer {
    control: Arc<Control>,
    spawner: Option<Spawner>,
    restore_helper: Vessel,
    /// The private namespaces of the processes.
    own: HelperNamespaces,
    /// The process with PID 1 or the recalled deputy, until the plan reaches it. It has forked the restore helper.
    init: Option<Vessel>,
    /// The PID of the recalled deputy, which only the module may end.
    recalled: Option<u32>,
    /// The PID of a container's placeholder, which the module knows already.
    converted: Option<u32>,
    steps: VecDeque<Step>,
    /// The processes, then the future zombies, by index in the tree.
    nodes: HashMap<usize, Vessel>,
    helpers: HashMap<usize, Vessel>,
    plan: Plan,
    /// The [outer child](abi::Header::outer_child), and the helpers that lead to it.
    outer_children: Vec<PlanProcess>,
    /// Indices of the processes that still have to be given the address space that they share.
    unshared_mm: BTreeSet<usize>,
    sharing: Sharing,
    staged: StagedMemory,
    /// The mappings that processes have got with a staged address space, by index.
    staged_vmas: HashMap<usize, Vec<Vma>>,
    prebuilt: Prebuilt,
    /// Indices of the processes that have got their mappings before their turn.
    mapped: BTreeSet<usize>,
    store: FdStore,
    /// What the tree needs: the survey, and after [`TreeRestorer::build`] the frozen tree.
    needs: Needs,
    /// Directory of the cgroup that the restore helper was created in, unless that is the agent's or stands in for it.
    group: Option<PathBuf>,
    proxy: Option<Proxy>,
    /// Whether the proxy has a controlling terminal.
    has_terminal: bool,
    deferred_close: Option<DeferredClose>,
    /// The user namespace that the processes will be in, if that is not the host's.
    users: Option<PreparedUserNamespace>,
    /// Processes that are not yet registered with the module.
    unlisted: Vec<Unregistered>,
    notes: Vec<String>,
    released: bool,
}

/// Returns the index of the process with PID 1, if the tree has one.
fn index_of_init(tree: &Tree) -> Option<usize> {
    tree.place_of(1)
}

/// Returns whether the processes can be restored in any order, and without the restore helper's help.
fn are_independent(tree: &Tree, needs: &Needs) -> bool {
    let has_leader = |image: &Image| {
        image
            .first_alive()
            .is_none_or(|thread| thread.tid() == image.pid())
    };
    tree.inner_numbers.is_empty()
        && !needs.is_sequential
        && tree
            .processes
            .iter()
            .all(|image| forks::is_self_contained(image) && has_leader(image))
}

impl TreeRestorer {
    #[cfg(test)]
    pub(crate) fn in_namespace(&self) -> bool {
        self.own.pid_namespace
    }

    /// Returns the address range that the module unmaps at the thaw.
    pub fn stub(&self) -> Range<u64> {
        self.control.stub()
    }

    /// Returns notes for the user on what will differ from the source.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Returns the host PID of the restore helper.
    pub fn first(&self) -> u32 {
        self.restore_helper.pid()
    }

    /// Returns the host PID of the process at `index`, once it exists.
    pub fn pid(&self, index: usize) -> Option<u32> {
        self.nodes.get(&index).map(Vessel::pid)
    }

    /// Returns the host TID of a thread of the process at `index`.
    pub fn host_tid(&self, index: usize, tid: u32) -> Option<u32> {
        self.nodes.get(&index)?.host_tid(tid)
    }

    /// Returns the host PIDs of all processes, in tree order.
    pub fn pids(&self, tree: &Tree) -> Vec<u32> {
        (0..tree.processes.len())
            .filter_map(|index| self.pid(index))
            .collect()
    }

    /// Returns the host PIDs of the processes created since the last call, to be registered with the module. Outer PID
    /// namespaces come first, because the module numbers all tasks in the namespace of the first.
    pub fn take_unlisted(&mut self) -> Vec<u32> {
        let mut all = std::mem::take(&mut self.unlisted);
        all.sort_by_key(|one| one.depth);
        all.into_iter().map(|one| one.pid).collect()
    }

    /// Opens the files and creates the processes that inherit no memory. `tree` describes the frozen processes. If a
    /// PID is in use, a retry in a new PID namespace may succeed. Files in `copies` are opened by their temporary
    /// names.
    pub fn build(&mut self, tree: &Tree, copies: &StagedFiles) -> Result<(), VesselError> {
        let RestorePlan {
            plan,
            apart,
            cow_children,
        } = RestorePlan::of(tree)?;
        self.needs = registry::needs(tree);
        self.reconcile(tree, &plan)?;
        let mut processes = tree.processes.iter().enumerate();
        let is_odd = |(index, image): &(usize, &Image)| {
            image.inherited.is_some() && !cow_children.contains(index)
        };
        if let Some((_, image)) = processes.find(is_odd) {
            let pid = image.pid();
            let object =
                format!("process {pid}, which inherits memory from a parent that did not fork it");
            return Err(VesselError::Unsupported { object });
        }
        if let Some(index) = tree.place_of(self.own.outer_child) {
            self.outer_children = plan.helpers_above(index).ok_or_else(|| {
                let object = "the main process of a service whose PID is taken, since another of its processes leads its session".to_owned();
                VesselError::Unsupported { object }
            })?;
            self.outer_children.push(PlanProcess::Node(index));
        }
        self.steps = plan.steps.clone().into();
        (self.plan, self.unshared_mm, self.sharing) = (plan, apart, Sharing::default());
        self.note(tree);
        self.restore_helper.relax_limits(self.needs.limit())?;
        let cgroup = self.group.clone();
        for run in stage!(RestoreInherited).rev() {
            run(tree, &mut self.context(), cgroup.as_deref())?;
        }
        if self.own.is_init {
            // Tasks created without `set_tid` must not take a PID that the tree needs.
            let last = plan::numbers(tree).last().copied();
            namespaces::restore::set_last_pid(&self.restore_helper, last.unwrap_or(1))?;
        }
        if self.is_helper_init() || self.recalled.is_some() {
            self.init = Some(self.fork_helper(0)?);
        }
        self.users = PreparedUserNamespace::of(self.users.take(), tree)?;
        let states = self.store.states.clone();
        self.staged.shmem.unclaim();
        std::mem::swap(&mut self.staged.shmem, &mut states.get_mut());
        let files = FileRestorer::new(
            &self.restore_helper,
            tree,
            copies,
            &self.needs,
            states.clone(),
        );
        let store = std::mem::take(&mut self.prebuilt.files)
            .claim(&files)
            .and_then(|ids| {
                self.prebuilt.file_ids = ids;
                open_files::create(files)
            });
        self.staged.shmem = states.take();
        self.store = store?;
        mempolicy::restore::of_files(&self.restore_helper, tree, &self.store)?;
        self.advance(tree)
    }

    /// Returns the sockets whose state the module has to restore.
    pub fn sockets<'a>(
        &'a self,
        tree: &'a Tree,
    ) -> impl Iterator<Item = Result<PendingSocket, VesselError>> + 'a {
        let copy = move |id: u32| {
            let what = VesselError::agent("get a file descriptor of the restore helper");
            process::pidfd_getfd(self.restore_helper.pidfd(), self.store.fd_of(id)?).map_err(what)
        };
        stage!(ModuleSockets).flat_map(move |run| run(tree, Box::new(copy)))
    }

    /// Runs the plan up to the next [`Step::Fill`].
    fn advance(&mut self, tree: &Tree) -> Result<(), VesselError> {
        while let Some(step) = self.steps.front().copied() {
            if matches!(step, Step::Fill(_)) {
                return Ok(());
            }
            self.do_step(tree, step)?;
            self.steps.pop_front();
        }
        Ok(())
    }

    /// Receives the file content stream to its end. Returns the number of bytes.
    pub fn receive_contents(
        &mut self,
        tree: &Tree,
        from: &mut dyn Read,
    ) -> Result<u64, VesselError> {
        contents::receive(
            &self.restore_helper,
            tree,
            &self.store,
            &mut self.staged.shmem,
            from,
        )
    }

    /// Runs `work` for the processes at `indices`, in parallel if they allow it.
    fn for_each(
        &self,
        tree: &Tree,
        indices: impl IntoIterator<Item = usize>,
        work: impl Fn(&Vessel, usize) -> Result<(), VesselError> + Sync,
    ) -> Result<(), VesselError> {
        let all = indices
            .into_iter()
            .map(|index| Ok((self.node(index)?, index)));
        let all = all.collect::<Result<Vec<_>, VesselError>>()?;
        let work = |&(vessel, index): &(&Vessel, usize)| work(vessel, index);
        match all.len() > 1 && are_independent(tree, &self.needs) {
            true => parallel::map(&all, work).into_iter().collect(),
            false => all.iter().try_for_each(work),
        }
    }

    fn node(&self, index: usize) -> Result<&Vessel, VesselError> {
        let node = self.nodes.get(&index);
        node.ok_or(VesselError::Incomplete(Kind::Process))
    }

    fn vessel(&self, who: PlanProcess) -> Result<&Vessel, VesselError> {
        let found = match who {
            PlanProcess::RestoreHelper => Some(&self.restore_helper),
            PlanProcess::Node(index) => self.nodes.get(&index),
            PlanProcess::Helper(helper) => self.helpers.get(&helper),
        };
        found.ok_or(VesselError::Incomplete(Kind::Process))
    }

    /// Lets [`TreeRestorer::share_memory`] meet the other members of the tree's group.
    pub fn set_group(&mut self, participant: Option<Arc<Participant>>) {
        *self.store.states.get_mut() = participant;
    }

    /// Ends the restore helper and sets up the proxy, after the module has got the records of [`TreeRestorer::shares`].
    pub fn settle(&mut self, tree: &Tree) -> Result<(), VesselError> {
        let is_ready = self.sharing == Sharing::Installed
            || self.share_memory(tree)?.is_none() && self.shares(tree)?.is_empty();
        if !is_ready {
            return Err(VesselError::Incomplete(Kind::Apart));
        }
        stage!(RestoreInstalled).try_for_each(|run| run(tree, &mut self.context()))?;
        let recalled = self.recalled.and_then(|pid| tree.place_of(pid));
        let parent = index_of_init(tree).or(recalled);
        // One of the processes could adopt it.
        if parent.is_none() {
            self.deferred_close = DeferredClose::of(&self.restore_helper, tree, &self.store)?;
        }
        self.restore_helper.exit()?;
        if let Some((proxy, channels)) = self.proxy.as_ref().zip(self.store.proxy.take()) {
            proxy.set_up(channels, &self.needs)?;
        }
        if let Some(parent) = parent {
            self.node(parent)?.reap(&self.restore_helper)?;
        }
        for (index, image) in tree.processes.iter().enumerate() {
            if tree.is_init(image.pid()) {
                namespaces::restore::set_last_pid(
                    self.node(index)?,
                    image.namespaces.last_pid.get(),
                )?;
            }
        }
        self.release_spawner(abi::RELEASE);
        Ok(())
    }

    /// Restores the remaining state, after all pages have arrived and [`TreeRestorer::settle`] has run.
    pub fn finish(&mut self, tree: &Tree) -> Result<(), VesselError> {
        stage!(RestorePrivileged).try_for_each(|run| run(tree, &mut self.context()))?;
        if are_independent(tree, &self.needs) {
            self.for_each(tree, 0..tree.processes.len(), |vessel, index| {
                restorer::process::finish(vessel, tree, index)
            })?;
        } else {
            for (index, image) in tree.processes.iter().enumerate() {
                restorer::process::finish(self.node(index)?, tree, index)?;
                // The leader must exit before its children, which come later, set `PR_SET_PDEATHSIG`.
                if let Some(vessel) = self.nodes.get_mut(&index) {
                    vessel.end_leader(image)?;
                }
            }
        }
        stage!(RestoreLimits).try_for_each(|run| run(tree, &mut self.context()))?;
        self.proxy.as_ref().map_or(Ok(()), Proxy::wait)?;
        stage!(RestoreWatches).try_for_each(|run| run(tree, &mut self.context()))
    }

    /// Returns the proxy, if the tree has ties. It is killed with the vessels.
    pub fn proxy(&self) -> Option<&Proxy> {
        self.proxy.as_ref()
    }

    /// Takes what has to be dropped after the thaw.
    pub fn take_deferred_close(&mut self) -> Option<DeferredClose> {
        self.deferred_close.take()
    }

    /// Returns what the resources are given at a stage of the restore.
    fn context(&mut self) -> Restore<'_> {
        Restore {
            helper: &self.restore_helper,
            vessels: &self.nodes,
            store: &mut self.store,
            notes: &mut self.notes,
        }
    }

    /// Transfers the cleanup of created objects: from here on they are undone together with the frozen processes.
    /// `undo_log` moves the files into place.
    pub fn hand_over(&mut self, tree: &Tree, undo_log: &mut UndoLog) -> Result<(), VesselError> {
        stage!(UndoHandOver).try_for_each(|run| run(tree, &self.store.states, undo_log))?;
        self.store.created.hand_over();
        let is_noted =
            undo_log.arriving.is_empty() && undo_log.plugs.is_empty() && undo_log.scope.is_none();
        match is_noted && undo_log.service.is_none() && undo_log.container.is_none() {
            true => Ok(()),
            false => undo_log.write(),
        }
    }

    /// Kills all vessels and waits until their PIDs are free.
    pub fn clear(&mut self) {
        let is_own = |vessel: &&Vessel| Some(vessel.pid()) != self.recalled;
        let all = || {
            self.nodes
                .values()
                .chain(self.helpers.values())
                .chain(self.prebuilt.vessels.values().map(|one| &one.vessel))
                .filter(is_own)
        };
        all().for_each(Vessel::kill);
        Some(&self.restore_helper)
            .filter(is_own)
            .inspect(|helper| helper.kill());
        self.deferred_close = None;
        let proxy = self.proxy.take().map(|proxy| proxy.process);
        proxy.iter().for_each(Vessel::kill);
        // The spawner waits only for the proxy, whose PID is in use for as long as the restore helper is in its session.
        let helper = proxy.as_ref().map(|_| &self.restore_helper);
        self.store.created.remove();
        let deadline = Deadline::after(EXIT_TIMEOUT);
        for vessel in all().chain(helper) {
            process::pidfd_wait(vessel.pidfd(), deadline.left());
        }
        let tids: Vec<u32> = all().chain(&proxy).flat_map(Vessel::host_tids).collect();
        self.release_spawner(abi::DISCARD);
        // A retry needs the same PIDs, which are free only once the processes are reaped.
        if let Err(error) = wait_until_free(tids, deadline) {
            tracing::warn!(%error, "a killed vessel still has its PID");
        }
        self.nodes.clear();
        self.prebuilt = Prebuilt::default();
        // A retry also needs what the resources hold, such as a pty index.
        self.store.states = Arc::default();
        self.helpers.clear();
    }

    fn release_spawner(&mut self, how: u32) {
        if let Some(spawner) = self.spawner.take() {
            self.control.release(how);
            spawner.finish();
        }
    }

    /// Records notes on what will differ from the source.
    fn note(&mut self, tree: &Tree) {
        let Some(image) = tree.first() else { return };
        let process = &image.process;
        let mut note = |text: &str| self.notes.push(text.to_owned());
        if process.exit_signal.get() != libc::SIGCHLD as u32
            && tree.place_of(process.parent_pid.get()).is_none()
        {
            note("the exit signal of the process becomes SIGCHLD");
        }
        if let Some((proxy, needs)) = self.proxy.as_ref().zip(self.needs.proxy)
            && ![0, proxy.process.own_pid()].contains(&needs.pid)
        {
            note("getppid() changes: the parent's PID is in use on the destination");
        }
    }

    /// Returns the records that the module restores for the process at `index`: threads with their host TIDs,
    /// registers, restart blocks, seccomp filters, labels, pending signals, timers and resource usage.
    pub fn restore_records(
        &self,
        tree: &Tree,
        uses: &Uses<'_>,
        index: usize,
    ) -> Result<Vec<u8>, VesselError> {
        // Some records refer to threads of other processes.
        let host_tid = |tid| self.host_tid(index, tid).or_else(|| self.any_host_tid(tid));
        let descriptor = |id: u32| {
            let file = self.store.lent.get(&id)?;
            u32::try_from(file.as_raw_fd()).ok()
        };
        let donors = self
            .users
            .as_ref()
            .map(PreparedUserNamespace::donors)
            .unwrap_or_default();
        let records = self.tasks(tree, index).and_then(|tasks| {
            let process = ModuleRecords {
                index,
                uses,
                tasks: &tasks,
                states: &self.store.states,
                descriptor: &descriptor,
            };
            encode::restore_records(tree, &process, host_tid, &donors)
        });
        records.ok_or(VesselError::Incomplete(Kind::Thread))
    }

    /// Returns the threads and the zombie children of the process at `index`.
    fn tasks(&self, tree: &Tree, index: usize) -> Option<Vec<Task>> {
        let image = tree.processes.get(index)?;
        let threads = image
            .threads
            .iter()
            .map(|one| (one.tid(), one.ended.map(|_| index)));
        let zombies = tree.zombies.iter().zip(tree.processes.len()..);
        let zombies = zombies.filter(|(one, _)| one.parent_pid == image.process.pid);
        let all = threads.chain(zombies.map(|(one, index)| (one.pid.get(), Some(index))));
        all.map(|(tid, ended)| {
            Some(Task {
                tid,
                exited: ended.map_or(Some(0), |index| self.pid(index))?,
            })
        })
        .collect()
    }

    /// Gives up ownership of the processes, so that they survive this value.
    pub fn release(mut self) {
        self.release_spawner(abi::RELEASE);
        self.released = true;
        self.store.created.release();
    }
}

impl Drop for TreeRestorer {
    fn drop(&mut self) {
        if !self.released {
            self.clear();
        }
    }
}

/// What [`TreeRestorer::share_memory`] is at.
#[derive(Debug, Default, PartialEq, Eq)]
enum Sharing {
    #[default]
    Structures,
    FdTables,
    Installed,
}
