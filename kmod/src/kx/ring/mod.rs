// SPDX-License-Identifier: GPL-2.0

//! io_uring (io_uring/): rings without requests in flight, what is registered with them, and the tasks that use them.
//!
//! Lock order: `uring_lock`, then the ring's `mmap_lock` or the mmap lock of a process.

mod context;
mod credentials;
#[cfg_attr(not(MOVES_PROVIDED_BUFFERS), path = "../compat/without/ring_group.rs")]
mod group;
mod memory;
mod poller;
mod registered;
mod state;
mod task;
mod wait;

use super::file::FileRef;
use super::live::Live;
use context::Context;
use core::ptr::NonNull;
use kernel::bindings;

pub(crate) use poller::pollers;
pub(crate) use state::Facts;
pub(crate) use task::handles;
pub(crate) use task::has_requests;
pub(super) use task::has_work;
pub(super) use task::workers;
pub(crate) use wait::answer_elsewhere;
pub(super) use wait::awaited;
pub(super) use wait::end_wait;
pub(super) use wait::is_bound;
pub(super) use wait::is_in_wait;
pub(crate) use wait::waited_for;

/// The name of a ring's file.
pub(crate) const NAME: &[u8] = b"anon_inode:[io_uring]";

/// An open file that is an io_uring.
#[derive(Clone, Copy)]
pub(crate) struct RingRef<'a>(Context<'a>);

impl<'a> RingRef<'a> {
    /// Returns `file` if it is a ring.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        let mut buffer = [0; 64];
        let is_ring = matches!(file.name(&mut buffer), Ok((name, _)) if name == NAME);
        // An `O_PATH` file has the name of a ring, but no ring.
        if !is_ring || file.open_flags() & bindings::O_PATH != 0 {
            return None;
        }
        // SAFETY: Only the kernel names anonymous inodes, and it gives this name to rings alone. The file of a ring has its
        // `io_ring_ctx` as `private_data` and keeps it (`io_uring_get_file()`).
        let context = unsafe { Live::new(NonNull::new((*file.as_ptr()).private_data.cast())?) };
        Some(Self(Context(context)))
    }
}
