// SPDX-License-Identifier: GPL-2.0
//! The podman container of the process tree. The source agent detects it; the destination agent has podman recreate it.

use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// A container. The tail is its name, then the reason why podman cannot recreate it, if any, then lines: the restart
/// policy (`podman run --restart`), and `volume` or `port` followed by each volume and published port.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Container {
    /// Container ID, in hexadecimal.
    pub id: [u8; 64],
    /// Image ID, in hexadecimal.
    pub image: [u8; 64],
    /// Inode numbers of its stdout and stderr pipes; 0 for none.
    pub outputs: [U64; 2],
    /// Length of the name.
    pub name: U32,
    /// Length of the reason why podman cannot recreate it.
    pub odd: U32,
}
const _: () = assert!(size_of::<Container>() == 152);
payload!(Container, Container, tail = true);
