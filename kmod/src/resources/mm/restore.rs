// SPDX-License-Identifier: GPL-2.0

//! Restores the mm state that no system call sets.

use crate::kx::mm::Mm;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::validate;
use pmig_wire::mm::Memory;
use pmig_wire::record::Record;

/// Restores `mmap_base`, so that new mappings are placed as on the source.
#[inline(never)]
pub(crate) fn restore_memory(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (memory, _) = record
        .parse::<Memory>()
        .map_err(|_| malformed(record.kind))?;
    let base = validate::map_base(memory).map_err(bad)?;
    let leader = finder.parks.first().ok_or(ESRCH)?;
    let held = leader.hold()?;
    let mm = Mm::of(held.task()).ok_or(ESRCH)?;
    mm.set_map_base(&held, base);
    Ok(())
}
