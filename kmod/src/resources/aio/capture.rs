// SPDX-License-Identifier: GPL-2.0

//! Captures the AIO contexts of a process and their unconsumed completion events.

use crate::kx::aio;
use crate::kx::aio::Facts;
use crate::kx::mm::Mm;
use crate::kx::prelude::*;
use crate::kx::time::RetryBudget;
use crate::resources::records::Records;
use crate::resources::MAX_POLLS;
use pmig_core::aio::places;
use pmig_core::aio::waiting;
use pmig_wire::aio::AioContext;
use pmig_wire::aio::AioEvents;
use pmig_wire::aio::AIO_BUSY;
use pmig_wire::aio::AIO_EVENT;
use pmig_wire::aio::AIO_PIECE;
use zerocopy::little_endian::U32;

/// Waits for the requests of the first context at or after `*index`. Returns the context, and whether it is still busy.
/// Disk I/O of a running process is not waited for: it completes during the freeze.
fn settled(
    mm: &Mm,
    index: &mut u32,
    is_frozen: bool,
    retry_budget: &RetryBudget,
) -> Option<(Facts, bool)> {
    let mut polls = 0u32;
    loop {
        let facts = aio::next(mm, index)?;
        let is_busy = facts.waits || (is_frozen && facts.in_flight != 0);
        // A request that waits for something other than disk I/O may never complete.
        let is_hopeless = facts.waits && polls >= MAX_POLLS;
        if !is_busy || is_hopeless || !retry_budget.wait() {
            return Some((facts, is_busy));
        }
        polls = polls.saturating_add(1);
    }
}

fn events(records: &mut Records, mm: &Mm, index: u32, one: &AioContext) -> Result {
    const SIZE: usize = AIO_PIECE * AIO_EVENT as usize;
    let mut buffer = KVec::from_elem(0u8, SIZE, GFP_KERNEL)?;
    let (mut left, mut first) = (waiting(one), one.head.get());
    let end = places(one.pages.get());
    while left != 0 {
        let most = left.min(end.saturating_sub(first)).min(AIO_PIECE as u32) as usize;
        let room = most.saturating_mul(AIO_EVENT as usize);
        let count = aio::read(mm, index, first, buffer.get_mut(..room).ok_or(EINVAL)?);
        let bytes = buffer.get(..(count as usize).saturating_mul(AIO_EVENT as usize));
        let bytes = bytes.filter(|bytes| !bytes.is_empty()).ok_or(EINVAL)?;
        let piece = AioEvents {
            context: one.index,
            first: U32::new(first),
        };
        records.add_with_tail(&piece, bytes)?;
        left = left.saturating_sub(count);
        first = first.saturating_add(count);
        if first >= end {
            first = 0;
        }
    }
    Ok(())
}

/// Captures all contexts, and the events in their rings if the process is frozen.
pub(crate) fn capture(
    records: &mut Records,
    mm: &Mm,
    is_frozen: bool,
    retry_budget: &RetryBudget,
) -> Result {
    let (mut index, mut number) = (0u32, 0u32);
    while let Some((facts, is_busy)) = settled(mm, &mut index, is_frozen, retry_budget) {
        let one = AioContext {
            index: U32::new(number),
            state: U32::new(if is_busy { AIO_BUSY } else { 0 }),
            ..facts.record
        };
        records.add(&one)?;
        if is_frozen {
            events(records, mm, index, &one)?;
        }
        index = index.saturating_add(1);
        number = number.saturating_add(1);
    }
    Ok(())
}
