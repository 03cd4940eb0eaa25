// SPDX-License-Identifier: GPL-2.0
//! NUMA memory policies.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

wire_struct! {
    /// The policy of a thread (`set_mempolicy(2)`) or of a mapping (`mbind(2)`). The tail is the node mask, bit n % 8 of
    /// byte n / 8 for node n; empty for [`PolicyMode::Local`].
    pub struct MemoryPolicy, size = 28 {
        /// First byte of the mapping, 0 for a thread.
        pub start: U64,
        /// End of the mapping, exclusive; 0 for a thread.
        pub end: U64,
        /// TID of the thread, 0 for a mapping.
        pub tid: U32,
        /// The home node (`set_mempolicy_home_node(2)`); [`NO_NODE`] for none.
        pub home_node: U32,
        /// A [`PolicyMode`].
        pub mode: u8,
        /// [`STATIC_NODES`], [`RELATIVE_NODES`], [`BALANCING`].
        pub flags: u8,
        /// Zero.
        pub reserved: [u8; 2],
    }
}
payload!(MemoryPolicy, MemoryPolicy, tail = true, reserved = reserved);

wire_struct! {
    /// The shared policy of a range of a tmpfs file. The tail is that of the [`MemoryPolicy`]. The ranges of one open file
    /// are in ascending order; gaps have no policy.
    pub struct FilePolicy, size = 32 {
        /// ID of the [`crate::file::File`].
        pub file: U32,
        /// Its `start` and `end` are file offsets, its `tid` is 0.
        pub policy: MemoryPolicy,
    }
}
payload!(
    FilePolicy,
    FilePolicy,
    tail = true,
    reserved = policy.reserved
);

/// [`MemoryPolicy::home_node`]: none.
pub const NO_NODE: u32 = u32::MAX;
/// [`MemoryPolicy::flags`]: `MPOL_F_STATIC_NODES`.
pub const STATIC_NODES: u8 = 1;
/// [`MemoryPolicy::flags`]: `MPOL_F_RELATIVE_NODES`.
pub const RELATIVE_NODES: u8 = 2;
/// [`MemoryPolicy::flags`]: `MPOL_F_NUMA_BALANCING`.
pub const BALANCING: u8 = 4;
/// Maximum size of a node mask in bytes, for the largest kernel configuration.
pub const MAX_NODE_SET: usize = 128;

wire_enum! {
    /// How a policy chooses a node. The numbers are `MPOL_*` of the uapi, whose 0 is no policy.
    pub enum PolicyMode: u8 {
        /// `MPOL_PREFERRED`
        Preferred = 1,
        /// `MPOL_BIND`
        Bind = 2,
        /// `MPOL_INTERLEAVE`
        Interleave = 3,
        /// `MPOL_LOCAL`
        Local = 4,
        /// `MPOL_PREFERRED_MANY`
        PreferredMany = 5,
        /// `MPOL_WEIGHTED_INTERLEAVE`
        WeightedInterleave = 6,
    }
}
