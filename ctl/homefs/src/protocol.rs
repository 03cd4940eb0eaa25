// SPDX-License-Identifier: GPL-2.0
//! The requests of a client, and their answers.
//!
//! Each is the data of a [`Message::File`]: an ID and the value in postcard encoding, and then the bytes that are read
//! or written. The client numbers requests and handles. Variants are only ever added, at the end.
//!
//! A [`Place`] is a path below a served directory. After [`Request::Hello`] the server also numbers each inode that it
//! describes, and such a node can be the root of a place. It tells of each [`Change`] before it answers a later request.

use crate::credentials::Credentials;
use nix::errno::Errno;
use pmig_relay::files::FileUser;
use pmig_relay::files::LockOwner;
use pmig_relay::files::LockRange;
use pmig_relay::files::Place;
use pmig_relay::message::Message;
use pmig_relay::spec::ChannelId;
use pmig_relay::stream::Stream;
use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde::Serialize;
use std::net::SocketAddr;
use std::time::Duration;

/// The most bytes in one read or write.
pub(crate) const MAX_DATA: u32 = 1 << 20;

/// How long after its request a client may rely on a [`Status`] that is watched.
pub(crate) const CACHE_TIME: Duration = Duration::from_secs(10);

/// The ID of requests that need no answer, and of what the server says unasked. FUSE never uses it.
pub(crate) const NO_REPLY: u64 = 0;

/// `__FMODE_EXEC`, among the flags of an open by `execve` (include/linux/fs.h).
pub(crate) const OPEN_FOR_EXEC: i32 = 0x20;

/// Names an inode of the server, as a [`Place::root`]. A served directory has its index.
pub(crate) type NodeNumber = u32;

/// Names an open file of a session.
pub(crate) type Handle = u64;

/// Names the leases between two recalls.
pub(crate) type Epoch = u64;

/// A file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Target {
    Path(Place),
    Open(Handle),
}

/// Seconds and nanoseconds, as in `struct timespec`.
pub(crate) type Time = (i64, i64);

/// The UID and GID of the task that creates a file. A server of root applies them if it is not given [`Request::As`].
pub(crate) type Creator = (u32, u32);

/// The result of `stat`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) device: u64,
    pub(crate) inode: u64,
    pub(crate) mode: u32,
    pub(crate) links: u32,
    pub(crate) owner: (u32, u32),
    pub(crate) special: u32,
    pub(crate) size: u64,
    pub(crate) blocks: u64,
    /// atime, mtime and ctime.
    pub(crate) times: [Time; 3],
}

impl Attributes {
    pub(crate) fn is_directory(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFDIR
    }

    /// Returns whether a file of another host can stand in for this one.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        let key = |one: &Self| match one.is_directory() {
            true => None,
            false => Some((one.mode & libc::S_IFMT, one.size, one.times[1])),
        };
        key(self) == key(other)
    }
}

/// What the server knows of an inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    /// Each status with a number is one reference, until [`Request::Forget`].
    pub(crate) number: Option<NodeNumber>,
    pub(crate) attributes: Attributes,
    /// Whether a change of the inode, and whether one of the entry that has led to it, will be told.
    pub(crate) is_watched: bool,
    pub(crate) is_entry_watched: bool,
    /// Whether it is open, and no open of another process conflicts with that.
    pub(crate) is_exclusive: bool,
    /// After an open: whether another process had it open for writing.
    pub(crate) has_writer: bool,
}

/// What makes something that the client has cached out of date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    /// The attributes, and [`Status::is_exclusive`].
    Attributes(NodeNumber),
    /// Those and the data.
    Data(NodeNumber),
    /// An entry of a directory.
    Entry(NodeNumber, Vec<u8>),
    /// The attributes of a directory after the client has changed it. They are still watched.
    Directory(NodeNumber, Attributes),
}

/// An entry of a directory, and the node that it has led to.
pub(crate) type Dentry = (NodeNumber, Vec<u8>, NodeNumber);

/// What goes with a request to a server that has nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Context {
    /// The cached entries that its path may have come through. If one has changed, the answer is [`Outcome::Moved`];
    /// for a lookup, only in place of `ENOENT`.
    pub(crate) dentries: Vec<Dentry>,
    /// It does not apply in a directory with a default ACL.
    pub(crate) umask: u32,
    /// Whether the client lacks the content that an open is for. That of a small file or directory then comes with it.
    pub(crate) wants_content: bool,
    /// Whether an open is that of a frozen process, whose old copy still has the file open.
    pub(crate) is_restore: bool,
    /// Whether a write comes from a shared mapping.
    pub(crate) is_write_back: bool,
}

/// The attributes to set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Changes {
    pub(crate) mode: Option<u32>,
    pub(crate) uid: Option<u32>,
    pub(crate) gid: Option<u32>,
    pub(crate) size: Option<u64>,
    /// atime and mtime, as for `utimensat`.
    pub(crate) times: Option<[Time; 2]>,
}

/// What to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum New {
    /// A directory, regular file, FIFO or socket with this `st_mode`.
    Node(u32),
    Symlink(Vec<u8>),
    Link(Target),
    /// A socket file with this mode, and a socket of this type that is bound to it.
    Socket(u32, i32, ListenerId),
}

/// Names a listener: the inode number of the processes' socket, and which of its addresses this is.
pub(crate) type ListenerId = (u64, u8);

/// The client numbers the channels below this, and the server as many from here on. Those of passed files follow.
pub(crate) const FIRST_ACCEPTED: ChannelId = 1 << 29;

/// An address of the home node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Address {
    /// On loopback; UDP for a datagram socket.
    Tcp(SocketAddr),
    /// Without its first byte.
    Abstract(Vec<u8>),
    /// Below the root directory, without symlinks.
    File(Vec<u8>),
}

/// What the server of a view does beside files. [`Request::As`] overrides a `user`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SocketRequest {
    Connect {
        channel: ChannelId,
        kind: i32,
        address: Address,
        user: FileUser,
    },
    /// Whether the client has the other end of a connection. It is relayed from here on, or closed.
    Take(ChannelId, bool),
    /// With a socket of this type at this address, or with that of [`New::Socket`].
    Listen(ListenerId, Option<(i32, Address)>),
    Close(ListenerId),
    Kill {
        pid: i32,
        signal: i32,
        user: FileUser,
    },
    /// sync(2)
    Sync,
}

/// An operation on the locks of one owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lock {
    pub(crate) handle: Handle,
    /// FUSE's token for an fd table or an open file.
    pub(crate) owner: u64,
    /// The caller's PID on its host.
    pub(crate) pid: u32,
    /// Whether it is `flock`.
    pub(crate) is_whole: bool,
    pub(crate) range: LockRange,
    pub(crate) action: LockAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LockAction {
    Test,
    Try,
    Wait,
    Unlock,
    /// Take over a lock that the frozen copy of the process holds.
    Restore,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    Stat(Target),
    Change(Target, Changes),
    Access(Target, i32),
    ReadLink(Target),
    StatFs(Target),
    Create(Place, New, Creator),
    Remove {
        place: Place,
        is_directory: bool,
    },
    Rename(Place, Place, u32),
    Open {
        handle: Handle,
        target: Target,
        flags: i32,
        mode: u32,
        creator: Creator,
    },
    Close(Handle),
    /// The offset and the size. If both are whole pages, the data is for the page cache.
    Read(Handle, u64, u32),
    /// At this offset, or with `O_APPEND`.
    Write(Handle, Option<u64>),
    /// The directory entries from this offset on.
    List(Handle, u64),
    /// Whether `fdatasync` is enough.
    Sync(Handle, bool),
    /// The mode, the offset and the length.
    Allocate(Handle, i32, u64, u64),
    /// An extended attribute, or the list of their names.
    GetXattr(Target, Option<Vec<u8>>),
    /// With these flags, or removed.
    SetXattr(Target, Vec<u8>, Option<i32>),
    Lock(Lock),
    /// A lock owner has closed a file descriptor, which releases its POSIX locks on the file.
    Flush(Handle, u64),
    /// Ends the wait of the request with this ID.
    Cancel(u64),
    Locks(Handle),
    /// Asks for nodes. A server of 0.3.0 fails it.
    Hello,
    /// Its bytes are another request, and then the bytes of that.
    With(Context),
    /// Drops so many references to each node.
    Forget(Vec<(NodeNumber, u64)>),
    /// Looks up regular files of a directory.
    Prefetch(NodeNumber),
    /// Like [`Self::List`] without an open. The answer has a byte unless those entries are the last.
    Names(Place, u64),
    Socket(SocketRequest),
    SyncFs(Handle),
    /// The processes of the client that are alive, of those that it has restored.
    Members(Vec<u32>),
    /// The credentials of the caller, once the server has said [`Outcome::Impersonates`]. Its bytes begin with [`Self::With`].
    As(Credentials),
    /// Asks for [`Outcome::Leased`]. A server before 0.13.0 ignores it.
    WantLeases,
    /// Answers [`Outcome::Recall`].
    Return(Epoch),
}

impl Request {
    /// Returns the open file that it is about.
    pub(crate) fn handle(&self) -> Option<Handle> {
        match self {
            Self::Stat(target)
            | Self::Change(target, _)
            | Self::Access(target, _)
            | Self::ReadLink(target)
            | Self::StatFs(target)
            | Self::Create(_, New::Link(target), _)
            | Self::Open { target, .. }
            | Self::GetXattr(target, _)
            | Self::SetXattr(target, ..) => match target {
                Target::Open(handle) => Some(*handle),
                Target::Path(_) => None,
            },
            Self::Close(handle)
            | Self::Read(handle, ..)
            | Self::Write(handle, _)
            | Self::List(handle, _)
            | Self::Sync(handle, _)
            | Self::SyncFs(handle)
            | Self::Allocate(handle, ..)
            | Self::Lock(Lock { handle, .. })
            | Self::Flush(handle, _)
            | Self::Locks(handle) => Some(*handle),
            _ => None,
        }
    }

    /// Returns the entry that it looks up.
    pub(crate) fn looked_up(&self) -> Option<&Place> {
        match self {
            Self::Stat(Target::Path(place)) if !place.path.is_empty() => Some(place),
            _ => None,
        }
    }

    /// Returns the places that it names.
    pub(crate) fn places(&mut self) -> Vec<&mut Place> {
        fn of(target: &mut Target) -> Option<&mut Place> {
            match target {
                Target::Path(place) => Some(place),
                Target::Open(_) => None,
            }
        }
        match self {
            Self::Stat(target)
            | Self::Change(target, _)
            | Self::Access(target, _)
            | Self::ReadLink(target)
            | Self::StatFs(target)
            | Self::Open { target, .. }
            | Self::GetXattr(target, _)
            | Self::SetXattr(target, ..) => of(target).into_iter().collect(),
            Self::Create(place, New::Link(target), _) => {
                [place].into_iter().chain(of(target)).collect()
            }
            Self::Create(place, ..) | Self::Remove { place, .. } | Self::Names(place, _) => {
                vec![place]
            }
            Self::Rename(from, to, _) => vec![from, to],
            _ => Vec::new(),
        }
    }

    /// Returns whether its result depends on who makes it. That of a write does by quotas and setuid bits.
    pub(crate) fn needs_credentials(&self) -> bool {
        !matches!(
            self,
            Self::Read(..)
                | Self::List(..)
                | Self::Sync(..)
                | Self::Flush(..)
                | Self::Lock(_)
                | Self::Locks(_)
        )
    }

    pub(crate) fn is_sync(&self) -> bool {
        matches!(self, Self::Sync(..) | Self::SyncFs(_))
    }

    /// Returns whether it changes and locks nothing.
    pub(crate) fn only_reads(&self) -> bool {
        match self {
            Self::Open { flags, .. } => {
                flags & (libc::O_ACCMODE | libc::O_CREAT | libc::O_TRUNC) == libc::O_RDONLY
            }
            other => matches!(
                other,
                Self::Stat(_)
                    | Self::Access(..)
                    | Self::ReadLink(_)
                    | Self::StatFs(_)
                    | Self::Read(..)
                    | Self::List(..)
                    | Self::Names(..)
                    | Self::GetXattr(..)
                    | Self::Locks(_)
            ),
        }
    }
}

/// What a request has found. Bytes that it has read follow it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Done,
    Failed(i32),
    Attributes(Attributes),
    Written(u32),
    /// Each with its inode number, the offset of the next, its `d_type` and its name.
    Entries(Vec<(u64, u64, u8, Vec<u8>)>),
    /// Blocks: all, free and available; inodes: all and free; the block size; the longest name.
    Space([u64; 7]),
    /// The lock that is in the way.
    Conflict(LockRange),
    Locks(Vec<(LockOwner, LockRange)>),
    /// To [`Request::Hello`]. If the server can watch nothing, why.
    Welcome(Option<String>),
    /// For [`Self::Attributes`]. After an open, its bytes are the whole content or nothing. That of a directory is
    /// encoded like the list in [`Self::Entries`].
    Node(Status),
    /// For [`Self::Written`], with [`Status::is_exclusive`].
    Stored(u32, bool),
    Prefetched(Vec<(Vec<u8>, Status)>),
    /// Nothing was done, because the [entries](Context::dentries) of these nodes have changed.
    Moved(Vec<NodeNumber>),
    Changed(Vec<Change>),
    /// With the UID and GID of `SO_PEERCRED`.
    Connected([u32; 2]),
    Accepted {
        listener: ListenerId,
        channel: ChannelId,
        peer_ids: [u32; 2],
    },
    /// The sockets of [`New::Socket`] are gone with a reboot.
    Unbound,
    /// The stand-in of one of the [`Request::Members`] has got this signal.
    Signal(u32, i32),
    /// Before [`Self::Welcome`]: the server takes [`Request::As`]. The flag says whether tasks with the user's UID and GID can
    /// differ in their rights.
    Impersonates(bool),
    /// Before the answer to an open: until a recall, and for one term from its request, the same open through these entries
    /// would find the same file, unchanged. It begins that term for all leases of its epoch, and ends those of another.
    Leased(Epoch, Vec<Dentry>),
    Recall(Epoch),
}

impl Outcome {
    /// Returns the inode that it describes.
    pub(crate) fn status(&self) -> Option<Status> {
        match *self {
            Self::Node(status) => Some(status),
            Self::Attributes(attributes) => Some(Status {
                attributes,
                ..Status::default()
            }),
            _ => None,
        }
    }

    /// Returns the nodes that it is a reference to.
    pub(crate) fn references(&self) -> Vec<NodeNumber> {
        match self {
            Self::Node(status) => status.number.into_iter().collect(),
            Self::Prefetched(all) => all.iter().filter_map(|(_, status)| status.number).collect(),
            _ => Vec::new(),
        }
    }
}

/// An outcome and its bytes.
pub(crate) type Answer = (Outcome, Vec<u8>);

pub(crate) fn failed(errno: Errno) -> Answer {
    (Outcome::Failed(errno as i32), Vec::new())
}

/// Returns the answer for an error of the server.
pub(crate) fn failure(error: &std::io::Error) -> Answer {
    failed(error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
}

pub(crate) fn send(stream: &mut Stream, id: u64, value: &impl Serialize, data: &[u8]) {
    // Only sequences of unknown length fail to encode.
    let mut bytes = postcard::to_vec(&(id, value)).unwrap_or_default();
    bytes.extend_from_slice(data);
    stream.send_with(&Message::File, &bytes);
}

/// Sends a request with its caller's credentials and its context.
pub(crate) fn send_with(
    stream: &mut Stream,
    id: u64,
    (credentials, context): (Option<Credentials>, Context),
    request: &Request,
    data: &[u8],
) {
    match credentials {
        Some(caller) => send(
            stream,
            id,
            &(Request::As(caller), Request::With(context), request),
            data,
        ),
        None if context == Context::default() => send(stream, id, request, data),
        None => send(stream, id, &(Request::With(context), request), data),
    }
}

/// A value and its bytes; `None` for one of a later version.
type Body<'a, T> = Option<(T, &'a [u8])>;

/// Returns the ID and the body.
pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Option<(u64, Body<'_, T>)> {
    let (id, rest) = postcard::take_from_bytes(bytes).ok()?;
    Some((id, postcard::take_from_bytes(rest).ok()))
}

/// Names a client.
pub(crate) type SessionId = u32;
