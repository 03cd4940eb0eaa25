// SPDX-License-Identifier: GPL-2.0

//! Ptrace: which stop a tracee is in, and how a frozen tracee is brought back to such a stop.
//!
//! # Freezing a tracee
//!
//! Tracers are frozen first, so a tracee in a ptrace stop stays there. A running tracee is parked like any task. A
//! tracee whose system call the freeze interrupted is heading for the syscall-exit stop, which its tracer must not see.
//! `ptrace_notify()` runs task work before it stops (kernel/signal.c), so the tracee is parked there with
//! [`TraceeTarget::Again`]. A tracee that is heading for any other stop continues, and is checked again there.
//!
//! `TIF_NOTIFY_SIGNAL` tells the cases apart: it is set after the task work is queued, and `get_signal()` clears it
//! before running task work while `ptrace_notify()` does not. When in doubt the task continues, and soon meets another
//! task work.

mod status;
mod stopped;

use crate::kx::base::atomic::xchg;
use crate::kx::base::atomic::Acquire;
use crate::kx::base::atomic::Atomic;
use crate::kx::base::atomic::AtomicType;
use crate::kx::base::atomic::Full;
use crate::kx::base::atomic::Relaxed;
use crate::kx::base::atomic::Release;
use crate::kx::base::rcu;
use crate::kx::compat::ARef;
use crate::kx::cred;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::park::FrozenTask;
use crate::kx::park::Park;
use crate::kx::prelude::*;
use crate::kx::seccomp;
use crate::kx::signal::Masks;
use crate::kx::signal::SiglockGuard;
use crate::kx::task::Flag;
use crate::kx::task::Task;
use crate::kx::time;
use crate::sys;
use kernel::bindings;
use kernel::new_mutex;
use kernel::sync::Mutex;
use pmig_wire::process::stop as job_stop;
use pmig_wire::ptrace;
use pmig_wire::ptrace::Stop;
use pmig_wire::signal::SIGINFO_SIZE;
use status::Status;
use zerocopy::IntoBytes;

pub(crate) use stopped::Stopped;

/// Words of the general registers (`struct user_regs_struct`).
pub(crate) const GENERAL_REGISTERS: usize = 27;

/// The ptrace state of a thread.
pub(crate) struct View {
    pub(crate) stop: Stop,
    /// `PTRACE_O_*`
    pub(crate) options: u32,
    /// The bits of [`pmig_wire::ptrace::Trace::flags`] that can be read from the thread itself.
    pub(crate) flags: u32,
    /// It is about to stop, or is being single-stepped.
    pub(crate) is_unsettled: bool,
    pub(crate) siginfo: [u8; SIGINFO_SIZE],
}

/// Returns whether the tracer has the privileges with which it attached. They decide what the tracee may gain by `execve()`
/// (`ptracer_capable()`).
fn privileges_match(task: &Task) -> bool {
    let Some(tracer) = tracer(task) else {
        return false;
    };
    tracer.with_cred(|now| {
        // SAFETY: `with_cred` is in RCU, which keeps these credentials as well (`__ptrace_unlink()`).
        let then = unsafe { read_once!(task.raw(), ptracer_cred).as_ref() };
        then.is_some_and(|then| cred::have_same_privileges(then, now))
    })
}

/// Sets `SA_NOCLDSTOP` for the process of `tracer`, and returns its old value; true if the tracer has been released.
fn swap_nocldstop(tracer: &Task, on: bool) -> bool {
    const FLAG: usize = bindings::SA_NOCLDSTOP as usize;
    const INDEX: usize = bindings::SIGCHLD as usize - 1;
    let Some(_guard) = SiglockGuard::try_lock(tracer) else {
        return true;
    };
    // SAFETY: The siglock keeps the `sighand_struct`, and protects its actions.
    unsafe {
        let flags = &raw mut (*read_once!(tracer.raw(), sighand)).action[INDEX]
            .sa
            .sa_flags;
        flags.replace(if on { *flags | FLAG } else { *flags & !FLAG }) & FLAG != 0
    }
}

/// Returns the ptrace state of a thread, or `None` if it is not traced.
pub(crate) fn look(task: &Task) -> Option<View> {
    if !task.is_traced() {
        return None;
    }
    let found = Status::of(task)?;
    let stop = match found.stop() {
        // Restoring this stop reruns the filters after a syscall-entry stop. The tracer may have changed the system
        // call since.
        Stop::Seccomp if !found.has_sysgood() || !seccomp::ask_tracer(task) => Stop::Other,
        stop => stop,
    };
    let mut flags = 0;
    for (flag, is_true) in [
        (ptrace::SEIZED, found.seized),
        (ptrace::SYSCALLS, found.syscalls),
        (ptrace::TOLD, found.stopped && found.exit_code == 0),
        (ptrace::LISTENS, found.listening),
        (ptrace::OTHER_PRIVILEGES, !privileges_match(task)),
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
            let is_trap = found.has_trap();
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
        siginfo: found
            .siginfo
            .filter(|_| stop == Stop::Signal)
            .unwrap_or([0; SIGINFO_SIZE]),
    })
}

/// Returns whether a synchronous signal is pending for a frozen thread. It would be delivered first.
pub(crate) fn has_synchronous_signal(held: &FrozenTask<'_>) -> bool {
    /// ILL, TRAP, BUS, FPE, SEGV, SYS (kernel/signal.c).
    const SYNCHRONOUS: u64 = 1 << 3 | 1 << 4 | 1 << 6 | 1 << 7 | 1 << 10 | 1 << 30;
    read_once!(held.task().raw(), pending.signal).sig[0] as u64 & SYNCHRONOUS != 0
}

/// Returns the tracer, or `None` if it has detached. A concurrent detach may yield another task.
pub(crate) fn tracer(task: &Task) -> Option<Task> {
    let _guard = rcu::read_lock();
    // A task that has been released is not traced, and its parent may be gone.
    let tracer = Some(read_once!(task.raw(), parent)).filter(|_| task.is_traced())?;
    // SAFETY: RCU keeps it alive, as the task was traced after the lock was taken.
    Some(task.beside(unsafe { Live::from_ptr(tracer) }?))
}

/// The general registers of a task.
pub(crate) type Registers = [u64; GENERAL_REGISTERS];

/// The state that a vessel must have once it has reached its ptrace stop.
pub(crate) struct StopState {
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
pub(crate) enum TraceeTarget {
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

// SAFETY: It has the size and alignment of `i32`, and an `Atomic` holds only values that were stored in it.
unsafe impl AtomicType for TraceeTarget {}

impl TraceeTarget {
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

// SAFETY: It has the size and alignment of `i32`, and an `Atomic` holds only values that were stored in it.
unsafe impl AtomicType for Stage {}

/// The state of a tracee on its way from the park to its goal.
#[pin_data]
pub(crate) struct TraceeProgress {
    goal: Atomic<TraceeTarget>,
    stage: Atomic<Stage>,
    blocked: Atomic<u64>,
    saved: Atomic<u64>,
    restore: Atomic<bool>,
    filtered: Atomic<bool>,
    dispatches: Atomic<bool>,
    /// For a tracer: whether this module has suppressed its stop notifications.
    quiet: Atomic<bool>,
    #[pin]
    stop_state: Mutex<Option<KBox<StopState>>>,
}

impl TraceeProgress {
    pub(super) fn new() -> impl PinInit<Self> {
        pin_init!(Self {
            goal: Atomic::new(TraceeTarget::None),
            stage: Atomic::new(Stage::Ready),
            blocked: Atomic::new(0),
            saved: Atomic::new(0),
            restore: Atomic::new(false),
            filtered: Atomic::new(false),
            dispatches: Atomic::new(false),
            quiet: Atomic::new(false),
            stop_state <- new_mutex!(None),
        })
    }

    /// Returns the goal.
    pub(crate) fn goal(&self) -> TraceeTarget {
        self.goal.load(Acquire)
    }

    /// Sets the goal, and the state to restore there.
    pub(crate) fn set_goal(&self, goal: TraceeTarget, stop_state: Option<KBox<StopState>>) {
        *self.stop_state.lock() = stop_state;
        self.goal.store(goal, Release);
    }

    /// Returns the progress.
    pub(crate) fn stage(&self) -> Stage {
        self.stage.load(Acquire)
    }

    /// Records the progress.
    pub(crate) fn set_stage(&self, stage: Stage) {
        self.stage.store(stage, Release);
    }

    /// Saves the signal masks until the goal is reached.
    pub(crate) fn keep_masks(&self, masks: Masks) {
        self.blocked.store(masks.blocked, Relaxed);
        self.saved.store(masks.saved, Relaxed);
        self.restore.store(masks.restore, Relaxed);
    }

    /// Returns the saved signal masks.
    pub(crate) fn masks(&self) -> Masks {
        Masks {
            blocked: self.blocked.load(Relaxed),
            saved: self.saved.load(Relaxed),
            restore: self.restore.load(Relaxed),
        }
    }

    /// Runs `body` with the state to restore at the goal.
    pub(crate) fn with_scene<T>(&self, body: impl FnOnce(&mut StopState) -> T) -> Option<T> {
        self.stop_state.lock().as_deref_mut().map(body)
    }

    /// Suppresses `SIGCHLD` for stops to the process of a tracer that is not running.
    pub(crate) fn quiet(&self, tracer: &Task) {
        if !swap_nocldstop(tracer, true) {
            self.quiet.store(true, Relaxed);
        }
    }

    /// Undoes [`TraceeProgress::quiet`].
    pub(crate) fn unquiet(&self, tracer: &Task) {
        if self.quiet.xchg(false, Relaxed) {
            swap_nocldstop(tracer, false);
        }
    }
}

/// Sets the signal masks of a task that is parked or stopped. It looks at pending signals when it resumes.
fn set_masks(task: &Task, masks: Masks) {
    const KILL: u64 = 1 << (bindings::SIGKILL - 1);
    let Some(_guard) = SiglockGuard::try_lock(task) else {
        return;
    };
    let task = task.as_ptr();
    // SAFETY: The siglock is held. Only the task itself reads its masks without it, and it does not run.
    unsafe {
        (*task).blocked.sig[0] = (masks.blocked & !KILL) as usize;
        (*task).saved_sigmask.sig[0] = (masks.saved & !KILL) as usize;
        sys::pmig_set_restore_sigmask(task, masks.restore);
    }
}

/// Sets the signal masks of a parked task, including masks that user space cannot set.
pub(crate) fn set_masks_of(held: &FrozenTask<'_>, masks: Masks) {
    set_masks(held.task(), masks);
}

/// Sets whether a parked task stops for its next system call.
pub(crate) fn set_syscalls_of(held: &FrozenTask<'_>, on: bool) {
    held.task().assign_flag(Flag::SYSCALL_TRACE, on);
}

/// Disables syscall user dispatch of a parked task, so that the dummy system call raises no `SIGSYS`.
pub(crate) fn suspend_dispatch(held: &FrozenTask<'_>, tracee_progress: &TraceeProgress) {
    let task = held.task();
    tracee_progress
        .dispatches
        .store(task.has_flag(Flag::SYSCALL_USER_DISPATCH), Relaxed);
    task.assign_flag(Flag::SYSCALL_USER_DISPATCH, false);
}

/// Makes a parked task stop before it returns to user mode. Fails if only a group-stop could stop it and its process is
/// not stopped.
pub(crate) fn request_stop(held: &FrozenTask<'_>) -> Result {
    let task = held.task();
    let guard = SiglockGuard::lock(held);
    let ptrace = read_once!(task.raw(), ptrace);
    // As `do_signal_stop()` and `PTRACE_INTERRUPT`. `do_jobctl_trap()` needs a signal, which only a group-stop gives to a
    // task that was not seized. A task without a tracer would never get past the request (`get_signal()`).
    let can_trap = ptrace & bindings::PT_SEIZED != 0
        || (ptrace != 0 && task.has_jobctl(bindings::JOBCTL_STOP_SIGMASK));
    if !can_trap {
        return Err(EINVAL);
    }
    guard.assign_jobctl(bindings::JOBCTL_TRAP_STOP, true);
    Ok(())
}

/// Restores the ptrace options and flags of a parked task that `tracer` has seized. `ptracer_cred` becomes the tracer's
/// current credentials.
pub(crate) fn restore(
    held: &FrozenTask<'_>,
    tracer: &Task,
    options: u32,
    seized: bool,
    syscalls: bool,
) -> Result {
    let task = held.task();
    if options & !bindings::PTRACE_O_MASK != 0 || read_once!(task.raw(), parent) != tracer.as_ptr()
    {
        return Err(EINVAL);
    }
    let seized = if seized { bindings::PT_SEIZED } else { 0 };
    {
        let _guard = SiglockGuard::lock(held);
        if read_once!(task.raw(), ptrace) & bindings::PT_SEIZED == 0 {
            return Err(ESRCH);
        }
        // SAFETY: The task is held. `__ptrace_unlink()` clears this word under the siglock, so it is still traced.
        unsafe {
            (*task.as_ptr()).ptrace =
                bindings::PT_PTRACED | (options << bindings::PT_OPT_FLAG_SHIFT) | seized
        };
    }
    task.assign_flag(Flag::SYSCALL_TRACE, syscalls);
    let new = ARef::into_raw(cred::of_task(tracer))
        .as_ptr()
        .cast_const()
        .cast();
    // SAFETY: `ptracer_cred` owns a reference or is null, which `put_cred()` accepts. An exiting tracer drops the one that it
    // finds there.
    unsafe { sys::pmig_put_cred(xchg(&raw mut (*task.as_ptr()).ptracer_cred, new, Full)) };
    Ok(())
}

/// Finds a `syscall` instruction in the vDSO of a parked task, at or after `start`.
pub(crate) fn gate(held: &FrozenTask<'_>, start: u64) -> Result<u64> {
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
pub(super) enum TraceeDirection {
    /// To user mode: it can be parked.
    Parks,
    /// To a ptrace stop.
    GoesOn,
    /// To the syscall-exit stop of a system call that only this task work interrupted.
    Interrupted,
}

/// Returns where `task`, the current task, is heading. `is_armed` says whether queueing the task work has completed.
pub(super) fn direction(task: &Task, is_armed: impl Fn() -> bool) -> TraceeDirection {
    while !is_armed() {
        // The queueing task is nearly done, but may need this CPU.
        time::sleep(1);
    }
    let Some(found) = Status::of(task) else {
        return TraceeDirection::Parks;
    };
    if !task.has_flag(Flag::NOTIFY_SIGNAL) {
        // A requested stop comes next.
        return match found.group_stop {
            true => TraceeDirection::GoesOn,
            false => TraceeDirection::Parks,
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
        || task.has_flag(Flag::Thread(bindings::TIF_SIGPENDING))
        || call < 0;
    match result {
        answer if !is_other && is_restart(answer) => TraceeDirection::Interrupted,
        _ if !is_other && super::call::is_interrupted() => TraceeDirection::Interrupted,
        _ => TraceeDirection::GoesOn,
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
pub(crate) fn registers(held: &FrozenTask<'_>) -> Result<Registers> {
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
pub(crate) fn set_registers(held: &FrozenTask<'_>, registers: &Registers) -> Result {
    super::regset::set(
        held,
        pmig_wire::thread::NOTE_PRSTATUS,
        registers.as_bytes(),
        &mut KVVec::new(),
    )
}

/// Sets the general registers of a task in its stop.
pub(crate) fn set_registers_stopped(stopped: &Stopped<'_>, registers: &Registers) -> Result {
    let note = pmig_wire::thread::NOTE_PRSTATUS;
    super::regset::set_stopped(stopped, note, registers.as_bytes())
}

/// The kind of stop that a task is in, none if it is going away.
pub(crate) fn stop(task: &Task) -> Option<Stop> {
    Status::of(task).map(|found| found.stop())
}

/// The park of the tracer of `task` among `parks`.
pub(crate) fn park_of_tracer<'a>(
    task: &Task,
    mut parks: impl Iterator<Item = &'a Park>,
) -> Option<&'a Park> {
    let tracer = read_once!(task.raw(), parent);
    parks.find(|park| core::ptr::eq(park.task().as_ptr(), tracer))
}
