// SPDX-License-Identifier: GPL-2.0

//! Linux AIO (fs/aio.c): the contexts of a process and the completion events in their rings.

use super::mm::Mm;
use super::task::Task;
use crate::sys;
use core::ptr;
use kernel::error::to_result;
use kernel::prelude::*;
use pmig_wire::aio::AIO_EVENT;

pub(crate) use crate::sys::pmig_aio as Facts;

/// The file name of an AIO ring.
pub(crate) const NAME: &[u8] = b"/[aio] (deleted)";
/// `AIO_RING_MAGIC`, which is also the magic number of the aio file system.
pub(crate) const MAGIC: u64 = 0xa10a_10a1;

/// Returns the first context at or after `*index`, and sets `*index` to its index.
pub(crate) fn next(mm: &Mm, index: &mut u32) -> Option<Facts> {
    let mut read = Facts::default();
    // SAFETY: The mm is alive.
    let found = unsafe { sys::pmig_aio_read(mm.as_ptr(), index, &mut read) };
    found.then_some(read)
}

/// Returns the number of requests in flight, or `None` if the process of `task` has no AIO context.
pub(crate) fn requests(task: &Task) -> Option<usize> {
    let mm = Mm::of(task)?;
    let (mut index, mut sum) = (0, None);
    while let Some(facts) = next(&mm, &mut index) {
        let before = sum.unwrap_or(0usize);
        sum = Some(before.saturating_add(facts.busy as usize));
        index = index.saturating_add(1);
    }
    sum
}

fn count_of(events: &[u8]) -> u32 {
    u32::try_from(events.len() as u64 / AIO_EVENT).unwrap_or(0)
}

/// Copies events from ring slot `first` on, as many as fit in `events` and lie on one page. Returns their count.
pub(crate) fn read(mm: &Mm, index: u32, first: u32, events: &mut [u8]) -> u32 {
    let count = count_of(events);
    // SAFETY: The mm is alive, and `events` has room for `count` events.
    unsafe { sys::pmig_aio_copy(mm.as_ptr(), index, first, events.as_mut_ptr(), count, false) }
}

/// Writes events that lie on one page of the ring. The process could write them itself.
pub(crate) fn write(mm: &Mm, index: u32, first: u32, events: &[u8]) -> Result {
    let count = count_of(events);
    let from = events.as_ptr().cast_mut();
    // SAFETY: The mm is alive, and `events` holds `count` events, which are only read.
    let written = unsafe { sys::pmig_aio_copy(mm.as_ptr(), index, first, from, count, true) };
    match written == count {
        true => Ok(()),
        false => Err(ERANGE),
    }
}

/// Restores the ring state of a new AIO context of the current task. All other tasks that share its mm must be parked.
pub(super) fn place_own(index: u32, from: &Facts) -> Result {
    // SAFETY: The task is in process context with no lock held; the call checks its arguments.
    to_result(unsafe { sys::pmig_aio_place(index, ptr::from_ref(from)) })
}

/// Makes the current task's interrupted system call restart if it waits for more events than it has consumed.
pub(super) fn put_back() -> bool {
    // SAFETY: The task is in process context with no lock held, and its saved user registers are its own to change.
    unsafe { sys::pmig_aio_put_back() }
}

/// Returns whether a task is blocked in `io_submit` on something other than disk I/O.
pub(super) fn submits_slowly(task: &Task) -> bool {
    // SAFETY: The task is alive; the helper reads what may change as a hint.
    unsafe { sys::pmig_task_submits_slowly(task.as_ptr()) }
}
