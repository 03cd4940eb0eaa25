// SPDX-License-Identifier: GPL-2.0
//! Netlink sockets of the migrated processes. The agent captures them.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;

/// `AF_NETLINK`
pub const NETLINK: u32 = 16;
/// `SOL_NETLINK`
pub const LEVEL: u32 = 270;
/// `NETLINK_LIST_MEMBERSHIPS`: bitmap of the multicast groups that a socket has joined, in whole 32-bit words.
pub const GROUPS: u32 = 9;

/// `NETLINK_NETFILTER`
pub const FILTERS: u32 = 12;
/// Protocols without lasting per-socket kernel state: `NETLINK_ROUTE`, `NETLINK_SOCK_DIAG`, `NETLINK_KOBJECT_UEVENT`,
/// and [`FILTERS`] unless the socket receives packets or owns tables.
pub const MOVABLE: [u32; 4] = [0, 4, FILTERS, 15];
/// `NETLINK_AUDIT`, which moves too unless the socket is that of the audit daemon. PAM and sudo have one.
pub const AUDIT: u32 = 9;
/// `NETLINK_GENERIC`, which systemd-networkd has. It moves in a container unless it is in a multicast group, whose number is
/// each host's own.
pub const GENERIC: u32 = 16;

/// [`NetlinkSocket::flags`]: replies or notifications are queued, or a dump is in progress.
pub const UNREAD: u32 = 1;

wire_struct! {
    /// A netlink socket. Its options follow ([`crate::inet::SocketOption`]).
    pub struct NetlinkSocket, size = 28 {
        /// ID of its [`crate::file::File`].
        pub socket: U32,
        /// `NETLINK_*`; one of [`MOVABLE`], [`AUDIT`] or [`GENERIC`], or it cannot be moved.
        pub protocol: U32,
        /// [`UNREAD`] or 0.
        pub flags: U32,
        /// `SOCK_RAW` or `SOCK_DGRAM`, which the kernel treats alike.
        pub kind: U32,
        /// Its port ID, 0 if unbound.
        pub port: U32,
        /// Destination port ID; 0 for the kernel.
        pub peer_port: U32,
        /// Destination multicast groups.
        pub peer_groups: U32,
    }
}
payload!(NetlinkSocket, NetlinkSocket);
