// SPDX-License-Identifier: GPL-2.0

//! The kernel's lists of processes and threads, walked under RCU.

use crate::kx::base::rcu;
use crate::kx::compat::container_of;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use core::iter;
use core::ptr;
use kernel::bindings;
use kernel::bindings::task_struct;

/// Iterates over threads of a process. Skips io_uring workers, which come and go as the kernel likes.
///
/// # Invariants
///
/// `node` is `head`, or was in the thread list of `head` during the RCU read-side section `'a`.
pub(in crate::kx) struct Threads<'a> {
    /// Comes before the list.
    first: Option<Live<'a, task_struct>>,
    head: *mut bindings::list_head,
    node: *mut bindings::list_head,
}

impl<'a> Threads<'a> {
    pub(super) const EMPTY: Self = Self {
        first: None,
        head: ptr::null_mut(),
        node: ptr::null_mut(),
    };

    /// Iterates over `first` and the threads behind it.
    ///
    /// # Safety
    ///
    /// `first` had not been released when `_guard` was taken: nothing maintains the list pointers of a released task.
    pub(in crate::kx) unsafe fn starting_at(
        first: Live<'a, task_struct>,
        _guard: &'a rcu::Guard,
    ) -> Self {
        // INVARIANT: By the safety requirement.
        Self {
            first: Some(first),
            head: head_of(first),
            node: read_once!(first, thread_node.next),
        }
    }
}

impl<'a> Iterator for Threads<'a> {
    type Item = Live<'a, task_struct>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(first) = self.first.take() {
            return Some(first);
        }
        while self.node != self.head {
            // SAFETY: Each node but the head is a `thread_node`, and RCU keeps its task (`release_task()`, kernel/exit.c).
            let thread = unsafe {
                let task = container_of!(self.node, task_struct, thread_node);
                Live::from_ptr(task)
            }?;
            self.node = read_once!(thread, thread_node.next);
            if read_once!(thread, flags) & bindings::PF_IO_WORKER == 0 {
                return Some(thread);
            }
        }
        None
    }
}

fn head_of(task: Live<'_, task_struct>) -> *mut bindings::list_head {
    // SAFETY: `signal` lives as long as the task (`__put_task_struct()`, kernel/fork.c).
    unsafe { &raw mut (*read_once!(task, signal)).thread_head }
}

/// Returns the first thread of the process of `task` that is not exiting.
///
/// It holds the process-wide state: a leader that exits while others run gives up its mm, files, `fs_struct` and namespaces
/// (`do_exit()`, kernel/exit.c).
pub(in crate::kx) fn first_alive<'a>(
    task: Live<'a, task_struct>,
    _guard: &'a rcu::Guard,
) -> Option<Live<'a, task_struct>> {
    let head = head_of(task);
    // SAFETY: The head lives as long as the task, and is maintained until the last thread is released.
    let node = unsafe { (&raw const (*head).next).read_volatile() };
    // INVARIANT: Read from the head in this RCU read-side section.
    let mut threads = Threads {
        first: None,
        head,
        node,
    };
    threads.find(|thread| read_once!(*thread, flags) & bindings::PF_EXITING == 0)
}

/// Iterates over `init_task` and the thread group leaders of the host.
pub(in crate::kx) fn processes(_guard: &rcu::Guard) -> impl Iterator<Item = Live<'_, task_struct>> {
    let init = &raw mut bindings::init_task;
    // SAFETY: `init_task` is static.
    let first = unsafe { Live::from_ptr(init) };
    iter::successors(first, move |task| {
        // SAFETY: As `next_task()`: each node is a `tasks`, and RCU keeps its task.
        let next = unsafe {
            Live::from_ptr(container_of!(
                read_once!(*task, tasks.next),
                task_struct,
                tasks
            ))
        };
        next.filter(|next| next.as_ptr() != init)
    })
}
