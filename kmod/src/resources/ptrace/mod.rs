// SPDX-License-Identifier: GPL-2.0

//! Ptrace relations and stops. [`crate::thaw`] brings tracees back to their stops.
//!
//! Each restored attachment gets the tracer's own credentials, because they decide what the tracee may gain by
//! `execve`. At the thaw tracees run first. One that was in a system call restarts it. One that was stopped makes a
//! dummy system call from the vDSO or takes a `SIGTRAP`, and so reaches a stop of the same kind, which then gets its
//! original registers, signal and state. The parked tracer is sent no signal for that. An abort returns tracees to
//! their system calls in the same way.
//!
//! A tracee in a seccomp stop reaches it again because its filters return `SECCOMP_RET_TRACE` again, which the capture
//! has verified. A restarted system call that the tracer had already allowed stops once more, and the module resumes
//! it.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_trace;
