// SPDX-License-Identifier: GPL-2.0
//! Open files, file descriptors, pipe data and file locks.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

wire_enum! {
    /// The kind of an open file. Wire values are stable; 0 is invalid.
    pub enum FileKind: u16 {
        /// A regular file.
        Regular = 1,
        /// A directory.
        Directory = 2,
        /// An anonymous pipe.
        Pipe = 3,
        /// A named pipe.
        Fifo = 4,
        /// `/dev/null`, `zero`, `full`, `random`, `urandom`: stateless character devices, reopened by path.
        MemoryDevice = 5,
        /// A terminal.
        Terminal = 6,
        /// Any other character device.
        CharDevice = 7,
        /// A block device.
        BlockDevice = 8,
        /// A socket.
        Socket = 9,
        /// epoll.
        Epoll = 10,
        /// eventfd.
        Eventfd = 11,
        /// signalfd.
        Signalfd = 12,
        /// timerfd.
        Timerfd = 13,
        /// inotify.
        Inotify = 14,
        /// fanotify.
        Fanotify = 15,
        /// userfaultfd.
        Userfaultfd = 16,
        /// io_uring.
        IoUring = 17,
        /// pidfd.
        Pidfd = 18,
        /// perf event.
        PerfEvent = 19,
        /// BPF object other than a map.
        Bpf = 20,
        /// memfd, another unnamed tmpfs file, or the shmem file of shared anonymous memory.
        Memfd = 21,
        /// A file of procfs, sysfs or another pseudo file system.
        Kernel = 22,
        /// POSIX message queue.
        MessageQueue = 23,
        /// Anything opened with `O_PATH`.
        Path = 24,
        /// Anything else.
        Other = 25,
        /// BPF map.
        BpfMap = 26,
        /// `/dev/net/tun`.
        Tun = 27,
        /// A pipe, terminal or socket that stays on the home node and is relayed ([`crate::ties`]). Only the agent sets it.
        Relayed = 28,
    }
}

/// Properties of an open file. Bits of [`File::flags`].
pub mod open {
    /// Opened for reading.
    pub const READ: u32 = 1 << 0;
    /// Opened for writing.
    pub const WRITE: u32 = 1 << 1;
    /// `O_APPEND`
    pub const APPEND: u32 = 1 << 2;
    /// `O_NONBLOCK`
    pub const NONBLOCK: u32 = 1 << 3;
    /// `O_DIRECT`; packet mode on a pipe.
    pub const DIRECT: u32 = 1 << 4;
    /// `O_SYNC`
    pub const SYNC: u32 = 1 << 5;
    /// `O_DSYNC`
    pub const DSYNC: u32 = 1 << 6;
    /// `O_NOATIME`
    pub const NOATIME: u32 = 1 << 7;
    /// `O_PATH`
    pub const PATH: u32 = 1 << 8;
    /// `O_DIRECTORY`
    pub const DIRECTORY: u32 = 1 << 9;
    /// `O_NOFOLLOW`
    pub const NOFOLLOW: u32 = 1 << 10;
    /// `O_ASYNC`
    pub const ASYNC: u32 = 1 << 11;
    /// `O_TMPFILE`
    pub const TMPFILE: u32 = 1 << 12;
    /// The path in [`super::File`] does not resolve to the file: it was deleted or overmounted.
    pub const UNLINKED: u32 = 1 << 16;
    /// Has an owner (`F_SETOWN`) that gets `SIGIO`.
    pub const OWNER: u32 = 1 << 17;
    /// A process of the stream holds a lock or a lease on the file, through this open file or another.
    pub const LOCKED: u32 = 1 << 18;
    /// Has no usable path: it is longer than the kernel's limit.
    pub const NO_PATH: u32 = 1 << 19;
    /// Has no file descriptor: it is known only as an executable, a directory or a mapping.
    pub const NOT_A_DESCRIPTOR: u32 = 1 << 20;
    /// An unnamed file that `linkat` may link (`O_TMPFILE` without `O_EXCL`).
    pub const LINKABLE: u32 = 1 << 21;
    /// [`UNLINKED`], but the file has other hard links.
    pub const NAMED_ELSEWHERE: u32 = 1 << 22;
    /// [`UNLINKED`] or in memory, and processes outside the stream write to it or see writes to it.
    pub const CONTENT_SHARED: u32 = 1 << 23;
    /// Has a write lease, which any further `open` breaks, even for reading.
    pub const WRITE_LEASE: u32 = 1 << 27;
    /// Not open: it is carried along from an earlier migration ([`crate::filesync::Remnant`]).
    pub const FOLLOWS: u32 = 1 << 28;
    /// A hugetlbfs file, described by a [`crate::hugetlb::HugeFile`].
    pub const HUGE_PAGES: u32 = 1 << 24;
    /// A pseudo file that was opened with credentials other than the process's current ones.
    pub const OTHER_PRIVILEGES: u32 = 1 << 29;
}

wire_struct! {
    /// One open file description, however many file descriptors and mappings refer to it. The tail is its path from the
    /// initial root, without a terminating NUL; empty if it has none.
    pub struct File, size = 72 {
        /// ID within the stream; never 0.
        pub id: U32,
        /// A [`FileKind`].
        pub kind: U16,
        /// Zero.
        pub reserved: U16,
        /// See [`open`].
        pub flags: U32,
        /// Type and permissions as `st_mode`.
        pub mode: U32,
        /// The file position, bytes; the cookie of a directory.
        pub position: U64,
        /// Device of the inode as `st_dev`, in the encoding of `makedev(3)`.
        pub device: U64,
        /// Inode number as `st_ino`. With [`File::device`] it identifies a pipe.
        pub inode: U64,
        /// Size in bytes.
        pub size: U64,
        /// mtime, seconds.
        pub mtime_seconds: I64,
        /// mtime, nanoseconds.
        pub mtime_nanoseconds: U32,
        /// References held outside the stream: to the open file, or to a pipe's end, a memfd's contents, a message queue or
        /// a BPF map.
        pub outside: U32,
        /// Depends on the kind:
        ///
        /// - device: `st_rdev`
        /// - pipe: capacity in bytes
        /// - inotify: the next watch descriptor, 0 for the first
        /// - BPF map: its ID
        /// - PSI file: the trigger's threshold in the lower 32 bits and its window above, both in microseconds, and
        ///   [`TRIGGER_FULL`]
        /// - memfd: [`MEMFD_WRITER`]
        pub special: U64,
    }
}
payload!(File, File, tail = true, reserved = reserved);

/// The PSI trigger is `full`, not `some`. A bit of [`File::special`].
pub const TRIGGER_FULL: u64 = 1 << 63;

/// The open file of a memfd holds write access to its inode (`FMODE_WRITER`), so executing the memfd fails with `ETXTBSY`. That is
/// so for one that was opened through procfs, and not for the one that `memfd_create` returns. A bit of [`File::special`].
pub const MEMFD_WRITER: u64 = 1;

wire_struct! {
    /// The name through which a file was opened, which has been unlinked since. The tail is that path; the [`File`] carries the path of
    /// a remaining hard link.
    pub struct FormerName, size = 4 {
        /// ID of the [`File`].
        pub file: U32,
    }
}
payload!(FormerName, FormerName, tail = true);

/// Closed by a successful `execve`. A bit of [`Descriptor::flags`].
pub const DESCRIPTOR_CLOEXEC: u32 = 1;

wire_struct! {
    /// One file descriptor.
    pub struct Descriptor, size = 12 {
        /// Its number.
        pub fd: U32,
        /// ID of the [`File`].
        pub file: U32,
        /// [`DESCRIPTOR_CLOEXEC`].
        pub flags: U32,
    }
}
payload!(Descriptor, Descriptor);

wire_struct! {
    /// A chunk of the data queued in a pipe. The tail is the data; the records of one pipe are in order.
    pub struct PipeData, size = 8 {
        /// Inode number of the pipe, as in [`File::inode`].
        pub inode: U64,
    }
}
payload!(PipeData, PipeData, tail = true);

wire_enum! {
    /// The kind of a file lock. Wire values are stable; 0 is invalid.
    pub enum LockKind: u32 {
        /// A POSIX record lock, owned by the process (`F_SETLK`).
        Process = 1,
        /// A `flock` lock, owned by the open file.
        Whole = 2,
        /// An OFD lock, owned by the open file (`F_OFD_SETLK`).
        OpenFile = 3,
        /// An unknown kind, or a lease that is being broken.
        Other = 4,
        /// A lease, owned by the open file (`F_SETLEASE`).
        Lease = 5,
    }
}

wire_struct! {
    /// One lock. The agent reads locks; the module only flags the files that have any.
    pub struct FileLock, size = 32 {
        /// ID of the [`File`] through which it was taken.
        pub file: U32,
        /// A [`LockKind`].
        pub kind: U32,
        /// 1 for a write lock, 0 for a read lock.
        pub exclusive: U32,
        /// Zero.
        pub reserved: U32,
        /// First byte.
        pub start: U64,
        /// Last byte; [`u64::MAX`] for a lock to the end of the file.
        pub last: U64,
    }
}
payload!(FileLock, FileLock, reserved = reserved);

wire_struct! {
    /// A `flock` or OFD lock of an open file that has no file descriptor: a mapping or a message keeps it open. The module reads
    /// these, because no `fdinfo` shows them.
    pub struct DetachedLock, size = 32 {
        /// The lock, of the kind [`LockKind::Whole`] or [`LockKind::OpenFile`].
        pub lock: FileLock,
    }
}
payload!(DetachedLock, DetachedLock, reserved = lock.reserved);
