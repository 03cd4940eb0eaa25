// SPDX-License-Identifier: GPL-2.0
//! Per-thread state: identity, scheduling, registers and the interrupted system call.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I32;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// [`Thread::flags`]: [`Thread::saved_mask`] replaces the mask when the system call ends.
pub const RESTORE_MASK: u32 = 1;
/// [`Thread::flags`]: new children get the default scheduling policy.
pub const RESET_ON_FORK: u32 = 2;
/// [`Thread::flags`]: `no_new_privs` is set.
pub const NO_NEW_PRIVS: u32 = 4;
/// [`Thread::flags`]: it has an explicit CPU affinity, which is in its [`Placement`].
pub const PINNED: u32 = 8;
/// Bit of [`Thread::flags`]: it has an empty thread keyring.
pub const THREAD_KEYRING: u32 = 16;
/// Bit of [`Thread::flags`]: it is the only thread of a process with an empty process keyring.
pub const PROCESS_KEYRING: u32 = 32;
/// Bit of [`Thread::flags`]: it may not read the time-stamp counter (`PR_SET_TSC`).
pub const NO_TSC: u32 = 64;
/// Bit of [`Thread::flags`]: `CPUID` faults (`ARCH_SET_CPUID`).
pub const NO_CPUID: u32 = 128;

/// Speculation mitigations of a thread (`PR_SET_SPECULATION_CTRL`). Bits of [`Thread::flags`].
pub mod speculation {
    /// Speculative store bypass is disabled (`PR_SPEC_STORE_BYPASS`).
    pub const STORES: u32 = 1 << 8;
    /// The same with `PR_SPEC_FORCE_DISABLE`.
    pub const STORES_FOR_GOOD: u32 = 1 << 9;
    /// The same with `PR_SPEC_DISABLE_NOEXEC`.
    pub const STORES_UNTIL_EXEC: u32 = 1 << 10;
    /// Indirect branch speculation is disabled (`PR_SPEC_INDIRECT_BRANCH`).
    pub const BRANCHES: u32 = 1 << 11;
    /// The same with `PR_SPEC_FORCE_DISABLE`.
    pub const BRANCHES_FOR_GOOD: u32 = 1 << 12;
    /// The L1D cache is flushed when it is switched out (`PR_SPEC_L1D_FLUSH`).
    pub const CACHE: u32 = 1 << 13;
    /// All of these.
    pub const ALL: u32 = 0x3f << 8;
}

wire_struct! {
    /// One thread. The first is the thread-group leader; its [`Registers`] and [`Restart`] follow it.
    pub struct Thread, size = 144 {
        /// TID of the thread.
        pub tid: U32,
        /// TID in the namespace of the capturing agent.
        pub host_tid: U32,
        /// [`RESTORE_MASK`], [`RESET_ON_FORK`], [`NO_NEW_PRIVS`], [`PINNED`], [`THREAD_KEYRING`], [`PROCESS_KEYRING`], [`NO_TSC`],
        /// [`NO_CPUID`], [`speculation`].
        pub flags: U32,
        /// `SCHED_*` as in the uapi.
        pub policy: U32,
        /// -20 to 19.
        pub nice: I32,
        /// 1 to 99 for the real-time policies, else 0.
        pub priority: U32,
        /// Blocked signals, bit n-1 for signal n.
        pub blocked: U64,
        /// The mask to go back to when [`RESTORE_MASK`] is set.
        pub saved_mask: U64,
        /// Alternate signal stack: address.
        pub altstack_start: U64,
        /// Alternate signal stack: size in bytes.
        pub altstack_size: U64,
        /// Alternate signal stack: `SS_*` flags.
        pub altstack_flags: U32,
        /// As `PR_GET_PDEATHSIG`.
        pub parent_death_signal: U32,
        /// Head of the robust futex list.
        pub robust_list: U64,
        /// Futex word that the kernel clears and wakes when the thread exits.
        pub clear_child_tid: U64,
        /// Registered rseq area, 0 for none.
        pub rseq_start: U64,
        /// Its length in bytes.
        pub rseq_length: U32,
        /// Its signature.
        pub rseq_signature: U32,
        /// ABI version that the registration chose, 0 without one.
        pub rseq_version: U32,
        /// The CPU number that the kernel last wrote to the area. It refuses an area that says otherwise.
        pub rseq_cpu: U32,
        /// The NUMA node, likewise.
        pub rseq_node: U32,
        /// The concurrency ID, likewise.
        pub rseq_concurrency: U32,
        /// As `PR_GET_TIMERSLACK`, nanoseconds.
        pub timer_slack: U64,
        /// Deadline of an interrupted system call that would restart with its full timeout (`rt_sigtimedwait`,
        /// `epoll_wait`): nanoseconds of `CLOCK_MONOTONIC` in the view of the process; 0 for none.
        pub deadline: I64,
        /// Name, padded with zeros.
        pub comm: [u8; 16],
    }
}
payload!(Thread, Thread);

wire_struct! {
    /// One register set as the kernel's user_regset interface shows it; the tail is its bytes.
    pub struct Registers, size = 8 {
        /// TID of the thread.
        pub tid: U32,
        /// ELF note type: 1 (`NT_PRSTATUS`) or 0x202 (`NT_X86_XSTATE`).
        pub note: U32,
    }
}
payload!(Registers, Registers, tail = true);

/// `NT_PRSTATUS`: general registers, segment bases, `orig_ax`.
pub const NOTE_PRSTATUS: u32 = 1;
/// `NT_X86_XSTATE`: the extended state that is in use, as `pmig_core::xstate` packs it.
pub const NOTE_XSTATE: u32 = 0x202;

wire_struct! {
    /// CPU affinity and I/O priority of a thread. The agent reads and sets them. The tail is the CPU mask, bit n % 8 of
    /// byte n / 8 for CPU n; empty if it may run on all.
    #[doc(alias = "affinity")]
    #[doc(alias = "ioprio")]
    pub struct Placement, size = 8 {
        /// TID of the thread.
        pub tid: U32,
        /// As `ioprio_get(2)`: class and level; 0 if it has none of its own.
        pub io_priority: U32,
    }
}
payload!(Placement, Placement, tail = true);

/// Maximum size of a CPU mask in bytes, for the largest kernel configuration.
pub const MAX_CPU_SET: usize = 1024;

wire_struct! {
    /// The host on which the processes were started. Without this record they may use any CPU.
    pub struct CpuOrigin, size = 4 {
        /// One more than its highest possible CPU number.
        pub cpus: U32,
    }
}
payload!(CpuOrigin, CpuOrigin, critical = false);

wire_struct! {
    /// The `SCHED_DEADLINE` parameters of a thread, in nanoseconds. The agent reads and sets them.
    pub struct Deadline, size = 32 {
        /// TID of the thread.
        pub tid: U32,
        /// [`DEADLINE_RECLAIM`], [`DEADLINE_OVERRUN`].
        pub flags: U32,
        /// `sched_runtime`
        pub runtime: U64,
        /// `sched_deadline`
        pub deadline: U64,
        /// `sched_period`; 0 means equal to the deadline.
        pub period: U64,
    }
}
payload!(Deadline, Deadline);

/// `SCHED_FLAG_RECLAIM`: it may reclaim unused bandwidth.
pub const DEADLINE_RECLAIM: u32 = 1;
/// `SCHED_FLAG_DL_OVERRUN`: it gets `SIGXCPU` on a runtime overrun.
pub const DEADLINE_OVERRUN: u32 = 2;

wire_struct! {
    /// A thread with an unshared `files_struct`, `fs_struct` or semaphore undo list (`unshare(2)`, `clone(2)`). The
    /// [`crate::file::Descriptor`]s and [`crate::file::FileLock`]s up to the next such record belong to its own fd table.
    ///
    /// For the module, which applies it to a vessel, all TIDs are host TIDs, and 0 means no change.
    #[doc(alias = "unshare")]
    #[doc(alias = "files_struct")]
    #[doc(alias = "fs_struct")]
    pub struct Apart, size = 32 {
        /// TID of the thread.
        pub tid: U32,
        /// TID of the first thread with the same fd table, which may be this one, or the PID of the first process with it;
        /// 0 for the table of the thread's own process.
        pub descriptors: U32,
        /// The same for the `fs_struct`. The directories and umask below are 0 unless this names the thread itself.
        pub directories: U32,
        /// ID of the working directory's [`crate::file::File`].
        pub working_directory: U32,
        /// ID of the root directory's [`crate::file::File`].
        pub root_directory: U32,
        /// As `umask(2)`.
        pub umask: U32,
        /// The same for the semaphore undo list, which may be none.
        pub undo: U32,
        /// For the module only: TID of a helper, a vessel's child, with which the thread swaps its address space, and its
        /// signal actions if the helper shares them. All threads of one process swap at once.
        pub memory: U32,
    }
}
payload!(Apart, Apart);

wire_struct! {
    /// A thread-group leader that has exited while other threads run. It has no registers, but still a name, credentials
    /// and resource usage.
    #[doc(alias = "zombie_leader")]
    pub struct Ended, size = 8 {
        /// TID of the thread, which is the PID.
        pub tid: U32,
        /// Its wait status.
        pub status: U32,
    }
}
payload!(Ended, Ended);

wire_struct! {
    /// A thread that shares its I/O context with another thread, possibly of another process (`CLONE_IO`).
    pub struct IoContext, size = 8 {
        /// TID of the thread.
        pub tid: U32,
        /// TID of the first thread with the same context; a host TID when given to a vessel.
        pub first: U32,
    }
}
payload!(IoContext, IoContext);

wire_struct! {
    /// Syscall user dispatch of a thread (`PR_SET_SYSCALL_USER_DISPATCH`): system calls outside an address range raise
    /// `SIGSYS`.
    pub struct SyscallDispatch, size = 32 {
        /// TID of the thread.
        pub tid: U32,
        /// Zero.
        pub reserved: U32,
        /// Start of the exempt range.
        pub start: U64,
        /// Its length. The range may wrap around.
        pub length: U64,
        /// Address of the selector byte; 0 for none.
        pub selector: U64,
    }
}
payload!(SyscallDispatch, SyscallDispatch, reserved = reserved);

wire_enum! {
    /// The system call that `restart_syscall` resumes. 0 is invalid.
    pub enum RestartKind: u32 {
        /// None: `restart_syscall` fails with `EINTR`.
        None = 1,
        /// `nanosleep`, and `clock_nanosleep` with a relative time.
        Nanosleep = 2,
        /// `futex` with a timeout.
        Futex = 3,
        /// `poll`.
        Poll = 4,
        /// `clock_nanosleep` with a relative time, on a CPU-time clock.
        CpuSleep = 5,
    }
}

wire_struct! {
    /// The thread's `restart_block` (include/linux/restart_block.h). Addresses are user addresses.
    #[doc(alias = "restart_block")]
    pub struct Restart, size = 48 {
        /// TID of the thread.
        pub tid: U32,
        /// A [`RestartKind`].
        pub kind: U32,
        /// Nanosleep: the clock (`CLOCK_*`). CpuSleep: the clock as the kernel keeps it. Poll: 1 if it has a timeout.
        /// Futex: 0x2, with 0x10 if it is shared, 0x20 for `CLOCK_REALTIME` and 0x40 with a timeout.
        pub selector: U32,
        /// Nanosleep, CpuSleep: 1 if the remaining time is returned, else 0. Futex: the value. Poll: number of entries.
        pub argument: U32,
        /// Expiry: nanoseconds of its clock, in the view of the process.
        pub expires: I64,
        /// Nanosleep, CpuSleep: where the remaining time goes. Futex: the word. Poll: the entries.
        pub address: U64,
        /// Zero: no restartable system call has a second address.
        pub address2: U64,
        /// Futex: the bit set.
        pub bitset: U32,
        /// Zero.
        pub reserved: U32,
    }
}
payload!(Restart, Restart, reserved = reserved);
