// SPDX-License-Identifier: GPL-2.0
//! What belongs to one thread: its identity, registers and the system call it was in.

use crate::record::payload;
use zerocopy::little_endian::I32;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// [`Thread::flags`]: [`Thread::saved_mask`] replaces the mask when the system call ends.
pub const RESTORE_MASK: u32 = 1;
/// [`Thread::flags`]: new children get the default scheduling policy.
pub const RESET_ON_FORK: u32 = 2;
/// [`Thread::flags`]: `no_new_privs` is set.
pub const NO_NEW_PRIVS: u32 = 4;
/// [`Thread::flags`]: was told on which CPUs it may run; its [`Placement`] says on which.
pub const PINNED: u32 = 8;
/// Bit of [`Thread::flags`]: it has a keyring of its own, which is empty.
pub const THREAD_KEYRING: u32 = 16;
/// Bit of [`Thread::flags`]: it is the only thread of a process that has a keyring of its own, which is empty.
pub const PROCESS_KEYRING: u32 = 32;
/// Bit of [`Thread::flags`]: it may not read the time-stamp counter (`PR_SET_TSC`).
pub const NO_TSC: u32 = 64;
/// Bit of [`Thread::flags`]: it may not ask the CPU what it can do (`ARCH_SET_CPUID`).
pub const NO_CPUID: u32 = 128;

/// How a thread speculates less than others (`PR_SET_SPECULATION_CTRL`). Bits of [`Thread::flags`].
pub mod speculation {
    /// It bypasses no stores (`PR_SPEC_STORE_BYPASS`).
    pub const STORES: u32 = 1 << 8;
    /// That cannot be taken back.
    pub const STORES_FOR_GOOD: u32 = 1 << 9;
    /// That ends when it executes another program.
    pub const STORES_UNTIL_EXEC: u32 = 1 << 10;
    /// Others do not train its indirect branches (`PR_SPEC_INDIRECT_BRANCH`).
    pub const BRANCHES: u32 = 1 << 11;
    /// That cannot be taken back.
    pub const BRANCHES_FOR_GOOD: u32 = 1 << 12;
    /// It leaves nothing in the L1 cache (`PR_SPEC_L1D_FLUSH`).
    pub const CACHE: u32 = 1 << 13;
    /// All of these.
    pub const ALL: u32 = 0x3f << 8;
}

/// One thread. The first is the thread-group leader; its [`Registers`] and [`Restart`] follow it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Thread {
    /// TID of the thread.
    pub tid: U32,
    /// TID in the initial namespace of the capturing host.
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
    /// Word that the kernel clears and wakes when the thread ends.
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
    /// When the interrupted call ends, if it is one that starts anew with the program's own timeout
    /// (`rt_sigtimedwait`, `epoll_wait`): `CLOCK_MONOTONIC` in the view of the process, nanoseconds; 0 for none.
    pub deadline: I64,
    /// Name, padded with zeros.
    pub comm: [u8; 16],
}
const _: () = assert!(size_of::<Thread>() == 144);
payload!(Thread, Thread);

/// One register set as the kernel's user_regset interface shows it; the tail is its bytes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Registers {
    /// TID of the thread.
    pub tid: U32,
    /// ELF note type: 1 (`NT_PRSTATUS`) or 0x202 (`NT_X86_XSTATE`).
    pub note: U32,
}
payload!(Registers, Registers, tail = true);

/// `NT_PRSTATUS`: general registers, segment bases, `orig_ax`.
pub const NOTE_PRSTATUS: u32 = 1;
/// `NT_X86_XSTATE`: the extended state that is in use, as `pmig_core::xstate` packs it.
pub const NOTE_XSTATE: u32 = 0x202;

/// Where a thread runs and how its input and output are ranked. The agent reads and sets it. The tail is the set of CPUs, bit
/// n of byte n / 8 for each; empty if it may run on all.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Placement {
    /// TID of the thread.
    pub tid: U32,
    /// As `ioprio_get(2)`: class and level; 0 if it has none of its own.
    pub io_priority: U32,
}
payload!(Placement, Placement, tail = true);

/// The longest set of CPUs, bytes: as many as a kernel can be configured for.
pub const MAX_CPU_SET: usize = 1024;

/// How much time a thread of the class `SCHED_DEADLINE` gets, and when. The agent reads and sets it. All times in nanoseconds.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Deadline {
    /// TID of the thread.
    pub tid: U32,
    /// [`DEADLINE_RECLAIM`], [`DEADLINE_OVERRUN`].
    pub flags: U32,
    /// What it may use in each period.
    pub runtime: U64,
    /// When it has got that, counted from the beginning of the period.
    pub deadline: U64,
    /// How long a period is; 0 for as long as the deadline.
    pub period: U64,
}
const _: () = assert!(size_of::<Deadline>() == 32);
payload!(Deadline, Deadline);

/// `SCHED_FLAG_RECLAIM`: uses what others leave.
pub const DEADLINE_RECLAIM: u32 = 1;
/// `SCHED_FLAG_DL_OVERRUN`: is told by `SIGXCPU` when it has used more than its time.
pub const DEADLINE_OVERRUN: u32 = 2;

/// A thread that has not all that its process has (`unshare(2)`, `clone(2)`). The [`crate::file::Descriptor`]s and
/// [`crate::file::FileLock`]s behind it, up to the next such record, are those of its own table.
///
/// To the module, which gives it to a vessel, all TIDs are those on its host, and 0 stands for what the thread has already.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Apart {
    /// TID of the thread.
    pub tid: U32,
    /// TID of the first thread that has the same table of descriptors, which may be this one, or the PID of the first process
    /// that has it; 0 for that of the thread's own process.
    pub descriptors: U32,
    /// The same for directories and umask, which are 0 here unless it is this thread.
    pub directories: U32,
    /// Identity of the working directory's [`crate::file::File`].
    pub working_directory: U32,
    /// Identity of the root directory's [`crate::file::File`].
    pub root_directory: U32,
    /// As `umask(2)`.
    pub umask: U32,
    /// As `descriptors`, for what is undone on semaphores at the end of the last that has it. That may be nothing.
    pub undo: U32,
    /// Only to the module: TID of a helper, the child of a vessel, that the thread exchanges memory with; and signal actions, if
    /// the helper shares its own. All threads of one process do so at once.
    pub memory: U32,
}
const _: () = assert!(size_of::<Apart>() == 32);
payload!(Apart, Apart);

/// The first thread of the process has ended while others run. It has no registers any more, but a name, credentials, and a
/// usage.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Ended {
    /// TID of the thread, which is the PID.
    pub tid: U32,
    /// How it has ended, as `waitpid(2)` tells of a process.
    pub status: U32,
}
const _: () = assert!(size_of::<Ended>() == 8);
payload!(Ended, Ended);

/// A thread whose input and output is ranked together with that of another one, maybe of another process (`CLONE_IO`).
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct IoContext {
    /// TID of the thread.
    pub tid: U32,
    /// TID of the first thread that has the same; to a vessel, the TID on its host.
    pub first: U32,
}
const _: () = assert!(size_of::<IoContext>() == 8);
payload!(IoContext, IoContext);

/// A thread whose system calls send a signal instead (`PR_SET_SYSCALL_USER_DISPATCH`), except those made at some addresses.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct SyscallDispatch {
    /// TID of the thread.
    pub tid: U32,
    /// Zero.
    pub reserved: U32,
    /// The first of these addresses.
    pub start: U64,
    /// How many there are. Behind the last address comes the first.
    pub length: U64,
    /// The byte that says whether others are made as well; 0 without one.
    pub selector: U64,
}
const _: () = assert!(size_of::<SyscallDispatch>() == 32);
payload!(SyscallDispatch, SyscallDispatch, reserved = reserved);

/// Which system call `restart_syscall` goes on with. 0 is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum RestartKind {
    /// None: `restart_syscall` fails with `EINTR`.
    None = 1,
    /// `nanosleep`, and `clock_nanosleep` with a relative time.
    Nanosleep = 2,
    /// `futex` with a time.
    Futex = 3,
    /// `poll`.
    Poll = 4,
    /// `clock_nanosleep` with a relative time, on a clock of CPU time.
    CpuSleep = 5,
}

impl RestartKind {
    /// Every kind that an agent teaches its module, in the order of the numbers.
    pub const ALL: [RestartKind; 5] = [
        RestartKind::None,
        RestartKind::Nanosleep,
        RestartKind::Futex,
        RestartKind::Poll,
        RestartKind::CpuSleep,
    ];

    /// The kind with this number on the wire.
    pub fn from_wire(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u32 == number)
    }
}

/// What the thread's `restart_block` holds (include/linux/restart_block.h). Addresses are the program's own.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Restart {
    /// TID of the thread.
    pub tid: U32,
    /// A [`RestartKind`].
    pub kind: U32,
    /// Nanosleep: the clock (`CLOCK_*`). CpuSleep: the clock as the kernel keeps it. Futex: the flags. Poll: 1 if a time is set.
    pub selector: U32,
    /// Nanosleep, CpuSleep: how the remaining time is returned (`enum timespec_type`). Futex: the value. Poll: number of entries.
    pub argument: U32,
    /// When the call ends: nanoseconds of its clock, in the view of the process.
    pub expires: I64,
    /// Nanosleep, CpuSleep: where the remaining time goes. Futex: the word. Poll: the entries.
    pub address: U64,
    /// Zero: no kind of call that goes on has a second address.
    pub address2: U64,
    /// Futex: the bit set.
    pub bitset: U32,
    /// Zero.
    pub reserved: U32,
}
const _: () = assert!(size_of::<Restart>() == 48);
payload!(Restart, Restart, reserved = reserved);
