// SPDX-License-Identifier: GPL-2.0

//! x86 segment descriptors: the LDT of an mm (arch/x86/kernel/ldt.c) and the TLS entries of a thread
//! (arch/x86/kernel/tls.c).

use super::mm::Mm;
use super::park::Held;
use crate::sys;
use kernel::prelude::*;
use pmig_core::segment;
use pmig_wire::segment::Segment;

/// Returns the LDT entries of an mm whose tasks are frozen.
pub(crate) fn of_memory(mm: &Mm) -> Result<KVVec<Segment>> {
    let mut all = KVVec::new();
    let read = |room: &mut [u64]| {
        // SAFETY: The mm is alive, and no more is written than there is room for.
        unsafe { sys::pmig_mm_read_segments(mm.as_ptr(), room.as_mut_ptr(), room.len() as u32) }
    };
    let count = read(&mut []);
    if count == 0 {
        return Ok(all);
    }
    let mut descriptors = KVVec::from_elem(0u64, count as usize, GFP_KERNEL)?;
    read(&mut descriptors);
    for (number, descriptor) in (0..).zip(descriptors.iter()) {
        if let Some(one) = segment::read(0, number, *descriptor) {
            all.push(one, GFP_KERNEL)?;
        }
    }
    Ok(all)
}

/// Returns the TLS entries of a frozen thread.
pub(crate) fn of_thread(held: &Held<'_>) -> impl Iterator<Item = Segment> {
    let tid = held.task().own_tid();
    let mut descriptors = [0; segment::OWN];
    // SAFETY: The task is held, and the array has room for all of its TLS entries.
    unsafe { sys::pmig_read_own_segments(held.task().as_ptr(), descriptors.as_mut_ptr()) };
    let numbered = (segment::FIRST_OWN..).zip(descriptors);
    numbered.filter_map(move |(number, descriptor)| segment::read(tid, number, descriptor))
}

/// Sets a TLS entry of a frozen thread. The record must have passed [`segment::check`].
pub(crate) fn set(held: &Held<'_>, one: &Segment) {
    let index = one.number.get().saturating_sub(segment::FIRST_OWN);
    let descriptor = segment::descriptor(one);
    // SAFETY: The task is held, and off its CPU.
    unsafe { sys::pmig_set_own_segment(held.task().as_ptr(), index, descriptor) };
}

/// Returns whether a frozen thread runs in 64-bit mode. Other modes have different registers and system calls.
pub(crate) fn are_those_of_64_bits(held: &Held<'_>) -> bool {
    // SAFETY: The task is held, so it has its registers.
    unsafe { sys::pmig_task_is_in_64_bits(held.task().as_ptr()) }
}
