// SPDX-License-Identifier: GPL-2.0
//! Validation of the ptrace stops in a peer's records.

use pmig_core::trace::check;
use pmig_wire::ptrace::Stop;
use pmig_wire::ptrace::Trace;
use pmig_wire::ptrace::AGAIN;
use pmig_wire::ptrace::LISTENS;
use pmig_wire::ptrace::OPTION_SECCOMP;
use pmig_wire::ptrace::OPTION_SUSPEND_SECCOMP;
use pmig_wire::ptrace::SEIZED;
use pmig_wire::ptrace::SYSCALLS;
use pmig_wire::ptrace::TOLD;
use zerocopy::FromZeros;

fn is_right(stop: Stop, flags: u32, signal: u8) -> bool {
    is_right_with(0, stop, flags, signal)
}

fn is_right_with(options: u32, stop: Stop, flags: u32, signal: u8) -> bool {
    let mut one = Trace::new_zeroed();
    one.options.set(options);
    one.tid.set(7);
    one.tracer.set(5);
    one.flags.set(flags);
    one.stop.set(stop as u32);
    one.siginfo[0] = signal;
    check(&one, |tid| tid == 7).is_ok()
}

#[test]
fn only_a_signal_delivery_stop_has_a_signal() {
    assert!(is_right(Stop::Signal, TOLD, 5));
    assert!(!is_right(Stop::Signal, TOLD, 0));
    assert!(!is_right(Stop::Signal, TOLD, 9), "nothing stops SIGKILL");
    assert!(is_right(Stop::Running, 0, 0));
    assert!(!is_right(Stop::Running, 0, 5));
    assert!(!is_right(Stop::Trap, TOLD, 5));
}

#[test]
fn only_a_seized_and_stopped_tracee_listens() {
    assert!(is_right(Stop::Trap, TOLD, 0));
    assert!(is_right(Stop::Trap, TOLD | SEIZED | LISTENS, 0));
    assert!(!is_right(Stop::Trap, TOLD | LISTENS, 0));
    assert!(!is_right(Stop::Signal, TOLD | SEIZED | LISTENS, 5));
}

#[test]
fn only_a_running_tracee_restarts_a_syscall() {
    assert!(is_right(Stop::Running, AGAIN | SYSCALLS, 0));
    assert!(!is_right(Stop::Running, AGAIN, 0));
    assert!(!is_right(Stop::Trap, AGAIN | SYSCALLS, 0));
    assert!(!is_right(Stop::Other, TOLD, 0));
}

#[test]
fn seccomp_stops_need_the_trace_seccomp_option() {
    const CALLS: u32 = 1;
    let asked = CALLS | OPTION_SECCOMP;
    let suspended = asked | OPTION_SUSPEND_SECCOMP;
    assert!(is_right_with(asked, Stop::Seccomp, TOLD, 0));
    assert!(!is_right_with(OPTION_SECCOMP, Stop::Seccomp, TOLD, 0));
    assert!(!is_right_with(CALLS, Stop::Seccomp, TOLD, 0));
    assert!(!is_right_with(suspended, Stop::Seccomp, TOLD, 0));
    assert!(is_right_with(suspended, Stop::Running, 0, 0));
    assert!(is_right_with(asked, Stop::Running, AGAIN, 0));
    assert!(!is_right_with(suspended, Stop::Running, AGAIN, 0));
    assert!(!is_right_with(1 << 8, Stop::Running, 0, 0));
}
