// SPDX-License-Identifier: GPL-2.0
//! Unix sockets: peers, options and queued messages.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I32;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Bits of [`UnixSocket::flags`].
pub mod property {
    /// It is listening.
    pub const LISTENING: u32 = 1;
    /// It is, or was, connected to a socket that none of the processes has.
    pub const PEER_OUTSIDE: u32 = 1 << 1;
    /// It was connected to a socket that is closed.
    pub const PEER_CLOSED: u32 = 1 << 2;
    /// It is connected to a listener that none of the processes has, and is not accepted yet.
    pub const PEER_PENDING: u32 = 1 << 3;
    /// Its accept queue has connections that no [`super::UnixPending`] describes, or that have [`PEER_OUTSIDE`].
    pub const PENDING: u32 = 1 << 4;
    /// Out-of-band data is queued (`MSG_OOB`).
    pub const URGENT: u32 = 1 << 5;
    /// It has a filter, or another property that cannot be restored.
    pub const SPECIAL: u32 = 1 << 6;
    /// Its name is a path; a [`UnixFile`] belongs to it.
    pub const PATH: u32 = 1 << 7;
    /// Its name, if any, was bound by itself, not inherited from a listener.
    pub const OWN_NAME: u32 = 1 << 8;
    /// `SO_PASSCRED`
    pub const PASS_CREDENTIALS: u32 = 1 << 9;
    /// `SO_PASSSEC`
    pub const PASS_SECURITY: u32 = 1 << 10;
    /// `SO_PASSPIDFD`
    pub const PASS_PIDFD: u32 = 1 << 11;
    /// `SO_PASSRIGHTS`
    pub const PASS_RIGHTS: u32 = 1 << 12;
    /// It has peer credentials (`SO_PEERCRED`).
    pub const PEER_CREDENTIALS: u32 = 1 << 13;
    /// Its bound path does not reliably resolve to its file: the path is relative, contains a symlink, is under another
    /// root directory or is too long, or the file was renamed. The agent replaces this with [`PLACED`] once it has
    /// found the file.
    pub const ODD_PATH: u32 = 1 << 14;
    /// `SO_TIMESTAMP`, or `SO_TIMESTAMPNS` with [`FINE_TIME_STAMPS`].
    pub const TIME_STAMPS: u32 = 1 << 15;
    /// In nanoseconds.
    pub const FINE_TIME_STAMPS: u32 = 1 << 16;
    /// A [`super::UnixPlace`] says where its file is.
    pub const PLACED: u32 = 1 << 17;
    /// Its peer was closed with unread data, and the next system call fails with `ECONNRESET`.
    pub const RESET: u32 = 1 << 18;
    /// All of them.
    pub const ALL: u32 = (1 << 19) - 1;
}

/// `SOCK_STREAM`
pub const STREAM: u32 = 1;
/// `SOCK_DGRAM`
pub const DATAGRAM: u32 = 2;
/// `SOCK_SEQPACKET`
pub const PACKETS: u32 = 5;

/// Maximum length of a name: `sun_path`.
pub const MAX_NAME: usize = 108;
/// Maximum open files in one message (`SCM_MAX_FD`).
pub const MAX_RIGHTS: usize = 253;

wire_struct! {
    /// A unix socket. The tail is its name: a path, or a zero byte and an abstract name; empty without one.
    pub struct UnixSocket, size = 72 {
        /// ID of its [`crate::file::File`], or an ID from [`FIRST_PENDING`] on.
        pub file: U32,
        /// ID of its peer; 0 for none.
        pub peer: U32,
        /// [`STREAM`], [`DATAGRAM`] or [`PACKETS`].
        pub kind: U32,
        /// Bits of [`property`].
        pub flags: U32,
        /// `sk_shutdown`: 1 is `RCV_SHUTDOWN`, 2 is `SEND_SHUTDOWN`.
        pub shutdown: U32,
        /// The `listen` backlog.
        pub backlog: U32,
        /// The pending error (`sk_err`); 0 for none.
        pub error: U32,
        /// `SO_SNDBUF` as `getsockopt` returns it.
        pub send_buffer: U32,
        /// `SO_RCVBUF` as `getsockopt` returns it.
        pub receive_buffer: U32,
        /// `SO_RCVLOWAT`
        pub low_water: U32,
        /// `SO_PEEK_OFF`; -1 if it is off.
        pub peek_offset: I32,
        /// `SO_PEERCRED`, in the PID namespace of the processes; 0 if the process is in another one, or gone.
        pub peer_pid: U32,
        /// `SO_PEERCRED`
        pub peer_uid: U32,
        /// `SO_PEERCRED`
        pub peer_gid: U32,
        /// `SO_SNDTIMEO`, microseconds; 0 for none.
        pub send_timeout: U64,
        /// `SO_RCVTIMEO`, likewise.
        pub receive_timeout: U64,
    }
}
payload!(UnixSocket, UnixSocket, tail = true);

/// Maximum path length of a socket without a [`UnixPlace`]. It leaves room in `sun_path` for an unused temporary name.
pub const MAX_PATH: usize = 90;

/// The socket file has been unlinked. A bit of [`UnixFile::flags`].
pub const PATH_GONE: u32 = 1;

wire_struct! {
    /// The socket file of a unix socket that is bound to a path. It follows the socket.
    pub struct UnixFile, size = 24 {
        /// ID of the socket's [`crate::file::File`].
        pub file: U32,
        /// [`PATH_GONE`].
        pub flags: U32,
        /// Permissions.
        pub mode: U32,
        /// Owner.
        pub uid: U32,
        /// Group.
        pub gid: U32,
        /// Zero.
        pub reserved: U32,
    }
}
payload!(UnixFile, UnixFile, reserved = reserved);

/// The bound name was unlinked, and this is another link to the file. A bit of [`UnixPlace::flags`].
pub const PLACE_LINKED: u32 = 1;

wire_struct! {
    /// The location of a socket file, if it differs from the bound name. The tail is the absolute path. It is not critical:
    /// a socket that cannot be restored without it has [`property::PLACED`].
    pub struct UnixPlace, size = 8 {
        /// ID of the socket's [`crate::file::File`].
        pub file: U32,
        /// [`PLACE_LINKED`] or 0.
        pub flags: U32,
    }
}
payload!(UnixPlace, UnixPlace, tail = true, critical = false);

/// The server end of a connection has no open file until it is accepted. Such sockets are numbered from here on, in queue order.
pub const FIRST_PENDING: u32 = 1 << 30;

wire_struct! {
    /// A connection in the accept queue of a listener. Its [`UnixSocket`] has no name: it inherits the listener's.
    pub struct UnixPending, size = 8 {
        /// [`UnixSocket::file`] of its server end.
        pub socket: U32,
        /// ID of the listener.
        pub listener: U32,
    }
}
payload!(UnixPending, UnixPending);

/// Values of [`SocketLink::role`].
pub mod link {
    /// An IP socket. The inode is 0.
    pub const INET: u32 = 1;
    /// A unix socket that is created together with its peer. The inode is the peer's.
    pub const CREATES: u32 = 2;
    /// That peer. The inode is its own.
    pub const TAKES: u32 = 3;
    /// A unix datagram socket that is connected one way. The inode is the peer's.
    pub const SENDS_TO: u32 = 4;
}

wire_struct! {
    /// A socket whose peer is in another workload that migrates under the same commit. Only the source agent writes it.
    pub struct SocketLink, size = 16 {
        /// ID of the socket. With [`link::CREATES`] and [`link::TAKES`] it has [`property::PEER_CLOSED`].
        pub socket: U32,
        /// One of [`link`].
        pub role: U32,
        /// An inode number on the source.
        pub inode: U64,
    }
}
payload!(SocketLink, SocketLink);

/// Bits of [`UnixMessage::flags`].
pub mod message {
    /// `SCM_CREDENTIALS` are known.
    pub const CREDENTIALS: u32 = 1;
    /// This record continues the previous message.
    pub const CONTINUES: u32 = 1 << 1;
    /// The sending socket is outside the tree, and has a name that the receiver can see.
    pub const SENDER_OUTSIDE: u32 = 1 << 2;
    /// All of them.
    pub const ALL: u32 = (1 << 3) - 1;
}

wire_struct! {
    /// A queued message, or a chunk of stream data. The records of one socket are in order. The tail is the IDs of the open
    /// files in flight (`SCM_RIGHTS`), then the data. A survey omits the data.
    pub struct UnixMessage, size = 32 {
        /// ID of the receiving socket.
        pub file: U32,
        /// ID of the sending socket; 0 if it is closed or outside the tree.
        pub sender: U32,
        /// Bits of [`message`].
        pub flags: U32,
        /// Number of open files.
        pub rights: U32,
        /// PID of the sender in the namespace of the processes; 0 if it is in another one, or gone.
        pub pid: U32,
        /// UID of the sender.
        pub uid: U32,
        /// GID of the sender.
        pub gid: U32,
        /// Zero.
        pub reserved: U32,
    }
}
payload!(UnixMessage, UnixMessage, tail = true, reserved = reserved);

/// In [`UnixPeer::other`]: the lower bits are an index into the accept queue of the socket.
pub const OF_PENDING: u32 = 1 << 30;
/// In [`UnixPeer::other`]: the lower bits are an index among the open files in flight in the socket.
pub const OF_IN_FLIGHT: u32 = 1 << 31;

wire_struct! {
    /// The `SO_PEERCRED` to set on a socket. Only the destination agent writes this record, for the module.
    #[doc(alias = "SO_PEERCRED")]
    pub struct UnixPeer, size = 24 {
        /// A file descriptor of the process.
        pub fd: U32,
        /// 0 for that socket itself, 1 for its peer, or an index with [`OF_PENDING`] or [`OF_IN_FLIGHT`].
        pub other: U32,
        /// PID in the namespace of the process; 0 for none.
        pub pid: U32,
        /// UID.
        pub uid: U32,
        /// GID.
        pub gid: U32,
        /// The thread whose unshared fd table has the descriptor ([`crate::thread::Apart`]); 0 for the process's table.
        pub tid: U32,
    }
}
payload!(UnixPeer, UnixPeer);
