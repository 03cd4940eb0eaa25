// SPDX-License-Identifier: GPL-2.0

//! Linux AIO (fs/aio.c): the contexts of a process and the events in their rings.

mod context;
mod place;
mod restart;

use super::call::peek_registers;
use super::live::read_once;
use super::mm::Mm;
use super::task::Task;
use crate::kx::base::rcu;
use crate::kx::prelude::*;
use context::Context;
use context::EVENT_SIZE;
use core::ptr;
use kernel::bindings;
use pmig_wire::aio::AioContext;

pub(super) use place::place_own;
pub(super) use restart::put_back;

/// The name of a ring's file.
pub(crate) const NAME: &[u8] = b"/[aio] (deleted)";
/// `AIO_RING_MAGIC`, which is also the magic number of the rings' file system.
pub(crate) const MAGIC: u64 = 0xa10a_10a1;

/// A snapshot of a context.
pub(crate) struct Facts {
    /// Its record, with `index` and `state` left 0.
    pub(crate) record: AioContext,
    /// Requests in flight.
    pub(crate) in_flight: u32,
    /// One of them is cancellable, so it may wait forever.
    pub(crate) waits: bool,
}

/// Describes the first context at or after `*index`, and advances `*index` to it.
pub(crate) fn next(mm: &Mm, index: &mut u32) -> Option<Facts> {
    let guard = rcu::read_lock();
    let (found, context) = Context::all(mm, *index, &guard).next()?;
    *index = found;
    Some(Facts {
        in_flight: context.in_flight(),
        waits: context.has_cancellable_requests(),
        record: context.record(),
    })
}

/// Counts the requests in flight. `None` if the process of `task` has no context.
pub(crate) fn requests(task: &Task) -> Option<usize> {
    let mm = Mm::of(task)?;
    let (mut index, mut sum) = (0, None);
    while let Some(facts) = next(&mm, &mut index) {
        let before = sum.unwrap_or(0usize);
        sum = Some(before.saturating_add(facts.in_flight as usize));
        index = index.saturating_add(1);
    }
    sum
}

/// Calls `copy` with the address and size of the events from slot `first` on that fit into `size` bytes and lie on one page.
/// They stay there during the call. Returns their number.
fn with_events(
    mm: &Mm,
    index: u32,
    first: u32,
    size: usize,
    copy: impl FnOnce(*mut u8, usize),
) -> u32 {
    let guard = rcu::read_lock();
    let Some(context) = Context::at(mm, index, &guard) else {
        return 0;
    };
    let _lock = context.lock_completion();
    // SAFETY: `completion_lock` is held.
    let Some((events, available)) = (unsafe { context.events(first) }) else {
        return 0;
    };
    let count = (available as usize).min(size / EVENT_SIZE);
    copy(events.cast(), count.saturating_mul(EVENT_SIZE));
    count as u32
}

/// Copies the events from slot `first` on that fit into `events` and lie on one page. Returns their number.
pub(crate) fn read(mm: &Mm, index: u32, first: u32, events: &mut [u8]) -> u32 {
    with_events(mm, index, first, events.len(), |ring, size| {
        // SAFETY: `with_events` passes `size` valid bytes, at most `events.len()`.
        unsafe { ptr::copy_nonoverlapping(ring, events.as_mut_ptr(), size) }
    })
}

/// Writes events that lie on one page, as the program itself could.
pub(crate) fn write(mm: &Mm, index: u32, first: u32, events: &[u8]) -> Result {
    let written = with_events(mm, index, first, events.len(), |ring, size| {
        // SAFETY: `with_events` passes `size` valid bytes, at most `events.len()`.
        unsafe { ptr::copy_nonoverlapping(events.as_ptr(), ring, size) }
    });
    match written as usize == events.len() / EVENT_SIZE {
        true => Ok(()),
        false => Err(ERANGE),
    }
}

/// Whether a task sleeps interruptibly in `io_submit`, so for something other than a disk. Only a hint.
pub(super) fn submits_slowly(task: &Task) -> bool {
    read_once!(task.raw(), __state) & bindings::TASK_INTERRUPTIBLE != 0
        && peek_registers(task, bindings::__NR_io_submit).is_some()
}
