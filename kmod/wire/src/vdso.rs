// SPDX-License-Identifier: GPL-2.0
//! The source's vDSO, its vvar data and the calls interrupted in it, which a destination with a different vDSO needs.
//! One with the same vDSO uses them only to complete interrupted calls.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// A memfd that stands in for an earlier host's vDSO is named so, and then by the digest of that code.
pub const RETIRED: &str = "pmig-vdso-";

wire_struct! {
    /// The vDSO of the source. The tail is its ELF image.
    pub struct Vdso, size = 4 {
        /// Bytes of vvar pages before it.
        pub vvar_length: U32,
    }
}

payload!(Vdso, Vdso, tail = true, critical = false);

wire_struct! {
    /// A word of constant vvar pages, on which an interrupted call of the source's vDSO completes correctly. Words without a
    /// record are zero. Only that vDSO interprets them.
    pub struct VvarWord, size = 12 {
        /// Offset from the first page.
        pub offset: U32,
        /// Its value.
        pub value: U64,
    }
}

payload!(VvarWord, VvarWord, critical = false);

wire_struct! {
    /// An interrupted call of a vDSO: a thread or a signal frame resumes there.
    pub struct VdsoCall, size = 12 {
        /// PID of the process that owns the address space.
        pub pid: U32,
        /// The instruction pointer.
        pub address: U64,
    }
}

payload!(VdsoCall, VdsoCall, critical = false);
