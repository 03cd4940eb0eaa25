// SPDX-License-Identifier: GPL-2.0
//! x86 LDT and TLS segments, such as Wine creates for 32-bit code.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;

wire_struct! {
    /// A segment, as `struct user_desc` (arch/x86/include/uapi/asm/ldt.h) describes it.
    #[doc(alias = "ldt")]
    #[doc(alias = "user_desc")]
    pub struct Segment, size = 20 {
        /// TID for a TLS segment (`set_thread_area(2)`); 0 for an LDT entry, which belongs to the address space
        /// (`modify_ldt(2)`).
        pub tid: U32,
        /// `entry_number`
        pub number: U32,
        /// `base_addr`
        pub base: U32,
        /// Its last offset, in bytes or pages.
        pub limit: U32,
        /// [`BITS_32`], [`STACK`], [`CODE`], [`READ_OR_EXECUTE`], [`PAGES`], [`ABSENT`], [`USEABLE`].
        pub flags: U32,
    }
}
payload!(Segment, Segment);

/// Bit of [`Segment::flags`]: `seg_32bit`.
pub const BITS_32: u32 = 1;
/// Bit of [`Segment::flags`]: expand-down, or conforming if it is [`CODE`].
pub const STACK: u32 = 2;
/// Bit of [`Segment::flags`]: code.
pub const CODE: u32 = 4;
/// Bit of [`Segment::flags`]: `read_exec_only`.
pub const READ_OR_EXECUTE: u32 = 8;
/// Bit of [`Segment::flags`]: `limit_in_pages`.
pub const PAGES: u32 = 16;
/// Bit of [`Segment::flags`]: `seg_not_present`.
pub const ABSENT: u32 = 32;
/// Bit of [`Segment::flags`]: `useable`, the AVL bit.
pub const USEABLE: u32 = 64;
/// All bits of [`Segment::flags`].
pub const FLAGS: u32 = 0x7f;
