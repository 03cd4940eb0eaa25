// SPDX-License-Identifier: GPL-2.0

//! Mirrors of kernel types, generated from the BTF of the kernel that the module is built for.
//!
//! `btf_types` lists them. The head of `btf_mirrors.py` says how C members appear in Rust.

// Generated setters cast every integer type alike.
#![allow(clippy::cast_lossless)]

use core::mem::offset_of;
use core::mem::MaybeUninit;
use core::ops::Range;
use kernel::bindings;
use kernel::ffi::c_void;

/// Reads a little-endian bitfield of at most 64 bits.
///
/// # Safety
///
/// The bytes at `base` that hold `bits` are valid for reads.
#[inline]
unsafe fn read_bits(base: *const u8, bits: Range<usize>) -> u64 {
    bits.rev().fold(0, |value, bit| {
        // SAFETY: The byte holds one of `bits`, so the caller vouches for it.
        let byte = unsafe { base.add(bit / 8).read() };
        (value << 1) | u64::from((byte >> (bit % 8)) & 1)
    })
}

/// Writes a little-endian bitfield of at most 64 bits.
///
/// # Safety
///
/// The bytes at `base` that hold `bits` are valid for writes, and nobody else writes to them meanwhile.
#[inline]
unsafe fn write_bits(base: *mut u8, bits: Range<usize>, mut value: u64) {
    for bit in bits {
        // SAFETY: The byte holds one of `bits`, so the caller vouches for it.
        unsafe {
            let byte = base.add(bit / 8);
            *byte = (*byte & !(1 << (bit % 8))) | ((value as u8 & 1) << (bit % 8));
        }
        value >>= 1;
    }
}

include!(env!("PMIG_BTF"));
