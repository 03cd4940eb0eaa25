// SPDX-License-Identifier: GPL-2.0
//! The address space: its layout and its mappings. Page contents are sent as [`crate::pages`].

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

wire_struct! {
    /// The layout fields of `prctl(PR_SET_MM_MAP)`, and the vdso. The tail is the saved auxiliary vector.
    pub struct Memory, size = 128 {
        /// Start of the program's code.
        pub start_code: U64,
        /// End of the program's code.
        pub end_code: U64,
        /// Start of the program's data.
        pub start_data: U64,
        /// End of the program's data.
        pub end_data: U64,
        /// Start of the heap.
        pub start_brk: U64,
        /// Current end of the heap.
        pub brk: U64,
        /// Where the stack began.
        pub start_stack: U64,
        /// Start of the arguments.
        pub arg_start: U64,
        /// End of the arguments.
        pub arg_end: U64,
        /// Start of the environment.
        pub env_start: U64,
        /// End of the environment.
        pub env_end: U64,
        /// First byte of the vdso's data pages (the lowest special mapping), 0 without a vdso.
        pub vvar_start: U64,
        /// First byte of the vdso's code, 0 without a vdso.
        pub vdso_start: U64,
        /// End of the special mappings, exclusive.
        pub vdso_end: U64,
        /// Start of the top-down search for free address space (`mmap_base`, include/linux/mm_types.h).
        pub map_base: U64,
        /// `VM_LOCKED` and `VM_LOCKONFAULT` for future mappings (`mlockall(MCL_FUTURE)`): [`LOCK_FUTURE`], [`LOCK_ON_FAULT`].
        pub lock_flags: U32,
        /// See [`setting`].
        pub settings: U32,
    }
}
payload!(Memory, Memory, tail = true);

/// Settings of the whole address space. Bits of [`Memory::settings`].
pub mod setting {
    /// `PR_SET_MDWE`: denies mappings that are both writable and executable.
    pub const DENY_WRITE_EXECUTE: u32 = 1 << 0;
    /// `PR_MDWE_NO_INHERIT`: children do not inherit that.
    pub const DENY_WRITE_EXECUTE_ALONE: u32 = 1 << 1;
    /// `PR_SET_THP_DISABLE`: no transparent huge pages.
    pub const NO_HUGE_PAGES: u32 = 1 << 2;
    /// `PR_SET_THP_DISABLE`: transparent huge pages only where advised.
    pub const HUGE_PAGES_IF_ADVISED: u32 = 1 << 3;
    /// `PR_SET_MEMORY_MERGE`: KSM for the whole process.
    pub const MERGE: u32 = 1 << 4;
    /// `MEMBARRIER_CMD_REGISTER_GLOBAL_EXPEDITED`
    pub const BARRIER_GLOBAL: u32 = 1 << 5;
    /// `MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED`
    pub const BARRIER_PRIVATE: u32 = 1 << 6;
    /// `MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED_SYNC_CORE`
    pub const BARRIER_SYNC_CORE: u32 = 1 << 7;
    /// `MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED_RSEQ`
    pub const BARRIER_RSEQ: u32 = 1 << 8;
    /// All of these.
    pub const ALL: u32 = (1 << 9) - 1;
}

/// `MCL_FUTURE`
pub const LOCK_FUTURE: u32 = 1;
/// `MCL_ONFAULT`
pub const LOCK_ON_FAULT: u32 = 2;

/// Properties of a mapping. Bits of [`Vma::flags`].
pub mod vma {
    /// `PROT_READ`
    pub const READ: u64 = 1 << 0;
    /// `PROT_WRITE`
    pub const WRITE: u64 = 1 << 1;
    /// `PROT_EXEC`
    pub const EXEC: u64 = 1 << 2;
    /// `MAP_SHARED`
    pub const SHARED: u64 = 1 << 3;
    /// `MAP_GROWSDOWN`
    pub const GROWSDOWN: u64 = 1 << 4;
    /// `MAP_NORESERVE`
    pub const NORESERVE: u64 = 1 << 5;
    /// Backed by [`super::Vma::file`]; anonymous otherwise.
    pub const FILE: u64 = 1 << 6;
    /// Shared anonymous memory: [`super::Vma::file`] is the ID of the kernel's own shmem file.
    pub const SHARED_ANONYMOUS: u64 = 1 << 7;
    /// A mapping of the vdso.
    pub const SPECIAL: u64 = 1 << 8;
    /// `mlock`
    pub const LOCKED: u64 = 1 << 9;
    /// `MLOCK_ONFAULT`
    pub const LOCK_ON_FAULT: u64 = 1 << 10;
    /// `MADV_DONTFORK`
    pub const DONTFORK: u64 = 1 << 11;
    /// `MADV_DONTDUMP`
    pub const DONTDUMP: u64 = 1 << 12;
    /// `MADV_WIPEONFORK`
    pub const WIPEONFORK: u64 = 1 << 13;
    /// `MADV_SEQUENTIAL`
    pub const SEQUENTIAL: u64 = 1 << 14;
    /// `MADV_RANDOM`
    pub const RANDOM: u64 = 1 << 15;
    /// `MADV_HUGEPAGE`
    pub const HUGEPAGE: u64 = 1 << 16;
    /// `MADV_NOHUGEPAGE`
    pub const NOHUGEPAGE: u64 = 1 << 17;
    /// `MADV_MERGEABLE`
    pub const MERGEABLE: u64 = 1 << 18;
    /// `MAP_DROPPABLE`
    pub const DROPPABLE: u64 = 1 << 19;
    /// `mseal`
    pub const SEALED: u64 = 1 << 20;
    /// May hold guard regions (`MADV_GUARD_INSTALL`), each with its [`super::GuardRegion`].
    pub const MAYBE_GUARD: u64 = 1 << 21;
    /// hugetlb memory, of pages of [`super::Vma::page_shift`].
    pub const HUGETLB: u64 = 1 << 22;
    /// Device memory (`VM_IO`, `VM_PFNMAP`, `VM_MIXEDMAP`), secret memory, or another kind without pages to copy.
    pub const DEVICE: u64 = 1 << 23;
    /// Registered with a userfaultfd.
    pub const USERFAULTFD: u64 = 1 << 24;
    /// Has a NUMA policy: its [`crate::mempolicy::MemoryPolicy`].
    pub const POLICY: u64 = 1 << 25;
    /// Has a protection key: [`super::Vma::protection_key`].
    pub const PROTECTION_KEY: u64 = 1 << 26;
    /// Shadow stack.
    pub const SHADOW_STACK: u64 = 1 << 27;
    /// `MAP_SYNC`
    pub const SYNC: u64 = 1 << 28;
    /// `VM_MAYWRITE`: may be made writable.
    pub const MAY_WRITE: u64 = 1 << 30;
    /// A kernel flag is set that this version does not understand.
    pub const UNKNOWN: u64 = 1 << 31;
    /// Accounted memory (`VM_ACCOUNT`).
    pub const ACCOUNT: u64 = 1 << 32;
    /// A System V shared memory segment.
    pub const SYSV: u64 = 1 << 33;
    /// A region of an io_uring, which is its file.
    pub const RING: u64 = 1 << 40;
    /// The ring of an [`crate::aio::AioContext`].
    pub const AIO: u64 = 1 << 44;
}

wire_struct! {
    /// One mapping. In ascending order of addresses.
    pub struct Vma, size = 40 {
        /// First byte.
        pub start: U64,
        /// End, exclusive.
        pub end: U64,
        /// Offset in the file, bytes.
        pub offset: U64,
        /// See [`vma`].
        pub flags: U64,
        /// ID of the [`crate::file::File`], 0 for none.
        pub file: U32,
        /// log2 of the page size of hugetlb memory; 0 for all other memory.
        pub page_shift: u8,
        /// The protection key (`pkey_mprotect`), 0 for the default key.
        pub protection_key: u8,
        /// Zero.
        pub reserved: [u8; 2],
    }
}
payload!(Vma, Vma, reserved = reserved);

wire_struct! {
    /// The process shares copy-on-write pages of private mappings with its parent (`fork(2)`). The tail is an array of
    /// [`crate::pages::PageRange`]: the pages of such mappings that are not shared. Several records are in ascending order
    /// of their ranges. The agent writes this record, not the module.
    #[doc(alias = "cow")]
    pub struct Inherited, size = 4 {
        /// Zero.
        pub reserved: U32,
    }
}
payload!(Inherited, Inherited, tail = true, reserved = reserved);

wire_struct! {
    /// Pre-copied pages that have not been dirtied since. The tail is an array of [`crate::pages::PageRange`]; there may be
    /// several records.
    #[doc(alias = "precopy")]
    pub struct SentAhead, size = 4 {
        /// Zero.
        pub reserved: U32,
    }
}
payload!(SentAhead, SentAhead, tail = true, reserved = reserved);

wire_struct! {
    /// Pages left for post-copy. The tail is an array of [`crate::pages::PageRange`]; there may be several records.
    #[doc(alias = "postcopy")]
    pub struct LeftBehind, size = 4 {
        /// Zero.
        pub reserved: U32,
    }
}
payload!(LeftBehind, LeftBehind, tail = true, reserved = reserved);

wire_struct! {
    /// A guard region (`MADV_GUARD_INSTALL`) inside one mapping. In ascending order of addresses. The agent finds them.
    pub struct GuardRegion, size = 16 {
        /// First byte.
        pub start: U64,
        /// End, exclusive.
        pub end: U64,
    }
}
payload!(GuardRegion, GuardRegion);

wire_struct! {
    /// The memory protection keys of a process, if the CPU supports them. Each thread's access rights are in its PKRU.
    pub struct ProtectionKeys, size = 4 {
        /// The keys that are allocated, bit n for key n. Key 0 always is.
        pub allocated: U16,
        /// The key that the kernel allocated for execute-only mappings, 0 for none.
        pub execute_only: U16,
    }
}
payload!(ProtectionKeys, ProtectionKeys);

/// Number of protection keys.
pub const KEY_COUNT: u8 = 16;
