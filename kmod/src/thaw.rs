// SPDX-License-Identifier: GPL-2.0

//! Thaws processes that were frozen together with their tracers, so that a tracer finds each tracee where it left it.
//!
//! Some tracees must reach a ptrace stop, or reenter a system call, before their tracers run: see [`TraceeTarget`]. On the way
//! they pass through other ptrace stops, which are hidden from the tracer; this module resumes them. All reach their
//! goals before the first tracer runs, and before the first interrupted system call continues. From then on the tracer
//! is notified as usual.

use crate::kx::park::FrozenTask;
use crate::kx::park::Park;
use crate::kx::park::ParkState;
use crate::kx::prelude::*;
use crate::kx::signal;
use crate::kx::signal::Masks;
use crate::kx::signal::Waiting;
use crate::kx::time;
use crate::kx::trace;
use crate::kx::trace::Stage;
use crate::kx::trace::Stopped;
use crate::kx::trace::TraceeProgress;
use crate::kx::trace::TraceeTarget;
use kernel::bindings;
use kernel::sync::Arc;
use kernel::time::Msecs;
use pmig_wire::ptrace::Stop;
use pmig_wire::signal::SIGINFO_SIZE;

/// How long tracees may take to reach their stops, in nanoseconds. They only have to enter a system call.
const STOP_TIMEOUT: i64 = 5_000_000_000;

/// Indices into the general registers (arch/x86/include/asm/user_64.h).
const RAX: usize = 10;
const ORIG_RAX: usize = 15;
const RIP: usize = 16;

/// An invalid system call number.
const NO_SYSCALL: u64 = u64::MAX;

const ALL: u64 = u64::MAX;

/// Returns whether a frozen thread is in a ptrace state that can be migrated.
pub(crate) fn is_settled(park: &Park) -> bool {
    match trace::look(park.task()) {
        None => true,
        Some(view) => view.stop != Stop::Other && !view.is_unsettled,
    }
}

/// Lets all of `parks` run.
pub(crate) fn release<'a>(parks: impl Iterator<Item = &'a Arc<Park>> + Clone) {
    reach_goals(&parks);
    // Tracees before their tracers, so that no task work interrupts a system call that a tracer lets them make.
    let depths = parks.clone().map(|park| park.task().trace_depth());
    for depth in (0..=depths.max().unwrap_or(0)).rev() {
        let is_next = |park: &&'a Arc<Park>| park.task().trace_depth() >= depth;
        parks.clone().filter(is_next).for_each(|park| resume(park));
    }
}

fn resume(park: &Park) {
    park.dismiss();
    match park.tracee_progress.stage() {
        Stage::Ready => {
            park.tracee_progress.set_stage(Stage::Done);
            park.release();
        }
        Stage::Waiting => enter_call(park),
        // Already released to reach its goal.
        Stage::Moving | Stage::Done => {}
    }
}

/// Brings tracees to their goals.
fn reach_goals<'a>(parks: &(impl Iterator<Item = &'a Arc<Park>> + Clone)) {
    const ARRIVAL: Msecs = 1000;
    const PAUSE: Msecs = 1;
    let latest = time::monotonic().saturating_add(i64::from(ARRIVAL).saturating_mul(1_000_000));
    for park in parks.clone().filter(|park| park.task().is_traced()) {
        // An aborted freeze may have just interrupted its system call.
        if park.state() == ParkState::Queued && time::monotonic() < latest {
            let _ = park.wait_parked(ARRIVAL);
        }
    }
    let with_goals = || {
        parks.clone().filter(|park| {
            park.task().is_traced()
                && park.tracee_progress.goal() != TraceeTarget::None
                && park.tracee_progress.stage() != Stage::Done
        })
    };
    if with_goals().next().is_none() {
        return;
    }
    for park in with_goals() {
        time::cond_resched();
        let all = parks.clone().map(|park| &**park);
        // If the tracer exited here, its tracees would resume from an intermediate state.
        if trace::park_of_tracer(park.task(), all).is_some_and(|tracer| !tracer.detain()) {
            park.tracee_progress.set_goal(TraceeTarget::None, None);
        }
    }
    set_quiet(with_goals(), parks, true);
    for park in with_goals() {
        let stage = match park.hold().and_then(|held| depart(park, &held)) {
            Ok(()) => Stage::Moving,
            Err(_) => Stage::Ready,
        };
        park.tracee_progress.set_stage(stage);
        if stage == Stage::Moving {
            park.release();
        }
    }
    let deadline = time::monotonic().saturating_add(STOP_TIMEOUT);
    loop {
        let mut is_over = true;
        for park in with_goals().filter(|park| park.tracee_progress.stage() == Stage::Moving) {
            if park.state() == ParkState::Dead {
                park.tracee_progress.set_stage(Stage::Done);
            } else {
                step(park);
            }
            is_over &= park.tracee_progress.stage() != Stage::Moving;
        }
        if is_over {
            break;
        }
        if time::monotonic() >= deadline {
            pr_warn!("a traced thread did not reach the stop that its tracer expects\n");
            break;
        }
        time::sleep(PAUSE);
    }
    set_quiet(
        parks.clone().filter(|park| park.task().is_traced()),
        parks,
        false,
    );
}

/// Suppresses or restores the stop notifications to the tracers of `tracees`.
fn set_quiet<'a>(
    tracees: impl Iterator<Item = &'a Arc<Park>>,
    parks: &(impl Iterator<Item = &'a Arc<Park>> + Clone),
    quiet: bool,
) {
    for tracee in tracees {
        time::cond_resched();
        let all = parks.clone().map(|park| &**park);
        let Some(tracer) = trace::park_of_tracer(tracee.task(), all) else {
            continue;
        };
        // A tracer that is itself traced may have been released, and be in a stop of its own.
        match quiet {
            true => tracer.tracee_progress.quiet(tracer.task()),
            false => tracer.tracee_progress.unquiet(tracer.task()),
        }
    }
}

/// Prepares a parked tracee to reach its goal. On failure its signal masks are put back.
fn depart(park: &Park, held: &FrozenTask<'_>) -> Result {
    let masks = signal::masks(held);
    park.tracee_progress.keep_masks(masks);
    prepare(&park.tracee_progress, held, masks).inspect_err(|_| {
        pr_warn!("a traced thread cannot be brought to the stop that its tracer expects\n");
        trace::set_masks_of(held, masks);
    })
}

fn prepare(tracee_progress: &TraceeProgress, held: &FrozenTask<'_>, masks: Masks) -> Result {
    let goal = tracee_progress.goal();
    if goal.is_in_call() {
        let registers = trace::registers(held)?;
        let gate = tracee_progress.with_scene(|stop_state| {
            stop_state.registers = registers;
            stop_state.gate
        });
        let mut start = registers;
        for (place, value) in [
            (RIP, gate.ok_or(EINVAL)?),
            (RAX, NO_SYSCALL),
            (ORIG_RAX, NO_SYSCALL),
        ] {
            *start.get_mut(place).ok_or(EINVAL)? = value;
        }
        trace::set_registers(held, &start)?;
        trace::set_syscalls_of(held, true);
        trace::suspend_dispatch(held, tracee_progress);
    }
    if goal == TraceeTarget::Signal {
        // Any signal will do, since the real siginfo is set in the stop. A synchronous one is delivered before all
        // others.
        let signal = Waiting {
            shared: false,
            info: trap(),
        };
        trace::set_masks_of(held, blocked(ALL));
        signal::queue(held, &signal)?;
    }
    if goal == TraceeTarget::Trap {
        trace::request_stop(held)?;
    }
    let on_the_way = match goal {
        // It restarts the system call, which restores the saved signal mask.
        TraceeTarget::Again => Masks {
            blocked: ALL,
            saved: ALL,
            restore: masks.restore,
        },
        TraceeTarget::Signal => blocked(!(1 << (bindings::SIGTRAP - 1))),
        _ => blocked(ALL),
    };
    trace::set_masks_of(held, on_the_way);
    Ok(())
}

fn blocked(mask: u64) -> Masks {
    Masks {
        blocked: mask,
        ..Masks::default()
    }
}

/// Returns the siginfo of a breakpoint `SIGTRAP`.
fn trap() -> [u8; SIGINFO_SIZE] {
    const TRAP_BRKPT: u8 = 1;
    let mut info = [0; SIGINFO_SIZE];
    for (place, value) in [(0, bindings::SIGTRAP as u8), (8, TRAP_BRKPT)] {
        if let Some(byte) = info.get_mut(place) {
            *byte = value;
        }
    }
    info
}

/// Resumes a tracee from an intermediate stop, or finishes it at its goal.
fn step(park: &Park) {
    let tracee_progress = &park.tracee_progress;
    let at = match trace::stop(park.task()) {
        None => return tracee_progress.set_stage(Stage::Done),
        Some(Stop::Running) => return,
        Some(at) => at,
    };
    let Some(stopped) = Stopped::hold(park.task()) else {
        return;
    };
    match (tracee_progress.goal(), at) {
        (TraceeTarget::Again, Stop::Exit) => stopped.resume(),
        (TraceeTarget::Again, Stop::Entry) if stopped.is_asked() => stopped.resume(),
        (TraceeTarget::Again, Stop::Entry | Stop::Seccomp) => {
            tracee_progress.set_stage(Stage::Waiting)
        }
        (TraceeTarget::Exit, Stop::Entry) => {
            stopped.suspend_filters(tracee_progress);
            stopped.resume();
        }
        (TraceeTarget::Seccomp, Stop::Entry) => {
            // The filters must see the real system call.
            set_registers(tracee_progress, &stopped);
            stopped.resume();
        }
        (TraceeTarget::Entry, Stop::Entry)
        | (TraceeTarget::Exit, Stop::Exit)
        | (TraceeTarget::Seccomp, Stop::Seccomp)
        | (TraceeTarget::Signal, Stop::Signal)
        | (TraceeTarget::Trap, Stop::Trap) => {
            stopped.resume_filters(tracee_progress);
            stopped.resume_dispatch(tracee_progress);
            arrive(park, &stopped);
        }
        _ => {
            pr_warn!("a traced thread is in an unexpected stop\n");
            tracee_progress.set_stage(Stage::Done);
        }
    }
}

/// Sets the saved registers of a tracee in a stop.
fn set_registers(tracee_progress: &TraceeProgress, stopped: &Stopped<'_>) {
    let result = tracee_progress
        .with_scene(|stop_state| trace::set_registers_stopped(stopped, &stop_state.registers));
    if result.is_some_and(|result| result.is_err()) {
        pr_warn!("the registers of a traced thread are not accepted\n");
    }
}

/// Makes the stop that a tracee has reached look like its original one.
fn arrive(park: &Park, stopped: &Stopped<'_>) {
    let tracee_progress = &park.tracee_progress;
    if tracee_progress.goal().is_in_call() {
        set_registers(tracee_progress, stopped);
    }
    tracee_progress.with_scene(|stop_state| {
        stopped.set_syscalls(stop_state.syscalls);
        stopped.describe(&stop_state.siginfo, stop_state.is_told);
        if stop_state.listens {
            stopped.listen();
        }
    });
    stopped.set_masks(tracee_progress.masks());
    tracee_progress.set_stage(Stage::Done);
}

/// Lets a tracee restart the system call that the freeze interrupted.
fn enter_call(park: &Park) {
    let masks = park.tracee_progress.masks();
    if let Some(stopped) = Stopped::hold(park.task()) {
        // The system call installs its temporary mask again, if it has one.
        stopped.set_masks(Masks {
            blocked: if masks.restore {
                masks.saved
            } else {
                masks.blocked
            },
            saved: masks.saved,
            restore: false,
        });
        stopped.resume();
    }
    park.tracee_progress.set_stage(Stage::Done);
}
