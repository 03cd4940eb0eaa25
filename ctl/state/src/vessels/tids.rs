// SPDX-License-Identifier: GPL-2.0
//! Tells whether a vessel can claim a TID on this host.

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use pmig_sys::process;
use std::time::Duration;
use std::time::Instant;

/// How long a number without a task may take to be freed, before it counts as a PGID or SID.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns whether a task of this host has this TID.
fn in_use(tid: u32) -> bool {
    // Equivalent to checking `/proc`, without a path walk for each of many threads.
    match i32::try_from(tid) {
        Ok(0) | Err(_) => false,
        Ok(tid) => kill(Pid::from_raw(tid), None) != Err(Errno::ESRCH),
    }
}

/// Returns whether `number` is a TID, PGID or SID on this host.
pub(crate) fn is_taken(number: u32) -> bool {
    in_use(number) || !wait_until_free([number], Instant::now() + RELEASE_TIMEOUT)
}

/// Returns whether `tids` are free by the `deadline`. An ending task frees its TID last, after it has woken `clear_child_tid`,
/// its pidfd and its parent (`release_task()`, kernel/exit.c).
pub(crate) fn wait_until_free(tids: impl IntoIterator<Item = u32>, deadline: Instant) -> bool {
    for tid in tids {
        // The first test needs no file descriptor.
        while in_use(tid) || process::is_pid_allocated(tid) {
            if Instant::now() >= deadline {
                tracing::debug!(tid, "a TID stays allocated");
                return false;
            }
            std::thread::sleep(Duration::from_micros(100));
        }
    }
    true
}
