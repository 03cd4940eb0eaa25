// SPDX-License-Identifier: GPL-2.0
//! TUN and TAP devices (drivers/net/tun.c).

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;

/// [`Tun::flags`]: the device cannot be recreated.
pub const TUN_ODD: u32 = 1;
/// [`Tun::flags`]: the device is persistent and belongs to the host (`IFF_PERSIST`).
pub const TUN_STAYS: u32 = 2;
/// [`Tun::flags`]: the host's default route, or a nearly as wide one, uses the device.
pub const TUN_EVERYWHERE: u32 = 4;
/// [`Tun::flags`]: the device is in the tree's own network namespace, and is configured with it.
pub const TUN_INSIDE: u32 = 8;

wire_struct! {
    /// An open `/dev/net/tun`. The tail has a line for each sysctl of its device: the path below `/proc/sys`, and the
    /// value. The attached device follows, if any ([`crate::namespace::NetworkDevice`]), then its configuration
    /// ([`crate::namespace::NetworkSetup`]).
    pub struct Tun, size = 16 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// [`TUN_ODD`], [`TUN_STAYS`], [`TUN_EVERYWHERE`], [`TUN_INSIDE`]
        pub flags: U32,
        /// `IFF_*` flags of the device (include/uapi/linux/if_tun.h).
        pub mode: U32,
        /// Send buffer size (`TUNGETSNDBUF`).
        pub buffer: U32,
    }
}
payload!(Tun, Tun, tail = true);
