// SPDX-License-Identifier: GPL-2.0

//! x86 segment descriptors: the LDT of an mm (arch/x86/kernel/ldt.c) and the TLS entries of a thread
//! (arch/x86/kernel/tls.c).

use super::live::read_once;
use super::live::Live;
use super::mm::Mm;
use super::park::FrozenTask;
use super::sync::ReadSemGuard;
use crate::kx::prelude::*;
use crate::sys;
use crate::sys::btf;
use core::slice;
use kernel::bindings;
use pmig_core::segment;
use pmig_wire::segment::Segment;
use zerocopy::little_endian::U64;

const _: () = assert!(size_of::<bindings::desc_struct>() == size_of::<U64>());

/// Returns where the TLS descriptors of a thread are.
fn tls_array(held: &FrozenTask<'_>) -> *mut [U64; segment::OWN] {
    // SAFETY: The task is alive.
    let array: *mut [bindings::desc_struct; segment::OWN] =
        unsafe { &raw mut (*held.task().as_ptr()).thread.tls_array };
    array.cast()
}

/// Returns the LDT entries of an mm whose tasks are frozen.
pub(crate) fn of_memory(mm: &Mm) -> Result<KVVec<Segment>> {
    let mut all = KVVec::new();
    let fields = mm.fields();
    // SAFETY: The mm is alive, and so is its semaphore.
    let _lock = unsafe { ReadSemGuard::lock(&raw mut (*fields.as_ptr()).context.ldt_usr_sem) };
    // SAFETY: `write_ldt()` replaces the table under the semaphore, and never changes one that is installed.
    let descriptors = match unsafe {
        read_once!(fields, context.ldt)
            .cast::<btf::ldt_struct>()
            .as_ref()
    } {
        // SAFETY: The table has so many descriptors.
        Some(table) => unsafe {
            slice::from_raw_parts(table.entries.cast::<U64>(), table.nr_entries as usize)
        },
        None => &[],
    };
    for (number, descriptor) in (0..).zip(descriptors) {
        if let Some(one) = segment::read(0, number, descriptor.get()) {
            all.push(one, GFP_KERNEL)?;
        }
    }
    Ok(all)
}

/// Returns the TLS entries of a frozen thread.
pub(crate) fn of_thread(held: &FrozenTask<'_>) -> impl Iterator<Item = Segment> {
    let tid = held.task().own_tid();
    // SAFETY: The task is held, and only it changes its descriptors.
    let descriptors = unsafe { tls_array(held).read() }.map(U64::get);
    let numbered = (segment::FIRST_OWN..).zip(descriptors);
    numbered.filter_map(move |(number, descriptor)| segment::read(tid, number, descriptor))
}

/// Sets a TLS entry of a frozen thread. The record must have passed [`segment::check`].
pub(crate) fn set(held: &FrozenTask<'_>, one: &Segment) {
    let index = one.number.get().saturating_sub(segment::FIRST_OWN) as usize;
    // SAFETY: The task is held and off its CPU, which loads the descriptors when it runs next (`set_tls_desc()`).
    let descriptors = unsafe { &mut *tls_array(held) };
    if let Some(descriptor) = descriptors.get_mut(index) {
        descriptor.set(segment::descriptor(one));
    }
}

/// Returns whether a frozen thread runs in 64-bit mode. Other modes have different registers and system calls.
pub(crate) fn are_those_of_64_bits(held: &FrozenTask<'_>) -> bool {
    // SAFETY: The task is held, so it has its stack, on which its registers are.
    let regs = unsafe { Live::from_ptr(sys::pmig_task_pt_regs(held.task().as_ptr())) };
    regs.is_some_and(|regs| {
        u32::from(read_once!(regs, __bindgen_anon_1.cs)) == bindings::__USER_CS
            && u32::from(read_once!(regs, __bindgen_anon_2.ss)) == bindings::__USER_DS
    })
}
