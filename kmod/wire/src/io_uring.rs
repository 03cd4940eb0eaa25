// SPDX-License-Identifier: GPL-2.0
//! io_uring. An idle ring consists of two memory regions and the kernel's positions in them.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// How a ring was set up. Bits of [`Ring::setup`].
pub mod setup {
    /// `IORING_SETUP_SUBMIT_ALL`
    pub const SUBMIT_ALL: u32 = 1 << 0;
    /// `IORING_SETUP_COOP_TASKRUN`
    pub const COOP_TASKRUN: u32 = 1 << 1;
    /// `IORING_SETUP_TASKRUN_FLAG`
    pub const TASKRUN_FLAG: u32 = 1 << 2;
    /// `IORING_SETUP_SQE128`
    pub const SQE128: u32 = 1 << 3;
    /// `IORING_SETUP_CQE32`
    pub const CQE32: u32 = 1 << 4;
    /// `IORING_SETUP_NO_SQARRAY`
    pub const NO_SQARRAY: u32 = 1 << 5;
    /// `IORING_SETUP_SINGLE_ISSUER`
    pub const SINGLE_ISSUER: u32 = 1 << 6;
    /// `IORING_SETUP_DEFER_TASKRUN`
    pub const DEFER_TASKRUN: u32 = 1 << 7;
    /// `IORING_SETUP_R_DISABLED`, and not enabled yet.
    pub const DISABLED: u32 = 1 << 8;
    /// `IORING_SETUP_IOPOLL`
    pub const IOPOLL: u32 = 1 << 9;
    /// `IORING_SETUP_HYBRID_IOPOLL`
    pub const HYBRID_IOPOLL: u32 = 1 << 10;
    /// `IORING_SETUP_CQE_MIXED`
    pub const CQE_MIXED: u32 = 1 << 11;
    /// `IORING_SETUP_SQE_MIXED`
    pub const SQE_MIXED: u32 = 1 << 12;
    /// `IORING_SETUP_SQPOLL`; see [`super::RingPoller`].
    pub const SQPOLL: u32 = 1 << 13;
    /// `IORING_SETUP_NO_MMAP`; see [`super::RingMemory`].
    pub const NO_MMAP: u32 = 1 << 14;
    /// `IORING_SETUP_SQ_REWIND`
    pub const SQ_REWIND: u32 = 1 << 15;
    /// All of these.
    pub const ALL: u32 = (1 << 16) - 1;
}

/// Further state of a ring. Bits of [`Ring::state`].
pub mod state {
    /// Requests are in flight, or the completion queue has overflowed.
    pub const BUSY: u32 = 1 << 0;
    /// It has a registration that [`Ring`] and [`RingSlot`] cannot express.
    pub const REGISTERED: u32 = 1 << 1;
    /// It has a setup that [`super::setup`] cannot express.
    pub const SPECIAL: u32 = 1 << 2;
    /// Its pinned memory is charged to a user.
    pub const CHARGED: u32 = 1 << 3;
    /// Its eventfd signals only asynchronous completions (`IORING_REGISTER_EVENTFD_ASYNC`).
    pub const EVENTFD_ASYNC: u32 = 1 << 4;
    /// Restrictions limit the SQE opcodes and flags.
    pub const FEW_OPERATIONS: u32 = 1 << 5;
    /// Restrictions limit the register opcodes.
    pub const FEW_REGISTRATIONS: u32 = 1 << 6;
    /// NAPI `prefer_busy_poll` is set.
    pub const PREFERS_POLLING: u32 = 1 << 7;
    /// All of these.
    pub const ALL: u32 = (1 << 8) - 1;
}

/// Maximum entries of a submission queue (`IORING_MAX_ENTRIES`); a completion queue may have twice as many.
pub const MAX_ENTRIES: u32 = 32768;
/// Maximum number of registered files (`IORING_MAX_FIXED_FILES`).
pub const MAX_FILES: u32 = 1 << 20;
/// Maximum number of registered buffers (`IORING_MAX_REG_BUFFERS`).
pub const MAX_BUFFERS: u32 = 1 << 14;

wire_struct! {
    /// One io_uring.
    #[doc(alias = "io_uring")]
    pub struct Ring, size = 116 {
        /// ID of the [`crate::file::File`].
        pub file: U32,
        /// For the restoring module: a file descriptor of the ring. 0 otherwise.
        pub fd: U32,
        /// See [`setup`].
        pub setup: U32,
        /// See [`state`].
        pub state: U32,
        /// Entries of the submission queue.
        pub sq_entries: U32,
        /// Entries of the completion queue.
        pub cq_entries: U32,
        /// Number of SQEs that the kernel has consumed, modulo 2³².
        pub sq_head: U32,
        /// Number of CQEs that the kernel has posted, modulo 2³².
        pub cq_tail: U32,
        /// TID of the only thread that may submit; 0 for any.
        pub submitter: U32,
        /// The user that is charged, with [`state::CHARGED`].
        pub payer: U32,
        /// Host PID on the source of the process whose memory the ring pins or its kernel thread uses; 0 for none.
        pub memory: U32,
        /// Size of the registered file table; see [`RingSlot`].
        pub files: U32,
        /// Size of the registered buffer table.
        pub buffers: U32,
        /// Start of the slot range for automatic file allocation (`IORING_REGISTER_FILE_ALLOC_RANGE`).
        pub choice_start: U32,
        /// End of that range, exclusive.
        pub choice_end: U32,
        /// ID of the registered eventfd; 0 for none.
        pub eventfd: U32,
        /// Limits on bounded and unbounded io-wq workers; 0 for the default.
        pub workers: [U32; 2],
        /// With [`state::FEW_OPERATIONS`], the allowed opcodes: bits `1 << IORING_OP_*`.
        pub operations: [U64; 2],
        /// With [`state::FEW_REGISTRATIONS`], the allowed register opcodes: bits `1 << IORING_REGISTER_*`.
        pub registrations: U64,
        /// With [`state::FEW_OPERATIONS`], the allowed and the required `IOSQE_*` flags.
        pub entry_flags: [U32; 2],
        /// The clock of wait timeouts: `CLOCK_MONOTONIC` or `CLOCK_BOOTTIME`.
        pub clock: U32,
        /// The NAPI tracking mode: `IO_URING_NAPI_TRACKING_*`.
        pub tracking: U32,
        /// The NAPI busy poll timeout, microseconds.
        pub polling: U32,
    }
}
payload!(Ring, Ring);

/// A registered file. A value of [`RingSlot::kind`].
pub const SLOT_FILE: u32 = 1;
/// A registered buffer. A value of [`RingSlot::kind`].
pub const SLOT_BUFFER: u32 = 2;
/// A registered file for which no process has a file descriptor.
pub const SLOT_LONE_FILE: u32 = 3;

wire_struct! {
    /// A file or a buffer that is registered with a ring.
    pub struct RingSlot, size = 40 {
        /// ID of the ring's [`crate::file::File`].
        pub file: U32,
        /// See [`SLOT_FILE`].
        pub kind: U32,
        /// The slot index.
        pub index: U32,
        /// ID of the file that is registered.
        pub target: U32,
        /// Address of the registered buffer.
        pub address: U64,
        /// Its length in bytes.
        pub length: U64,
        /// The tag posted in a CQE when the resource is released; 0 for none.
        pub tag: U64,
    }
}
payload!(RingSlot, RingSlot);

/// Maximum number of rings that a thread can register (`IO_RINGFD_REG_MAX`).
pub const MAX_HANDLES: u32 = 16;

wire_struct! {
    /// A ring fd that a thread has registered (`IORING_REGISTER_RING_FDS`).
    pub struct RingHandle, size = 12 {
        /// ID of the ring's [`crate::file::File`].
        pub file: U32,
        /// TID of the thread.
        pub tid: U32,
        /// The index that it uses instead of a file descriptor.
        pub index: U32,
    }
}
payload!(RingHandle, RingHandle);

/// The region with the heads and tails of both queues, the CQEs and the SQ array. See [`RingData::region`].
pub const REGION_QUEUES: u32 = 0;
/// The region with the SQEs. See [`RingData::region`].
pub const REGION_SUBMISSIONS: u32 = 1;
/// The provided buffer ring of a group with [`GROUP_MAPPED`]. See [`RingData::region`].
pub const REGION_BUFFERS: u32 = 2;
/// Maximum data in one record, in bytes.
pub const PIECE: usize = 4096;

wire_struct! {
    /// A chunk of a ring's region. The tail is the data; bytes in no record are zero.
    pub struct RingData, size = 24 {
        /// ID of the [`crate::file::File`].
        pub file: U32,
        /// A descriptor of it, as in [`Ring::fd`].
        pub fd: U32,
        /// See [`REGION_QUEUES`].
        pub region: U32,
        /// With [`REGION_BUFFERS`], [`RingGroup::group`]; else 0.
        pub group: U32,
        /// Offset in the region.
        pub offset: U64,
    }
}
payload!(RingData, RingData, tail = true);

/// The kernel allocated the buffer ring (`IOU_PBUF_RING_MMAP`). A bit of [`RingGroup::flags`].
pub const GROUP_MAPPED: u32 = 1;
/// Buffers are consumed incrementally (`IOU_PBUF_RING_INC`). A bit of [`RingGroup::flags`].
pub const GROUP_INCREMENTAL: u32 = 2;
/// Maximum entries of a buffer ring (`io_register_pbuf_ring()`, io_uring/kbuf.c).
pub const MAX_GROUP_ENTRIES: u32 = 32768;
/// Maximum buffers of a group without a ring (`MAX_BIDS_PER_BGID`, io_uring/kbuf.c).
pub const MAX_PROVIDED: usize = 65536;
/// Size of `struct io_uring_buf` (include/uapi/linux/io_uring.h).
pub const PROVIDED: usize = 16;

wire_struct! {
    /// A group of provided buffers. They are either in a buffer ring, which only the program fills, or in a kernel list:
    /// the tail, an array of `struct io_uring_buf`. A list that exceeds one record continues in the next, which repeats
    /// this structure.
    #[doc(alias = "provided_buffers")]
    pub struct RingGroup, size = 40 {
        /// ID of the [`crate::file::File`].
        pub file: U32,
        /// A descriptor of it, as in [`Ring::fd`].
        pub fd: U32,
        /// The buffer group ID.
        pub group: U32,
        /// See [`GROUP_MAPPED`].
        pub flags: U32,
        /// Entries of its ring; 0 without one.
        pub entries: U32,
        /// Number of entries that the kernel has consumed, modulo 2¹⁶.
        pub head: U32,
        /// With [`GROUP_INCREMENTAL`], the minimum bytes left for a buffer to be used again; 0 for any.
        pub least: U32,
        /// Zero.
        pub reserved: U32,
        /// Address of the buffer ring, if the program allocated it.
        pub address: U64,
    }
}
payload!(RingGroup, RingGroup, tail = true, reserved = reserved);

wire_struct! {
    /// The SQPOLL thread of a ring (`IORING_SETUP_SQPOLL`). Several rings of a process may share one.
    #[doc(alias = "sqpoll")]
    pub struct RingPoller, size = 16 {
        /// ID of the ring's [`crate::file::File`]; 0 if none of the processes has it.
        pub file: U32,
        /// Its host TID on the source; without a ring, the host PID of the process that it belongs to.
        pub thread: U32,
        /// `sq_thread_idle`, milliseconds.
        pub idle: U32,
        /// The CPU that it is bound to, plus one; 0 for none.
        pub cpu: U32,
    }
}
payload!(RingPoller, RingPoller);

wire_struct! {
    /// A personality or the SQPOLL credentials of a ring, identified by a thread that has the same credentials.
    #[doc(alias = "personality")]
    pub struct RingCredentials, size = 16 {
        /// ID of the ring's [`crate::file::File`].
        pub file: U32,
        /// A descriptor of it, as in [`Ring::fd`].
        pub fd: U32,
        /// The personality ID; 0 for the credentials of the [`RingPoller`].
        pub number: U32,
        /// TID of the thread.
        pub tid: U32,
    }
}
payload!(RingCredentials, RingCredentials);

wire_struct! {
    /// The addresses of a ring in user-allocated memory (`IORING_SETUP_NO_MMAP`).
    pub struct RingMemory, size = 20 {
        /// ID of the ring's [`crate::file::File`].
        pub file: U32,
        /// The address of [`REGION_QUEUES`].
        pub queues: U64,
        /// The address of [`REGION_SUBMISSIONS`].
        pub submissions: U64,
    }
}
payload!(RingMemory, RingMemory);
