// SPDX-License-Identifier: GPL-2.0
//! The process image: owned values that are decoded from and encoded to a record stream.
//!
//! A [`Tree`] holds what the module exported of the processes that migrate together. It is decoded and validated once:
//! every reference resolves, counts are bounded, mappings are sorted and disjoint. Later code relies on that and never
//! parses a peer's bytes again.
#![forbid(unsafe_code)]

mod aio;
mod apart;
pub mod blocks;
mod bpf;
mod containers;
mod contents;
mod copies;
mod decode;
mod encode;
mod file_states;
mod groups;
mod hugetlb;
pub mod inet;
mod inherit;
mod labels;
pub(crate) mod landlock;
mod logs;
mod membership;
mod mounts;
mod mqueue;
mod namespaces;
mod netlink;
mod network;
mod numbers;
mod options;
mod packet;
mod policy;
mod process;
pub(crate) mod ranges;
mod rings;
mod services;
mod socket_states;
mod spaces;
mod supply;
mod sysv;
#[cfg(test)]
mod tests;
mod tree;
mod tun;
mod unix;
mod validate;

use pmig_core::admission::MEMFD;
use pmig_core::segment;
use pmig_wire::cred::Credentials;
use pmig_wire::event::FanotifyMark;
use pmig_wire::event::InotifyWatch;
use pmig_wire::file::open;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::label::ThreadLabel;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::seccomp::Instruction;
use pmig_wire::seccomp::Seccomp;
use pmig_wire::seccomp::SeccompFilter;
use pmig_wire::terminal::TerminalData;
use pmig_wire::thread::Deadline;
use pmig_wire::thread::Ended;
use pmig_wire::thread::Placement;
use pmig_wire::thread::Registers;
use pmig_wire::thread::Restart;
use pmig_wire::thread::SyscallDispatch;
use pmig_wire::thread::Thread;
use pmig_wire::trace::Trace;
use pmig_wire::usage::ThreadUsage;

pub use aio::AioImage;
pub use apart::exchanges;
pub use apart::ApartThread;
pub use apart::Directories;
pub use apart::Holder;
pub use apart::Table;
pub use bpf::BpfImage;
pub use containers::ContainerImage;
pub(crate) use contents::path_of;
pub(crate) use contents::split;
pub(crate) use copies::ways;
pub use copies::FileAttribute;
pub use copies::FileBuild;
pub use copies::Offer;
pub use copies::Remnant;
pub use copies::Way;
pub(crate) use encode::Buffer;
pub use file_states::UnreadText;
pub use groups::is_of_root;
pub use groups::is_setting;
pub use groups::GroupImage;
pub use groups::GroupPlace;
pub use groups::CONTROLLERS;
pub use groups::MADE;
pub use hugetlb::HugeImage;
pub use inet::InetEnd;
pub use inherit::in_common;
pub use labels::Labels;
pub use labels::ProfileImage;
pub use landlock::Landlock;
pub use landlock::RuleImage;
pub use membership::CgroupMember;
pub use membership::CgroupPath;
pub use membership::Memberships;
pub use mounts::is_below;
pub use mounts::is_harmless;
pub use mounts::is_whiteout;
pub use mounts::MountPoint;
pub use mounts::Node;
pub use mqueue::PosixMessage;
pub use mqueue::PosixQueue;
pub use namespaces::device_settings;
pub use namespaces::NamesImage;
pub use namespaces::NamespaceImage;
pub use namespaces::UsersImage;
pub use namespaces::BOOT;
pub use namespaces::IPC_SETTINGS;
pub use namespaces::NETWORK_SETTINGS;
pub use netlink::NetlinkEnd;
pub use network::device_name;
pub use network::Lifetime;
pub use network::SetupImage;
pub use network::FILTERS;
pub use network::SETUP;
pub use options::OptionValue;
pub use packet::PacketEnd;
pub use policy::NodePolicy;
pub use policy::RangePolicy;
pub use process::Image;
pub use rings::RingImage;
pub use services::ServiceImage;
pub use socket_states::Borrowed;
pub use socket_states::InFlight;
pub use socket_states::SocketPlace;
pub use socket_states::SocketStates;
pub use spaces::numbers as space_numbers;
pub use spaces::SpaceImage;
pub use sysv::is_attached;
pub use sysv::Semaphores;
pub use sysv::Sysv;
pub use sysv::SysvMessage;
pub use sysv::Undo;
pub use tree::Tree;
pub use tree::Uses;
pub use tun::TunImage;
pub use unix::UnixEnd;
pub use unix::UnixWaiting;

/// Maximum number of processes in a tree, and of zombies.
pub const MAX_PROCESSES: usize = 1 << 16;
/// Maximum number of mappings per process.
pub const MAX_VMAS: usize = 1 << 20;
/// Maximum number of guard regions per process.
pub const MAX_GUARDS: usize = 1 << 20;
/// Maximum number of open files, and of file descriptors, per process.
pub const MAX_FILES: usize = 1 << 20;
/// Maximum number of threads per process. `PID_MAX_LIMIT` on 64 bits is 1 << 22.
pub const MAX_THREADS: usize = 1 << 18;
/// Maximum number of segment descriptors: the LDT, plus the TLS entries of each thread.
pub const MAX_SEGMENTS: usize = segment::COMMON as usize + segment::OWN * MAX_THREADS;
/// Maximum number of pending signals.
pub const MAX_PENDING: usize = 1 << 20;
/// Maximum number of ranges in one list of pages, such as those that a process does not share with its parent.
pub const MAX_RANGES: usize = 1 << 22;
/// Maximum size of the data queued in the pipes of a tree, in bytes.
pub const MAX_PIPE_BYTES: usize = 1 << 30;
/// Maximum number of pty pairs (`NR_UNIX98_PTY_MAX`), which also bounds their indices.
pub const MAX_TERMINALS: usize = 1 << 20;
/// Maximum size of the data queued in one pty pair, in bytes.
pub const MAX_TERMINAL_BYTES: usize = 1 << 16;
/// Maximum number of file locks per process.
pub const MAX_LOCKS: usize = 1 << 20;
/// Maximum number of POSIX timers per process.
pub const MAX_TIMERS: usize = 1 << 20;
/// Maximum total number of epoll entries.
pub const MAX_EPOLL_ENTRIES: usize = 1 << 20;
/// Maximum total number of inotify watches, and of fanotify marks.
pub const MAX_WATCHES: usize = 1 << 20;
/// End of the default 47-bit user address space.
pub const ADDRESS_END: u64 = (1 << 47) - pmig_wire::PAGE_SIZE;

/// Why a record stream is not a valid image.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// The stream cannot be parsed as records.
    #[error("the record stream is damaged: {0:?}")]
    Decode(DecodeError),
    /// A record of a known kind that does not belong in an image.
    #[error("unexpected record {0:?} in an image")]
    Unconsumed(Kind),
    /// A required record is missing.
    #[error("the record {0:?} is missing")]
    Missing(Kind),
    /// A record that must be unique occurs twice.
    #[error("duplicate record {0:?} of {1}")]
    Duplicate(Kind, u64),
    /// The records of one kind exceed their limit.
    #[error("too many {0:?} records")]
    TooMany(Kind),
    /// A record refers to an object that the image does not contain.
    #[error("the record {kind:?} of {object:#x} refers to {target:?} {reference}, which is not in the image")]
    Unresolved {
        /// Kind of the referring record.
        kind: Kind,
        /// ID of the referring record.
        object: u64,
        /// Kind of the missing object.
        target: Kind,
        /// ID of the missing object.
        reference: u64,
    },
    /// A record holds an invalid value.
    #[error("the record {kind:?} of {object:#x} is invalid: {reason}")]
    Invalid {
        /// Kind of the record.
        kind: Kind,
        /// ID of the record.
        object: u64,
        /// What is wrong.
        reason: &'static str,
    },
}

/// An open file and its path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenFile {
    /// The fixed part.
    pub file: File,
    /// Its path as seen from the initial root; empty if it has none.
    pub path: Vec<u8>,
}

impl OpenFile {
    /// Returns its kind.
    pub fn kind(&self) -> FileKind {
        FileKind::from_wire(self.file.kind.get()).unwrap_or(FileKind::Other)
    }

    /// Returns its file ID, which is unique within the image.
    pub fn id(&self) -> u32 {
        self.file.id.get()
    }

    /// Returns whether all of these [`open`] bits are set.
    pub fn has(&self, flags: u32) -> bool {
        self.file.flags.get() & flags == flags
    }

    /// Returns whether it is open for writing.
    pub fn is_writable(&self) -> bool {
        self.has(open::WRITE)
    }

    /// Returns whether it was created by `memfd_create`.
    pub fn is_memory_file(&self) -> bool {
        self.kind() == FileKind::Memfd && self.path.starts_with(MEMFD)
    }

    /// Returns whether it is a regular file that was unlinked or never linked, so that its data must be sent.
    pub fn is_deleted(&self) -> bool {
        self.kind() == FileKind::Regular && self.has(open::UNLINKED)
    }

    /// Returns whether the source may offer its data for copying.
    pub fn can_be_offered(&self) -> bool {
        copies::can_be_offered(self)
    }

    /// Returns whether it is a ghost file, which the destination creates from a [`pmig_wire::contents::Contents`].
    pub fn is_made(&self) -> bool {
        self.is_memory_file()
            || self.is_deleted()
            || self.is_unlinked_node()
            || self.kind() == FileKind::Fifo
    }

    /// Returns a key that is equal for all open files of one inode.
    ///
    /// The inode number of a System V segment is its shmid (`newseg()`, ipc/shm.c) and may collide with other shared
    /// memory on the same device, so the key also says whether it is a segment.
    pub fn object(&self) -> (FileKind, u64, u64, bool) {
        let (device, inode) = (self.file.device.get(), self.file.inode.get());
        (self.kind(), device, inode, self.is_segment())
    }

    /// Returns its path for use in messages, or its kind and inode number if it has none.
    pub fn display(&self) -> String {
        if self.path.is_empty() {
            format!("{:?} {}", self.kind(), self.file.inode.get())
        } else {
            String::from_utf8_lossy(&self.path).into_owned()
        }
    }
}

/// A chunk of the data queued in a pipe; one packet if the pipe is in packet mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PipeBytes {
    /// Inode number of the pipe, as in [`File::inode`].
    pub inode: u64,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// A chunk of the data queued in a FIFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FifoBytes {
    /// ID of the [`File`] that the FIFO's [`pmig_wire::contents::Contents`] names.
    pub file: u32,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// A chunk of the data queued in a pty pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TerminalBytes {
    /// The pair, and the kind of data.
    pub data: TerminalData,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// A watch of an inotify instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    /// The fixed part.
    pub watch: InotifyWatch,
    /// The watched path as seen from the initial root.
    pub path: Vec<u8>,
}

/// A mark of a fanotify group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    /// The fixed part.
    pub mark: FanotifyMark,
    /// The marked path as seen from the initial root.
    pub path: Vec<u8>,
}

/// One register set of a thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterSet {
    /// The thread and the ELF note type.
    pub registers: Registers,
    /// Its bytes.
    pub bytes: Vec<u8>,
}

/// The credentials of a thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThreadCredentials {
    /// The fixed part.
    pub credentials: Credentials,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

/// A seccomp filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    /// The fixed part.
    pub filter: SeccompFilter,
    /// Its BPF program.
    pub program: Vec<Instruction>,
}

/// The CPU affinity and I/O priority of a thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThreadPlacement {
    /// The fixed part.
    pub placement: Placement,
    /// The CPU mask, encoded as [`Placement`] describes; empty for all CPUs.
    pub cpus: Vec<u8>,
}

/// The state of one thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThreadImage {
    /// The fixed part.
    pub thread: Thread,
    /// Its register sets; empty in a survey.
    pub registers: Vec<RegisterSet>,
    /// How to restart its interrupted system call; `None` in a survey.
    pub restart: Option<Restart>,
    /// Its credentials, if they differ from the leader's.
    pub credentials: Option<ThreadCredentials>,
    /// Its CPU affinity and I/O priority; `None` in a survey if they are the defaults.
    pub placement: Option<ThreadPlacement>,
    /// Its `SCHED_DEADLINE` parameters, if it has that policy.
    pub deadline: Option<Deadline>,
    /// Its syscall user dispatch configuration, if enabled.
    pub dispatch: Option<SyscallDispatch>,
    /// Its seccomp state; `None` in a survey, or without seccomp.
    pub seccomp: Option<Seccomp>,
    /// Its AppArmor label, if it is confined.
    pub label: Option<ThreadLabel>,
    /// Its resource usage; `None` in a survey.
    pub usage: Option<ThreadUsage>,
    /// Its ptrace state, if another process of the tree traces it.
    pub trace: Option<Trace>,
    /// Its exit status, if it is a leader that has exited while other threads run.
    pub ended: Option<Ended>,
}

impl ThreadImage {
    /// Returns the TID.
    pub fn tid(&self) -> u32 {
        self.thread.tid.get()
    }
}
