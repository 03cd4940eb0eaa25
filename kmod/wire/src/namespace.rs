// SPDX-License-Identifier: GPL-2.0
//! Namespaces that all processes of a stream are in and their host is not. The agents describe and make them.

use crate::record::payload;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// A UTS namespace. The tail is the name of the host in it, then that of the domain.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct HostNames {
    /// Bytes of the host's name.
    pub host: U32,
}
const _: () = assert!(size_of::<HostNames>() == 4);
payload!(HostNames, HostNames, tail = true);

/// The number of the boot that the processes of a container have begun in: the log of its systemd goes by it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Boot {
    /// As `/proc/sys/kernel/random/boot_id` has it: hexadecimal digits in groups.
    pub number: [u8; 36],
}
const _: () = assert!(size_of::<Boot>() == 36);
payload!(Boot, Boot);

/// A kind of namespace that is made anew. The number on the wire never changes its meaning; 0 is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u32)]
pub enum NamespaceKind {
    /// Of System V IPC and POSIX message queues.
    Ipc = 1,
    /// Of network devices, addresses and sockets. Its record comes before those of its devices.
    Network = 2,
    /// Of cgroups. It begins at the cgroup of the processes.
    Cgroup = 3,
}

impl NamespaceKind {
    /// The kind with this number on the wire.
    pub fn from_wire(number: u32) -> Option<Self> {
        [Self::Ipc, Self::Network, Self::Cgroup]
            .into_iter()
            .find(|kind| *kind as u32 == number)
    }
}

/// The loopback device of a network has been switched on.
pub const LOOPBACK_UP: u32 = 1;

/// A namespace that is made anew. The tail is a line for each setting that it has and a new one has not: a path below
/// `/proc/sys`, a space, the value.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct OwnNamespace {
    /// A [`NamespaceKind`].
    pub kind: U32,
    /// [`LOOPBACK_UP`], or 0.
    pub flags: U32,
}
const _: () = assert!(size_of::<OwnNamespace>() == 8);
payload!(OwnNamespace, OwnNamespace, tail = true);

/// A network device is switched on (`IFF_UP`).
pub const DEVICE_UP: u32 = 1;
/// The bridge leads to no other host of itself: what passes through it is routed, or has its address translated.
pub const DEVICE_CLOSED: u32 = 2;
/// The device is a `macvlan`: it uses an interface of the host, and has no other end.
pub const DEVICE_MACVLAN: u32 = 4;
/// Programs read and write the packets of the device (drivers/net/tun.c). It uses nothing of the host.
pub const DEVICE_TUN: u32 = 8;
/// The device is a bridge between others of the same network.
pub const DEVICE_BRIDGE: u32 = 16;

/// A device of the network that the processes have for themselves, other than `lo`: one end of a pair (`veth`) whose other end is in a
/// bridge of the host, a [`DEVICE_MACVLAN`], a [`DEVICE_TUN`] or a [`DEVICE_BRIDGE`]. Names end with their first zero.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct NetworkDevice {
    /// Its number in that network.
    pub index: U32,
    /// [`DEVICE_UP`], [`DEVICE_CLOSED`], [`DEVICE_MACVLAN`], [`DEVICE_TUN`], [`DEVICE_BRIDGE`]
    pub flags: U32,
    /// The most bytes that a packet has.
    pub mtu: U32,
    /// The most packets that wait to be sent.
    pub queue: U32,
    /// Its name.
    pub name: [u8; 16],
    /// The name of the other end, on the host, if it has one.
    pub peer: [u8; 16],
    /// The name of the bridge that the other end is in, or of the interface that it uses.
    pub bridge: [u8; 16],
    /// Its hardware address.
    pub address: [u8; 6],
    /// `MACVLAN_MODE_*`, or `IFF_*` of a [`DEVICE_TUN`].
    pub mode: U16,
    /// The number of the [`DEVICE_BRIDGE`] that it is in, or 0.
    pub master: U32,
}
const _: () = assert!(size_of::<NetworkDevice>() == 76);
payload!(NetworkDevice, NetworkDevice);

/// An address, a route, a rule or a neighbour of that network. The tail is what the kernel tells of it, as rtnetlink(7) has it,
/// without what counts and measures.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct NetworkSetup {
    /// `RTM_NEW*`
    pub message: U32,
    /// For how long an address is used for new connections, seconds; all ones for ever.
    pub preferred: U32,
    /// For how long it is there, likewise.
    pub valid: U32,
}
const _: () = assert!(size_of::<NetworkSetup>() == 12);
payload!(NetworkSetup, NetworkSetup, tail = true);

/// Groups may not be set (`/proc/PID/setgroups`).
pub const NO_GROUPS: u32 = 1;

/// A user namespace whose owner is root. The tail is an [`IdRange`] for each line of `/proc/PID/uid_map`, then of `gid_map`.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct UserNamespace {
    /// When the module gets the record: PID on its host of a process in the new namespace, for the threads of the same real user;
    /// else 0.
    pub donor: U32,
    /// [`NO_GROUPS`], or 0.
    pub flags: U32,
    /// How many of the ranges are for users.
    pub users: U32,
}
const _: () = assert!(size_of::<UserNamespace>() == 12);
payload!(UserNamespace, UserNamespace, tail = true);

/// IDs that a user namespace has.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct IdRange {
    /// The first one inside.
    pub inside: U32,
    /// What that is in the initial namespace.
    pub outside: U32,
    /// How many there are.
    pub count: U32,
}
const _: () = assert!(size_of::<IdRange>() == 12);
