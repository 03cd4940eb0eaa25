// SPDX-License-Identifier: GPL-2.0
//! Namespaces that all processes of a stream share and that are not the host's. The agents capture and recreate them.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;

wire_struct! {
    /// A UTS namespace. The tail is the hostname, then the domain name.
    #[doc(alias = "uts_namespace")]
    pub struct HostNames, size = 4 {
        /// Length of the hostname.
        pub host: U32,
    }
}
payload!(HostNames, HostNames, tail = true);

wire_struct! {
    /// The boot ID under which a container started. Its systemd journal depends on it.
    #[doc(alias = "boot_id")]
    pub struct Boot, size = 36 {
        /// As in `/proc/sys/kernel/random/boot_id`.
        pub number: [u8; 36],
    }
}
payload!(Boot, Boot);

wire_enum! {
    /// A kind of namespace that is recreated. Wire values are stable; 0 is invalid.
    pub enum NamespaceKind: u32 {
        /// An IPC namespace.
        Ipc = 1,
        /// A network namespace. Its record precedes those of its devices.
        Network = 2,
        /// A cgroup namespace, rooted at the cgroup of the processes.
        Cgroup = 3,
    }
}

/// The loopback device of a network namespace is up.
pub const LOOPBACK_UP: u32 = 1;

wire_struct! {
    /// A namespace that is recreated. The tail has a line for each sysctl that differs from a new namespace's: the path
    /// below `/proc/sys`, a space, the value.
    pub struct OwnNamespace, size = 8 {
        /// A [`NamespaceKind`].
        pub kind: U32,
        /// [`LOOPBACK_UP`], or 0.
        pub flags: U32,
    }
}
payload!(OwnNamespace, OwnNamespace, tail = true);

/// The device is up (`IFF_UP`).
pub const DEVICE_UP: u32 = 1;
/// The host bridge has no uplink: its traffic is routed or NATed.
pub const DEVICE_CLOSED: u32 = 2;
/// The device is a `macvlan` on a host interface, and has no peer.
pub const DEVICE_MACVLAN: u32 = 4;
/// The device is a TUN or TAP device (drivers/net/tun.c). It needs nothing of the host.
pub const DEVICE_TUN: u32 = 8;
/// The device is a bridge inside the namespace.
pub const DEVICE_BRIDGE: u32 = 16;

wire_struct! {
    /// A device of the tree's network namespace, other than `lo`: a `veth` whose peer is in a host bridge, a
    /// [`DEVICE_MACVLAN`], a [`DEVICE_TUN`] or a [`DEVICE_BRIDGE`]. Names are NUL-terminated.
    pub struct NetworkDevice, size = 76 {
        /// Its ifindex in the namespace.
        pub index: U32,
        /// [`DEVICE_UP`], [`DEVICE_CLOSED`], [`DEVICE_MACVLAN`], [`DEVICE_TUN`], [`DEVICE_BRIDGE`]
        pub flags: U32,
        /// The MTU.
        pub mtu: U32,
        /// `txqueuelen`
        pub queue: U32,
        /// Its name.
        pub name: [u8; 16],
        /// Name of the veth peer on the host, if any.
        pub peer: [u8; 16],
        /// Name of the peer's bridge, or of a macvlan's lower device.
        pub bridge: [u8; 16],
        /// Its hardware address.
        pub address: [u8; 6],
        /// `MACVLAN_MODE_*`, or `IFF_*` of a [`DEVICE_TUN`].
        pub mode: U16,
        /// ifindex of its master [`DEVICE_BRIDGE`], or 0.
        pub master: U32,
    }
}
payload!(NetworkDevice, NetworkDevice);

wire_struct! {
    /// An address, route, rule or neighbour entry of the network namespace. The tail is the rtnetlink(7) message, without
    /// statistics.
    #[doc(alias = "rtnetlink")]
    pub struct NetworkSetup, size = 12 {
        /// `RTM_NEW*`
        pub message: U32,
        /// Preferred lifetime of an address, seconds; all ones for infinite.
        pub preferred: U32,
        /// Valid lifetime, likewise.
        pub valid: U32,
    }
}
payload!(NetworkSetup, NetworkSetup, tail = true);

/// `/proc/PID/setgroups` is `deny`.
pub const NO_GROUPS: u32 = 1;

wire_struct! {
    /// A user namespace whose owner is root. The tail is an [`IdRange`] for each line of `/proc/PID/uid_map`, then of `gid_map`.
    pub struct UserNamespace, size = 12 {
        /// For the module: host PID of a process in the new namespace, for the threads with the same real UID. 0 otherwise.
        pub donor: U32,
        /// [`NO_GROUPS`], or 0.
        pub flags: U32,
        /// Number of ranges that belong to `uid_map`.
        pub users: U32,
    }
}
payload!(UserNamespace, UserNamespace, tail = true);

wire_struct! {
    /// One line of `uid_map` or `gid_map`.
    pub struct IdRange, size = 12 {
        /// First ID inside the namespace.
        pub inside: U32,
        /// The same ID in the initial namespace.
        pub outside: U32,
        /// Length of the range.
        pub count: U32,
    }
}
