// SPDX-License-Identifier: GPL-2.0
//! Job control for the processes below a proxy, as their shell would do it.

use crate::channel::Channel;
use crate::message::Scope;
use crate::setup::Job;
use nix::unistd;
use pmig_sys::job;
use pmig_sys::process;
use pmig_sys::terminal;
use std::os::fd::AsFd;

/// What has happened to the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Stopped(i32),
    Continued,
    /// With this wait status.
    Exited(i32),
}

/// The children of a proxy: the process, and its orphaned descendants.
#[derive(Debug)]
pub(super) struct Children {
    pub(super) job: Job,
    /// How many `SIGCONT`s have come from the deputy.
    pub(super) continues: u64,
    pub(super) has_exited: bool,
    pub(super) is_background: bool,
}

impl Children {
    pub(super) fn new(job: Job, continues: u64, has_exited: bool) -> Self {
        Self {
            job,
            continues,
            has_exited,
            is_background: true,
        }
    }

    /// Gives the terminal to the job, unless that is in the background. Until then the proxy has it.
    pub(super) fn start(&mut self, terminal: Option<&Channel>, is_background: bool) {
        self.set_foreground(terminal, !is_background);
    }

    /// Returns whether there is a child, which may be a zombie.
    pub(super) fn exist(&self) -> bool {
        job::has_children()
    }

    /// Reaps children, up to the next change of the process itself.
    pub(super) fn next_change(&mut self) -> Option<Change> {
        loop {
            let (pid, status) = job::next_child_event().ok()??;
            if pid != self.job.pid || self.has_exited {
                continue;
            }
            if libc::WIFSTOPPED(status) {
                return Some(Change::Stopped(libc::WSTOPSIG(status)));
            }
            if libc::WIFCONTINUED(status) {
                return Some(Change::Continued);
            }
            self.has_exited = true;
            return Some(Change::Exited(status));
        }
    }

    /// Mirrors whether the job has its terminal at home. In the background its reads stop it with `SIGTTIN`.
    pub(super) fn set_foreground(&mut self, terminal: Option<&Channel>, is_foreground: bool) {
        let was_background = std::mem::replace(&mut self.is_background, !is_foreground);
        let Some(master) = terminal.filter(|_| was_background == is_foreground) else {
            return;
        };
        let master = master.fd.as_fd();
        let mut group = self.job.foreground;
        if !is_foreground {
            self.job.foreground = terminal::foreground(master).unwrap_or(group);
            group = unistd::getpgrp().as_raw() as u32;
        }
        // It fails if the process leads the session itself, and then has the terminal to itself.
        if terminal::set_foreground(master, group).is_err() {
            let _ = terminal::set_foreground(master, self.job.group);
        }
    }

    /// Delivers a signal from home. An ID is used only while a child has it, or it could be another process's by now.
    pub(super) fn signal(
        &self,
        number: i32,
        value: Option<u64>,
        scope: Scope,
        terminal: Option<&Channel>,
    ) {
        let master = terminal.filter(|_| scope == Scope::Terminal);
        if master.is_some_and(|master| terminal::signal(master.fd.as_fd(), number).is_ok()) {
            return;
        }
        let Job { pid, group, .. } = self.job;
        let pid_now = unistd::Pid::from_raw(pid as i32);
        let is_in_group =
            unistd::getpgid(Some(pid_now)).is_ok_and(|now| now.as_raw() as u32 == group);
        // Errors mean a signal number that does not exist.
        if scope != Scope::Process && group > 1 && job::has_child(group, true) {
            let _ = job::kill(-(group as i32), number);
        }
        // A process that has left its group gets only what the deputy cannot tell from a signal for the group.
        let is_ambiguous = [libc::SIGKILL, libc::SIGSTOP, libc::SIGCONT].contains(&number);
        let is_for_process = scope == Scope::Process || (is_ambiguous && !is_in_group);
        if is_for_process && !self.has_exited && job::has_child(pid, false) {
            let queue = |value| {
                process::pidfd_open(pid)
                    .and_then(|pidfd| job::queue_signal(pidfd.as_fd(), number, value))
            };
            // Better without its value than not at all.
            if value.is_none_or(|value| queue(value).is_err()) {
                let _ = job::kill(pid as i32, number);
            }
        }
    }
}
