// SPDX-License-Identifier: GPL-2.0

//! Fault injection points for tests.
//!
//! Points are numbered in the order in which they are reached, as with the kernel's `fail-nth`, which distributions
//! disable (Documentation/fault-injection/fault-injection.rst). After N is written to
//! `/sys/module/pmig/parameters/fail_nth`, only the Nth point fails. The file then reads 0.

use crate::kx::prelude::*;
use crate::sys;

/// Fails with `ENOMEM` if this is the selected point, and logs `what`, the step that it precedes.
pub(crate) fn point(what: core::fmt::Arguments<'_>) -> Result {
    // SAFETY: Only counts an `atomic_t` down, which may be done in any context.
    if unsafe { sys::pmig_fault_is_due() } {
        pr_info!("a fault was asked for: {what}\n");
        return Err(ENOMEM);
    }
    Ok(())
}
