// SPDX-License-Identifier: GPL-2.0
//! x86-64: registers, signal frames and machine code.

pub(crate) mod detour;

use pmig_image::thread::ThreadImage;
use pmig_wire::thread::NOTE_PRSTATUS;
use pmig_wire::thread::NOTE_XSTATE;
use std::mem::offset_of;

/// The system call, and its first argument, that maps vvar and vDSO at its second: `ARCH_MAP_VDSO_64`.
pub const MAP_VDSO: (libc::c_long, u64) = (libc::SYS_arch_prctl, 0x2003);
/// The CPU features for which the kernel patches the vDSO.
pub(crate) const VDSO_FEATURES: [&str; 2] = ["rdtscp", "rdpid"];

/// The offset of `XSTATE_BV` in an XSAVE area. `XCOMP_BV` follows it.
pub(crate) const XSAVE_HEADER: usize = 512;
/// The XSAVE components of x87 and SSE.
pub(crate) const LEGACY_COMPONENTS: u64 = 0b11;

/// The XSAVE area of a signal frame, as its `struct _fpx_sw_bytes` describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SigframeArea {
    pub(crate) components: u64,
    pub(crate) size: u64,
}

impl SigframeArea {
    /// Finds each one, live or stale, in a `stack` that begins with the word of the stack pointer of `context`.
    pub(crate) fn find(stack: &[u8], context: Context) -> impl Iterator<Item = Self> + '_ {
        /// `FP_XSTATE_MAGIC1`, its offset in the area, and the alignment of that (arch/x86/include/uapi/asm/sigcontext.h).
        const MAGIC: &[u8] = b"SXPF";
        const MAGIC_OFFSET: usize = 464;
        const ALIGNMENT: usize = 64;
        let padding = (context.stack & !7).wrapping_neg() as usize % ALIGNMENT;
        let rest = stack.get(padding + MAGIC_OFFSET..).unwrap_or_default();
        let lines = rest.chunks(ALIGNMENT);
        lines
            .filter(|line| line.starts_with(MAGIC))
            .filter_map(|line| {
                Some(Self {
                    components: word(line, 8)?,
                    size: word(line, 16)? & u64::from(u32::MAX),
                })
            })
    }
}

/// Where a thread or a signal frame resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context {
    pub instruction: u64,
    pub stack: u64,
}

pub fn word(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

fn register(thread: &ThreadImage, offset: usize) -> Option<u64> {
    let general = thread
        .registers
        .iter()
        .find(|set| set.registers.note == NOTE_PRSTATUS)?;
    word(&general.bytes, offset)
}

/// Returns the XSAVE components of a frozen thread that are not in their initial state.
pub(crate) fn components_in_use(thread: &ThreadImage) -> u64 {
    let mut sets = thread.registers.iter();
    let extended = sets.find(|set| set.registers.note == NOTE_XSTATE);
    extended
        .and_then(|set| word(&set.bytes, XSAVE_HEADER))
        .unwrap_or(0)
}

/// Returns the fourth argument of a frozen thread's system call, if that is `call`.
pub fn fourth_argument(thread: &ThreadImage, call: libc::c_long) -> Option<u64> {
    let number = register(thread, offset_of!(libc::user_regs_struct, orig_rax))?;
    register(thread, offset_of!(libc::user_regs_struct, r10)).filter(|_| number as i64 == call)
}

/// The system call in which a thread was frozen.
pub struct Syscall {
    pub(crate) number: libc::c_long,
    /// Its second argument.
    pub(crate) second: u64,
    /// Negative if the freeze has interrupted it.
    pub result: i64,
}

impl Syscall {
    pub fn of(thread: &ThreadImage) -> Option<Self> {
        let call = Self {
            number: register(thread, offset_of!(libc::user_regs_struct, orig_rax))? as i64,
            second: register(thread, offset_of!(libc::user_regs_struct, rsi))?,
            result: register(thread, offset_of!(libc::user_regs_struct, rax))? as i64,
        };
        (call.number >= 0).then_some(call)
    }
}

impl Context {
    /// Returns `None` for a thread that is not frozen.
    pub fn of(thread: &ThreadImage) -> Option<Self> {
        Some(Self {
            instruction: register(thread, offset_of!(libc::user_regs_struct, rip))?,
            stack: register(thread, offset_of!(libc::user_regs_struct, rsp))?,
        })
    }

    /// Like [`Self::of`], but `None` for a thread in a system call.
    pub fn of_interrupted(thread: &ThreadImage) -> Option<Self> {
        let number = register(thread, offset_of!(libc::user_regs_struct, orig_rax))?;
        Self::of(thread).filter(|_| (number as i64) < 0)
    }

    /// Finds each `struct sigcontext`, live or stale, in an aligned part of a stack.
    pub fn of_signal_frames(stack: &[u8]) -> impl Iterator<Item = Self> + '_ {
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
