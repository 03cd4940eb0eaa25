// SPDX-License-Identifier: GPL-2.0

//! Restores seccomp modes and filters. From then on the vessel's threads make no system calls of their own.

use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::seccomp;
use crate::kx::seccomp::Filter;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::seccomp as judge;
use pmig_core::seccomp::Totals;
use pmig_wire::record::Record;
use pmig_wire::seccomp::Instruction;
use pmig_wire::seccomp::Seccomp;
use pmig_wire::seccomp::SeccompFilter;
use zerocopy::FromBytes;

/// The filters that were created for a vessel, in ID order.
pub(crate) struct Filters {
    created: KVVec<Filter>,
    totals: Totals,
}

impl Default for Filters {
    fn default() -> Self {
        Self {
            created: KVVec::new(),
            totals: Totals::default(),
        }
    }
}

impl Filters {
    fn get(&self, id: u32) -> Option<&Filter> {
        self.created.get((id as usize).checked_sub(1)?)
    }
}

/// Creates a filter.
#[inline(never)]
pub(crate) fn restore_filter(
    finder: &Finder<'_>,
    filters: &mut Filters,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (filter, bytes) = record
        .parse::<SeccompFilter>()
        .map_err(|_| malformed(record.kind))?;
    let program = <[Instruction]>::ref_from_bytes(bytes).map_err(|_| malformed(record.kind))?;
    judge::filter(filter, program, &mut filters.totals).map_err(bad)?;
    // Threads get their filters after all are created, so each still has what it has inherited.
    let view = Filter::of(&finder.holder(0)?.hold()?).filter(Filter::is_of_view);
    let parent = filters.get(filter.parent.get()).or(view.as_ref());
    let created = Filter::new(parent, program, filter.flags.get()).map_err(|errno| {
        let id = filter.id.get();
        Failure::new(
            errno,
            format_args!("seccomp filter {id} is not accepted by the kernel"),
        )
    })?;
    filters.created.push(created, GFP_KERNEL)?;
    Ok(())
}

/// Sets the seccomp mode and filter of a thread.
#[inline(never)]
pub(crate) fn restore_thread(
    finder: &mut Finder<'_>,
    filters: &Filters,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (own, _) = record
        .parse::<Seccomp>()
        .map_err(|_| malformed(record.kind))?;
    judge::thread(own, filters.created.len(), |tid| finder.has(tid)).map_err(bad)?;
    let park = finder.find(own.tid.get())?;
    seccomp::assign(&park.hold()?, filters.get(own.filter.get())).map_err(|errno| {
        Failure::new(
            errno,
            format_args!("the vessel has inherited a seccomp mode from its agent"),
        )
    })
}
