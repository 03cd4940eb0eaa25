// SPDX-License-Identifier: GPL-2.0
//! Linux native AIO (`io_setup`). An idle context consists of its ring's head and tail, and the completion events
//! between them.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Requests are in flight that may never complete, or did not complete in time. A bit of [`AioContext::state`].
pub const AIO_BUSY: u32 = 1;

/// Size of a completion event (`struct io_event`, include/uapi/linux/aio_abi.h).
pub const AIO_EVENT: u64 = 32;
/// Maximum pages of a ring: at most 2^28 bytes of events (`ioctx_alloc()`, fs/aio.c), plus a few more.
pub const MAX_AIO_PAGES: u32 = (1 << 16) + 1;
/// Maximum events in one record: one ring page.
pub const AIO_PIECE: usize = 128;

wire_struct! {
    /// An AIO context. It follows the mappings of its process; its ring is the mapping with [`crate::mm::vma::AIO`].
    pub struct AioContext, size = 32 {
        /// Address of the ring, which is also the `aio_context_t`.
        pub address: U64,
        /// Index among the contexts of the process.
        pub index: U32,
        /// Size of the ring in pages.
        pub pages: U32,
        /// `nr_events` of `io_setup`.
        pub requests: U32,
        /// [`AIO_BUSY`]
        pub state: U32,
        /// Ring index of the first unread event.
        pub head: U32,
        /// Ring index after the last event.
        pub tail: U32,
    }
}
payload!(AioContext, AioContext);

wire_struct! {
    /// Unread completion events, in order after their context. The tail is an array of `struct io_event`.
    pub struct AioEvents, size = 8 {
        /// [`AioContext::index`]
        pub context: U32,
        /// Ring index of the first event.
        pub first: U32,
    }
}
payload!(AioEvents, AioEvents, tail = true);
