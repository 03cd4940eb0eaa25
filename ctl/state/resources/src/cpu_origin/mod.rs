// SPDX-License-Identifier: GPL-2.0
//! What a job keeps of the CPUs and NUMA nodes of the host on which it was started.
//!
//! It may have sized arrays by that host's CPUs, and index them by rseq's `cpu_id` or `sched_getcpu`. So its affinity is limited to
//! those numbers on a larger host. On a smaller one the kernel forgets what is missing. Either way the destination keeps a
//! [`note`] of what the threads have asked for, and the next migration sends that.

pub mod note;
pub(crate) mod resource;
