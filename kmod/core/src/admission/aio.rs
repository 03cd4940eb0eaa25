// SPDX-License-Identifier: GPL-2.0
//! Admission of AIO contexts.

use super::each_of;
use pmig_wire::aio::AioContext;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::PAGE_SIZE;

/// The flags of a ring's mapping (`aio_setup_ring()`, fs/aio.c). Older kernels do not set `DONTFORK`.
const RING: u64 = vma::READ | vma::WRITE | vma::MAY_WRITE | vma::SHARED | vma::DONTFORK | vma::AIO;

/// Returns whether a mapping is the whole ring of a context, at its original or its `mremap`ped address.
fn is_ring(one: &AioContext, mapping: &Vma) -> bool {
    let length = u64::from(one.pages.get()).saturating_mul(PAGE_SIZE);
    let start = mapping.start.get();
    one.address.get() == start
        && start.saturating_add(length) == mapping.end.get()
        && mapping.flags.get() | vma::DONTFORK == RING
}

/// Returns whether the process `pid` still has the context's whole ring mapped.
pub(super) fn has_ring(one: &AioContext, pid: u32, records: &Reader<'_>) -> bool {
    each_of::<Vma>(records, Kind::Vma).any(|(owner, mapping)| owner == pid && is_ring(one, mapping))
}

/// Returns whether an AIO mapping of the process `pid` is the whole ring of a context.
pub(super) fn has_context(mapping: &Vma, pid: u32, records: &Reader<'_>) -> bool {
    each_of::<AioContext>(records, Kind::AioContext)
        .any(|(owner, one)| owner == pid && is_ring(one, mapping))
}
