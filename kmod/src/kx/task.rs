// SPDX-License-Identifier: GPL-2.0

//! Tasks: a counted reference, and what can be read of a task that is not the current one.

use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::time;
use crate::sys;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::prelude::*;
use kernel::sync::rcu;
use kernel::time::Msecs;
use pmig_wire::process::InnerNumber;
use pmig_wire::process::MAX_INNER_NUMBERS;

/// A reference to a task. Its PIDs are reported in one chosen PID namespace among those that it is in.
pub(crate) struct Task {
    task: NonNull<bindings::task_struct>,
    /// The depth of that namespace (`level` of `struct pid_namespace`).
    level: u32,
}

// SAFETY: A reference to a task may be used and dropped anywhere.
unsafe impl Send for Task {}
// SAFETY: All methods only read, or lock what they change.
unsafe impl Sync for Task {}

impl Clone for Task {
    fn clone(&self) -> Self {
        // SAFETY: `self` keeps the task alive.
        unsafe { bindings::get_task_struct(self.as_ptr()) };
        Self { ..*self }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        // SAFETY: The reference is ours to drop.
        unsafe { bindings::put_task_struct(self.task.as_ptr()) };
    }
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
pub(crate) enum Numbered {
    Thread = bindings::pid_type_PIDTYPE_PID as isize,
    Process = bindings::pid_type_PIDTYPE_TGID as isize,
    Group = bindings::pid_type_PIDTYPE_PGID as isize,
    Session = bindings::pid_type_PIDTYPE_SID as isize,
}

impl PartialEq for Task {
    fn eq(&self, other: &Self) -> bool {
        self.task == other.task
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
        let task = NonNull::new(task)?;
        // SAFETY: The reference that was counted keeps the task alive.
        let level = unsafe { sys::pmig_task_level(task.as_ptr()) };
        Some(Self { task, level })
    }

    /// Takes a reference to a task that RCU or another reference keeps alive. It reports PIDs in the same namespace as
    /// `self`.
    ///
    /// # Safety
    ///
    /// `task` must be valid during the call.
    pub(super) unsafe fn beside(&self, task: NonNull<bindings::task_struct>) -> Self {
        // SAFETY: Valid, as the caller guarantees.
        unsafe { bindings::get_task_struct(task.as_ptr()) };
        Self { task, ..*self }
    }

    /// Returns the same task, reporting PIDs in the same namespace as `other`.
    pub(crate) fn numbered_with(mut self, other: &Self) -> Self {
        self.level = other.level;
        self
    }

    /// Returns the depth of the PID namespace in which it reports PIDs.
    pub(super) fn level(&self) -> u32 {
        self.level
    }

    /// Returns whether it is in a PID namespace nested below the one in which it reports PIDs.
    pub(crate) fn has_inner_numbers(&self) -> bool {
        // SAFETY: The task is alive.
        unsafe { sys::pmig_task_level(self.as_ptr()) > self.level }
    }

    /// For other wrappers of this directory.
    pub(super) fn as_ptr(&self) -> *mut bindings::task_struct {
        self.task.as_ptr()
    }

    /// The address of the task, to compare and sort by.
    pub(crate) fn key(&self) -> usize {
        self.task.as_ptr() as usize
    }

    /// Its fields, for [`read_once!`].
    pub(super) fn raw(&self) -> Live<'_, bindings::task_struct> {
        // SAFETY: The reference keeps the task alive.
        unsafe { Live::new(self.task) }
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
        unsafe { Live::from_ptr(sys::pmig_pid_alive(self.as_ptr()).then(|| pointer(self.raw()))?) }
    }

    /// Whether this is the leader of its thread group.
    pub(crate) fn is_leader(&self) -> bool {
        read_once!(self.raw(), group_leader) == self.task.as_ptr()
    }

    /// Returns the first thread of its process that has not exited, which stands for the process: the leader, unless
    /// that has exited while others run. Returns the task itself if all have exited.
    pub(crate) fn first_alive(&self) -> Self {
        let _guard = rcu::read_lock();
        // SAFETY: The task is alive, and RCU keeps the threads that are found.
        unsafe {
            let first = NonNull::new(sys::pmig_first_alive(self.as_ptr()));
            self.beside(first.unwrap_or(self.task))
        }
    }

    /// Returns whether it is the thread that [`Self::first_alive`] finds.
    pub(crate) fn is_first_alive(&self) -> bool {
        let _guard = rcu::read_lock();
        // SAFETY: The task is alive; an address is compared.
        unsafe { sys::pmig_first_alive(self.as_ptr()) == self.as_ptr() }
    }

    /// The leader of its thread group; itself if it has been released.
    pub(crate) fn leader(&self) -> Self {
        let guard = rcu::read_lock();
        let leader = self.relative(&guard, |task| read_once!(task, group_leader));
        let leader = leader.and_then(|leader| NonNull::new(leader.as_ptr()));
        // SAFETY: The guard keeps the leader.
        unsafe { self.beside(leader.unwrap_or(self.task)) }
    }

    /// Returns the thread group leader of its parent, or the task itself if it has been released.
    pub(crate) fn parent(&self) -> Self {
        let guard = rcu::read_lock();
        let parent = self.relative(&guard, |task| read_once!(task, real_parent));
        let leader = parent.and_then(|parent| NonNull::new(read_once!(parent, group_leader)));
        // SAFETY: The guard keeps the parent, and its first thread with it.
        unsafe { self.beside(leader.unwrap_or(self.task)) }
    }

    /// Returns its thread group leader, if that has exited while this thread lives.
    pub(crate) fn ended_leader(&self) -> Option<Self> {
        let leader = self.leader();
        (leader.is_exiting() && !self.is_exiting()).then_some(leader)
    }

    /// ID of the thread group in the initial PID namespace.
    pub(crate) fn global_tgid(&self) -> u32 {
        read_once!(self.raw(), tgid) as u32
    }

    /// ID in the initial PID namespace.
    pub(crate) fn global_tid(&self) -> u32 {
        read_once!(self.raw(), pid) as u32
    }

    /// Returns a PID of `task` in the namespace in which `self` reports PIDs, or 0 if it has none there.
    ///
    /// # Safety
    ///
    /// RCU must keep `task` alive, unless it is null.
    unsafe fn number_of(&self, task: *mut bindings::task_struct, of: Numbered) -> u32 {
        // SAFETY: Guaranteed by the caller. A task that has been released has no namespace any more.
        let number = unsafe {
            let namespace = sys::pmig_task_numbers(self.as_ptr(), self.level);
            if namespace.is_null() || task.is_null() {
                0
            } else {
                bindings::__task_pid_nr_ns(task, of as bindings::pid_type, namespace)
            }
        };
        u32::try_from(number).unwrap_or(0)
    }

    /// Returns its TID, TGID, PGID or SID.
    pub(crate) fn number(&self, of: Numbered) -> u32 {
        let _guard = rcu::read_lock();
        // SAFETY: The task is alive.
        unsafe { self.number_of(self.as_ptr(), of) }
    }

    /// Returns its TID.
    pub(crate) fn own_tid(&self) -> u32 {
        self.number(Numbered::Thread)
    }

    /// Returns its TGID.
    pub(crate) fn own_tgid(&self) -> u32 {
        self.number(Numbered::Process)
    }

    /// Returns its TGID in its innermost PID namespace, as `getpid` does.
    pub(crate) fn inmost_tgid(&self) -> u32 {
        let mut inmost = self.clone();
        // SAFETY: The task is alive.
        inmost.level = unsafe { sys::pmig_task_level(self.as_ptr()) };
        inmost.own_tgid()
    }

    /// Returns the TGID and TID of its parent, or zeros if the parent is outside the PID namespace.
    pub(crate) fn own_parent(&self) -> [u32; 2] {
        let guard = rcu::read_lock();
        let parent = self.relative(&guard, |task| read_once!(task, real_parent));
        let parent = parent.map_or(core::ptr::null_mut(), Live::as_ptr);
        [Numbered::Process, Numbered::Thread].map(|of| {
            // SAFETY: The guard keeps the parent.
            unsafe { self.number_of(parent, of) }
        })
    }

    /// Returns its PIDs in the namespaces nested below the one in which it reports PIDs, outermost first.
    pub(crate) fn inner_numbers(&self, of: Numbered) -> Result<KVec<InnerNumber>> {
        let mut found: [_; MAX_INNER_NUMBERS] = core::array::from_fn(|_| sys::pmig_inner_number {
            namespace: 0,
            number: 0,
        });
        // SAFETY: The task is alive, and the array has the given length.
        let count = unsafe {
            let most = MAX_INNER_NUMBERS as u32;
            let of = of as bindings::pid_type;
            sys::pmig_inner_numbers(self.as_ptr(), of, self.level, found.as_mut_ptr(), most)
        };
        let mut numbers = KVec::with_capacity(MAX_INNER_NUMBERS, GFP_KERNEL)?;
        for one in found.iter().take(count as usize) {
            let one = InnerNumber {
                namespace: one.namespace.into(),
                number: one.number.into(),
            };
            numbers.push(one, GFP_KERNEL)?;
        }
        Ok(numbers)
    }

    /// Returns the addresses of its `files_struct`, `fs_struct` and semaphore undo list.
    pub(crate) fn tables(&self) -> Tables {
        Tables {
            descriptors: read_once!(self.raw(), files) as usize,
            directories: read_once!(self.raw(), real_fs) as usize,
            undo: read_once!(self.raw(), sysvsem.undo_list) as usize,
        }
    }

    /// As `umask(2)`.
    pub(crate) fn umask(&self) -> u32 {
        // SAFETY: The task is alive.
        unsafe { sys::pmig_task_umask(self.as_ptr()) as u32 }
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

    /// Sets the exit status of the exited leader of a frozen process.
    pub(crate) fn set_exit_status(&self, status: u32) {
        // SAFETY: The task is alive, and has written this word for the last time.
        unsafe { (*self.as_ptr()).exit_code = status as i32 };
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
        // SAFETY: The task is alive.
        unsafe { sys::pmig_task_is_stopped(self.task.as_ptr()) }
    }

    /// Whether its tracer has stopped it.
    pub(crate) fn is_trace_stopped(&self) -> bool {
        // SAFETY: The task is alive.
        unsafe { sys::pmig_task_is_trace_stopped(self.task.as_ptr()) }
    }

    /// Returns whether it is in a job-control or ptrace stop. For the latter to last, the tracer has to be frozen too.
    pub(crate) fn is_halted(&self) -> bool {
        self.is_stopped() || self.is_trace_stopped()
    }

    /// Whether it traces others.
    pub(crate) fn is_tracer(&self) -> bool {
        // SAFETY: The task is alive.
        unsafe { sys::pmig_task_is_tracer(self.task.as_ptr()) }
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
        // SAFETY: The task is alive.
        unsafe { sys::pmig_task_is_awake(self.task.as_ptr()) }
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

    /// Collects the threads of the process, at most `room` of them.
    fn collect(&self, threads: &mut KVVec<Self>, room: usize) {
        let _guard = rcu::read_lock();
        // SAFETY: The task is alive.
        if !unsafe { sys::pmig_pid_alive(self.as_ptr()) } {
            // The list pointers of a released task are stale.
            return;
        }
        let mut next = read_once!(self.raw(), group_leader);
        while let Some(task) = NonNull::new(next) {
            // SAFETY: RCU keeps the threads of the list alive, as the task was in it when the lock was taken.
            let thread = unsafe { self.beside(task) };
            if threads.len() >= room || threads.push(thread, GFP_ATOMIC).is_err() {
                return;
            }
            // SAFETY: RCU keeps the list intact.
            next = unsafe { sys::pmig_next_thread(next) };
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
        self.collect(&mut threads, room);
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
        // SAFETY: The task is alive; the helper takes the lock that it needs.
        if threads > 1 || unsafe { sys::pmig_task_files_users(self.as_ptr()) } > 1 {
            return threads;
        }
        // SAFETY: The task is referenced; its stack may go, which the helper expects.
        let call = unsafe { sys::pmig_task_last_call(self.as_ptr()) };
        usize::from(POLLS.iter().any(|number| i64::from(*number) == call as i64))
    }

    /// Kills the process.
    pub(crate) fn kill(&self) {
        // An exited thread accepts no signals, not even for its thread group.
        let task = self.first_alive();
        // SAFETY: The task is alive. `priv` 1: from the kernel, so an init process is killed too.
        unsafe { bindings::send_sig(bindings::SIGKILL as i32, task.as_ptr(), 1) };
    }

    /// The last step before the current task returns to user mode as the restored process.
    ///
    /// The addresses that the kernel writes to on exit are set only here: had the vessel died earlier, they might have
    /// pointed into memory that it shares with the process on the source.
    pub(super) fn refresh_restored_current(robust_list: u64, clear_child_tid: u64) {
        // SAFETY: All of these concern the current task only and may be called in process context.
        unsafe {
            sys::pmig_set_exit_addresses(robust_list as usize, clear_child_tid as usize);
            // Its pending signals and its mask were replaced.
            let current = bindings::get_current();
            sys::pmig_lock_siglock(current);
            bindings::recalc_sigpending();
            sys::pmig_unlock_siglock(current);
            // The kernel must write CPU numbers to the program's own rseq area and abort a critical section.
            sys::pmig_rseq_force_update();
            // Wherever the vessel was parked, the restored frame's interrupted system call must be handled before user
            // mode.
            sys::pmig_set_notify_signal();
        }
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
