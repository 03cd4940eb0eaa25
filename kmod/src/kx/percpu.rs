// SPDX-License-Identifier: GPL-2.0

//! Reads a `percpu_ref` (lib/percpu-refcount.c).

use crate::kx::base::rcu;
use crate::sys;
use core::ptr;
use kernel::bindings;

/// Added to the atomic count in per-CPU mode.
const PERCPU_COUNT_BIAS: usize = 1 << (usize::BITS - 1);

/// Counts the references. Only a hint while others take or drop any, or kill it.
///
/// # Safety
///
/// `refs` is initialized, and `percpu_ref_exit()` is not called meanwhile.
pub(super) unsafe fn ref_count(refs: *mut bindings::percpu_ref) -> usize {
    let _guard = rcu::read_lock();
    // SAFETY: By the safety requirement. The counters exist for each possible CPU, until a grace period after per-CPU mode has ended.
    unsafe {
        let mut count = sys::pmig_atomic64_read(&raw const (*(*refs).data).count) as usize;
        let mut counters = ptr::null_mut();
        if sys::pmig_ref_is_percpu(refs, &mut counters) {
            count = count.wrapping_sub(PERCPU_COUNT_BIAS);
            for cpu in (0..sys::pmig_nr_cpu_ids()).filter(|cpu| sys::pmig_cpu_possible(*cpu)) {
                let counter = sys::pmig_per_cpu_ptr(counters.cast(), cpu).cast::<usize>();
                count = count.wrapping_add(counter.read_volatile());
            }
        }
        count
    }
}
