// SPDX-License-Identifier: GPL-2.0
//! Image records of TUN/TAP devices.

use crate::netns::NetlinkConfigImage;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::tun::Tun;

/// An open file of `/dev/net/tun`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunImage {
    /// The fixed part.
    pub tun: Tun,
    /// The attached device; `None` before `TUNSETIFF`.
    pub device: Option<NetworkDevice>,
    /// The device's sysctls: path relative to `/proc/sys`, and value.
    pub settings: Vec<(String, String)>,
    /// Its addresses, routes and neighbours.
    pub setup: Vec<NetlinkConfigImage>,
}

impl TunImage {
    /// Returns whether any of these `TUN_*` flags is set.
    pub fn has(&self, flags: u32) -> bool {
        self.tun.flags.get() & flags != 0
    }

    /// Returns the ID of its open file.
    pub fn id(&self) -> u32 {
        self.tun.file.get()
    }
}
