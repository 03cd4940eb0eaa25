// SPDX-License-Identifier: GPL-2.0

//! The address space: what no system call sets.

use super::bad;
use super::garbled;
use super::Finder;
use crate::kx::mm::Mm;
use crate::kx::netlink::Failure;
use kernel::prelude::*;
use pmig_core::validate;
use pmig_wire::mm::Memory;
use pmig_wire::record::Record;

/// Lets the kernel find room for new mappings where it found it on the source.
#[inline(never)]
pub(super) fn restore_memory(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (memory, _) = record.parse::<Memory>().map_err(|_| garbled(record.kind))?;
    let base = validate::map_base(memory).map_err(bad)?;
    let leader = finder.parks.first().ok_or(ESRCH)?;
    let mm = Mm::of(leader.hold()?.task()).ok_or(ESRCH)?;
    mm.set_map_base(base);
    Ok(())
}
