// SPDX-License-Identifier: GPL-2.0
//! Conversion between x86 segment descriptors and their records, and validation of the records.

use crate::validate;
use crate::validate::Reason;
use pmig_wire::segment::Segment;
use pmig_wire::segment::ABSENT;
use pmig_wire::segment::BITS_32;
use pmig_wire::segment::CODE;
use pmig_wire::segment::FLAGS;
use pmig_wire::segment::PAGES;
use pmig_wire::segment::READ_OR_EXECUTE;
use pmig_wire::segment::STACK;
use pmig_wire::segment::USEABLE;

/// Number of LDT entries (`LDT_ENTRIES`).
pub const COMMON: u32 = 8192;
/// The first per-thread TLS entry of the GDT (`GDT_ENTRY_TLS_MIN`).
pub const FIRST_OWN: u32 = 12;
/// Number of TLS entries (`GDT_ENTRY_TLS_ENTRIES`).
pub const OWN: usize = 3;
const TLS_END: u32 = FIRST_OWN + OWN as u32;

/// Each flag, its descriptor bit, and whether the flag means that the bit is set.
const BITS: [(u32, u64, bool); 7] = [
    (BITS_32, 1 << 54, true),
    (STACK, 1 << 42, true),
    (CODE, 1 << 43, true),
    (READ_OR_EXECUTE, 1 << 41, false),
    (PAGES, 1 << 55, true),
    (ABSENT, 1 << 47, false),
    (USEABLE, 1 << 52, true),
];

/// The bits of every user segment: accessed, non-system, DPL 3.
const ALWAYS: u64 = 1 << 40 | 1 << 44 | 3 << 45;

/// Decodes a descriptor; `None` for an empty entry.
pub fn read(tid: u32, number: u32, descriptor: u64) -> Option<Segment> {
    if descriptor == 0 {
        return None;
    }
    let base = descriptor >> 16 & 0xff_ffff | descriptor >> 56 << 24;
    let limit = descriptor & 0xffff | descriptor >> 32 & 0xf_0000;
    let is_true = |(_, bit, set): &&(u32, u64, bool)| (descriptor & bit != 0) == *set;
    let all = BITS.iter().filter(is_true);
    Some(Segment {
        tid: tid.into(),
        number: number.into(),
        base: (base as u32).into(),
        limit: (limit as u32).into(),
        flags: all.fold(0u32, |flags, (flag, _, _)| flags | flag).into(),
    })
}

/// Encodes a descriptor, as `fill_ldt()` (arch/x86/include/asm/desc.h) does.
pub fn descriptor(segment: &Segment) -> u64 {
    let base = u64::from(segment.base.get());
    let limit = u64::from(segment.limit.get());
    let base_and_limit =
        limit & 0xffff | (base & 0xff_ffff) << 16 | (limit & 0xf_0000) << 32 | base >> 24 << 56;
    let flags = segment.flags.get();
    let is_set = |(flag, _, set): &&(u32, u64, bool)| (flags & flag != 0) == *set;
    let all = BITS.iter().filter(is_set);
    all.fold(base_and_limit | ALWAYS, |word, (_, bit, _)| word | bit)
}

/// Checks a segment. The kernel validates LDT entries when the vessel installs them; TLS entries must pass the rules of
/// `tls_desc_okay()` (arch/x86/kernel/tls.c).
pub fn check(segment: &Segment, known: impl Fn(u32) -> bool) -> Result<(), Reason> {
    let (tid, number, flags) = (segment.tid.get(), segment.number.get(), segment.flags.get());
    let is_right = match tid {
        0 => number < COMMON,
        tid => {
            validate::tid(tid, known)?;
            (FIRST_OWN..TLS_END).contains(&number) && flags & (BITS_32 | CODE | ABSENT) == BITS_32
        }
    };
    match is_right && flags & !FLAGS == 0 && segment.limit.get() < 1 << 20 {
        true => Ok(()),
        false => Err(Reason::Segment),
    }
}
