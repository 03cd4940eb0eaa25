// SPDX-License-Identifier: GPL-2.0
//! The cgroup subtree of the process tree. The agents capture and recreate it.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;

/// The owner owns all files of the cgroup, not only the delegated ones (`/sys/kernel/cgroup/delegate`). A bit of
/// [`ControlGroup::flags`].
pub const GROUP_WHOLE: u32 = 1;
/// The cgroup is threaded and cannot be recreated. A bit of [`ControlGroup::flags`].
pub const GROUP_ODD: u32 = 2;

wire_struct! {
    /// A cgroup; parents come before their children. The tail is its path relative to the root of the subtree (empty for
    /// the root), the 32-bit PIDs of its processes, then lines: the name of a file or xattr, a space, and its value.
    #[doc(alias = "cgroup")]
    pub struct ControlGroup, size = 20 {
        /// Length of the path.
        pub path: U32,
        /// Number of PIDs in this record; another record with the same path may follow.
        pub processes: U32,
        /// Owner.
        pub uid: U32,
        /// Group of the owner.
        pub gid: U32,
        /// [`GROUP_WHOLE`], [`GROUP_ODD`]
        pub flags: U32,
    }
}
payload!(ControlGroup, ControlGroup, tail = true);

/// The cgroup is a systemd scope.
pub const GROUP_SCOPE: u32 = 1;

wire_struct! {
    /// The root of the subtree, if the processes have it to themselves and it belongs to no service or container. The tail
    /// is its path on the host. It precedes the [`ControlGroup`] records.
    pub struct OwnGroup, size = 4 {
        /// [`GROUP_SCOPE`] or 0.
        pub flags: U32,
    }
}
payload!(OwnGroup, OwnGroup, tail = true);
