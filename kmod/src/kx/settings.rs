// SPDX-License-Identifier: GPL-2.0

//! Per-thread CPU controls (TSC, CPUID faulting, speculation), as bits of [`pmig_wire::thread::Thread::flags`].
//!
//! The vessel disables the TSC and CPUID itself. Speculation controls are set here, because a host with an unaffected
//! CPU refuses the `prctl`, and the process must still have them after its next migration.

use super::park::FrozenTask;
use super::task::Flag;
use super::task::Task;
use kernel::bindings;
use pmig_wire::thread::speculation;
use pmig_wire::thread::NO_CPUID;
use pmig_wire::thread::NO_TSC;

/// Controls in `task_struct::atomic_flags` (include/linux/sched.h).
const ATOMIC: [(u32, u32); 5] = [
    (speculation::STORES, bindings::PFA_SPEC_SSB_DISABLE),
    (
        speculation::STORES_FOR_GOOD,
        bindings::PFA_SPEC_SSB_FORCE_DISABLE,
    ),
    (
        speculation::STORES_UNTIL_EXEC,
        bindings::PFA_SPEC_SSB_NOEXEC,
    ),
    (speculation::BRANCHES, bindings::PFA_SPEC_IB_DISABLE),
    (
        speculation::BRANCHES_FOR_GOOD,
        bindings::PFA_SPEC_IB_FORCE_DISABLE,
    ),
];

/// Controls in `thread_info::flags` (arch/x86/include/asm/thread_info.h).
const THREAD: [(u32, u32); 3] = [
    (NO_TSC, bindings::TIF_NOTSC),
    (NO_CPUID, bindings::TIF_NOCPUID),
    (speculation::CACHE, bindings::TIF_SPEC_L1D_FLUSH),
];

/// Returns the controls that a thread has set.
pub(super) fn of(task: &Task) -> u32 {
    let atomic = ATOMIC.map(|(flag, bit)| (flag, Flag::Atomic(bit)));
    let thread = THREAD.map(|(flag, bit)| (flag, Flag::Thread(bit)));
    let set = atomic
        .into_iter()
        .chain(thread)
        .filter(|(_, bit)| task.has_flag(*bit));
    set.fold(0, |flags, (flag, _)| flags | flag)
}

/// Sets the speculation controls of a frozen thread. They take effect when it is next scheduled.
pub(crate) fn set_speculation(held: &FrozenTask<'_>, flags: u32) {
    // As `ssb_prctl_set()`, `ib_prctl_set()` and `l1d_flush_prctl_set()` (arch/x86/kernel/cpu/bugs.c) for another task.
    let task = held.task();
    for (flag, bit) in ATOMIC {
        task.assign_flag(Flag::Atomic(bit), flags & flag != 0);
    }
    task.assign_flag(
        Flag::Thread(bindings::TIF_SPEC_L1D_FLUSH),
        flags & speculation::CACHE != 0,
    );
    task.assign_flag(Flag::Thread(bindings::TIF_SPEC_FORCE_UPDATE), true);
}
