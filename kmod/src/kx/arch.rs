// SPDX-License-Identifier: GPL-2.0
//! x86-64: checks whether a frozen task's user-mode instruction pointer is in the vDSO, outside a system call.

use crate::kx::live::read_once;
use crate::kx::mm::Mm;
use crate::kx::park::FrozenTask;
use crate::sys;
use crate::sys::btf;

/// Returns whether a task was interrupted in the vDSO, other than in a system call.
pub(crate) fn is_in_vdso(held: &FrozenTask<'_>) -> bool {
    // SAFETY: A frozen task keeps its kernel stack, and does not change its registers.
    let registers = unsafe { &*sys::pmig_task_pt_regs(held.task().as_ptr()) };
    (registers.orig_ax as isize) < 0
        && Mm::of(held.task()).is_some_and(|mm| {
            let offset = registers
                .ip
                .wrapping_sub(read_once!(mm.fields(), context.vdso) as usize);
            let image = read_once!(mm.fields(), context.vdso_image).cast::<btf::vdso_image>();
            // SAFETY: It is null or one of the kernel's constant images (`map_vdso()`).
            unsafe { image.as_ref() }.is_some_and(|image| offset < image.size)
        })
}
