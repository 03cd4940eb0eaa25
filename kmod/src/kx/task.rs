// SPDX-License-Identifier: GPL-2.0

//! Tasks: a counted reference, and what can be read of a task that is not the current one.

mod flags;
pub(super) mod list;
mod pid;

use crate::kx::base::rcu;
use crate::kx::compat;
use crate::kx::compat::ARef;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::prelude::*;
use crate::kx::rseq;
use crate::kx::sync::SpinGuard;
use crate::kx::time;
use crate::sys;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::time::Msecs;
use list::Threads;

pub(super) use flags::Flag;
pub(crate) use pid::PidNamespace;

/// A reference to a task. Its PIDs are reported in one chosen PID namespace among those that it is in.
#[derive(Clone)]
pub(crate) struct Task {
    task: ARef<kernel::task::Task>,
    /// The depth of that namespace (`level` of `struct pid_namespace`).
    level: u32,
    /// See [`Self::host_tgid`]. The kernel forgets it when the task is released.
    host_tgid: u32,
}

/// Returns a PID of `task` in the PID namespace of the current task, or 0 if it has none there.
pub(super) fn number_for_caller(task: Live<'_, bindings::task_struct>, of: PidType) -> u32 {
    // SAFETY: The task is valid by the invariant of `Live`, and the current task keeps its namespace until it is released.
    let number = unsafe {
        let _guard = rcu::read_lock();
        // An interrupt may come after that.
        NonNull::new(bindings::task_active_pid_ns(bindings::get_current())).map(|namespace| {
            bindings::__task_pid_nr_ns(task.as_ptr(), of as bindings::pid_type, namespace.as_ptr())
        })
    };
    number.map_or(0, |number| u32::try_from(number).unwrap_or(0))
}

/// Addresses of the structures that a thread may have unshared from its process, for identity comparisons.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tables {
    pub(crate) descriptors: usize,
    pub(crate) directories: usize,
    /// The semaphore undo list; 0 if there is none yet.
    pub(crate) undo: usize,
}

/// A PID type (`enum pid_type`).
#[derive(Clone, Copy)]
pub(crate) enum PidType {
    Thread = bindings::pid_type_PIDTYPE_PID as isize,
    Process = bindings::pid_type_PIDTYPE_TGID as isize,
    Group = bindings::pid_type_PIDTYPE_PGID as isize,
    Session = bindings::pid_type_PIDTYPE_SID as isize,
}

impl PartialEq for Task {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Task {
    /// Finds a task by its TID in the caller's PID namespace. The result reports PIDs in the task's own namespace.
    pub(crate) fn find(id: u32) -> Option<Self> {
        let id = i32::try_from(id).ok().filter(|id| *id > 0)?;
        // SAFETY: Both calls accept null; `get_pid_task` returns a counted reference.
        let task = unsafe {
            let pid = bindings::find_get_pid(id);
            let task = bindings::get_pid_task(pid, bindings::pid_type_PIDTYPE_PID);
            bindings::put_pid(pid);
            task
        };
        // SAFETY: The reference was just counted.
        let task = unsafe { ARef::from_raw(NonNull::new(task)?.cast()) };
        let mut task = Self {
            task,
            level: 0,
            host_tgid: 0,
        };
        task.level = task.own_level();
        task.host_tgid = number_for_caller(task.raw(), PidType::Process);
        (task.host_tgid != 0).then_some(task)
    }

    /// Takes a reference to a task that RCU or another reference keeps alive. It reports PIDs in the same namespace as
    /// `self`.
    pub(super) fn beside(&self, task: Live<'_, bindings::task_struct>) -> Self {
        let host_tgid = number_for_caller(task, PidType::Process);
        // SAFETY: The task is valid by the invariant of `Live`, and `kernel::task::Task` is a transparent wrapper of it.
        let task = ARef::from(unsafe { &*task.as_ptr().cast::<kernel::task::Task>() });
        Self {
            task,
            level: self.level,
            host_tgid,
        }
    }

    /// Returns the same task, reporting PIDs in the same namespace as `other`.
    pub(crate) fn numbered_with(mut self, other: &Self) -> Self {
        self.level = other.level;
        self
    }

    /// Returns whether it is in a PID namespace nested below the one in which it reports PIDs.
    pub(crate) fn has_inner_numbers(&self) -> bool {
        self.own_level() > self.level
    }

    /// For other wrappers of this directory.
    pub(super) fn as_ptr(&self) -> *mut bindings::task_struct {
        self.raw().as_ptr()
    }

    pub(super) fn is_current(&self) -> bool {
        // SAFETY: There always is a current task.
        self.as_ptr() == unsafe { bindings::get_current() }
    }

    /// Returns what `getpid` returns to the current task.
    pub(super) fn current_tgid() -> u32 {
        let of = PidType::Process as bindings::pid_type;
        // SAFETY: The current task is alive, and null stands for its namespace.
        unsafe {
            bindings::__task_pid_nr_ns(bindings::get_current(), of, core::ptr::null_mut()) as u32
        }
    }

    pub(super) fn is_in_current_process(&self) -> bool {
        // SAFETY: The current task is alive, and its `signal` does not change.
        self.signal().as_ptr() == unsafe { (*bindings::get_current()).signal }
    }

    /// The address of the task, to compare and sort by.
    pub(crate) fn key(&self) -> usize {
        self.as_ptr() as usize
    }

    /// Its fields, for [`read_once!`].
    pub(super) fn raw(&self) -> Live<'_, bindings::task_struct> {
        // SAFETY: The reference keeps the task alive.
        unsafe { Live::new(NonNull::from(&*self.task).cast()) }
    }

    /// As `task_lock()`.
    pub(super) fn lock(&self) -> SpinGuard<'_> {
        // SAFETY: The reference keeps the task, and so its lock.
        unsafe { SpinGuard::lock(&raw mut (*self.as_ptr()).alloc_lock) }
    }

    /// Returns whether it has been released, as `!pid_alive()`. Its pointers to other tasks are stale then.
    pub(super) fn is_released(&self) -> bool {
        read_once!(self.raw(), thread_pid).is_null()
    }

    /// Returns whether any of these `JOBCTL_*` bits is set.
    pub(super) fn has_jobctl(&self, bits: u32) -> bool {
        read_once!(self.raw(), jobctl) & bits as usize != 0
    }

    /// Iterates over the threads of its process, the leader first, without io_uring workers. Empty once it has been released.
    pub(super) fn raw_threads<'a>(&self, guard: &'a rcu::Guard) -> Threads<'a> {
        match self.relative(guard, |task| read_once!(task, group_leader)) {
            // SAFETY: The leader is released last, and this task had not been when the guard was taken.
            Some(leader) => unsafe { Threads::starting_at(leader, guard) },
            None => Threads::EMPTY,
        }
    }

    /// Its `signal_struct`, for [`read_once!`].
    pub(super) fn signal(&self) -> Live<'_, bindings::signal_struct> {
        // SAFETY: `signal` is set before the task can be found, and freed with it (`__put_task_struct()`, kernel/fork.c).
        unsafe { Live::new(NonNull::new_unchecked(read_once!(self.raw(), signal))) }
    }

    /// Follows a pointer from this task to a related one. Returns `None` once the task has been released: nothing
    /// updates its pointers then, and the other task may have been freed.
    fn relative<'a>(
        &self,
        _guard: &'a rcu::Guard,
        pointer: impl FnOnce(Live<'_, bindings::task_struct>) -> *mut bindings::task_struct,
    ) -> Option<Live<'a, bindings::task_struct>> {
        // SAFETY: The task is alive. It was not released when the guard was taken, so neither were its relatives, which RCU keeps.
        unsafe { Live::from_ptr((!self.is_released()).then(|| pointer(self.raw()))?) }
    }

    /// Whether this is the leader of its thread group.
    pub(crate) fn is_leader(&self) -> bool {
        read_once!(self.raw(), group_leader) == self.as_ptr()
    }

    /// Returns the first thread of its process that has not exited, which stands for the process: the leader, unless
    /// that has exited while others run. Returns the task itself if all have exited.
    pub(crate) fn first_alive(&self) -> Self {
        let guard = rcu::read_lock();
        self.beside(list::first_alive(self.raw(), &guard).unwrap_or(self.raw()))
    }

    /// Returns whether it is the thread that [`Self::first_alive`] finds.
    pub(crate) fn is_first_alive(&self) -> bool {
        let guard = rcu::read_lock();
        list::first_alive(self.raw(), &guard).is_some_and(|first| first.as_ptr() == self.as_ptr())
    }

    /// The leader of its thread group; itself if it has been released.
    pub(crate) fn leader(&self) -> Self {
        let guard = rcu::read_lock();
        let leader = self.relative(&guard, |task| read_once!(task, group_leader));
        self.beside(leader.unwrap_or(self.raw()))
    }

    /// Returns the thread group leader of its parent, or the task itself if it has been released.
    pub(crate) fn parent(&self) -> Self {
        let guard = rcu::read_lock();
        let parent = self.relative(&guard, |task| read_once!(task, real_parent));
        let leader =
            // SAFETY: The guard keeps the parent, and its leader with it.
            parent.and_then(|parent| unsafe { Live::from_ptr(read_once!(parent, group_leader)) });
        self.beside(leader.unwrap_or(self.raw()))
    }

    /// Returns its thread group leader, if that has exited while this thread lives.
    pub(crate) fn ended_leader(&self) -> Option<Self> {
        let leader = self.leader();
        (leader.is_exiting() && !self.is_exiting()).then_some(leader)
    }

    /// Returns its TGID in the initial PID namespace, as the kernel's own structures have it.
    pub(crate) fn global_tgid(&self) -> u32 {
        read_once!(self.raw(), tgid) as u32
    }

    /// Returns its TGID in the PID namespace of the caller that has found it. For an agent in a container, that is the host.
    pub(crate) fn host_tgid(&self) -> u32 {
        self.host_tgid
    }

    /// Returns its TID in the caller's PID namespace; 0 once it has been released.
    pub(crate) fn host_tid(&self) -> u32 {
        number_for_caller(self.raw(), PidType::Thread)
    }

    /// Returns a PID of `task` in the namespace in which `self` reports PIDs, or 0 if it has none there.
    fn number_of(
        &self,
        task: Live<'_, bindings::task_struct>,
        of: PidType,
        guard: &rcu::Guard,
    ) -> u32 {
        let namespace = self.pid_namespace(guard);
        // For null the call would use the namespace of the current task.
        if namespace.is_null() {
            return 0;
        }
        // SAFETY: The task is valid by the invariant of `Live`, and the guard keeps the namespace.
        let number = unsafe {
            bindings::__task_pid_nr_ns(task.as_ptr(), of as bindings::pid_type, namespace)
        };
        u32::try_from(number).unwrap_or(0)
    }

    /// Returns its TID, TGID, PGID or SID.
    pub(crate) fn number(&self, of: PidType) -> u32 {
        self.number_of(self.raw(), of, &rcu::read_lock())
    }

    /// Returns its TID.
    pub(crate) fn own_tid(&self) -> u32 {
        self.number(PidType::Thread)
    }

    /// Returns its TGID.
    pub(crate) fn own_tgid(&self) -> u32 {
        self.number(PidType::Process)
    }

    /// Returns its TGID in its innermost PID namespace, as `getpid` does.
    pub(crate) fn inmost_tgid(&self) -> u32 {
        let mut inmost = self.clone();
        inmost.level = self.own_level();
        inmost.own_tgid()
    }

    /// Returns the TGID and TID of its parent, or zeros if the parent is outside the PID namespace.
    pub(crate) fn own_parent(&self) -> [u32; 2] {
        let guard = rcu::read_lock();
        let parent = self.relative(&guard, |task| read_once!(task, real_parent));
        [PidType::Process, PidType::Thread]
            .map(|of| parent.map_or(0, |parent| self.number_of(parent, of, &guard)))
    }

    /// Returns the addresses of its `files_struct`, `fs_struct` and semaphore undo list.
    pub(crate) fn tables(&self) -> Tables {
        Tables {
            descriptors: read_once!(self.raw(), files) as usize,
            directories: compat::task::real_fs(self.raw()) as usize,
            undo: read_once!(self.raw(), sysvsem.undo_list) as usize,
        }
    }

    /// Its name, padded with zeros.
    pub(crate) fn comm(&self) -> [u8; 16] {
        read_once!(self.raw(), comm)
    }

    /// Whether it is exiting.
    pub(crate) fn is_exiting(&self) -> bool {
        read_once!(self.raw(), flags) & bindings::PF_EXITING != 0
    }

    /// Returns whether its whole thread group is exiting.
    pub(crate) fn is_ending(&self) -> bool {
        read_once!(self.signal(), flags) & bindings::SIGNAL_GROUP_EXIT != 0
    }

    /// Returns its exit status, in the format of `waitpid(2)`.
    pub(crate) fn exit_status(&self) -> u32 {
        read_once!(self.raw(), exit_code) as u32
    }

    /// Returns whether it is exiting but not yet a zombie.
    pub(crate) fn is_half_gone(&self) -> bool {
        self.is_exiting() && read_once!(self.raw(), exit_state) == 0
    }

    /// Returns whether it is a kernel thread, or a worker that the kernel created in a process (io_uring, vhost).
    pub(crate) fn is_kernel_thread(&self) -> bool {
        let flags = read_once!(self.raw(), flags);
        flags & (bindings::PF_KTHREAD | bindings::PF_USER_WORKER | bindings::PF_IO_WORKER) != 0
    }

    /// Returns when the task went to sleep, on the scheduler clock, or `None` if it is not asleep.
    pub(super) fn sleeps_since(&self) -> Option<u64> {
        let raw = self.raw();
        let is_asleep = read_once!(raw, __state) & bindings::TASK_INTERRUPTIBLE != 0;
        if !is_asleep || read_once!(raw, on_cpu) != 0 {
            return None;
        }
        // When it got the CPU last, and how long it ran then (kernel/sched/stats.h, kernel/sched/fair.c).
        let before = read_once!(raw, se.prev_sum_exec_runtime);
        let ran = read_once!(raw, se.sum_exec_runtime).saturating_sub(before);
        Some(read_once!(raw, sched_info.last_arrival).saturating_add(ran))
    }

    /// Returns its count of voluntary context switches (`__schedule()`, kernel/sched/core.c).
    pub(super) fn sleeps(&self) -> u64 {
        read_once!(self.raw(), nvcsw) as u64
    }

    /// Whether job control has stopped it.
    pub(crate) fn is_stopped(&self) -> bool {
        self.has_jobctl(bindings::JOBCTL_STOPPED)
    }

    /// Whether its tracer has stopped it.
    pub(crate) fn is_trace_stopped(&self) -> bool {
        self.has_jobctl(bindings::JOBCTL_TRACED)
    }

    /// Returns whether it is in a job-control or ptrace stop. For the latter to last, the tracer has to be frozen too.
    pub(crate) fn is_halted(&self) -> bool {
        self.is_stopped() || self.is_trace_stopped()
    }

    /// Whether it traces others.
    pub(crate) fn is_tracer(&self) -> bool {
        // SAFETY: The reference keeps the task, and so the head of the list.
        !unsafe { sys::pmig_list_empty_careful(&raw const (*self.as_ptr()).ptraced) }
    }

    /// Whether another task traces it.
    pub(crate) fn is_traced(&self) -> bool {
        read_once!(self.raw(), ptrace) != 0
    }

    /// Returns the length of its chain of tracers.
    pub(crate) fn trace_depth(&self) -> usize {
        // Two tasks may even trace each other.
        const MOST: usize = 32;
        let _guard = rcu::read_lock();
        let mut task = self.raw();
        for depth in 0..MOST {
            if read_once!(task, ptrace) == 0 {
                return depth;
            }
            // SAFETY: A task that is traced has not been released, so RCU keeps its tracer.
            match unsafe { Live::from_ptr(read_once!(task, parent)) } {
                Some(tracer) => task = tracer,
                None => return depth,
            }
        }
        MOST
    }

    /// Returns whether it is on a CPU or a run queue.
    pub(crate) fn is_awake(&self) -> bool {
        // A wake-up marks the task first, and another CPU may queue it later (`ttwu_queue_wakelist()`,
        // kernel/sched/core.c). A task that goes to sleep leaves the run queue first, then the CPU.
        let is_waking = read_once!(self.raw(), __state) == bindings::TASK_WAKING;
        compat::smp_rmb();
        // SAFETY: The reference keeps the task.
        let is_queued = unsafe { sys::pmig_task_is_runnable(self.as_ptr()) };
        compat::smp_rmb();
        is_waking
            || is_queued
            // SAFETY: As above. The scheduler clears it with release ordering (`finish_task()`).
            || unsafe { sys::pmig_task_on_cpu(self.as_ptr()) }
    }

    /// Waits until the task, which has set a sleeping state, has been fully descheduled.
    ///
    /// Only then are its registers in memory and safe to change: a task that was preempted on the way runs once more,
    /// and saves the CPU's segment bases again. This takes microseconds, unless the CPU is contended. Gives up when
    /// `lasts` returns false because the task resumes instead.
    pub(crate) fn wait_off_cpu(&self, lasts: impl Fn() -> bool) {
        const PAUSE: Msecs = 1;
        let mut spins = 0..200;
        while lasts() && self.is_awake() {
            match spins.next() {
                Some(_) => core::hint::spin_loop(),
                // It may need this CPU, or be spinning on a lock that the caller holds.
                None => time::sleep(PAUSE),
            }
        }
    }

    /// Number of threads.
    pub(crate) fn thread_count(&self) -> usize {
        usize::try_from(read_once!(self.signal(), nr_threads)).unwrap_or(0)
    }

    /// Returns all threads of the process, the leader first. Threads created meanwhile may be missing.
    pub(crate) fn threads(&self) -> Result<KVVec<Self>> {
        // Allocate before taking the RCU lock, with some slack for new threads.
        let room = self.thread_count().saturating_add(16);
        let mut threads = KVVec::with_capacity(room, GFP_KERNEL)?;
        let guard = rcu::read_lock();
        for thread in self.raw_threads(&guard).take(room) {
            threads.push_within_capacity(self.beside(thread))?;
        }
        Ok(threads)
    }

    /// Returns how many system calls of its threads may hold file references while the process runs.
    ///
    /// An unshared file descriptor table lends its files without taking references (`__fget_light()`, fs/file.c); only
    /// `poll` and `select` hold them while they wait (`__pollwait()`, fs/select.c).
    pub(crate) fn calls_with_files(&self) -> usize {
        // The last one continues an interrupted poll.
        const POLLS: [u32; 5] = [
            bindings::__NR_poll,
            bindings::__NR_ppoll,
            bindings::__NR_select,
            bindings::__NR_pselect6,
            bindings::__NR_restart_syscall,
        ];
        let threads = self.thread_count();
        if threads > 1 || self.files_users() > 1 {
            return threads;
        }
        usize::from(self.last_call().is_some_and(|call| POLLS.contains(&call)))
    }

    /// Returns the number of its last system call. Only a hint: the task may run, and give up its stack at any time.
    fn last_call(&self) -> Option<u32> {
        let mut call = 0usize;
        // SAFETY: The reference keeps the task. The address is only computed, and the copy survives a fault.
        let error = unsafe {
            let source = sys::pmig_task_pt_regs(self.as_ptr())
                .wrapping_byte_add(core::mem::offset_of!(bindings::pt_regs, orig_ax));
            bindings::copy_from_kernel_nofault(
                (&raw mut call).cast(),
                source.cast(),
                size_of::<usize>(),
            )
        };
        (error == 0).then_some(call as u32)
    }

    /// Kills the process.
    pub(crate) fn kill(&self) {
        // An exited thread accepts no signals, not even for its thread group.
        let task = self.first_alive();
        // SAFETY: The task is alive. `priv` 1: from the kernel, so an init process is killed too.
        unsafe { bindings::send_sig(bindings::SIGKILL as i32, task.as_ptr(), 1) };
    }

    /// The last step before this task, the current one, returns to user mode as the restored process.
    ///
    /// The addresses that the kernel writes to on exit are set only here: had the vessel died earlier, they might have
    /// pointed into memory that it shares with the process on the source.
    pub(super) fn refresh_restored_current(&self, robust_list: u64, clear_child_tid: u64) {
        // SAFETY: Only the current task uses its exit addresses. It has its `sighand_struct`, whose lock
        // `recalc_sigpending()` needs.
        unsafe {
            let current = bindings::get_current();
            *sys::pmig_robust_list(current) = robust_list as *mut bindings::robust_list_head;
            (*current).clear_child_tid = clear_child_tid as *mut c_int;
            // Its pending signals and its mask were replaced.
            let _lock = SpinGuard::lock_irq(&raw mut (*(*current).sighand).siglock);
            bindings::recalc_sigpending();
        }
        rseq::force_update();
        // Wherever the vessel was parked, the restored frame's interrupted system call must be handled before user
        // mode.
        self.assign_flag(Flag::NOTIFY_SIGNAL, true);
    }

    /// The credentials, while `body` runs.
    pub(super) fn with_cred<T>(&self, body: impl FnOnce(&bindings::cred) -> T) -> T {
        let _guard = rcu::read_lock();
        // SAFETY: RCU keeps the credentials alive; they never change (Documentation/security/credentials.rst).
        body(unsafe { &*read_once!(self.raw(), real_cred) })
    }

    /// The address of the credentials, for identity comparisons.
    pub(crate) fn cred_key(&self) -> usize {
        read_once!(self.raw(), real_cred) as usize
    }
}
