// SPDX-License-Identifier: GPL-2.0
//! Credentials. UIDs and GIDs are those of the initial user namespace.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Maximum number of supplementary groups in a stream (`NGROUPS_MAX` is 65536).
pub const MAX_GROUPS: usize = 8192;

wire_struct! {
    /// The credentials of one thread. A thread without a record has those of the thread-group leader. The tail is the
    /// supplementary groups, each a [`U32`].
    pub struct Credentials, size = 80 {
        /// TID of the thread.
        pub tid: U32,
        /// As `PR_GET_SECUREBITS`.
        pub securebits: U32,
        /// Real UID.
        pub uid: U32,
        /// Effective UID.
        pub euid: U32,
        /// Saved UID.
        pub suid: U32,
        /// File system UID.
        pub fsuid: U32,
        /// Real GID.
        pub gid: U32,
        /// Effective GID.
        pub egid: U32,
        /// Saved GID.
        pub sgid: U32,
        /// File system GID.
        pub fsgid: U32,
        /// Inheritable capabilities, bit n for capability n.
        pub inheritable: U64,
        /// Permitted capabilities.
        pub permitted: U64,
        /// Effective capabilities.
        pub effective: U64,
        /// Bounding set.
        pub bounding: U64,
        /// Ambient capabilities.
        pub ambient: U64,
    }
}
payload!(Credentials, Credentials, tail = true);

wire_struct! {
    /// A UID or GID of the processes or their files. The tail is its name on the source, or empty if it has none.
    pub struct Account, size = 8 {
        /// The number.
        pub id: U32,
        /// 1 for a GID, 0 for a UID.
        pub is_group: U32,
    }
}
payload!(Account, Account, tail = true, critical = false);
