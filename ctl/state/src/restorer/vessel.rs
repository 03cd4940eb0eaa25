// SPDX-License-Identifier: GPL-2.0
//! The agent's handle to one vessel.

use crate::image::process::Image;
use crate::image::thread::ThreadPlacement;
use crate::image::tree::Tree;
use crate::memory::cow;
use crate::resources::aio;
use crate::resources::events;
use crate::resources::events::restore::EpollSets;
use crate::resources::fdtable;
use crate::resources::io_uring;
use crate::resources::locks;
use crate::resources::mempolicy;
use crate::resources::mm;
use crate::resources::mm::pkeys;
use crate::resources::mqueue;
use crate::resources::threads;
use crate::resources::threads::restore::VesselThread;
use crate::resources::timers;
use crate::restorer::control::Control;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FdStore;
use crate::restorer::late_files;
use crate::restorer::spawn;
use crate::restorer::syscall_list;
use crate::restorer::syscall_list::args;
use crate::restorer::syscall_list::CallResults;
use crate::restorer::syscall_list::List;
use linux_raw_sys::general;
use pmig_sys::process;
use pmig_sys::process::Scheduling;
use pmig_sys::procfs;
use pmig_wire::process::InnerNumber;
use pmig_wire::record::Kind;
use pmig_wire::thread::RESET_ON_FORK;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// The resource number of the open file limit.
const RLIMIT_NOFILE: u32 = general::RLIMIT_NOFILE;

/// Clone flags: `CLONE_VM`, `CLONE_FS`, `CLONE_FILES`, `CLONE_SIGHAND`, `CLONE_SYSVSEM`.
pub(crate) mod share {
    pub(crate) const MEMORY: u64 = 0x100;
    pub(crate) const DIRECTORIES: u64 = 0x200;
    pub(crate) const DESCRIPTORS: u64 = 0x400;
    pub(crate) const ACTIONS: u64 = 0x800;
    pub(crate) const UNDO: u64 = 0x4_0000;
    pub(crate) const NEW_PID_NAMESPACE: u64 = libc::CLONE_NEWPID as u64;
}

/// Parameters for creating a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CloneParams<'a> {
    /// Its PID, or 0 for any.
    pub(crate) pid: u32,
    /// Its PIDs in nested namespaces, outermost first. If `pid` is 0, it is in its creator's namespace.
    pub(crate) inner: &'a [InnerNumber],
    /// The signal that its parent gets when it exits.
    pub(crate) exit_signal: u32,
    /// See [`share`].
    pub(crate) shares: u64,
    /// TID of the creator's thread that becomes its parent, or 0 for the first thread.
    pub(crate) tid: u32,
}

/// A process that is being restored, or a helper.
#[derive(Debug)]
pub(crate) struct Vessel {
    control: Arc<Control>,
    /// PID on this host.
    pid: u32,
    /// PID in the namespace of the tree.
    own_pid: u32,
    /// PIDs in nested namespaces.
    inner: Vec<InnerNumber>,
    pidfd: OwnedFd,
    /// The thread that executes the lists.
    first: VesselThread,
    threads: HashMap<u32, VesselThread>,
    /// Depth of the tree's PID namespace below the host's.
    depth: usize,
    timeout: Duration,
    capabilities: (u64, u64),
}

impl Vessel {
    /// Creates the handle of the restore helper, which has the first slot.
    pub(crate) fn restore_helper(
        control: Arc<Control>,
        (pid, own_pid): (u32, u32),
        pidfd: OwnedFd,
        inside: bool,
        timeout: Duration,
    ) -> Self {
        let depth = match inside {
            true => spawn::namespace_pids(pid).len().saturating_sub(1),
            false => 0,
        };
        let names = (pid, own_pid, Vec::new());
        Self::new(control, names, pidfd, 0, depth, timeout)
    }

    fn new(
        control: Arc<Control>,
        (pid, own_pid, inner): (u32, u32, Vec<InnerNumber>),
        pidfd: OwnedFd,
        slot: usize,
        depth: usize,
        timeout: Duration,
    ) -> Self {
        let leader = VesselThread {
            host_tid: pid,
            slot,
        };
        Self {
            control,
            pid,
            own_pid,
            inner,
            pidfd,
            first: leader,
            threads: HashMap::from([(own_pid, leader)]),
            depth,
            timeout,
            capabilities: process::own_capabilities(),
        }
    }

    /// Forks a child.
    pub(crate) fn spawn(&self, birth: CloneParams<'_>) -> Result<Self, VesselError> {
        let slot = self.control.take_slots(1)?;
        // `getppid` returns 0 if the parent is in another PID namespace.
        let is_near = birth.pid == 0 || birth.inner.len() == self.inner.len();
        let own = self
            .inner
            .last()
            .map_or(self.own_pid, |one| one.number.get());
        self.control.set_parent(slot, if is_near { own } else { 0 });
        let parent = match birth.tid {
            0 => self.first,
            tid => self.thread(tid).unwrap_or(self.first),
        };
        let list = threads::restore::make_process(&self.control, birth, self.inner.len(), slot);
        let answers = self
            .control
            .run_some(parent.slot, &list, self.pidfd(), self.timeout)?;
        let result = answers.results.first().copied().unwrap_or(0);
        if answers.completed < list.len() {
            if result == -i64::from(libc::EEXIST) {
                return Err(VesselError::PidTaken { tid: birth.pid });
            }
            return Err(VesselError::call(list.what(0), result));
        }
        let seen = u32::try_from(result).map_err(|_| VesselError::Died)?;
        let pid = match self.depth + self.inner.len() {
            0 => seen,
            level => {
                let found = spawn::child(self.pid, parent.host_tid, (level, seen));
                found.ok_or(VesselError::Died)?
            }
        };
        let (own_pid, inner) = match birth.pid {
            0 if self.inner.is_empty() => (seen, Vec::new()),
            0 => self.pids_in_same_namespace(pid)?,
            own_pid => (own_pid, birth.inner.to_vec()),
        };
        // The PID cannot be reused: only its parent reaps it, and only when told to.
        let pidfd =
            process::pidfd_open(pid).map_err(VesselError::agent("open a pidfd of the vessel"))?;
        Ok(Self::new(
            self.control.clone(),
            (pid, own_pid, inner),
            pidfd,
            slot,
            self.depth,
            self.timeout,
        ))
    }

    /// Returns the tree PID and nested PIDs of the host process `pid`, which is in the same PID namespace.
    fn pids_in_same_namespace(&self, pid: u32) -> Result<(u32, Vec<InnerNumber>), VesselError> {
        let numbers = spawn::namespace_pids(pid);
        let own_pid = numbers.get(self.depth).copied();
        let inner = numbers.into_iter().skip(self.depth + 1);
        let inner = self.inner.iter().zip(inner);
        let inner = inner.map(|(own, number)| InnerNumber {
            number: number.into(),
            ..*own
        });
        Ok((own_pid.ok_or(VesselError::Died)?, inner.collect()))
    }

    /// Returns its PIDs in nested namespaces.
    pub(crate) fn inner(&self) -> &[InnerNumber] {
        &self.inner
    }

    /// Translates a TID, PGID or SID of the tree into this process's PID namespace.
    pub(crate) fn name_of(&self, tree: &Tree, number: u32) -> Result<u32, VesselError> {
        let name = tree.number_for(&self.inner, number);
        name.ok_or_else(|| VesselError::Unsupported {
            object: format!(
                "ID {number}, which is outside the PID namespace of process {}",
                self.own_pid
            ),
        })
    }

    /// Creates the threads of the image.
    pub(crate) fn make_threads(&mut self, tree: &Tree, image: &Image) -> Result<(), VesselError> {
        let tids = image.threads.iter().map(|one| one.tid());
        let tids: Vec<u32> = tids.filter(|tid| *tid != image.pid()).collect();
        if tids.is_empty() {
            return Ok(());
        }
        let first = self.control.take_slots(tids.len())?;
        let wanted: Vec<(u32, usize)> = tids.into_iter().zip(first..).collect();
        let is_common = |one: &(u32, usize)| image.undoes_with_process(one.0);
        let (common, apart): (Vec<_>, Vec<_>) = wanted.iter().copied().partition(is_common);
        self.make_some(tree, &common, share::UNDO)?;
        self.make_some(tree, &apart, 0)?;
        let mut host: HashMap<u32, u32> = HashMap::new();
        let is_elsewhere = self.depth + self.inner.len() != 0;
        if is_elsewhere {
            let numbers = threads::restore::numbers(self.pid, self.depth);
            let numbers = numbers.map_err(VesselError::agent("list the vessel's threads"))?;
            host.extend(numbers.into_iter().map(|(host_tid, tid)| (tid, host_tid)));
        }
        for (tid, slot) in wanted {
            let found = if is_elsewhere {
                host.get(&tid).copied()
            } else {
                Some(tid)
            };
            let host_tid = found.ok_or(VesselError::Died)?;
            self.threads.insert(tid, VesselThread { host_tid, slot });
        }
        self.part(image)
    }

    /// Has the first thread create threads with these TIDs in these slots.
    fn make_some(
        &self,
        tree: &Tree,
        wanted: &[(u32, usize)],
        flags: u64,
    ) -> Result<(), VesselError> {
        for batch in wanted.chunks(threads::restore::BATCH) {
            let list = threads::restore::make(&self.control, tree, batch, flags);
            let answers =
                self.control
                    .run_some(self.first.slot, &list, self.pidfd.as_fd(), self.timeout)?;
            if answers.completed < list.len() {
                let result = answers.results.get(answers.completed).copied().unwrap_or(0);
                let tid = batch.get(answers.completed).map_or(0, |(tid, _)| *tid);
                if result == -i64::from(libc::EEXIST) {
                    return Err(VesselError::PidTaken { tid });
                }
                return Err(VesselError::call(list.what(answers.completed), result));
            }
        }
        Ok(())
    }

    /// Unshares `files_struct` and `fs_struct` in the threads that are the first to have their own.
    fn part(&self, image: &Image) -> Result<(), VesselError> {
        let mut lists = Vec::new();
        for one in &image.apart {
            let mut parts = 0;
            for (is_own, flag) in [
                (one.has_own_descriptors(), share::DESCRIPTORS),
                (one.has_own_directories(), share::DIRECTORIES),
            ] {
                parts |= if is_own { flag } else { 0 };
            }
            if parts == 0 {
                continue;
            }
            let thread = self.thread(one.apart.tid.get());
            let slot = thread.ok_or(VesselError::Incomplete(Kind::Thread))?.slot;
            let mut list = List::new();
            let what = "unshare CLONE_FILES or CLONE_FS";
            list.call(what, libc::SYS_unshare, args![parts]);
            lists.push((slot, list));
        }
        self.control.run_all(&lists, self.pidfd(), self.timeout)
    }

    /// Makes the leader exit if it had exited on the source while other threads ran. The first live thread executes
    /// later lists.
    pub(crate) fn end_leader(&mut self, image: &Image) -> Result<(), VesselError> {
        let Some(next) = image.first_alive().filter(|one| one.tid() != self.own_pid) else {
            return Ok(());
        };
        let next = self.thread(next.tid());
        let next = next.ok_or(VesselError::Incomplete(Kind::Thread))?;
        let slot = self.first.slot;
        self.control.end(slot, self.pidfd.as_fd(), self.timeout)?;
        self.first = next;
        Ok(())
    }

    fn thread(&self, tid: u32) -> Option<VesselThread> {
        self.threads.get(&tid).copied()
    }

    /// Returns a handle that executes lists in the thread `tid`, or in the first thread if 0. Threads may have their
    /// own `files_struct` and `fs_struct`.
    pub(crate) fn through(&self, tid: u32) -> Result<Self, VesselError> {
        let thread = match tid {
            0 => Some(self.first),
            tid => self.thread(tid),
        };
        let thread = thread.ok_or(VesselError::Incomplete(Kind::Thread))?;
        let pidfd = process::thread_open(thread.host_tid);
        let pidfd = pidfd.map_err(VesselError::agent("open a pidfd of a vessel thread"))?;
        Ok(Self {
            control: self.control.clone(),
            pid: self.pid,
            own_pid: self.own_pid,
            inner: self.inner.clone(),
            pidfd,
            first: thread,
            threads: HashMap::new(),
            depth: self.depth,
            timeout: self.timeout,
            capabilities: self.capabilities,
        })
    }

    /// Returns the host PID.
    pub(crate) fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the PID in the tree's namespace.
    pub(crate) fn own_pid(&self) -> u32 {
        self.own_pid
    }

    /// Returns the host TID of the thread `tid`.
    pub(crate) fn host_tid(&self, tid: u32) -> Option<u32> {
        self.thread(tid).map(|one| one.host_tid)
    }

    /// Returns the address range that the module unmaps at the thaw.
    pub(crate) fn stub(&self) -> Range<u64> {
        self.control.stub()
    }

    /// Returns the pidfd of the process.
    pub(crate) fn pidfd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }

    /// Returns the vessel address at which a list is placed.
    pub(crate) fn list_address(&self) -> u64 {
        self.control.list_address()
    }

    /// Executes a list in the first thread. Fails unless all entries complete.
    pub(crate) fn run(&self, list: &List) -> Result<CallResults, VesselError> {
        if list.is_empty() {
            return Ok(CallResults::default());
        }
        self.control
            .run(self.first.slot, list, self.pidfd(), self.timeout)
    }

    /// Executes a list of any length whose entries do not refer to each other.
    pub(crate) fn run_long(&self, list: List) -> Result<(), VesselError> {
        list.split()
            .iter()
            .try_for_each(|part| self.run(part).map(|_| ()))
    }

    /// Executes a single system call.
    pub(crate) fn call(
        &self,
        what: &'static str,
        number: libc::c_long,
        arguments: &[syscall_list::Argument],
    ) -> Result<i64, VesselError> {
        let mut list = List::new();
        let call = list.call(what, number, arguments);
        Ok(self.run(&list)?.of(call))
    }

    /// Clears `PR_SET_PDEATHSIG`, so that the process survives its parent.
    pub(crate) fn clear_pdeathsig(&self) -> Result<(), VesselError> {
        const PR_SET_PDEATHSIG: u64 = libc::PR_SET_PDEATHSIG as u64;
        self.call(
            "clear the parent death signal",
            libc::SYS_prctl,
            args![PR_SET_PDEATHSIG, 0],
        )?;
        Ok(())
    }

    /// Makes the process exit.
    pub(crate) fn exit(&self) -> Result<(), VesselError> {
        let mut list = List::new();
        list.call("exit", libc::SYS_exit_group, args![0]);
        self.run_last(&list)
    }

    /// Executes a list that terminates the process, and waits for the exit.
    pub(crate) fn run_last(&self, list: &List) -> Result<(), VesselError> {
        self.control.submit_last(self.first.slot, list)?;
        if process::pidfd_wait(self.pidfd(), self.timeout) {
            return Ok(());
        }
        let what = "exit a process".to_owned();
        Err(VesselError::Timeout { what })
    }

    /// Reaps a child that has exited.
    pub(crate) fn reap(&self, child: &Vessel) -> Result<(), VesselError> {
        const WALL: u64 = 0x4000_0000;
        // The child is in the same PID namespace or a nested one.
        let name = match self.inner.len().checked_sub(1) {
            None => Some(child.own_pid),
            Some(place) => child.inner.get(place).map(|one| one.number.get()),
        };
        let arguments = args![name.ok_or(VesselError::Died)?, 0, WALL, 0];
        self.call("reap a process", libc::SYS_wait4, arguments)?;
        Ok(())
    }

    /// Kills the process.
    pub(crate) fn kill(&self) {
        // A process that is already gone is not an error.
        let _: Result<(), io::Error> = process::pidfd_send_signal(self.pidfd(), libc::SIGKILL);
    }

    /// Lifts the resource limits during restore. The process's own limits are set at the end.
    pub(crate) fn relax_limits(&self, descriptors: u64) -> Result<(), VesselError> {
        let pid = self.pid;
        for resource in 0..pmig_wire::process::LIMIT_COUNT as u32 {
            let what = || VesselError::agent(format!("change the resource limit {resource}"));
            let (soft, hard) = process::limit(pid, resource).map_err(what())?;
            if resource == RLIMIT_NOFILE {
                if soft < descriptors {
                    let hard = hard.max(descriptors);
                    process::set_limit(pid, resource, descriptors, hard).map_err(what())?;
                }
            } else if process::set_limit(pid, resource, u64::MAX, u64::MAX).is_err() {
                // Without `CAP_SYS_RESOURCE`, raise it to the hard limit.
                process::set_limit(pid, resource, hard, hard).map_err(what())?;
            }
        }
        Ok(())
    }

    /// Creates the mappings of the process at index `place`, except those that it inherits.
    pub(crate) fn fill(
        &self,
        tree: &Tree,
        place: usize,
        store: &FdStore,
    ) -> Result<(), VesselError> {
        let Some(image) = tree.processes.get(place) else {
            return Err(VesselError::Incomplete(Kind::Process));
        };
        if image.sharing.memory.get() != 0 {
            return Ok(());
        }
        let parent = match image.inherited {
            Some(_) => tree
                .place_of(image.process.parent_pid.get())
                .and_then(|parent| tree.processes.get(tree.memory_of(parent))),
            None => None,
        };
        mm::restore::choose(self, image)?;
        pkeys::take(self, tree, image)?;
        let common = |parent| cow::image::in_common(parent, image);
        let kept = parent.map(common).unwrap_or_default();
        mm::restore::part(self, image, parent, &kept)?;
        let executable = match image.process.executable.get() {
            0 => None,
            id if parent.is_some_and(|parent| parent.process.executable.get() == id) => None,
            id => Some(store.fd_of(id)?),
        };
        // Before anything is mapped: the executable cannot be replaced while the previous one, which may be the same
        // file, is mapped (replace_mm_exe_file(), kernel/fork.c).
        mm::restore::set_boundaries(self, image, executable)?;
        mm::restore::map_vdso(self, image, parent)?;
        mm::restore::map_all(self, image, store, &kept)?;
        mempolicy::restore::of_mappings(self, image)?;
        mm::restore::verify(self, image)
    }

    /// Restores the state that needs all processes and their pages: memory attributes, locks, signal actions, timers,
    /// limits, credentials and scheduling.
    pub(crate) fn finish(
        &self,
        tree: &Tree,
        place: usize,
        store: &FdStore,
    ) -> Result<(), VesselError> {
        let Some(image) = tree.processes.get(place) else {
            return Err(VesselError::Incomplete(Kind::Process));
        };
        aio::restore::make(self, image)?;
        let mut list = List::new();
        mm::restore::finish(&mut list, image);
        self.run_long(list)?;
        mm::restore::segment(self, image)?;
        pkeys::finish(self, image)?;
        for table in image.tables() {
            let vessel = self.through(table.tid)?;
            fdtable::restore::close_store(&vessel, store)?;
            locks::restore::take(&vessel, tree, &table)?;
        }
        io_uring::restore::register_buffers(self, tree, image)?;
        mqueue::restore::notify(self, tree, place)?;
        self.set_actions(image)?;
        self.discard_signals()?;
        timers::restore::set(self, tree, image)?;
        self.set_by_agent(image)?;
        self.set_limits(image)?;
        let (all, bounding) = self.capabilities;
        let mut lists = Vec::with_capacity(self.threads.len());
        for one in &image.threads {
            let slot = self.thread(one.tid());
            let slot = slot.ok_or(VesselError::Incomplete(Kind::Thread))?.slot;
            let mut list = List::new();
            io_uring::restore::of_thread(&mut list, tree, image, one.tid());
            threads::restore::finish(&mut list, image, one, all, bounding)?;
            lists.push((slot, list));
        }
        self.control.run_all(&lists, self.pidfd(), self.timeout)?;
        let mut list = List::new();
        mm::restore::seal(&mut list, image);
        self.run_long(list)?;
        self.set_scheduling(image)
    }

    /// Restores each `fs_struct` that this process is the first to have.
    pub(crate) fn change_directories(
        &self,
        tree: &Tree,
        place: usize,
        store: &FdStore,
    ) -> Result<(), VesselError> {
        let Some(image) = tree.processes.get(place) else {
            return Err(VesselError::Incomplete(Kind::Process));
        };
        for own in image.directories() {
            fdtable::restore::directories(&self.through(own.tid)?, tree, image, &own, store)?;
        }
        Ok(())
    }

    /// Installs the file descriptors of each table that this process is the first to have. The restore helper must
    /// still be alive.
    pub(crate) fn place_files(
        &self,
        restore_helper: &Vessel,
        tree: &Tree,
        place: usize,
        sets: &EpollSets<'_>,
        store: &FdStore,
    ) -> Result<(), VesselError> {
        let Some(image) = tree.processes.get(place) else {
            return Err(VesselError::Incomplete(Kind::Process));
        };
        locks::restore::take_detached(self, tree, place, store)?;
        for table in image.tables() {
            let vessel = self.through(table.tid)?;
            let own = sets.first_in(place, table.tid);
            late_files::fetch(&vessel, restore_helper, &table, own, store)?;
            events::restore::watch(&vessel, own, store)?;
            fdtable::restore::place(&vessel, &table, store)?;
        }
        Ok(())
    }

    /// Restores signal actions, personality and the subreaper flag.
    fn set_actions(&self, image: &Image) -> Result<(), VesselError> {
        const PR_SET_CHILD_SUBREAPER: u64 = libc::PR_SET_CHILD_SUBREAPER as u64;
        let mut list = List::new();
        for action in &image.actions {
            let parts = [action.handler, action.flags, action.restorer, action.mask];
            let place = list.words(&parts.map(|part| part.get()));
            let what = format!("set the action of signal {}", action.signal.get());
            let arguments = args![action.signal.get(), place, 0, 8];
            list.call(what, libc::SYS_rt_sigaction, arguments);
        }
        let arguments = args![image.process.personality.get()];
        list.call("set the personality", libc::SYS_personality, arguments);
        let arguments = args![PR_SET_CHILD_SUBREAPER, u32::from(image.process.subreaper)];
        list.call("set PR_SET_CHILD_SUBREAPER", libc::SYS_prctl, arguments);
        self.run(&list)?;
        Ok(())
    }

    /// Discards the pending signals that creating children has caused. All signals are blocked.
    fn discard_signals(&self) -> Result<(), VesselError> {
        loop {
            let mut list = List::new();
            let all = list.words(&[u64::MAX]);
            let none = list.words(&[0, 0]);
            let arguments = args![all, 0, none, 8];
            let taken = list.attempt("dequeue a signal", libc::SYS_rt_sigtimedwait, arguments);
            if self.run(&list)?.of(taken) < 0 {
                return Ok(());
            }
        }
    }

    /// Applies the settings that the agent writes through procfs.
    fn set_by_agent(&self, image: &Image) -> Result<(), VesselError> {
        let pid = self.pid;
        let write = |name: &str, value: String| {
            let what = VesselError::agent(format!("set {name} to {value}"));
            fs::write(procfs::path::of(pid, name), &value).map_err(what)
        };
        write(
            "coredump_filter",
            format!("{:#x}", image.process.coredump_filter.get()),
        )?;
        write(
            "oom_score_adj",
            image.process.oom_score_adj.get().to_string(),
        )?;
        Ok(())
    }

    /// Restores the scheduling of all threads. This comes last, since a low-priority thread is slow.
    fn set_scheduling(&self, image: &Image) -> Result<(), VesselError> {
        for one in &image.threads {
            let tid = one.tid();
            let host_tid = self
                .host_tid(tid)
                .ok_or(VesselError::Incomplete(Kind::Thread))?;
            let scheduling = Scheduling {
                policy: one.thread.policy.get(),
                reset_on_fork: one.thread.flags.get() & RESET_ON_FORK != 0,
                nice: one.thread.nice.get(),
                priority: one.thread.priority.get(),
                deadline: one.deadline,
            };
            let what = format!("set the scheduling of thread {tid}");
            process::set_scheduling(host_tid, scheduling).map_err(VesselError::agent(what))?;
            if let Some(own) = &one.placement {
                set_placement(host_tid, own).map_err(VesselError::agent(format!(
                    "set the CPU affinity or I/O priority of thread {tid}"
                )))?;
            }
        }
        Ok(())
    }

    /// Has the vessel set its own resource limits while it is still privileged.
    fn set_limits(&self, image: &Image) -> Result<(), VesselError> {
        let mut list = List::new();
        for (resource, limit) in image.limits.limits.iter().enumerate() {
            let place = list.words(&[limit.current.get(), limit.maximum.get()]);
            let what = format!("set the resource limit {resource}");
            list.call(what, libc::SYS_prlimit64, args![0, resource, place, 0]);
        }
        self.run(&list)?;
        Ok(())
    }
}

fn set_placement(host_tid: u32, own: &ThreadPlacement) -> io::Result<()> {
    let priority = own.placement.io_priority.get();
    if priority != 0 {
        process::set_io_priority(host_tid, priority)?;
    }
    match own.cpus.is_empty() {
        true => Ok(()),
        false => process::set_cpus(host_tid, &own.cpus),
    }
}
