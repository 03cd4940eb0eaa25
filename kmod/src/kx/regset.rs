// SPDX-License-Identifier: GPL-2.0

//! Registers of a frozen task through the kernel's user_regset interface (include/linux/regset.h).

use crate::kx::base::atomic::Atomic;
use crate::kx::base::atomic::Relaxed;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::kx::trace::Stopped;
use crate::sys;
use core::arch::x86_64::__cpuid_count;
use core::ops::Range;
use kernel::error::to_result;
use pmig_core::xstate;
use pmig_wire::thread::NOTE_XSTATE;

/// Maximum size of a register set. All XSAVE components that x86 defines fit.
const MAX_SIZE: usize = 32 * 1024;

static ZEROS: [u8; 512] = [0; 512];

fn find(task: &Task, note: u32) -> Result<&'static sys::user_regset> {
    // SAFETY: The task is alive; the views are constants of the kernel.
    unsafe {
        let view = &*sys::task_user_regset_view(task.as_ptr());
        core::slice::from_raw_parts(view.regsets, view.n as usize)
            .iter()
            .find(|set| set.core_note_type == note)
            .ok_or(ENODEV)
    }
}

/// Bytes of a register set.
fn size_of_set(set: &sys::user_regset) -> Result<usize> {
    let size = (set.n as usize).checked_mul(set.size as usize);
    size.filter(|size| *size <= MAX_SIZE).ok_or(EOVERFLOW)
}

/// The [`xstate::Layout`] of this host, found as `setup_xstate_cache()` does (arch/x86/kernel/fpu/xstate.c), whose tables are not exported.
fn layout(component: u32) -> Range<usize> {
    // Cached, because each CPUID causes a VM exit.
    static KNOWN: [Atomic<u64>; 64] = [const { Atomic::new(0) }; 64];
    let Some(known) = KNOWN.get(component as usize) else {
        return 0..0;
    };
    if known.load(Relaxed) == 0 {
        // SAFETY: Each CPU of x86-64 has the instruction.
        let told = unsafe { __cpuid_count(0xd, component) };
        // Supervisor components have no offset in the standard format.
        if told.ebx != 0 {
            known.store((u64::from(told.ebx) << 32) | u64::from(told.eax), Relaxed);
        }
    }
    let both = known.load(Relaxed);
    let start = (both >> 32) as usize;
    start..start.saturating_add(both as u32 as usize)
}

/// Returns the first `size` bytes of `buffer`, growing it if needed. The contents are unspecified.
fn room(buffer: &mut KVVec<u8>, size: usize) -> Result<&mut [u8]> {
    buffer.reserve(size.saturating_sub(buffer.len()), GFP_KERNEL)?;
    // `resize` writes one byte after the other.
    while let Some(missing @ 1..) = size.checked_sub(buffer.len()) {
        buffer.extend_from_slice(ZEROS.get(..missing).unwrap_or(&ZEROS), GFP_KERNEL)?;
    }
    buffer.get_mut(..size).ok_or(EINVAL)
}

/// Returns the register set `note` of a frozen task in wire format, stored within `buffer`.
pub(crate) fn get<'a>(
    held: &FrozenTask<'_>,
    note: u32,
    buffer: &'a mut KVVec<u8>,
) -> Result<&'a mut [u8]> {
    let set = find(held.task(), note)?;
    let size = size_of_set(set)?;
    let both = room(buffer, size.saturating_mul(2))?;
    let (own, spare) = both.split_at_mut_checked(size).ok_or(EINVAL)?;
    // SAFETY: The task is held and off its CPU, so its registers are in memory; `own` is `size` bytes long.
    let result = unsafe {
        sys::regset_get(
            held.task().as_ptr(),
            set,
            size as u32,
            own.as_mut_ptr().cast(),
        )
    };
    let used = usize::try_from(result).map_err(|_| Error::from_errno(result))?;
    let own = own.get_mut(..used).ok_or(EINVAL)?;
    match note {
        NOTE_XSTATE => xstate::pack(own, layout, spare).ok_or(EINVAL),
        _ => Ok(own),
    }
}

/// Sets the register set `note` of a parked task. What an earlier call has left in `buffer` is harmless: the kernel reads
/// only the components in `XSTATE_BV` (`copy_uabi_to_xstate()`).
///
/// The kernel validates it as it does for ptrace: selectors, flags, segment bases and reserved XSAVE bits
/// (arch/x86/kernel/ptrace.c, arch/x86/kernel/fpu/regset.c).
pub(crate) fn set(
    held: &FrozenTask<'_>,
    note: u32,
    bytes: &[u8],
    buffer: &mut KVVec<u8>,
) -> Result {
    let bytes = match note {
        NOTE_XSTATE => {
            let area = room(buffer, size_of_set(find(held.task(), note)?)?)?;
            xstate::unpack(bytes, layout, area).ok_or(EINVAL)?;
            &*area
        }
        _ => bytes,
    };
    // SAFETY: The task is held, and off its CPU.
    unsafe { set_of(held.task(), note, bytes) }
}

/// Sets the register set `note` of a task in a ptrace stop, unless the stop has ended. Setting that regset must not
/// sleep.
pub(crate) fn set_stopped(stopped: &Stopped<'_>, note: u32, bytes: &[u8]) -> Result {
    // SAFETY: The task cannot leave its stop meanwhile, so it has its stack and is off its CPU.
    let set = || unsafe { set_of(stopped.task(), note, bytes) };
    stopped.while_held(set).unwrap_or(Ok(()))
}

/// # Safety
///
/// The task must be off its CPU, and unable to run or exit.
unsafe fn set_of(task: &Task, note: u32, bytes: &[u8]) -> Result {
    let set = find(task, note)?;
    let function = set.set.ok_or(ENODEV)?;
    if bytes.len() > size_of_set(set)? {
        return Err(EINVAL);
    }
    // SAFETY: Guaranteed by the caller, so the task is not the current one; the function reads no more than `bytes.len()` bytes.
    to_result(unsafe {
        function(
            task.as_ptr(),
            set,
            0,
            bytes.len() as u32,
            bytes.as_ptr().cast(),
            core::ptr::null(),
        )
    })
}
