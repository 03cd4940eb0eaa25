// SPDX-License-Identifier: GPL-2.0
//! Processes as owned values, read from and written to a record stream.
//!
//! A [`Tree`] is what one module exported of processes that are moved together, decoded once and checked once: every
//! reference resolves, counts are bounded, mappings are in order and disjoint. The code behind it can rely on that and never
//! looks at the bytes of a peer again.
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

/// The most processes of a tree, and the most children that have ended.
pub const MAX_PROCESSES: usize = 1 << 16;
/// The most mappings of one process.
pub const MAX_VMAS: usize = 1 << 20;
/// The most guard regions of one process.
pub const MAX_GUARDS: usize = 1 << 20;
/// The most open files, and the most descriptors, of one process.
pub const MAX_FILES: usize = 1 << 20;
/// The most threads of one process: `PID_MAX_LIMIT` on 64 bits is 1 << 22.
pub const MAX_THREADS: usize = 1 << 18;
/// The most segments: those of the memory, and those of each thread.
pub const MAX_SEGMENTS: usize = segment::COMMON as usize + segment::OWN * MAX_THREADS;
/// The most signals that wait.
pub const MAX_PENDING: usize = 1 << 20;
/// The most ranges of pages that a process does not have in common with its parent.
pub const MAX_RANGES: usize = 1 << 22;
/// The most bytes that wait in the pipes of one process.
pub const MAX_PIPE_BYTES: usize = 1 << 30;
/// The most pairs of pseudo terminals (`NR_UNIX98_PTY_MAX`), and so the end of their numbers.
pub const MAX_TERMINALS: usize = 1 << 20;
/// The most bytes that wait in one of them.
pub const MAX_TERMINAL_BYTES: usize = 1 << 16;
/// The most locks of one process.
pub const MAX_LOCKS: usize = 1 << 20;
/// The most POSIX timers of one process.
pub const MAX_TIMERS: usize = 1 << 20;
/// The most entries of all epoll sets of one process.
pub const MAX_EPOLL_ENTRIES: usize = 1 << 20;
/// The most watches of all inotify instances, and the most marks of all fanotify groups, of one process.
pub const MAX_WATCHES: usize = 1 << 20;
/// The end of the addresses that a program gets without asking for more than 47 bits.
pub const ADDRESS_END: u64 = (1 << 47) - pmig_wire::PAGE_SIZE;

/// Why a record stream is not the image of a process.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// The bytes are not records.
    #[error("the record stream is damaged: {0:?}")]
    Decode(DecodeError),
    /// A record of a known kind that an image has no place for.
    #[error("a record of the kind {0:?} has no place in an image")]
    Unconsumed(Kind),
    /// A record that every image needs is not there.
    #[error("the record {0:?} is missing")]
    Missing(Kind),
    /// Two records say what only one can say.
    #[error("the record {0:?} of {1} comes twice")]
    Duplicate(Kind, u64),
    /// More records of a kind than an image may have.
    #[error("too many records of the kind {0:?}")]
    TooMany(Kind),
    /// A record names something that no other record describes.
    #[error("the record {kind:?} of {object:#x} refers to {target:?} {reference}, which is not in the image")]
    Unresolved {
        /// The record that refers.
        kind: Kind,
        /// Which one of its kind.
        object: u64,
        /// What it refers to.
        target: Kind,
        /// By which number.
        reference: u64,
    },
    /// A value that cannot be.
    #[error("the record {kind:?} of {object:#x} is invalid: {reason}")]
    Invalid {
        /// The record.
        kind: Kind,
        /// Which one of its kind.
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
    /// Its path as seen from the initial root; empty for what has none.
    pub path: Vec<u8>,
}

impl OpenFile {
    /// What it is.
    pub fn kind(&self) -> FileKind {
        FileKind::from_wire(self.file.kind.get()).unwrap_or(FileKind::Other)
    }

    /// Names it within the image.
    pub fn id(&self) -> u32 {
        self.file.id.get()
    }

    /// Whether all of these bits of [`open`] are set.
    pub fn has(&self, flags: u32) -> bool {
        self.file.flags.get() & flags == flags
    }

    /// Whether it can be written through.
    pub fn is_writable(&self) -> bool {
        self.has(open::WRITE)
    }

    /// Whether it is a file that `memfd_create` has made.
    pub fn is_memory_file(&self) -> bool {
        self.kind() == FileKind::Memfd && self.path.starts_with(MEMFD)
    }

    /// Whether it was deleted, or never had a name, so that its content must travel.
    pub fn is_deleted(&self) -> bool {
        self.kind() == FileKind::Regular && self.has(open::UNLINKED)
    }

    /// Whether the source may offer its content.
    pub fn can_be_offered(&self) -> bool {
        copies::can_be_offered(self)
    }

    /// Whether it is made on the destination as a [`pmig_wire::contents::Contents`] says.
    pub fn is_made(&self) -> bool {
        self.is_memory_file()
            || self.is_deleted()
            || self.is_unlinked_node()
            || self.kind() == FileKind::Fifo
    }

    /// What is the same for all open files that lead to one file. The inode of a System V segment has the identifier for its number
    /// (`newseg()`, ipc/shm.c), which other shared memory on the same device may have too.
    pub fn object(&self) -> (FileKind, u64, u64, bool) {
        let (device, inode) = (self.file.device.get(), self.file.inode.get());
        (self.kind(), device, inode, self.is_segment())
    }

    /// The path for a message.
    pub fn display(&self) -> String {
        if self.path.is_empty() {
            format!("{:?} {}", self.kind(), self.file.inode.get())
        } else {
            String::from_utf8_lossy(&self.path).into_owned()
        }
    }
}

/// Some of the bytes that wait in a pipe; one packet of a pipe in packet mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PipeBytes {
    /// Inode number of the pipe, as in [`File::inode`].
    pub inode: u64,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// Some of the bytes that wait in a named pipe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FifoBytes {
    /// The [`File`] that its [`pmig_wire::contents::Contents`] names.
    pub file: u32,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// Some of the bytes that wait in a pair of pseudo terminals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TerminalBytes {
    /// The pair, and what the bytes are.
    pub data: TerminalData,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// A watch of an inotify instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    /// The fixed part.
    pub watch: InotifyWatch,
    /// The path of what is watched as seen from the initial root.
    pub path: Vec<u8>,
}

/// A file that a fanotify group watches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    /// The fixed part.
    pub mark: FanotifyMark,
    /// The path of what is watched as seen from the initial root.
    pub path: Vec<u8>,
}

/// One register set of a thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterSet {
    /// Which.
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
    /// What it executes.
    pub program: Vec<Instruction>,
}

/// Where a thread runs and how its input and output are ranked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThreadPlacement {
    /// The fixed part.
    pub placement: Placement,
    /// The CPUs, as [`Placement`] says; empty for all.
    pub cpus: Vec<u8>,
}

/// All that is known of one thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThreadImage {
    /// The fixed part.
    pub thread: Thread,
    /// Its register sets; none in a survey of a running process.
    pub registers: Vec<RegisterSet>,
    /// The call it was in; none in a survey of a running process.
    pub restart: Option<Restart>,
    /// Its own credentials, if they are not those of the leader.
    pub credentials: Option<ThreadCredentials>,
    /// Where it runs; none in a survey of a thread that runs anywhere.
    pub placement: Option<ThreadPlacement>,
    /// Its time, if it is of the deadline class.
    pub deadline: Option<Deadline>,
    /// Which of its system calls send a signal; none if all are made.
    pub dispatch: Option<SyscallDispatch>,
    /// How its system calls are restricted; none in a survey, or if they are not.
    pub seccomp: Option<Seccomp>,
    /// How AppArmor confines it, if it does.
    pub label: Option<ThreadLabel>,
    /// What it has used; none in a survey of a running process.
    pub usage: Option<ThreadUsage>,
    /// Who traces it, if another process of the tree does.
    pub trace: Option<Trace>,
    /// How it has ended, if it is the first one of a process whose others run.
    pub ended: Option<Ended>,
}

impl ThreadImage {
    /// TID of the thread.
    pub fn tid(&self) -> u32 {
        self.thread.tid.get()
    }
}
