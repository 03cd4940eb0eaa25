// SPDX-License-Identifier: GPL-2.0

//! Ptrace: which stop a tracee is in, and how a frozen tracee is brought back to such a stop.
//!
//! # Freezing a tracee
//!
//! Tracers are frozen first, so a tracee in a ptrace stop stays there. A running tracee is parked like any task. A
//! tracee whose system call the freeze interrupted is heading for the syscall-exit stop, which its tracer must not see.
//! `ptrace_notify()` runs task work before it stops (kernel/signal.c), so the tracee is parked there with
//! [`Goal::Again`]. A tracee that is heading for any other stop continues, and is checked again there.
//!
//! `TIF_NOTIFY_SIGNAL` tells the cases apart: it is set after the task work is queued, and `get_signal()` clears it
//! before running task work while `ptrace_notify()` does not. When in doubt the task continues, and soon meets another
//! task work.

use crate::kx::live::read_once;
use crate::kx::park::Held;
use crate::kx::park::Park;
use crate::kx::seccomp;
use crate::kx::signal::Masks;
use crate::kx::task::Task;
use crate::kx::time;
use crate::sys;
use core::mem::MaybeUninit;
use core::ptr::NonNull;
use core::sync::atomic::AtomicBool;
use core::sync::atomic::AtomicU32;
use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering;
use kernel::bindings;
use kernel::error::to_result;
use kernel::new_mutex;
use kernel::prelude::*;
use kernel::sync::rcu;
use kernel::sync::Mutex;
use pmig_wire::process::stop as job_stop;
use pmig_wire::signal::SIGINFO_SIZE;
use pmig_wire::trace;
use pmig_wire::trace::Stop;
use zerocopy::IntoBytes;

/// Words of the general registers (`struct user_regs_struct`).
pub(crate) const GENERAL_REGISTERS: usize = 27;

/// The ptrace state of a thread.
pub(crate) struct View {
    pub(crate) stop: Stop,
    /// `PTRACE_O_*`
    pub(crate) options: u32,
    /// The bits of [`pmig_wire::trace::Trace::flags`] that can be read from the thread itself.
    pub(crate) flags: u32,
    /// It is about to stop, or is being single-stepped.
    pub(crate) is_unsettled: bool,
    pub(crate) siginfo: [u8; SIGINFO_SIZE],
}

fn word(siginfo: &[u8], at: usize) -> u32 {
    let bytes = siginfo.get(at..).and_then(<[u8]>::first_chunk::<4>);
    bytes.map_or(0, |bytes| u32::from_ne_bytes(*bytes))
}

/// Classifies a stop as `PTRACE_GET_SYSCALL_INFO` does (kernel/ptrace.c).
fn stop_of(stop: &sys::pmig_stop) -> Stop {
    const SYSTEM_CALL: u32 = bindings::SIGTRAP | 0x80;
    const SECCOMP: u32 = bindings::SIGTRAP | bindings::PTRACE_EVENT_SECCOMP << 8;
    if !stop.stopped {
        return Stop::Running;
    }
    if !stop.has_siginfo {
        // Only the group-stop of a tracee that was not seized has none.
        return Stop::Trap;
    }
    let (signal, code) = (word(&stop.siginfo, 0), word(&stop.siginfo, 8));
    match (signal, code, stop.message) {
        (bindings::SIGTRAP, SYSTEM_CALL, 1) if !stop.emulates => Stop::Entry,
        (bindings::SIGTRAP, SYSTEM_CALL, 2) => Stop::Exit,
        (bindings::SIGTRAP, SYSTEM_CALL | bindings::SIGTRAP, _) => Stop::Other,
        (bindings::SIGTRAP, SECCOMP, _) => Stop::Seccomp,
        (_, code, _) if code == signal | bindings::PTRACE_EVENT_STOP << 8 => Stop::Trap,
        // Events have their number above the signal.
        (_, 0x100..=0xffff, _) => Stop::Other,
        _ => Stop::Signal,
    }
}

/// Whether the tracer can tell system calls from signals (`PTRACE_O_TRACESYSGOOD`).
fn tells_calls(stop: &sys::pmig_stop) -> bool {
    stop.options & bindings::PTRACE_O_TRACESYSGOOD != 0
}

/// Returns whether the signal of a stop is `SIGTRAP`.
fn has_trap(stop: &sys::pmig_stop) -> bool {
    stop.has_siginfo && word(&stop.siginfo, 0) == bindings::SIGTRAP
}

fn read(task: &Task) -> Option<sys::pmig_stop> {
    let mut stop = MaybeUninit::<sys::pmig_stop>::zeroed();
    // SAFETY: The task is referenced; the helper copes with its exit, and fills the structure.
    let is_there = unsafe { sys::pmig_stop_read(task.as_ptr(), stop.as_mut_ptr()) };
    // SAFETY: It was filled in or is zeroed, which is a valid value.
    is_there.then(|| unsafe { stop.assume_init() })
}

/// Returns the ptrace state of a thread, or `None` if it is not traced.
pub(crate) fn look(task: &Task) -> Option<View> {
    if !task.is_traced() {
        return None;
    }
    let found = read(task)?;
    let stop = match stop_of(&found) {
        // Restoring this stop reruns the filters after a syscall-entry stop. The tracer may have changed the system
        // call since.
        Stop::Seccomp if !tells_calls(&found) || !seccomp::ask_tracer(task) => Stop::Other,
        stop => stop,
    };
    let has_siginfo = stop == Stop::Signal;
    let mut flags = 0;
    for (flag, is_true) in [
        (trace::SEIZED, found.seized),
        (trace::SYSCALLS, found.syscalls),
        (trace::TOLD, found.stopped && found.exit_code == 0),
        (trace::LISTENS, found.listening),
        // SAFETY: The task is referenced.
        (trace::OTHER_PRIVILEGES, unsafe {
            !sys::pmig_trace_privileges_match(task.as_ptr())
        }),
    ] {
        if is_true {
            flags |= flag;
        }
    }
    let process = task.stop();
    let is_stopped = process & job_stop::SIGNAL != 0;
    let is_odd = match stop {
        // The kernel reports the stop signal if the process is group-stopped, and `SIGTRAP` otherwise.
        Stop::Trap => {
            let is_trap = has_trap(&found);
            process & job_stop::COMING != 0 || is_trap == is_stopped
        }
        _ => is_stopped,
    };
    Some(View {
        stop,
        options: found.options,
        flags,
        is_unsettled: found.group_stop
            || is_odd
            || (!found.stopped && (found.steps || found.emulates)),
        siginfo: match has_siginfo {
            true => found.siginfo,
            false => [0; SIGINFO_SIZE],
        },
    })
}

/// Returns whether a synchronous signal is pending for a frozen thread. It would be delivered first.
pub(crate) fn has_synchronous_signal(held: &Held<'_>) -> bool {
    /// ILL, TRAP, BUS, FPE, SEGV, SYS (kernel/signal.c).
    const SYNCHRONOUS: u64 = 1 << 3 | 1 << 4 | 1 << 6 | 1 << 7 | 1 << 10 | 1 << 30;
    read_once!(held.task().raw(), pending.signal).sig[0] as u64 & SYNCHRONOUS != 0
}

/// Returns the tracer, or `None` if it has detached. A concurrent detach may yield another task.
pub(crate) fn tracer(task: &Task) -> Option<Task> {
    let _guard = rcu::read_lock();
    // A task that has been released is not traced, and its parent may be gone.
    let tracer = NonNull::new(read_once!(task.raw(), parent)).filter(|_| task.is_traced())?;
    // SAFETY: RCU keeps it alive, as the task was traced after the lock was taken.
    Some(unsafe { task.beside(tracer) })
}

/// The general registers of a task.
pub(crate) type Registers = [u64; GENERAL_REGISTERS];

/// The state that a vessel must have once it has reached its ptrace stop.
pub(crate) struct Scene {
    pub(crate) siginfo: [u8; SIGINFO_SIZE],
    pub(crate) registers: Registers,
    pub(crate) is_told: bool,
    pub(crate) listens: bool,
    pub(crate) syscalls: bool,
    /// The address of a `syscall` instruction.
    pub(crate) gate: u64,
}

/// The state that a parked tracee must reach before its tracer may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Goal {
    /// Running.
    None = 0,
    /// Inside the system call that the freeze interrupted.
    Again = 1,
    /// Syscall-entry stop.
    Entry = 2,
    /// Syscall-exit stop.
    Exit = 3,
    /// Signal-delivery stop.
    Signal = 4,
    /// Group-stop or `PTRACE_INTERRUPT` stop.
    Trap = 5,
    /// `PTRACE_EVENT_SECCOMP` stop.
    Seccomp = 6,
}

impl Goal {
    /// Returns whether the stop is reached through a dummy system call.
    pub(crate) fn is_in_call(self) -> bool {
        matches!(self, Self::Entry | Self::Exit | Self::Seccomp)
    }
}

/// A tracee's progress towards its goal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Stage {
    /// Parked.
    Ready = 0,
    /// Running towards a stop.
    Moving = 1,
    /// In an intermediate stop, from which it will be resumed.
    Waiting = 2,
    /// At its goal, or dead.
    Done = 3,
}

/// The state of a tracee on its way from the park to its goal.
#[pin_data]
pub(crate) struct Trip {
    goal: AtomicU32,
    stage: AtomicU32,
    blocked: AtomicU64,
    saved: AtomicU64,
    restore: AtomicBool,
    filtered: AtomicBool,
    dispatches: AtomicBool,
    /// For a tracer: whether this module has suppressed its stop notifications.
    quiet: AtomicBool,
    #[pin]
    scene: Mutex<Option<KBox<Scene>>>,
}

impl Trip {
    pub(super) fn new() -> impl PinInit<Self> {
        pin_init!(Self {
            goal: AtomicU32::new(Goal::None as u32),
            stage: AtomicU32::new(Stage::Ready as u32),
            blocked: AtomicU64::new(0),
            saved: AtomicU64::new(0),
            restore: AtomicBool::new(false),
            filtered: AtomicBool::new(false),
            dispatches: AtomicBool::new(false),
            quiet: AtomicBool::new(false),
            scene <- new_mutex!(None),
        })
    }

    /// Returns the goal.
    pub(crate) fn goal(&self) -> Goal {
        match self.goal.load(Ordering::Acquire) {
            1 => Goal::Again,
            2 => Goal::Entry,
            3 => Goal::Exit,
            4 => Goal::Signal,
            5 => Goal::Trap,
            6 => Goal::Seccomp,
            _ => Goal::None,
        }
    }

    /// Sets the goal, and the state to restore there.
    pub(crate) fn set_goal(&self, goal: Goal, scene: Option<KBox<Scene>>) {
        *self.scene.lock() = scene;
        self.goal.store(goal as u32, Ordering::Release);
    }

    /// Returns the progress.
    pub(crate) fn stage(&self) -> Stage {
        match self.stage.load(Ordering::Acquire) {
            0 => Stage::Ready,
            1 => Stage::Moving,
            2 => Stage::Waiting,
            _ => Stage::Done,
        }
    }

    /// Records the progress.
    pub(crate) fn set_stage(&self, stage: Stage) {
        self.stage.store(stage as u32, Ordering::Release);
    }

    /// Saves the signal masks until the goal is reached.
    pub(crate) fn keep_masks(&self, masks: Masks) {
        self.blocked.store(masks.blocked, Ordering::Relaxed);
        self.saved.store(masks.saved, Ordering::Relaxed);
        self.restore.store(masks.restore, Ordering::Relaxed);
    }

    /// Returns the saved signal masks.
    pub(crate) fn masks(&self) -> Masks {
        Masks {
            blocked: self.blocked.load(Ordering::Relaxed),
            saved: self.saved.load(Ordering::Relaxed),
            restore: self.restore.load(Ordering::Relaxed),
        }
    }

    /// Runs `body` with the state to restore at the goal.
    pub(crate) fn with_scene<T>(&self, body: impl FnOnce(&mut Scene) -> T) -> Option<T> {
        self.scene.lock().as_deref_mut().map(body)
    }

    /// Suppresses `SIGCHLD` for stops to the process of a tracer that is not running.
    pub(crate) fn quiet(&self, tracer: &Task) {
        // SAFETY: The tracer is referenced; the helper copes with its exit.
        let was = unsafe { sys::pmig_tracer_quiet(tracer.as_ptr(), true) };
        if !was {
            self.quiet.store(true, Ordering::Relaxed);
        }
    }

    /// Undoes [`Trip::quiet`].
    pub(crate) fn unquiet(&self, tracer: &Task) {
        if self.quiet.swap(false, Ordering::Relaxed) {
            // SAFETY: As above.
            unsafe { sys::pmig_tracer_quiet(tracer.as_ptr(), false) };
        }
    }
}

/// A task that is held in a ptrace stop. While this lives not even `SIGKILL` ends the stop. The tracer's exit does, and
/// most methods then have no effect.
pub(crate) struct Stopped<'a>(&'a Task);

impl<'a> Stopped<'a> {
    /// Holds a task in its stop, or returns `None` if the stop has ended. Its tracer must be frozen.
    pub(crate) fn hold(task: &'a Task) -> Option<Self> {
        // SAFETY: The task is referenced; the helper copes with its exit.
        let is_held = unsafe { sys::pmig_stop_hold(task.as_ptr()) };
        if !is_held {
            return None;
        }
        let stopped = Self(task);
        // If its tracer has died, it may run indefinitely.
        task.wait_off_cpu(|| task.is_trace_stopped());
        task.is_trace_stopped().then_some(stopped)
    }

    /// The task.
    pub(crate) fn task(&self) -> &Task {
        self.0
    }

    /// Runs `body`, which must not sleep, while the task cannot leave its stop. Returns `None` if it already has.
    pub(crate) fn while_held<T>(&self, body: impl FnOnce() -> T) -> Option<T> {
        // SAFETY: The task is referenced; the helper copes with the stop having ended.
        if !unsafe { sys::pmig_stop_lock(self.0.as_ptr()) } {
            return None;
        }
        let result = body();
        // SAFETY: Locked above.
        unsafe { sys::pmig_unlock_siglock(self.0.as_ptr()) };
        Some(result)
    }

    /// Sets the siginfo of the stop, unless `siginfo` is all zeros, and whether the tracer has already waited for it.
    pub(crate) fn describe(&self, siginfo: &[u8; SIGINFO_SIZE], is_told: bool) {
        // SAFETY: The stop is held; as many bytes are read as there are.
        unsafe { sys::pmig_stop_describe(self.0.as_ptr(), siginfo.as_ptr(), is_told) };
    }

    /// Makes it wait for `SIGCONT` in its stop, as `PTRACE_LISTEN` does.
    pub(crate) fn listen(&self) {
        // SAFETY: The stop is held; a bit is set.
        unsafe { sys::pmig_stop_listen(self.0.as_ptr()) };
    }

    /// Sets the masks.
    pub(crate) fn set_masks(&self, masks: Masks) {
        // SAFETY: The stop is held, so the task has its signal handlers, and does not read its masks.
        unsafe { set_masks(self.0, masks) };
    }

    /// Sets whether it stops for its next system call.
    pub(crate) fn set_syscalls(&self, on: bool) {
        // SAFETY: The task is alive; a bit is set.
        unsafe { sys::pmig_stop_set_syscalls(self.0.as_ptr(), on) };
    }

    /// Keeps seccomp filters from seeing the dummy system call.
    pub(crate) fn suspend_filters(&self, trip: &Trip) {
        // SAFETY: The stop is held; a bit is cleared.
        let was = unsafe { sys::pmig_stop_set_seccomp(self.0.as_ptr(), false) };
        trip.filtered.store(was, Ordering::Relaxed);
    }

    /// Undoes [`suspend_dispatch`].
    pub(crate) fn resume_dispatch(&self, trip: &Trip) {
        if trip.dispatches.swap(false, Ordering::Relaxed) {
            // SAFETY: The stop is held; a bit is set that was set before.
            unsafe { sys::pmig_set_dispatches_syscalls(self.0.as_ptr(), true) };
        }
    }

    /// Undoes [`Stopped::suspend_filters`].
    pub(crate) fn resume_filters(&self, trip: &Trip) {
        if trip.filtered.swap(false, Ordering::Relaxed) {
            // SAFETY: The stop is held; a bit is set that was set before.
            unsafe { sys::pmig_stop_set_seccomp(self.0.as_ptr(), true) };
        }
    }

    /// Returns whether its seccomp filters return `SECCOMP_RET_TRACE` for its system call.
    pub(crate) fn is_asked(&self) -> bool {
        seccomp::ask_tracer(self.0)
    }

    /// Resumes the task without a signal.
    pub(crate) fn resume(self) {
        // SAFETY: The stop is held, once.
        unsafe { sys::pmig_stop_let_go(self.0.as_ptr(), true) };
        core::mem::forget(self);
    }
}

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        // SAFETY: The stop is held, once.
        unsafe { sys::pmig_stop_let_go(self.0.as_ptr(), false) };
    }
}

/// # Safety
///
/// The task must have its `sighand`, and be held where it does not read its signal masks.
unsafe fn set_masks(task: &Task, masks: Masks) {
    // SAFETY: Guaranteed by the caller.
    unsafe {
        sys::pmig_stop_set_masks(task.as_ptr(), masks.blocked, masks.saved, masks.restore);
    }
}

/// Sets the signal masks of a parked task, including masks that user space cannot set.
pub(crate) fn set_masks_of(held: &Held<'_>, masks: Masks) {
    // SAFETY: The task is held.
    unsafe { set_masks(held.task(), masks) };
}

/// Sets whether a parked task stops for its next system call.
pub(crate) fn set_syscalls_of(held: &Held<'_>, on: bool) {
    // SAFETY: The task is held; a bit is set.
    unsafe { sys::pmig_stop_set_syscalls(held.task().as_ptr(), on) };
}

/// Disables syscall user dispatch of a parked task, so that the dummy system call raises no `SIGSYS`.
pub(crate) fn suspend_dispatch(held: &Held<'_>, trip: &Trip) {
    let task = held.task().as_ptr();
    // SAFETY: The task is held; a bit is read and cleared.
    let was = unsafe {
        let was = sys::pmig_task_dispatches_syscalls(task);
        sys::pmig_set_dispatches_syscalls(task, false);
        was
    };
    trip.dispatches.store(was, Ordering::Relaxed);
}

/// Makes a parked task stop before it returns to user mode. Fails if only a group-stop could stop it and its process is
/// not stopped.
pub(crate) fn request_stop(held: &Held<'_>) -> Result {
    // SAFETY: The task is held.
    to_result(unsafe { sys::pmig_stop_request(held.task().as_ptr()) })
}

/// Restores the ptrace options and flags of a parked task that `tracer` has seized.
pub(crate) fn restore(
    held: &Held<'_>,
    tracer: &Task,
    options: u32,
    seized: bool,
    syscalls: bool,
) -> Result {
    // SAFETY: The task is held; the tracer is referenced, and compared with the one that it has.
    to_result(unsafe {
        sys::pmig_trace_restore(
            held.task().as_ptr(),
            tracer.key(),
            options,
            seized,
            syscalls,
        )
    })
}

/// Finds a `syscall` instruction in the vDSO of a parked task, at or after `start`.
pub(crate) fn gate(held: &Held<'_>, start: u64) -> Result<u64> {
    const LENGTH: usize = 8192;
    const SYSCALL: [u8; 2] = [0x0f, 0x05];
    let mut code = KVVec::from_elem(0u8, LENGTH, GFP_KERNEL)?;
    // SAFETY: The task is held, so it has its memory; no more is written than there is room for.
    let read = unsafe {
        bindings::access_process_vm(
            held.task().as_ptr(),
            start as usize,
            code.as_mut_ptr().cast(),
            LENGTH as i32,
            0,
        )
    };
    let read = usize::try_from(read).unwrap_or(0);
    let code = code.get(..read).unwrap_or(&[]);
    let found = code.windows(2).position(|two| *two == SYSCALL);
    found
        .and_then(|at| start.checked_add(at as u64))
        .ok_or(ENOENT)
}

/// Where a tracee is heading when it runs its task work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Course {
    /// To user mode: it can be parked.
    Parks,
    /// To a ptrace stop.
    GoesOn,
    /// To the syscall-exit stop of a system call that only this task work interrupted.
    Interrupted,
}

/// Returns where `task`, the current task, is heading. `is_armed` says whether queueing the task work has completed.
pub(super) fn course(task: &Task, is_armed: impl Fn() -> bool) -> Course {
    while !is_armed() {
        // The queueing task is nearly done, but may need this CPU.
        time::sleep(1);
    }
    let raw = task.raw();
    let has_thread_flag = |bit: u32| read_once!(raw, thread_info.flags) as u64 & (1 << bit) != 0;
    let Some(found) = read(task) else {
        return Course::Parks;
    };
    if !has_thread_flag(bindings::TIF_NOTIFY_SIGNAL) {
        // A requested stop comes next.
        return match found.group_stop {
            true => Course::GoesOn,
            false => Course::Parks,
        };
    }
    // SAFETY: The task's saved registers are its own.
    let (call, result) = unsafe {
        let regs = &*sys::pmig_task_pt_regs(task.as_ptr());
        (regs.orig_ax as i64, regs.ax as i64)
    };
    let is_other = task.is_ending()
        || !found.syscalls
        || found.steps
        || found.emulates
        || has_thread_flag(bindings::TIF_SIGPENDING)
        || call < 0;
    match result {
        answer if !is_other && is_restart(answer) => Course::Interrupted,
        _ if !is_other && super::call::is_interrupted() => Course::Interrupted,
        _ => Course::GoesOn,
    }
}

/// Returns whether a system call result means restart: `ERESTARTSYS`, `ERESTARTNOINTR`, `ERESTARTNOHAND` or
/// `ERESTART_RESTARTBLOCK` (include/linux/errno.h).
fn is_restart(answer: i64) -> bool {
    matches!(answer, -514..=-512 | -516)
}

/// Returns whether `task`, the current task, restarts a system call that its seccomp filters would report to its tracer
/// again.
pub(super) fn is_asked_again(task: &Task) -> bool {
    // SAFETY: The task's saved registers are its own.
    let (call, answer) = unsafe {
        let regs = &*sys::pmig_task_pt_regs(task.as_ptr());
        (regs.orig_ax as i64, regs.ax as i64)
    };
    call >= 0 && is_restart(answer) && seccomp::ask_tracer(task)
}

/// The general registers of a parked task.
pub(crate) fn registers(held: &Held<'_>) -> Result<Registers> {
    let mut buffer = KVVec::new();
    let bytes = super::regset::get(held, pmig_wire::thread::NOTE_PRSTATUS, &mut buffer)?;
    let mut registers = [0u64; GENERAL_REGISTERS];
    for (to, from) in registers.iter_mut().zip(bytes.chunks_exact(8)) {
        *to = from
            .first_chunk::<8>()
            .map_or(0, |word| u64::from_ne_bytes(*word));
    }
    Ok(registers)
}

/// Sets the general registers of a parked task.
pub(crate) fn set_registers(held: &Held<'_>, registers: &Registers) -> Result {
    super::regset::set(held, pmig_wire::thread::NOTE_PRSTATUS, registers.as_bytes())
}

/// Sets the general registers of a task in its stop.
pub(crate) fn set_registers_stopped(stopped: &Stopped<'_>, registers: &Registers) -> Result {
    let note = pmig_wire::thread::NOTE_PRSTATUS;
    super::regset::set_stopped(stopped, note, registers.as_bytes())
}

/// The kind of stop that a task is in, none if it is going away.
pub(crate) fn stop(task: &Task) -> Option<Stop> {
    read(task).map(|found| stop_of(&found))
}

/// The park of the tracer of `task` among `parks`.
pub(crate) fn park_of_tracer<'a>(
    task: &Task,
    mut parks: impl Iterator<Item = &'a Park>,
) -> Option<&'a Park> {
    let tracer = read_once!(task.raw(), parent);
    parks.find(|park| core::ptr::eq(park.task().as_ptr(), tracer))
}
