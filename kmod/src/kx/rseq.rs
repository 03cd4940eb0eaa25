// SPDX-License-Identifier: GPL-2.0

//! The registration of restartable sequences (kernel/rseq.c).

use super::compat::rseq;
use super::park::FrozenTask;
use crate::kx::prelude::*;
use pmig_wire::thread::Thread;

pub(super) use rseq::describe;
pub(super) use rseq::force_update;

/// Registers the rseq area of a record that [`pmig_core::validate::thread`] has accepted.
pub(crate) fn set(held: &FrozenTask<'_>, thread: &Thread) -> Result {
    // SAFETY: The task is held and off its CPU. It looks at the registration when it returns to user mode.
    unsafe { rseq::set(held.task().as_ptr(), thread) }
}

/// Unregisters the rseq area, as an exec does.
pub(super) fn reset(held: &FrozenTask<'_>) {
    // SAFETY: The task is held and off its CPU.
    unsafe { rseq::reset(held.task().as_ptr()) }
}
