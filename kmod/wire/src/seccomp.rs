// SPDX-License-Identifier: GPL-2.0
//! seccomp: strict mode and filters.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;

/// [`Seccomp::mode`]: as `SECCOMP_MODE_STRICT`.
pub const STRICT: u32 = 1;
/// [`Seccomp::mode`]: as `SECCOMP_MODE_FILTER`.
pub const FILTER: u32 = 2;

/// [`SeccompFilter::flags`]: as `SECCOMP_FILTER_FLAG_LOG`.
pub const LOG: u32 = 1;
/// [`SeccompFilter::flags`]: as `SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV`.
pub const WAIT_KILLABLE: u32 = 2;

/// Maximum instructions of one filter (`BPF_MAXINSNS`).
pub const MAX_INSTRUCTIONS: usize = 4096;
/// The operand of the last instruction of the filter that pmig gives a visitor. Such a filter without a parent is never
/// captured, and a vessel's stays below the filters that are restored.
pub const VIEW_MARK: u32 = 0x7fff_706d;
/// Maximum filters of one process.
pub const MAX_FILTERS: usize = 1 << 14;
/// Maximum instructions of all filters of one process.
pub const MAX_ALL_INSTRUCTIONS: usize = 1 << 22;

wire_struct! {
    /// One instruction of a filter, as `struct sock_filter`.
    pub struct Instruction, size = 8 {
        /// The opcode.
        pub code: U16,
        /// Instructions to skip if the comparison is true.
        pub jump_true: u8,
        /// Instructions to skip if it is false.
        pub jump_false: u8,
        /// The operand.
        pub k: U32,
    }
}

wire_struct! {
    /// A filter; the tail is its program, a list of [`Instruction`]. Filters form a tree that threads share: a thread has
    /// one filter and all its ancestors. A filter follows its parent.
    pub struct SeccompFilter, size = 16 {
        /// ID within its process, counting from 1.
        pub id: U32,
        /// The parent filter; 0 for none.
        pub parent: U32,
        /// [`LOG`], [`WAIT_KILLABLE`].
        pub flags: U32,
        /// Zero.
        pub reserved: U32,
    }
}
payload!(
    SeccompFilter,
    SeccompFilter,
    tail = true,
    reserved = reserved
);

wire_struct! {
    /// The seccomp mode of a thread. A thread without this record has seccomp disabled.
    pub struct Seccomp, size = 16 {
        /// TID of the thread.
        pub tid: U32,
        /// [`STRICT`] or [`FILTER`].
        pub mode: U32,
        /// The filter that was added last; 0 in strict mode.
        pub filter: U32,
        /// Zero.
        pub reserved: U32,
    }
}
payload!(Seccomp, Seccomp, reserved = reserved);
