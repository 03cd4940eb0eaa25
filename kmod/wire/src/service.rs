// SPDX-License-Identifier: GPL-2.0
//! The systemd service of the process tree. The source agent detects it; the destination agent hands the processes back
//! to systemd.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;

/// The tree is not exactly this service: some of its processes may stay, or other services are included. It cannot be
/// recreated.
pub const PARTED: u32 = 1;

wire_struct! {
    /// A service whose main process is moved. The tail is its name.
    pub struct Service, size = 8 {
        /// PID of the main process, whose exit ends the service.
        pub main: U32,
        /// [`PARTED`], or 0.
        pub flags: U32,
    }
}
payload!(Service, Service, tail = true);
