// SPDX-License-Identifier: GPL-2.0
//! Unix sockets: what they are connected to, how they are set, and what waits in them.

use crate::record::payload;
use zerocopy::little_endian::I32;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// Bits of [`UnixSocket::flags`].
pub mod property {
    /// It waits for connections.
    pub const LISTENING: u32 = 1;
    /// It is, or was, connected to a socket that none of the processes has.
    pub const PEER_OUTSIDE: u32 = 1 << 1;
    /// It was connected to a socket that is closed.
    pub const PEER_CLOSED: u32 = 1 << 2;
    /// It is connected to a listener that none of the processes has, and is not accepted yet.
    pub const PEER_PENDING: u32 = 1 << 3;
    /// Connections wait to be accepted that no [`super::UnixPending`] describes.
    pub const PENDING: u32 = 1 << 4;
    /// Urgent data waits (`MSG_OOB`).
    pub const URGENT: u32 = 1 << 5;
    /// A filter, or another property that is not rebuilt.
    pub const SPECIAL: u32 = 1 << 6;
    /// Its name is a path; a [`UnixFile`] belongs to it.
    pub const PATH: u32 = 1 << 7;
    /// Others find it by its name, as far as it has one: it is not that of the socket that accepted it.
    pub const OWN_NAME: u32 = 1 << 8;
    /// `SO_PASSCRED`
    pub const PASS_CREDENTIALS: u32 = 1 << 9;
    /// `SO_PASSSEC`
    pub const PASS_SECURITY: u32 = 1 << 10;
    /// `SO_PASSPIDFD`
    pub const PASS_PIDFD: u32 = 1 << 11;
    /// `SO_PASSRIGHTS`
    pub const PASS_RIGHTS: u32 = 1 << 12;
    /// There is something for `SO_PEERCRED` to show.
    pub const PEER_CREDENTIALS: u32 = 1 << 13;
    /// Its name is a path on which others do not find it: it is relative, leads over a symbolic link, is that of another
    /// root directory, is too long, or its file was renamed. The agent replaces this with [`PLACED`] when it has found the file.
    pub const ODD_PATH: u32 = 1 << 14;
    /// `SO_TIMESTAMP`, or `SO_TIMESTAMPNS` with [`FINE_TIME_STAMPS`].
    pub const TIME_STAMPS: u32 = 1 << 15;
    /// In nanoseconds.
    pub const FINE_TIME_STAMPS: u32 = 1 << 16;
    /// A [`super::UnixPlace`] says where its file is.
    pub const PLACED: u32 = 1 << 17;
    /// Its peer was closed with unread data, and the next call fails with `ECONNRESET`.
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

/// The longest name, bytes: `sun_path`.
pub const MAX_NAME: usize = 108;
/// The most open files that one message carries (`SCM_MAX_FD`).
pub const MAX_RIGHTS: usize = 253;

/// A unix socket. The tail is its name: a path, or a zero byte and an abstract name; empty without one.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct UnixSocket {
    /// Identity of its [`crate::file::File`], or a number from [`FIRST_PENDING`] on.
    pub file: U32,
    /// Identity of the one that it is connected to; 0 for none.
    pub peer: U32,
    /// [`STREAM`], [`DATAGRAM`] or [`PACKETS`].
    pub kind: U32,
    /// Bits of [`unix`].
    pub flags: U32,
    /// 1: nothing comes in any more; 2: nothing goes out any more.
    pub shutdown: U32,
    /// How many connections may wait.
    pub backlog: U32,
    /// What the next call fails with; 0 for nothing.
    pub error: U32,
    /// `SO_SNDBUF` as it is read.
    pub send_buffer: U32,
    /// `SO_RCVBUF` as it is read.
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
const _: () = assert!(size_of::<UnixSocket>() == 72);
payload!(UnixSocket, UnixSocket, tail = true);

/// The longest path that a socket is moved with without a [`UnixPlace`], bytes: beside it there must be room for a name that is not in use.
pub const MAX_PATH: usize = 90;

/// The file of a socket whose name is a path has been removed. A bit of [`UnixFile::flags`].
pub const PATH_GONE: u32 = 1;

/// The file that stands for a unix socket whose name is a path. It comes after the socket.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct UnixFile {
    /// Identity of the socket's [`crate::file::File`].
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
const _: () = assert!(size_of::<UnixFile>() == 24);
payload!(UnixFile, UnixFile, reserved = reserved);

/// The bound name was unlinked, and this is another link to the file. A bit of [`UnixPlace::flags`].
pub const PLACE_LINKED: u32 = 1;

/// Where the file of a unix socket is, if that is not its name. The tail is the absolute path. It is not critical: a socket
/// that cannot be made without it has [`property::PLACED`].
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct UnixPlace {
    /// Identity of the socket's [`crate::file::File`].
    pub file: U32,
    /// [`PLACE_LINKED`] or 0.
    pub flags: U32,
}
const _: () = assert!(size_of::<UnixPlace>() == 8);
payload!(UnixPlace, UnixPlace, tail = true, critical = false);

/// The server end of a connection has no open file until it is accepted. Such sockets are numbered from here on, in queue order.
pub const FIRST_PENDING: u32 = 1 << 30;

/// A connection in the accept queue of a listener. Its [`UnixSocket`] has no name: it inherits the listener's.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct UnixPending {
    /// [`UnixSocket::file`] of its server end.
    pub socket: U32,
    /// Identity of the listener.
    pub listener: U32,
}
const _: () = assert!(size_of::<UnixPending>() == 8);
payload!(UnixPending, UnixPending);

/// Bits of [`UnixMessage::flags`].
pub mod message {
    /// `SCM_CREDENTIALS` are known.
    pub const CREDENTIALS: u32 = 1;
    /// This is not a message, but more bytes of the one before.
    pub const CONTINUES: u32 = 1 << 1;
    /// None of the processes has the socket that sent it, and that socket has a name that the receiver can see.
    pub const SENDER_OUTSIDE: u32 = 1 << 2;
    /// All of them.
    pub const ALL: u32 = (1 << 3) - 1;
}

/// Something that waits in a unix socket: one message, or some bytes of a stream. Those of one socket follow each other in
/// order. The tail is the identities of the open files that are on their way with it, then its bytes. A survey tells of
/// no bytes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct UnixMessage {
    /// Identity of the socket in which it waits.
    pub file: U32,
    /// Identity of the socket that sent it; 0 if it is closed, or none of the processes has it.
    pub sender: U32,
    /// Bits of [`message`].
    pub flags: U32,
    /// Number of open files.
    pub rights: U32,
    /// PID of the sender in the namespace of the processes; 0 if it is in another one, or gone.
    pub pid: U32,
    /// User of the sender.
    pub uid: U32,
    /// Group of the sender.
    pub gid: U32,
    /// Zero.
    pub reserved: U32,
}
const _: () = assert!(size_of::<UnixMessage>() == 32);
payload!(UnixMessage, UnixMessage, tail = true, reserved = reserved);

/// In [`UnixPeer::other`]: the lower bits are an index into the accept queue of the socket.
pub const OF_PENDING: u32 = 1 << 30;
/// In [`UnixPeer::other`]: the lower bits are an index among the open files in flight in the socket.
pub const OF_IN_FLIGHT: u32 = 1 << 31;

/// Who shall be shown as the maker of a connection. Only the agent of the destination writes it, for the module.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct UnixPeer {
    /// A descriptor of the process.
    pub fd: U32,
    /// 1 if the socket that it is connected to is meant, 0 if it is meant itself; or an index with [`OF_PENDING`] or
    /// [`OF_IN_FLIGHT`].
    pub other: U32,
    /// PID in the namespace of the process; 0 for none.
    pub pid: U32,
    /// User.
    pub uid: U32,
    /// Group.
    pub gid: U32,
    /// The thread in whose own table the descriptor is ([`crate::thread::Apart`]); 0 for that of the process.
    pub tid: U32,
}
const _: () = assert!(size_of::<UnixPeer>() == 24);
payload!(UnixPeer, UnixPeer);
