// SPDX-License-Identifier: GPL-2.0

//! Job-control state: whether a process is stopped, and what its parent has been told (`do_signal_stop()`,
//! kernel/signal.c).

use super::live::read_once;
use super::live::Live;
use super::park::FrozenTask;
use super::signal::SiglockGuard;
use super::task::list::Threads;
use super::task::Task;
use crate::kx::base::rcu;
use crate::kx::prelude::*;
use kernel::bindings;
use pmig_wire::process::stop;

/// The signal that has stopped a thread, or is about to, in `task_struct::jobctl`.
const JOBCTL_SIGNAL: usize = bindings::JOBCTL_STOP_SIGMASK as usize;

impl Task {
    /// Returns the [`pmig_wire::process::Process::stop`] value of its process. The task must be the first live thread.
    pub(crate) fn stop(&self) -> u32 {
        let signal = self.signal();
        let flags = read_once!(signal, flags);
        let has_stopped = flags & bindings::SIGNAL_STOP_STOPPED != 0;
        if !has_stopped && read_once!(signal, group_stop_count) <= 0 {
            let continued = flags & bindings::SIGNAL_STOP_CONTINUED != 0;
            return if continued { stop::CONTINUED } else { 0 };
        }
        // The threads keep the signal number even after the parent has consumed it (`wait_task_stopped()`,
        // kernel/exit.c).
        let code = read_once!(signal, group_exit_code) as u32 & stop::SIGNAL;
        let number = match code {
            0 => read_once!(self.raw(), jobctl) & JOBCTL_SIGNAL,
            code => code as usize,
        };
        let flag = match (has_stopped, code) {
            (false, _) => stop::COMING,
            (true, 0) => stop::SEEN,
            (true, _) => 0,
        };
        number as u32 | flag
    }
}

/// Restores the job-control state `how` ([`pmig_wire::process::Process::stop`]) of a frozen vessel whose first live
/// thread is `leader`. On thaw its threads stop before they return to user mode, and the parent is notified only if it
/// had not been yet.
pub(crate) fn stop_at_thaw(leader: &FrozenTask<'_>, how: u32) -> Result {
    let (number, is_coming) = (how & stop::SIGNAL, how & stop::COMING != 0);
    let flag = match how {
        _ if how & stop::CONTINUED != 0 => bindings::SIGNAL_STOP_CONTINUED,
        _ if is_coming || number == 0 => 0,
        _ => bindings::SIGNAL_STOP_STOPPED,
    };
    let mut job = number as usize | bindings::JOBCTL_STOP_PENDING as usize;
    if is_coming {
        // The last one to stop tells the parent (`task_participate_group_stop()`).
        job |= bindings::JOBCTL_STOP_CONSUME as usize;
    }
    let rcu = rcu::read_lock();
    let _guard = SiglockGuard::lock(leader);
    // SAFETY: The leader is held, so its threads are in its list; all of this is protected by the siglock, which is taken.
    unsafe {
        let signal = leader.task().signal().as_ptr();
        if (*signal).flags & bindings::SIGNAL_GROUP_EXIT != 0 {
            return Err(ESRCH);
        }
        (*signal).flags = (*signal).flags & !bindings::SIGNAL_STOP_MASK | flag;
        (*signal).group_exit_code = match how & stop::SEEN {
            0 => number as i32,
            _ => 0,
        };
        if number == 0 {
            return Ok(());
        }
        let mut count = 0i32;
        for thread in Threads::starting_at(leader.task().raw(), &rcu).map(Live::as_ptr) {
            (*thread).jobctl = (*thread).jobctl & !JOBCTL_SIGNAL | job;
            count = count.saturating_add(1);
        }
        if is_coming {
            (*signal).group_stop_count = count;
        }
    }
    Ok(())
}
