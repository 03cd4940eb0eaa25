// SPDX-License-Identifier: GPL-2.0
//! Ties: what the processes have on their home node and cannot take along. Only agents read and write these records.

use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// A chunk of the description of all ties and of the state of their relays, in postcard encoding. The tail is the
/// chunk; the records are in order.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Ties {
    /// Bytes of the whole description.
    pub length: U32,
}
const _: () = assert!(size_of::<Ties>() == 4);
payload!(Ties, Ties, tail = true);

/// The directories that are served from the home node. The tail is their description, in postcard encoding.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Homefs {
    /// Bytes of the description.
    pub length: U32,
}
const _: () = assert!(size_of::<Homefs>() == 4);
payload!(Homefs, Homefs, tail = true);
