// SPDX-License-Identifier: GPL-2.0
//! Process-wide state: IDs, admission facts, sharing, zombies, rlimits, clocks and namespaces.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I32;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy::FromBytes as _;

/// Properties of a process that decide whether it can be migrated. Bits of [`Process::facts`].
pub mod facts {
    /// A kernel thread, or a worker thread that the kernel created for a process.
    pub const KERNEL_THREAD: u64 = 1 << 0;
    /// The init process of the host.
    pub const INIT: u64 = 1 << 1;
    /// Has a child that is not described in the same stream.
    pub const CHILDREN: u64 = 1 << 2;
    /// A thread is traced by ptrace.
    pub const TRACED: u64 = 1 << 3;
    /// A thread traces another task.
    pub const TRACER: u64 = 1 << 4;
    /// A thread has a seccomp filter with a live user notification listener.
    pub const SECCOMP_LISTENER: u64 = 1 << 5;
    /// A thread runs 32-bit or x32 code.
    pub const COMPAT: u64 = 1 << 6;
    /// The memory is shared with a process that is not described in the same stream.
    pub const MEMORY_SHARED: u64 = 1 << 7;
    /// The fd table is shared with a process outside the stream, or a thread's own table with another process.
    pub const FILES_SHARED: u64 = 1 << 8;
    /// The `fs_struct` is shared with a process outside the stream, or a thread's own with another process.
    pub const FS_SHARED: u64 = 1 << 9;
    /// The signal actions are shared with a process that is not described in the same stream.
    pub const SIGHAND_SHARED: u64 = 1 << 10;
    /// Has been blocked in `vfork` for long. The agent sets this after several surveys.
    pub const VFORK_PARENT: u64 = 1 << 11;
    /// Is a `vfork` child that has not called `execve` yet.
    pub const VFORK_CHILD: u64 = 1 << 12;
    /// Uses io_uring in a way that cannot be interrupted: a worker, a system call, a registered ring.
    pub const IO_URING: u64 = 1 << 13;
    /// Is blocked submitting AIO (`io_submit`).
    pub const AIO: u64 = 1 << 14;
    /// Has a POSIX timer (`timer_create`) on an alarm clock, or on the CPU clock of another process or of an exited
    /// thread.
    pub const POSIX_TIMER: u64 = 1 << 16;
    /// Is exiting or dumping core.
    pub const EXITING: u64 = 1 << 17;
    /// Has access to I/O ports (`ioperm`, `iopl`).
    pub const IO_PORTS: u64 = 1 << 19;
    /// Has a hardware breakpoint.
    pub const BREAKPOINT: u64 = 1 << 20;
    /// Has a user-mode shadow stack.
    pub const SHADOW_STACK: u64 = 1 << 21;
    /// May use AMX tiles.
    pub const AMX: u64 = 1 << 22;
    /// Has perf events attached.
    pub const PERF_EVENTS: u64 = 1 << 25;
    /// Shares its System V semaphore undo list (`SEM_UNDO`) with a process outside the stream.
    pub const SEM_UNDO: u64 = 1 << 32;
    /// Has a keyring of its own (thread, process or session).
    pub const KEYRINGS: u64 = 1 << 33;
    /// A thread has an LSM confinement beyond the default.
    pub const LSM_LABEL: u64 = 1 << 34;
    /// A thread uses `sched_ext`.
    pub const SCHED_SPECIAL: u64 = 1 << 35;
    /// Is probed by uprobes.
    pub const UPROBES: u64 = 1 << 36;
    /// Has a controlling terminal.
    pub const TERMINAL: u64 = 1 << 37;
    /// Its memory is registered with a userfaultfd, its own or another process's.
    pub const USERFAULTFD: u64 = 1 << 39;
    /// Has an exit signal or a parent that cannot be recreated (`CLONE_PARENT` from a non-leader thread).
    pub const ODD_PARENT: u64 = 1 << 40;
    /// A mapping exists that this version does not understand.
    pub const UNKNOWN_MAPPING: u64 = 1 << 43;
    /// An interrupted system call cannot be restarted on another host.
    pub const UNKNOWN_RESTART: u64 = 1 << 44;
    /// A thread shares its I/O context (`CLONE_IO`) with a task that is not in the stream.
    pub const IO_CONTEXT_SHARED: u64 = 1 << 47;
}

wire_struct! {
    /// A process. The records up to the next `Process` belong to it.
    ///
    /// PIDs and TIDs in a stream are those of its first process's PID namespace. Tasks in nested namespaces also have
    /// [`InnerNumbers`].
    pub struct Process, size = 76 {
        /// Its PID.
        pub pid: U32,
        /// PID in the namespace of the capturing agent; 0 is never one.
        pub host_pid: U32,
        /// The parent's PID, 0 if outside.
        pub parent_pid: U32,
        /// TID of the parent's thread that the process is a child of (`__WNOTHREAD` of `wait4(2)`), 0 if outside.
        pub parent_tid: U32,
        /// Process group, 0 if outside.
        pub group: U32,
        /// Session, 0 if outside.
        pub session: U32,
        /// Number of threads; as many [`crate::thread::Thread`] records follow.
        pub threads: U32,
        /// See [`facts`].
        pub facts: U64,
        /// ID of the executable's [`crate::file::File`].
        pub executable: U32,
        /// ID of the working directory's [`crate::file::File`].
        pub working_directory: U32,
        /// ID of the root directory's [`crate::file::File`].
        pub root_directory: U32,
        /// Signal that the parent gets when the process exits.
        pub exit_signal: U32,
        /// As `umask(2)`.
        pub umask: U32,
        /// As `personality(2)`.
        pub personality: U32,
        /// As `/proc/PID/coredump_filter`.
        pub coredump_filter: U32,
        /// As `/proc/PID/oom_score_adj`.
        pub oom_score_adj: I32,
        /// Whether job control has stopped the process: see [`stop`].
        pub stop: U32,
        /// As `PR_GET_DUMPABLE`.
        pub dumpable: u8,
        /// As `PR_GET_CHILD_SUBREAPER`: 0 or 1.
        pub subreaper: u8,
        /// [`SESSION_OUTSIDE`], [`GROUP_OUTSIDE`].
        pub outside: u8,
        /// As `PR_TIMER_CREATE_RESTORE_IDS`: 1 if the program chooses its timer IDs.
        pub chooses_timer_ids: u8,
    }
}
payload!(Process, Process);

/// The group stop state of a process, and what its parent has been notified of ([`Process::stop`]). 0 if it is running.
pub mod stop {
    /// The signal that stopped it, or is about to.
    pub const SIGNAL: u32 = 0x7f;
    /// The parent has consumed the stop with `wait`, and is not notified again.
    pub const SEEN: u32 = 1 << 8;
    /// The group stop is in progress; the parent is notified when it completes.
    pub const COMING: u32 = 1 << 9;
    /// It was continued, and the parent has not consumed that with `wait`.
    pub const CONTINUED: u32 = 1 << 10;
    /// All of these.
    pub const ALL: u32 = SIGNAL | SEEN | COMING | CONTINUED;
}

/// The session leader is alive and outside the stream.
pub const SESSION_OUTSIDE: u8 = 1;
/// The process group leader is alive and outside the stream.
pub const GROUP_OUTSIDE: u8 = 2;

wire_struct! {
    /// The resources that a process shares with others of its stream. Each field is the PID of the first process that has
    /// the resource, or 0 if that is this process.
    pub struct Sharing, size = 20 {
        /// The address space (`CLONE_VM`). Memory and mappings are described with the first process.
        pub memory: U32,
        /// The fd table (`CLONE_FILES`). File descriptors and locks are described with the first process.
        pub descriptors: U32,
        /// Working directory, root directory and umask (`CLONE_FS`).
        pub directories: U32,
        /// The signal actions (`CLONE_SIGHAND`).
        pub actions: U32,
        /// The semaphore undo list (`CLONE_SYSVSEM`).
        pub undo: U32,
    }
}
payload!(Sharing, Sharing);

wire_struct! {
    /// A process that has exited and has not been reaped.
    pub struct Zombie, size = 60 {
        /// Its PID.
        pub pid: U32,
        /// Its PID in the namespace of the capturing agent.
        pub host_pid: U32,
        /// As [`Process::parent_pid`]; the parent is described in the same stream.
        pub parent_pid: U32,
        /// As [`Process::parent_tid`].
        pub parent_tid: U32,
        /// As [`Process::group`].
        pub group: U32,
        /// As [`Process::session`].
        pub session: U32,
        /// As [`Process::exit_signal`].
        pub exit_signal: U32,
        /// Its wait status.
        pub status: U32,
        /// Its real UID.
        pub uid: U32,
        /// Its real GID.
        pub gid: U32,
        /// Name, padded with zeros.
        pub comm: [u8; 16],
        /// As [`Process::outside`].
        pub outside: u8,
        /// Zero.
        pub reserved: [u8; 3],
    }
}
payload!(Zombie, Zombie, reserved = reserved);

/// Maximum nesting depth of PID namespaces (`MAX_PID_NS_LEVEL`, include/linux/pid_namespace.h).
pub const MAX_INNER_NUMBERS: usize = 32;

wire_struct! {
    /// The IDs of a thread, process group or session in PID namespaces nested below the first process's. The tail is an
    /// [`InnerNumber`] for each, outermost first.
    #[doc(alias = "NSpid")]
    pub struct InnerNumbers, size = 4 {
        /// Its ID in the PID namespace of the first process.
        pub number: U32,
    }
}
payload!(InnerNumbers, InnerNumbers, tail = true);

impl InnerNumbers {
    /// Parses the tail; `None` if it is malformed.
    pub fn list(tail: &[u8]) -> Option<&[InnerNumber]> {
        <[InnerNumber]>::ref_from_bytes(tail).ok()
    }
}

wire_struct! {
    /// A PID in one namespace, like `struct upid`.
    #[doc(alias = "upid")]
    pub struct InnerNumber, size = 8 {
        /// The namespace, as [`Namespaces::pid`].
        pub namespace: U32,
        /// The PID.
        pub number: U32,
    }
}

/// Number of resource limits on Linux (`RLIM_NLIMITS`, include/uapi/asm-generic/resource.h).
pub const LIMIT_COUNT: usize = 16;

wire_struct! {
    /// One resource limit; `u64::MAX` is no limit.
    pub struct Limit, size = 16 {
        /// The soft limit.
        pub current: U64,
        /// The hard limit.
        pub maximum: U64,
    }
}

wire_struct! {
    /// All resource limits, indexed by their uapi number.
    #[doc(alias = "rlimit")]
    pub struct Limits, size = 256 {
        /// By `RLIMIT_*`.
        pub limits: [Limit; LIMIT_COUNT],
    }
}
payload!(Limits, Limits);

wire_struct! {
    /// The process's clocks at one instant.
    pub struct Clocks, size = 40 {
        /// `CLOCK_REALTIME`, nanoseconds.
        pub realtime: I64,
        /// `CLOCK_MONOTONIC` in the process's view, nanoseconds.
        pub monotonic: I64,
        /// `CLOCK_BOOTTIME` in the process's view, nanoseconds.
        pub boottime: I64,
        /// What the time namespace adds to the host's monotonic clock, nanoseconds.
        pub monotonic_offset: I64,
        /// What the time namespace adds to the host's boottime clock, nanoseconds.
        pub boottime_offset: I64,
    }
}
payload!(Clocks, Clocks);

wire_struct! {
    /// The inode numbers of the namespaces a process is in, as in `/proc/PID/ns`.
    pub struct Namespaces, size = 44 {
        /// Mount namespace.
        pub mnt: U32,
        /// UTS namespace.
        pub uts: U32,
        /// IPC namespace.
        pub ipc: U32,
        /// Network namespace.
        pub net: U32,
        /// PID namespace of the process.
        pub pid: U32,
        /// PID namespace for its children.
        pub pid_for_children: U32,
        /// User namespace of its credentials.
        pub user: U32,
        /// Cgroup namespace.
        pub cgroup: U32,
        /// Time namespace.
        pub time: U32,
        /// Time namespace for its children.
        pub time_for_children: U32,
        /// The last PID allocated in the process's PID namespace (`ns_last_pid`).
        pub last_pid: U32,
    }
}
payload!(Namespaces, Namespaces);
