// SPDX-License-Identifier: GPL-2.0

//! Strict mode and seccomp filters. From here on the threads of the vessel make no system calls of their own.

use super::bad;
use super::garbled;
use super::Finder;
use crate::kx::netlink::Failure;
use crate::kx::seccomp;
use crate::kx::seccomp::Filter;
use kernel::prelude::*;
use pmig_core::seccomp as judge;
use pmig_core::seccomp::Totals;
use pmig_wire::record::Record;
use pmig_wire::seccomp::Instruction;
use pmig_wire::seccomp::Seccomp;
use pmig_wire::seccomp::SeccompFilter;
use zerocopy::FromBytes;

/// The filters of a vessel that have been made, in the order of their numbers.
#[derive(Default)]
pub(crate) struct Filters {
    made: KVVec<Filter>,
    totals: Totals,
}

impl Filters {
    fn get(&self, id: u32) -> Option<&Filter> {
        self.made.get((id as usize).checked_sub(1)?)
    }
}

/// Makes a filter.
#[inline(never)]
pub(super) fn restore_filter(filters: &mut Filters, record: &Record<'_>) -> Result<(), Failure> {
    let (filter, bytes) = record
        .parse::<SeccompFilter>()
        .map_err(|_| garbled(record.kind))?;
    let program = <[Instruction]>::ref_from_bytes(bytes).map_err(|_| garbled(record.kind))?;
    judge::filter(filter, program, &mut filters.totals).map_err(bad)?;
    let parent = filters.get(filter.parent.get());
    let made = Filter::new(parent, program, filter.flags.get()).map_err(|errno| {
        let id = filter.id.get();
        Failure::new(
            errno,
            format_args!("seccomp filter {id} is not accepted by the kernel"),
        )
    })?;
    filters.made.push(made, GFP_KERNEL)?;
    Ok(())
}

/// Restricts a thread.
#[inline(never)]
pub(super) fn restore_thread(
    finder: &mut Finder<'_>,
    filters: &Filters,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (own, _) = record
        .parse::<Seccomp>()
        .map_err(|_| garbled(record.kind))?;
    judge::thread(own, filters.made.len(), |tid| finder.has(tid)).map_err(bad)?;
    let park = finder.find(own.tid.get())?;
    seccomp::assign(&park.hold()?, filters.get(own.filter.get())).map_err(|errno| {
        Failure::new(
            errno,
            format_args!("the vessel is restricted by seccomp itself, as its agent is"),
        )
    })
}
