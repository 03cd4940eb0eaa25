// SPDX-License-Identifier: GPL-2.0
//! The systemd service of the process tree. The source agent detects it; the destination agent hands the processes back
//! to systemd.

use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// The tree is not exactly this service: some of its processes may stay, or other services are included. It cannot be
/// recreated.
pub const PARTED: u32 = 1;

/// A service whose main process is moved. The tail is its name.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Service {
    /// PID of the main process, whose exit ends the service.
    pub main: U32,
    /// [`PARTED`], or 0.
    pub flags: U32,
}
const _: () = assert!(size_of::<Service>() == 8);
payload!(Service, Service, tail = true);
