// SPDX-License-Identifier: GPL-2.0

//! Finds out whether a task waits for input on a file, so that a relay need not read ahead.
//!
//! The file's `poll` method names its wait queues, and for pipes, terminals and sockets the first is that of readers.
//! The answer is a hint: it may be out of date at once.

use super::file::FileRef;
use super::list;
use super::sync::SpinGuard;
use crate::kx::compat::container_of;
use crate::kx::prelude::*;
use crate::sys;
use core::mem::MaybeUninit;
use kernel::bindings;
use pmig_wire::netlink::ANY_BYTES;

/// `EPOLLIN` (include/uapi/linux/eventpoll.h).
const READABLE: u32 = 1;
/// How many waiters are looked at with interrupts disabled.
const MAX_WAITERS: usize = 64;

/// A poll table that looks at a wait queue instead of joining it.
#[repr(C)]
struct Probe {
    table: bindings::poll_table,
    /// The result, once the first queue has been seen.
    bytes: Option<u64>,
}

/// Returns for how many bytes a task waits: the count of a blocked `read`, [`ANY_BYTES`], or 0 if none waits or the file
/// is readable.
pub(crate) fn of(file: &FileRef) -> Result<u64> {
    let kind = file.attributes()?.mode & bindings::S_IFMT;
    if ![bindings::S_IFIFO, bindings::S_IFSOCK, bindings::S_IFCHR].contains(&kind) {
        return Err(EINVAL);
    }
    let mut probe = Probe {
        table: bindings::poll_table {
            _qproc: Some(inspect),
            _key: READABLE,
        },
        bytes: None,
    };
    // SAFETY: The file keeps its operations, and this is `vfs_poll()`. The table is the start of `probe`, which outlives
    // the call, and no wait queue refers to it afterwards.
    let events = unsafe {
        let poll = (*(*file.as_ptr()).f_op).poll.ok_or(EINVAL)?;
        poll(file.as_ptr(), (&raw mut probe).cast())
    };
    Ok(probe.bytes.filter(|_| events & READABLE == 0).unwrap_or(0))
}

/// The `_qproc` of a [`Probe`].
///
/// # Safety
///
/// `table` is the start of a `Probe`, and `queue` is valid during the call, as for `poll_wait()`.
unsafe extern "C" fn inspect(
    _file: *mut bindings::file,
    queue: *mut bindings::wait_queue_head,
    table: *mut bindings::poll_table,
) {
    // SAFETY: Guaranteed by the caller. The lock of the queue keeps its entries.
    unsafe {
        let probe = &mut *table.cast::<Probe>();
        if probe.bytes.is_some() {
            return;
        }
        let _lock = SpinGuard::lock_irq(&raw mut (*queue).lock);
        let entries = list::entries(&raw mut (*queue).head).take(MAX_WAITERS);
        let entries = entries.map(|at| container_of!(at, bindings::wait_queue_entry, entry));
        probe.bytes = Some(entries.map(|entry| wanted(&*entry)).max().unwrap_or(0));
    }
}

/// Returns for how many bytes the owner of a wait queue entry waits.
///
/// # Safety
///
/// The entry is in a queue whose lock is held.
unsafe fn wanted(entry: &bindings::wait_queue_entry) -> u64 {
    let of_tasks = [
        bindings::autoremove_wake_function as usize,
        bindings::woken_wake_function as usize,
    ];
    if !entry
        .func
        .is_some_and(|func| of_tasks.contains(&(func as usize)))
    {
        return ANY_BYTES;
    }
    let mut copy = MaybeUninit::<bindings::pt_regs>::uninit();
    // SAFETY: With these functions `private` is a task (kernel/sched/wait.c), which cannot leave its wait without the
    // lock. `copy_from_kernel_nofault()` has filled `copy` if it returns 0.
    let regs = unsafe {
        let from = sys::pmig_task_pt_regs(entry.private.cast());
        let size = size_of_val(&copy);
        match bindings::copy_from_kernel_nofault(copy.as_mut_ptr().cast(), from.cast(), size) {
            0 => copy.assume_init(),
            _ => return ANY_BYTES,
        }
    };
    match regs.orig_ax as u32 {
        bindings::__NR_read | bindings::__NR_recvfrom => regs.dx as u64,
        // A socket has one queue for both directions.
        bindings::__NR_write
        | bindings::__NR_writev
        | bindings::__NR_sendto
        | bindings::__NR_sendmsg => 0,
        _ => ANY_BYTES,
    }
}
