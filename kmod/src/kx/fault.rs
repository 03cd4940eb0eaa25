// SPDX-License-Identifier: GPL-2.0

//! Fault points: places at which tests let a step of the module fail.
//!
//! They are numbered in the order in which they are reached, as with the kernel's own `fail-nth`, which distributions leave out
//! (Documentation/fault-injection/fault-injection.rst): after N was written to `/sys/module/pmig/parameters/fail_nth`, the Nth fails,
//! and no other. The file then reads 0.

use crate::sys;
use kernel::prelude::*;

/// Fails with `ENOMEM` if it is the turn of this point, and tells the kernel's log what it stands before.
pub(crate) fn point(what: core::fmt::Arguments<'_>) -> Result {
    // SAFETY: Only counts an `atomic_t` down, which may be done in any context.
    if unsafe { sys::pmig_fault_is_due() } {
        pr_info!("a fault was asked for: {what}\n");
        return Err(ENOMEM);
    }
    Ok(())
}
