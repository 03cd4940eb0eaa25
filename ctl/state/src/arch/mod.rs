// SPDX-License-Identifier: GPL-2.0
//! x86-64: registers, signal frames and machine code.

pub(crate) mod detour;

use crate::image::thread::ThreadImage;
use pmig_wire::thread::NOTE_PRSTATUS;
use std::mem::offset_of;

/// The system call, and its first argument, that maps vvar and vDSO at its second: `ARCH_MAP_VDSO_64`.
pub(crate) const MAP_VDSO: (libc::c_long, u64) = (libc::SYS_arch_prctl, 0x2003);
/// The CPU features for which the kernel patches the vDSO.
pub(crate) const VDSO_FEATURES: [&str; 2] = ["rdtscp", "rdpid"];

/// Where a thread or a signal frame resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Context {
    pub(crate) instruction: u64,
    pub(crate) stack: u64,
}

fn word(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

fn register(thread: &ThreadImage, offset: usize) -> Option<u64> {
    let general = thread
        .registers
        .iter()
        .find(|set| set.registers.note == NOTE_PRSTATUS)?;
    word(&general.bytes, offset)
}

/// Returns the fourth argument of a frozen thread's system call, if that is `call`.
pub(crate) fn fourth_argument(thread: &ThreadImage, call: libc::c_long) -> Option<u64> {
    let number = register(thread, offset_of!(libc::user_regs_struct, orig_rax))?;
    register(thread, offset_of!(libc::user_regs_struct, r10)).filter(|_| number as i64 == call)
}

impl Context {
    /// Returns `None` for a thread that is not frozen.
    pub(crate) fn of(thread: &ThreadImage) -> Option<Self> {
        Some(Self {
            instruction: register(thread, offset_of!(libc::user_regs_struct, rip))?,
            stack: register(thread, offset_of!(libc::user_regs_struct, rsp))?,
        })
    }

    /// Like [`Self::of`], but `None` for a thread in a system call.
    pub(crate) fn of_interrupted(thread: &ThreadImage) -> Option<Self> {
        let number = register(thread, offset_of!(libc::user_regs_struct, orig_rax))?;
        Self::of(thread).filter(|_| (number as i64) < 0)
    }

    /// Finds each `struct sigcontext`, live or stale, in an aligned part of a stack.
    pub(crate) fn of_signal_frames(stack: &[u8]) -> impl Iterator<Item = Self> + '_ {
        /// `cs`, `gs`, `fs` and `ss`, which follow `sp`, `ip` and `flags` (`__unsafe_setup_sigcontext()`).
        const SELECTORS: u64 = 0x002b_0000_0000_0033;
        let frames = stack
            .windows(32)
            .step_by(8)
            .filter(|frame| word(frame, 24) == Some(SELECTORS));
        frames.filter_map(|frame| {
            Some(Self {
                stack: word(frame, 0)?,
                instruction: word(frame, 8)?,
            })
        })
    }
}
