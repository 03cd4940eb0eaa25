// SPDX-License-Identifier: GPL-2.0
//! Restores the `madvise` flags of a mapping.

use crate::syscall_list::args;
use crate::syscall_list::List;
use crate::syscall_list::What;
use libc::MADV_MERGEABLE;
use pmig_core::vma::advice;
use pmig_wire::mm::Vma;

pub fn length(one: &Vma) -> u64 {
    one.end.get().saturating_sub(one.start.get())
}

pub fn name(one: &Vma) -> String {
    format!("mapping {:x}-{:x}", one.start.get(), one.end.get())
}

/// Appends the `madvise` calls that must precede the contents.
pub fn advise(list: &mut List, one: &Vma) {
    for advice in advice(one.flags.get()).filter(|advice| *advice != MADV_MERGEABLE) {
        let what = What::Mapping("madvise");
        let arguments = args![one.start.get(), length(one), advice];
        match advice {
            // Hints, which a kernel without transparent huge pages rejects, such as one with `PREEMPT_RT`.
            libc::MADV_HUGEPAGE | libc::MADV_NOHUGEPAGE => {
                list.attempt(what, libc::SYS_madvise, arguments)
            }
            _ => list.call(what, libc::SYS_madvise, arguments),
        };
    }
}
