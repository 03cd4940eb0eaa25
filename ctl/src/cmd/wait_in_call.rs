// SPDX-License-Identifier: GPL-2.0
//! The hidden subcommand that blocks in a system call, so that the module can probe its restart block.

use crate::cli::WaitCall;
use nix::poll::poll;
use nix::poll::PollTimeout;
use nix::sys::time::TimeSpec;
use nix::time::clock_nanosleep;
use nix::time::ClockId;
use nix::time::ClockNanosleepFlags;
use pmig_proto::ExitStatus;
use std::thread;
use std::time::Duration;

/// Long enough for the probe, but finite in case the agent dies.
const SECONDS: u16 = 60;

/// Blocks in `call`.
pub(super) fn run(call: WaitCall) -> anyhow::Result<ExitStatus> {
    // The result of the system call does not matter.
    match call {
        WaitCall::Pause => nix::unistd::pause(),
        WaitCall::Nanosleep => sleep(ClockId::CLOCK_MONOTONIC),
        // The CPU clock of a single sleeping thread never advances, so an alarm bounds the sleep.
        WaitCall::CpuSleep => {
            nix::unistd::alarm::set(SECONDS.into());
            sleep(ClockId::CLOCK_PROCESS_CPUTIME_ID);
        }
        WaitCall::Futex => thread::park_timeout(Duration::from_secs(SECONDS.into())),
        WaitCall::Poll => {
            let _ = poll(&mut [], PollTimeout::from(60_000u16));
        }
    }
    Ok(ExitStatus::Success)
}

fn sleep(clock: ClockId) {
    let time = TimeSpec::new(SECONDS.into(), 0);
    let _ = clock_nanosleep(clock, ClockNanosleepFlags::empty(), &time);
}
