// SPDX-License-Identifier: GPL-2.0
//! The image of one thread.

use pmig_wire::apparmor::ThreadLabel;
use pmig_wire::cred::Credentials;
use pmig_wire::ptrace::Trace;
use pmig_wire::seccomp::Instruction;
use pmig_wire::seccomp::Seccomp;
use pmig_wire::seccomp::SeccompFilter;
use pmig_wire::thread::Deadline;
use pmig_wire::thread::Ended;
use pmig_wire::thread::Placement;
use pmig_wire::thread::Registers;
use pmig_wire::thread::Restart;
use pmig_wire::thread::SyscallDispatch;
use pmig_wire::thread::Thread;
use pmig_wire::usage::ThreadUsage;

/// One register set of a thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterSet {
    /// The thread and the ELF note type.
    pub registers: Registers,
    /// Its bytes.
    pub bytes: Vec<u8>,
}

/// The credentials of a thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThreadCredentials {
    /// The fixed part.
    pub credentials: Credentials,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

/// A seccomp filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    /// The fixed part.
    pub filter: SeccompFilter,
    /// Its BPF program.
    pub program: Vec<Instruction>,
}

/// The CPU affinity and I/O priority of a thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThreadPlacement {
    /// The fixed part.
    pub placement: Placement,
    /// The CPU mask, encoded as [`Placement`] describes; empty for all CPUs.
    pub cpus: Vec<u8>,
}

/// The state of one thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThreadImage {
    /// The fixed part.
    pub thread: Thread,
    /// Its register sets; empty in a survey.
    pub registers: Vec<RegisterSet>,
    /// How to restart its interrupted system call; `None` in a survey.
    pub restart: Option<Restart>,
    /// Its credentials, if they differ from the leader's.
    pub credentials: Option<ThreadCredentials>,
    /// Its CPU affinity and I/O priority; `None` in a survey if they are the defaults.
    pub placement: Option<ThreadPlacement>,
    /// Its `SCHED_DEADLINE` parameters, if it has that policy.
    pub deadline: Option<Deadline>,
    /// Its syscall user dispatch configuration, if enabled.
    pub dispatch: Option<SyscallDispatch>,
    /// Its seccomp state; `None` in a survey, or without seccomp.
    pub seccomp: Option<Seccomp>,
    /// Its AppArmor label, if it is confined.
    pub label: Option<ThreadLabel>,
    /// Its resource usage; `None` in a survey.
    pub usage: Option<ThreadUsage>,
    /// Its ptrace state, if another process of the tree traces it.
    pub trace: Option<Trace>,
    /// Its exit status, if it is a leader that has exited while other threads run.
    pub ended: Option<Ended>,
}

impl ThreadImage {
    /// Returns the TID.
    pub fn tid(&self) -> u32 {
        self.thread.tid.get()
    }
}
