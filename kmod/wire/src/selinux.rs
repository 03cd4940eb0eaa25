// SPDX-License-Identifier: GPL-2.0

//! SELinux security contexts.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;

/// Maximum length of a context.
pub const MAX_CONTEXT: usize = 4095;

/// Values of [`SelinuxContext::subject`].
pub mod subject {
    /// The thread with this TID. The module takes no other subject.
    pub const THREAD: u32 = 1;
    /// The pipe, pty or socket with this file ID.
    pub const INODE: u32 = 2;
    /// The peer of that unix socket (`SO_PEERSEC`).
    pub const PEER: u32 = 3;
    /// The file to which that unix socket is bound.
    pub const SOCKET_FILE: u32 = 4;
    /// The runtime file of a service with this index.
    pub const RUNTIME_FILE: u32 = 5;
}

wire_struct! {
    /// The tail is a context, without a terminator.
    pub struct SelinuxContext, size = 8 {
        /// One of [`subject`].
        pub subject: U32,
        /// Which of those.
        pub id: U32,
    }
}
payload!(SelinuxContext, SelinuxContext, tail = true);

wire_struct! {
    /// For the module: gives a socket the contexts of two others. All are file descriptors of the caller.
    pub struct SelinuxSocket, size = 12 {
        /// The socket.
        pub fd: U32,
        /// Has its context, and no other use.
        pub template: U32,
        /// Has the context of its peer. It equals `template` if there is none.
        pub peer: U32,
    }
}
payload!(SelinuxSocket, SelinuxSocket);
