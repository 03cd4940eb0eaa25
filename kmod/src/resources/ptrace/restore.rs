// SPDX-License-Identifier: GPL-2.0

//! Restores the ptrace options and stops of tracees, which their tracers' vessels have already seized.

use crate::kx::mm::Mm;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::trace;
use crate::kx::trace::StopState;
use crate::kx::trace::TraceeTarget;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::trace::check;
use pmig_wire::ptrace::Stop;
use pmig_wire::ptrace::Trace;
use pmig_wire::ptrace::AGAIN;
use pmig_wire::ptrace::LISTENS;
use pmig_wire::ptrace::SEIZED;
use pmig_wire::ptrace::SYSCALLS;
use pmig_wire::ptrace::TOLD;
use pmig_wire::record::Record;

/// Restores the ptrace state of a thread. It reaches its stop when it is released.
#[inline(never)]
pub(crate) fn restore_trace(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<Trace>()
        .map_err(|_| malformed(record.kind))?;
    let stop = check(one, |tid| finder.has(tid)).map_err(bad)?;
    let tid = one.tid.get();
    let park = finder.find(tid)?;
    let held = park.hold()?;
    let stranger = || {
        let tracer = one.tracer.get();
        Failure::new(
            ESRCH,
            format_args!("thread {tid} is not traced by {tracer}"),
        )
    };
    let tracer = trace::tracer(held.task()).ok_or_else(stranger)?;
    if !held.task().is_traced() || tracer.own_tid() != one.tracer.get() {
        return Err(stranger());
    }
    let has = |flag: u32| one.flags.get() & flag != 0;
    trace::restore(
        &held,
        &tracer,
        one.options.get(),
        has(SEIZED),
        has(SYSCALLS),
    )
    .map_err(|_| stranger())?;
    let goal = match stop {
        Stop::Running if has(AGAIN) => TraceeTarget::Again,
        Stop::Entry => TraceeTarget::Entry,
        Stop::Exit => TraceeTarget::Exit,
        Stop::Signal => TraceeTarget::Signal,
        Stop::Trap => TraceeTarget::Trap,
        Stop::Seccomp => TraceeTarget::Seccomp,
        Stop::Running | Stop::Other => return Ok(()),
    };
    let gate = match goal.is_in_call() {
        true => {
            let vdso = Mm::of(held.task()).ok_or(ESRCH)?.boundaries().vdso;
            trace::gate(&held, vdso).map_err(|errno| {
                let what = format_args!("the vessel has no syscall instruction in its vDSO");
                Failure::new(errno, what)
            })?
        }
        false => 0,
    };
    let stop_state = KBox::new(
        StopState {
            siginfo: one.siginfo,
            registers: [0; trace::GENERAL_REGISTERS],
            is_told: has(TOLD),
            listens: has(LISTENS),
            syscalls: has(SYSCALLS),
            gate,
        },
        GFP_KERNEL,
    )?;
    park.tracee_progress.set_goal(goal, Some(stop_state));
    Ok(())
}
