// SPDX-License-Identifier: GPL-2.0

//! POSIX message queues (ipc/mqueue.c): their attributes and queued messages.

use super::file::FileRef;
use super::task::Task;
use crate::sys;
use core::mem::MaybeUninit;
use kernel::bindings;
use kernel::prelude::*;

pub(crate) use crate::sys::pmig_mqueue as Facts;

/// Size of the header before each copied message: length, priority and four reserved bytes.
const HEAD: usize = size_of::<sys::pmig_mqueue_message>();
const _: () = assert!(HEAD == 16);

/// `SIGEV_SIGNAL` and `SIGEV_NONE` of include/uapi/asm-generic/siginfo.h.
pub(crate) const SIGEV_SIGNAL: i32 = bindings::SIGEV_SIGNAL as i32;
pub(crate) const SIGEV_NONE: i32 = bindings::SIGEV_NONE as i32;

/// An open file that is a POSIX message queue.
#[derive(Clone, Copy)]
pub(crate) struct QueueRef<'a>(&'a FileRef);

impl<'a> QueueRef<'a> {
    /// Returns `None` unless `file` is a message queue in the IPC namespace of `task`.
    pub(crate) fn of(file: &'a FileRef, task: &Task) -> Option<Self> {
        // SAFETY: The references keep both alive, and the file its mount and its inode.
        unsafe { sys::pmig_file_is_mqueue(file.as_ptr(), task.as_ptr()) }.then_some(Self(file))
    }

    /// Returns the queue's attributes.
    pub(crate) fn facts(self) -> Facts {
        let mut read = MaybeUninit::<Facts>::zeroed();
        // SAFETY: The file is alive and such a queue, and zeroes are a valid value.
        unsafe {
            sys::pmig_mqueue_read(self.0.as_ptr(), read.as_mut_ptr());
            read.assume_init()
        }
    }

    /// Calls `each` with the priority and the bytes of each message, in the order in which they would be received.
    pub(crate) fn messages(
        self,
        facts: &Facts,
        mut each: impl FnMut(u32, &[u8]) -> Result,
    ) -> Result {
        let heads = facts.count.saturating_mul(HEAD as u64);
        let size = usize::try_from(facts.bytes.saturating_add(heads)).map_err(|_| EINVAL)?;
        if size == 0 {
            return Ok(());
        }
        let mut buffer = KVVec::from_elem(0u8, size, GFP_KERNEL)?;
        // SAFETY: The file is alive and such a queue; the buffer has the given length.
        let used = unsafe {
            sys::pmig_mqueue_messages(self.0.as_ptr(), buffer.as_mut_ptr(), buffer.len())
        };
        // More messages were sent meanwhile.
        let used = usize::try_from(used).map_err(|_| EAGAIN)?;
        let mut rest = buffer.get(..used).ok_or(EINVAL)?;
        while let Some((head, more)) = rest.split_first_chunk::<HEAD>() {
            let [l0, l1, l2, l3, l4, l5, l6, l7, p0, p1, p2, p3, ..] = *head;
            let length = u64::from_ne_bytes([l0, l1, l2, l3, l4, l5, l6, l7]);
            let priority = u32::from_ne_bytes([p0, p1, p2, p3]);
            let length = usize::try_from(length).map_err(|_| EINVAL)?;
            let (bytes, more) = more.split_at_checked(length).ok_or(EINVAL)?;
            each(priority, bytes)?;
            rest = more;
        }
        Ok(())
    }
}

/// Returns the key by which [`Facts`] identifies the `mq_notify` owner, for the process of `task`.
pub(crate) fn process_number(task: &Task) -> usize {
    // SAFETY: The task is alive.
    unsafe { sys::pmig_task_process_number(task.as_ptr()) }
}
