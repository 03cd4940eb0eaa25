// SPDX-License-Identifier: GPL-2.0
//! The source's vDSO, its vvar data and the calls interrupted in it, which a destination with a different vDSO needs.
//! One with the same vDSO uses them only to complete interrupted calls.

use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// A memfd that stands in for an earlier host's vDSO is named so, and then by the digest of that code.
pub const RETIRED: &str = "pmig-vdso-";

/// The vDSO of the source. The tail is its ELF image.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Vdso {
    /// Bytes of vvar pages before it.
    pub vvar_length: U32,
}

const _: () = assert!(size_of::<Vdso>() == 4);
payload!(Vdso, Vdso, tail = true, critical = false);

/// A word of constant vvar pages, on which an interrupted call of the source's vDSO completes correctly. Words without a
/// record are zero. Only that vDSO interprets them.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct VvarWord {
    /// Offset from the first page.
    pub offset: U32,
    /// Its value.
    pub value: U64,
}

const _: () = assert!(size_of::<VvarWord>() == 12);
payload!(VvarWord, VvarWord, critical = false);

/// An interrupted call of a vDSO: a thread or a signal frame resumes there.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct VdsoCall {
    /// PID of the process that owns the address space.
    pub pid: U32,
    /// The instruction pointer.
    pub address: U64,
}

const _: () = assert!(size_of::<VdsoCall>() == 12);
payload!(VdsoCall, VdsoCall, critical = false);
