// SPDX-License-Identifier: GPL-2.0
//! The agent's handle to one vessel.

use crate::clone;
use crate::clone::share;
use crate::clone::CloneParams;
use crate::clone::VesselThread;
use crate::control::Control;
use crate::host_pids;
use crate::syscall_list;
use crate::syscall_list::args;
use crate::syscall_list::CallResults;
use crate::syscall_list::List;
use crate::tids::wait_until_free;
use linux_raw_sys::general;
use pmig_host::error::VesselError;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::deadline::Deadline;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_wire::process::InnerNumber;
use pmig_wire::record::Kind;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

/// The resource number of the open file limit.
const RLIMIT_NOFILE: u32 = general::RLIMIT_NOFILE;

/// A process that is being restored, or a helper.
#[derive(Debug)]
pub struct Vessel {
    pub control: Arc<Control>,
    /// PID on this host.
    pub pid: u32,
    /// PID in the namespace of the tree.
    own_pid: u32,
    /// PIDs in nested namespaces.
    inner: Vec<InnerNumber>,
    pidfd: Arc<OwnedFd>,
    /// The thread that executes the lists.
    first: VesselThread,
    pub threads: HashMap<u32, VesselThread>,
    /// Depth of the tree's PID namespace below the host's.
    depth: usize,
    /// Whether its parent is the spawner, though it is in a PID namespace.
    is_outer_child: bool,
    /// Whether [`Self::relax_limits`] has run.
    is_relaxed: AtomicBool,
    pub timeout: Duration,
    pub capabilities: (u64, u64),
    /// What was written to its procfs files before the freeze, by name.
    pub preset: Vec<(&'static str, String)>,
}

impl Vessel {
    /// Creates the handle of the first vessel, which has the first slot.
    pub fn restore_helper(
        control: Arc<Control>,
        (pid, own_pid): (u32, u32),
        pidfd: OwnedFd,
        inside: bool,
        timeout: Duration,
    ) -> Self {
        let depth = match inside {
            true => host_pids::namespace_pids(pid).len().saturating_sub(1),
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
            pidfd: pidfd.into(),
            first: leader,
            threads: HashMap::from([(own_pid, leader)]),
            depth,
            is_outer_child: false,
            is_relaxed: AtomicBool::new(false),
            timeout,
            capabilities: process::own_capabilities(),
            preset: Vec::new(),
        }
    }

    /// Forks a child.
    pub fn spawn(&self, params: CloneParams<'_>) -> Result<Self, VesselError> {
        let slot = self.control.take_slots(1)?;
        // `getppid` returns 0 if the parent is in another PID namespace.
        let is_near = params.pid == 0 || params.inner.len() == self.inner.len();
        let own = self
            .inner
            .last()
            .map_or(self.own_pid, |one| one.number.get());
        let is_parent = is_near && params.shares & share::PARENT == 0;
        self.control
            .set_parent(slot, if is_parent { own } else { 0 });
        let parent = match params.tid {
            0 => self.first,
            tid => self.thread(tid).unwrap_or(self.first),
        };
        let list = clone::make_process(&self.control, params, self.inner.len(), slot);
        let answers = self
            .control
            .run_some(parent.slot, &list, self.pidfd(), self.timeout)?;
        let result = answers.results.first().copied().unwrap_or(0);
        if answers.completed < list.len() {
            if result == -i64::from(libc::EEXIST) {
                return Err(VesselError::PidTaken { tid: params.pid });
            }
            return Err(VesselError::call(list.what(0), result));
        }
        let seen = u32::try_from(result).map_err(|_| VesselError::Died)?;
        let pid = match self.depth + self.inner.len() {
            0 => seen,
            level => {
                let found = match params.shares & share::PARENT {
                    0 => host_pids::child(self.pid, parent.host_tid, (level, seen)),
                    _ => Stat::read(self.pid).and_then(|stat| {
                        let above = stat.ppid().unwrap_or(0);
                        host_pids::child(above, above, (level, seen))
                    }),
                };
                let found = found.map_err(VesselError::agent("list the children of a vessel"))?;
                found.ok_or(VesselError::Died)?
            }
        };
        let (own_pid, inner) = match params.pid {
            0 if self.inner.is_empty() => (seen, Vec::new()),
            0 => self.pids_in_same_namespace(pid)?,
            own_pid => (own_pid, params.inner.to_vec()),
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

    /// Forks a child of the spawner, which must be its own parent. It keeps its host PID only if that is free.
    pub fn spawn_outer_child(&self, params: CloneParams<'_>) -> Result<Self, VesselError> {
        let spawn = |keeps_host_pid| {
            self.spawn(CloneParams {
                keeps_host_pid,
                shares: params.shares | share::PARENT,
                // It inherits `SIGCHLD`.
                exit_signal: 0,
                ..params
            })
        };
        let mut vessel = match spawn(params.keeps_host_pid) {
            Err(VesselError::PidTaken { .. }) if params.keeps_host_pid => spawn(false),
            vessel => vessel,
        }?;
        vessel.is_outer_child = true;
        Ok(vessel)
    }

    /// Returns the tree PID and nested PIDs of the host process `pid`, which is in the same PID namespace.
    fn pids_in_same_namespace(&self, pid: u32) -> Result<(u32, Vec<InnerNumber>), VesselError> {
        let numbers = host_pids::namespace_pids(pid);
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
    pub fn inner(&self) -> &[InnerNumber] {
        &self.inner
    }

    /// Translates a TID, PGID or SID of the tree into this process's PID namespace.
    pub fn name_of(&self, tree: &Tree, number: u32) -> Result<u32, VesselError> {
        let name = tree.number_for(&self.inner, number);
        name.ok_or_else(|| VesselError::Unsupported {
            object: format!(
                "ID {number}, which is outside the PID namespace of process {}",
                self.own_pid
            ),
        })
    }

    /// Creates the threads of the image that it lacks. After a failure it knows those that exist.
    pub fn make_threads(&mut self, tree: &Tree, image: &Image) -> Result<(), VesselError> {
        let tids = image.threads.iter().map(|one| one.tid());
        let tids: Vec<u32> = tids
            .filter(|tid| *tid != image.pid() && !self.threads.contains_key(tid))
            .collect();
        if tids.is_empty() {
            return Ok(());
        }
        self.add_threads(tree, tids, |tid| image.undoes_with_process(tid))?;
        self.part(image)
    }

    /// Creates threads with these TIDs. After a failure it knows those that exist.
    pub fn add_threads(
        &mut self,
        tree: &Tree,
        tids: Vec<u32>,
        has_clone_sysvsem: impl Fn(u32) -> bool,
    ) -> Result<(), VesselError> {
        let first = self.control.take_slots(tids.len())?;
        let wanted: Vec<(u32, usize)> = tids.into_iter().zip(first..).collect();
        let is_common = |one: &(u32, usize)| has_clone_sysvsem(one.0);
        let (common, apart): (Vec<_>, Vec<_>) = wanted.iter().copied().partition(is_common);
        let made = self
            .make_some(tree, &common, share::UNDO)
            .and_then(|()| self.make_some(tree, &apart, 0));
        let mut host: HashMap<u32, u32> = HashMap::new();
        let needs_listing = made.is_err() || self.depth + self.inner.len() != 0;
        if needs_listing {
            let numbers = host_pids::numbers(self.pid, self.depth);
            let numbers = numbers.map_err(VesselError::agent("list the vessel's threads"))?;
            host.extend(numbers.into_iter().map(|(host_tid, tid)| (tid, host_tid)));
        }
        for (tid, slot) in wanted {
            let host_tid = match host.get(&tid) {
                Some(host_tid) => *host_tid,
                None if !needs_listing => tid,
                None if made.is_err() => continue,
                None => return Err(VesselError::Died),
            };
            self.threads.insert(tid, VesselThread { host_tid, slot });
        }
        made
    }

    /// Ends all threads but the leader and `tids`, and waits until their TIDs are free.
    pub fn retain_threads(&mut self, tids: &HashSet<u32>) -> Result<(), VesselError> {
        let stays = |tid: &u32| *tid == self.own_pid || tids.contains(tid);
        let ending = self.threads.iter().filter(|(tid, _)| !stays(tid));
        for (_, thread) in ending.clone() {
            self.control.end(thread.slot, self.pidfd(), self.timeout)?;
        }
        let ended = ending.map(|(_, thread)| thread.host_tid);
        wait_until_free(ended, Deadline::after(self.timeout))?;
        self.threads.retain(|tid, _| stays(tid));
        Ok(())
    }

    /// Has the first thread create threads with these TIDs in these slots.
    fn make_some(
        &self,
        tree: &Tree,
        wanted: &[(u32, usize)],
        flags: u64,
    ) -> Result<(), VesselError> {
        for batch in wanted.chunks(clone::BATCH) {
            let list = clone::make(&self.control, tree, batch, flags);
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

    /// Unshares the `fs_struct` in the threads that are the first to have their own.
    fn part(&self, image: &Image) -> Result<(), VesselError> {
        let mut lists = Vec::new();
        for one in image.apart.iter().filter(|one| one.has_own_directories()) {
            let thread = self.thread(one.apart.tid.get());
            let slot = thread.ok_or(VesselError::Incomplete(Kind::Thread))?.slot;
            let mut list = List::new();
            list.call(
                "unshare CLONE_FS",
                libc::SYS_unshare,
                args![share::DIRECTORIES],
            );
            lists.push((slot, list));
        }
        self.control.run_all(&lists, self.pidfd(), self.timeout)
    }

    /// Makes the leader exit if it had exited on the source while other threads ran. The first live thread executes
    /// later lists.
    pub fn end_leader(&mut self, image: &Image) -> Result<(), VesselError> {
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

    pub fn thread(&self, tid: u32) -> Option<VesselThread> {
        self.threads.get(&tid).copied()
    }

    /// Returns a handle that executes lists in the thread `tid`, or in the first thread if 0. Threads may have their
    /// own `files_struct` and `fs_struct`.
    pub fn through(&self, tid: u32) -> Result<Self, VesselError> {
        let thread = match tid {
            0 => Some(self.first),
            tid => self.thread(tid),
        };
        let thread = thread.ok_or(VesselError::Incomplete(Kind::Thread))?;
        let pidfd = match [thread, self.first].map(|one| one.host_tid) == [self.pid; 2] {
            true => Ok(self.pidfd.clone()),
            false => process::thread_open(thread.host_tid).map(Arc::new),
        };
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
            is_outer_child: self.is_outer_child,
            is_relaxed: AtomicBool::new(false),
            timeout: self.timeout,
            capabilities: self.capabilities,
            preset: Vec::new(),
        })
    }

    /// Returns the host PID.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the PID in the tree's namespace.
    pub fn own_pid(&self) -> u32 {
        self.own_pid
    }

    /// Returns whether it is a session leader.
    pub fn leads_session(&self) -> bool {
        Stat::read(self.pid).is_ok_and(|stat| stat.session() == Some(self.pid))
    }

    /// Returns the host TID of the thread `tid`.
    pub fn host_tid(&self, tid: u32) -> Option<u32> {
        self.thread(tid).map(|one| one.host_tid)
    }

    /// Returns the address range that the module unmaps at the thaw.
    pub fn stub(&self) -> Range<u64> {
        self.control.stub()
    }

    /// Returns the pidfd of the process.
    pub fn pidfd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }

    /// Returns the vessel address at which a list is placed.
    pub fn list_address(&self) -> u64 {
        self.control.list_address()
    }

    /// Executes a list in the first thread. Fails unless all entries complete.
    pub fn run(&self, list: &List) -> Result<CallResults, VesselError> {
        if list.is_empty() {
            return Ok(CallResults::default());
        }
        self.control
            .run(self.first.slot, list, self.pidfd(), self.timeout)
    }

    /// Executes a list of any length whose entries do not refer to each other.
    pub fn run_long(&self, list: List) -> Result<(), VesselError> {
        list.split()
            .iter()
            .try_for_each(|part| self.run(part).map(|_| ()))
    }

    /// Executes a single system call.
    pub fn call(
        &self,
        what: &'static str,
        number: libc::c_long,
        arguments: &[syscall_list::Argument],
    ) -> Result<i64, VesselError> {
        let mut list = List::new();
        let call = list.call(what, number, arguments);
        Ok(self.run(&list)?.of(call))
    }

    /// Opens the file of its mapping at `range` in the agent, and unmaps it.
    pub fn take_mapped(&self, range: Range<u64>) -> Result<File, VesselError> {
        let path = procfs::path::map_files(self.pid, range.clone());
        let file = File::options().read(true).write(true).open(path);
        self.call(
            "unmap shared memory",
            libc::SYS_munmap,
            args![range.start, range.end - range.start],
        )?;
        file.map_err(VesselError::agent("open shared memory"))
    }

    /// Clears `PR_SET_PDEATHSIG`, so that the process survives its parent.
    pub fn clear_pdeathsig(&self) -> Result<(), VesselError> {
        let mut list = List::new();
        Self::add_clear_pdeathsig(&mut list);
        self.run(&list).map(drop)
    }

    /// Appends the call of [`Self::clear_pdeathsig`].
    pub fn add_clear_pdeathsig(list: &mut List) {
        const PR_SET_PDEATHSIG: u64 = libc::PR_SET_PDEATHSIG as u64;
        list.call(
            "clear the parent death signal",
            libc::SYS_prctl,
            args![PR_SET_PDEATHSIG, 0],
        );
    }

    /// Makes the process exit.
    pub fn exit(&self) -> Result<(), VesselError> {
        let mut list = List::new();
        list.call("exit", libc::SYS_exit_group, args![0]);
        self.run_last(&list)
    }

    /// Executes a list that terminates the process, and waits for the exit.
    pub fn run_last(&self, list: &List) -> Result<(), VesselError> {
        self.control.submit_last(self.first.slot, list)?;
        if process::pidfd_wait(self.pidfd(), self.timeout) {
            return Ok(());
        }
        let what = "exit a process".to_owned();
        Err(VesselError::Timeout { what })
    }

    /// Starts a list that ends with an `execve` or an exit, after which the process is no vessel any more. `list` gets the address
    /// that its result will have.
    pub fn execute(&self, list: impl FnOnce(u64) -> List) -> Result<(), VesselError> {
        let room = self.control.take_slots(1)?;
        let list = list(self.control.slot_address(room));
        self.control.submit_aside(self.first.slot, &list, room)
    }

    /// Reaps a child that has exited, and waits until the TIDs of its other threads are free.
    pub fn reap(&self, child: &Vessel) -> Result<(), VesselError> {
        const WALL: u64 = 0x4000_0000;
        // The child is in the same PID namespace or a nested one.
        let name = match self.inner.len().checked_sub(1) {
            None => Some(child.own_pid),
            Some(place) => child.inner.get(place).map(|one| one.number.get()),
        };
        let arguments = args![name.ok_or(VesselError::Died)?, 0, WALL, 0];
        if child.is_outer_child {
            // The kernel reaps it.
            let deadline = Deadline::after(self.timeout);
            while process::pidfd_send_signal(child.pidfd(), 0).is_ok() {
                if !deadline.pause(Duration::from_micros(100)) {
                    let what = "reap a process".to_owned();
                    return Err(VesselError::Timeout { what });
                }
            }
        } else {
            self.call("reap a process", libc::SYS_wait4, arguments)?;
        }
        // Its PID may live on as a PGID or SID.
        let others = child.host_tids().filter(|tid| *tid != child.pid);
        wait_until_free(others, Deadline::after(self.timeout))
    }

    /// Returns the TIDs of all its threads on this host.
    pub fn host_tids(&self) -> impl Iterator<Item = u32> + '_ {
        self.threads.values().map(|thread| thread.host_tid)
    }

    /// Kills the process.
    pub fn kill(&self) {
        // A process that is already gone is not an error.
        let _: Result<(), io::Error> = process::pidfd_send_signal(self.pidfd(), libc::SIGKILL);
    }

    /// Lifts the resource limits during restore. The process's own limits are set at the end.
    pub fn relax_limits(&self, descriptors: u64) -> Result<(), VesselError> {
        if self.is_relaxed.load(Ordering::Relaxed) {
            return self.raise_fd_limit(descriptors);
        }
        let pid = self.pid;
        for resource in
            (0..pmig_wire::process::LIMIT_COUNT as u32).filter(|one| *one != RLIMIT_NOFILE)
        {
            if process::set_limit(pid, resource, u64::MAX, u64::MAX).is_err() {
                // Without `CAP_SYS_RESOURCE`, raise it to the hard limit.
                process::limit(pid, resource)
                    .and_then(|(_, hard)| process::set_limit(pid, resource, hard, hard))
                    .map_err(VesselError::agent(format!(
                        "change the resource limit {resource}"
                    )))?;
            }
        }
        self.is_relaxed.store(true, Ordering::Relaxed);
        self.raise_fd_limit(descriptors)
    }

    /// Raises `RLIMIT_NOFILE` to at least `descriptors`.
    pub fn raise_fd_limit(&self, descriptors: u64) -> Result<(), VesselError> {
        let raise = |(soft, hard): (u64, u64)| match soft < descriptors {
            true => process::set_limit(self.pid, RLIMIT_NOFILE, descriptors, hard.max(descriptors)),
            false => Ok(()),
        };
        process::limit(self.pid, RLIMIT_NOFILE)
            .and_then(raise)
            .map_err(VesselError::agent("raise RLIMIT_NOFILE"))
    }

    /// Gives the first vessel its own `fs_struct`. It then has what the others inherit from the restore helper.
    pub fn leave_restore_helper(&self) -> Result<(), VesselError> {
        let what = "unshare from the restore helper";
        self.call(what, libc::SYS_unshare, args![share::DIRECTORIES])
            .map(drop)
    }
}
