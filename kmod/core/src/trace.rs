// SPDX-License-Identifier: GPL-2.0
//! Admission and validation of ptrace records.

use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use crate::validate::Reason;
use pmig_wire::ptrace;
use pmig_wire::ptrace::Stop;
use pmig_wire::ptrace::Trace;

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
    let lasts = is_frozen || flags & ptrace::TOLD != 0;
    let is_other = one.stop.get() == Stop::Other as u32;
    for (obstacle, is_true) in [
        (&found::TRACE_STOP, is_other && lasts),
        (
            &found::TRACE_PRIVILEGES,
            flags & ptrace::OTHER_PRIVILEGES != 0,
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
    let traces_seccomp = options & (ptrace::OPTION_SECCOMP | ptrace::OPTION_SUSPEND_SECCOMP)
        == ptrace::OPTION_SECCOMP;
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
            !has(ptrace::TOLD) && (!has(ptrace::AGAIN) || has(ptrace::SYSCALLS) || traces_seccomp)
        }
        Stop::Entry | Stop::Exit => !has(ptrace::AGAIN) && has_sysgood,
        Stop::Seccomp => !has(ptrace::AGAIN) && has_sysgood && traces_seccomp,
        Stop::Signal | Stop::Trap => !has(ptrace::AGAIN),
        Stop::Other => false,
    };
    let listens_right = !has(ptrace::LISTENS) || (stop == Stop::Trap && has(ptrace::SEIZED));
    let is_right = known(one.tid.get())
        && listens_right
        && one.tracer.get() != 0
        && !known(one.tracer.get())
        && flags & (ptrace::OTHER_PRIVILEGES | !ptrace::FLAGS) == 0
        && options & !ptrace::OPTIONS == 0
        && is_signal_right
        && is_stop_right;
    match is_right {
        true => Ok(stop),
        false => Err(Reason::Trace),
    }
}
