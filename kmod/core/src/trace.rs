// SPDX-License-Identifier: GPL-2.0
//! Admission and validation of ptrace records.

use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use crate::validate::Reason;
use pmig_wire::trace;
use pmig_wire::trace::Stop;
use pmig_wire::trace::Trace;

/// Reports the obstacles of a thread that another process of the stream traces.
///
/// The stop of an unfrozen thread may be transient, unless it has been reported and the tracer leaves the thread in it.
pub fn obstacles(
    one: &Trace,
    is_frozen: bool,
    object: Object,
    report: &mut impl FnMut(&'static Obstacle, Object),
) {
    let flags = one.flags.get();
    let lasts = is_frozen || flags & trace::TOLD != 0;
    let is_other = one.stop.get() == Stop::Other as u32;
    for (obstacle, is_true) in [
        (&found::TRACE_STOP, is_other && lasts),
        (
            &found::TRACE_PRIVILEGES,
            flags & trace::OTHER_PRIVILEGES != 0,
        ),
    ] {
        if is_true {
            report(obstacle, object);
        }
    }
}

/// Checks the ptrace state of a thread. `known` says which TIDs belong to its process.
pub fn check(one: &Trace, known: impl Fn(u32) -> bool) -> Result<Stop, Reason> {
    let (flags, options) = (one.flags.get(), one.options.get());
    let has = |flag: u32| flags & flag != 0;
    // `PTRACE_O_TRACESYSGOOD`, which distinguishes syscall-stops from signals.
    let has_sysgood = options & 1 != 0;
    let traces_seccomp =
        options & (trace::OPTION_SECCOMP | trace::OPTION_SUSPEND_SECCOMP) == trace::OPTION_SECCOMP;
    let stop = Stop::from_wire(one.stop.get()).ok_or(Reason::Trace)?;
    let signal = one
        .siginfo
        .first_chunk::<4>()
        .map_or(0, |number| u32::from_le_bytes(*number));
    let is_signal_right = match stop {
        Stop::Signal => (1..=64).contains(&signal) && signal != 9,
        _ => one.siginfo.iter().all(|byte| *byte == 0),
    };
    let is_stop_right = match stop {
        Stop::Running => {
            !has(trace::TOLD) && (!has(trace::AGAIN) || has(trace::SYSCALLS) || traces_seccomp)
        }
        Stop::Entry | Stop::Exit => !has(trace::AGAIN) && has_sysgood,
        Stop::Seccomp => !has(trace::AGAIN) && has_sysgood && traces_seccomp,
        Stop::Signal | Stop::Trap => !has(trace::AGAIN),
        Stop::Other => false,
    };
    let listens_right = !has(trace::LISTENS) || (stop == Stop::Trap && has(trace::SEIZED));
    let is_right = known(one.tid.get())
        && listens_right
        && one.tracer.get() != 0
        && !known(one.tracer.get())
        && flags & (trace::OTHER_PRIVILEGES | !trace::FLAGS) == 0
        && options & !trace::OPTIONS == 0
        && is_signal_right
        && is_stop_right;
    match is_right {
        true => Ok(stop),
        false => Err(Reason::Trace),
    }
}
