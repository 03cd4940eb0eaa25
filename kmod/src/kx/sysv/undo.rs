// SPDX-License-Identifier: GPL-2.0

//! `SEM_UNDO` adjustments, and the undo lists that `CLONE_SYSVSEM` shares.

use super::namespace::IpcNamespace;
use super::namespace::Table;
use crate::kx::compat::container_of;
use crate::kx::list;
use crate::kx::live::read_once;
use crate::kx::prelude::*;
use crate::kx::sync::SpinGuard;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::btf;
use core::ffi::c_int;
use core::ptr;
use kernel::alloc::flags::__GFP_ZERO;
use kernel::alloc::flags::GFP_KERNEL_ACCOUNT;
use kernel::bindings;
use pmig_wire::sysv::MAX_SEMAPHORES;

/// The adjustments of one undo list to one semaphore set.
pub(crate) struct Undo<'a> {
    /// The ID of the set.
    pub(crate) set: u32,
    /// The address of the undo list, as [`crate::kx::task::Tables::undo`].
    pub(crate) owner: usize,
    /// One for each semaphore.
    pub(crate) adjustments: &'a [i16],
}

/// Where a walk continues after it has dropped its locks.
#[derive(Default)]
struct Cursor {
    /// The index of a set.
    index: c_int,
    /// How many entries of that set were visited.
    visited: usize,
}

impl Cursor {
    /// Reads the next entry in the IPC namespace of `task`.
    fn next<'a>(&mut self, task: &Task, buffer: &'a mut [i16]) -> Option<Undo<'a>> {
        let namespace = IpcNamespace::of(task)?;
        let table = namespace.read(Table::Semaphores);
        for (index, perm) in table.objects(self.index) {
            // SAFETY: This table holds `struct sem_array`. Entries of `list_id` come and go under the set's lock
            // (`find_alloc_undo()`, `exit_sem()`), and have an adjustment for each of its semaphores.
            unsafe {
                let set = container_of!(perm.as_ptr(), btf::sem_array, sem_perm);
                let _lock = SpinGuard::lock(&raw mut (*perm.as_ptr()).lock);
                let Some(entry) = list::entries(&raw mut (*set).list_id).nth(self.visited) else {
                    self.visited = 0;
                    continue;
                };
                (self.index, self.visited) = (index, self.visited.saturating_add(1));
                let undo = container_of!(entry, btf::sem_undo, list_id);
                let count = buffer.len().min((*set).sem_nsems as usize);
                ptr::copy_nonoverlapping(
                    (&raw const (*undo).semadj).cast(),
                    buffer.as_mut_ptr(),
                    count,
                );
                return Some(Undo {
                    set: u32::try_from(read_once!(perm, id)).unwrap_or(0),
                    owner: (*undo).ulp as usize,
                    adjustments: buffer.get(..count)?,
                });
            }
        }
        None
    }
}

/// Calls `each`, without locks, for every undo entry in the IPC namespace of `task`, whichever process owns it.
pub(crate) fn undos(task: &Task, mut each: impl FnMut(Undo<'_>) -> Result) -> Result {
    let mut buffer = KVVec::from_elem(0i16, MAX_SEMAPHORES, GFP_KERNEL)?;
    let mut cursor = Cursor::default();
    while let Some(undo) = cursor.next(task, &mut buffer) {
        each(undo)?;
    }
    Ok(())
}

/// Gives the current task the undo list of `first`, as `get_undo_list()` and `copy_semundo()` do.
///
/// # Safety
///
/// `first` neither runs nor exits during the call.
pub(in crate::kx) unsafe fn share_undo_list(first: &Task) -> Result {
    let first = first.as_ptr();
    // SAFETY: Only a task itself changes its undo list and `nsproxy`, and `first` does not run. `exit_sem()` frees the list with
    // `kfree()`, which matches `KBox`.
    unsafe {
        let current = bindings::get_current();
        if !(*current).sysvsem.undo_list.is_null() {
            return Err(EBUSY);
        }
        // As in `clone()`: `exit_sem()` looks up the sets of the list in the namespace of its last user.
        if (*(*first).nsproxy).ipc_ns != (*(*current).nsproxy).ipc_ns {
            return Err(EINVAL);
        }
        let mut list = (*first).sysvsem.undo_list.cast::<btf::sem_undo_list>();
        if list.is_null() {
            list = KBox::into_raw(KBox::<btf::sem_undo_list>::new_uninit(
                GFP_KERNEL_ACCOUNT | __GFP_ZERO,
            )?)
            .cast();
            sys::pmig_init_undo_list_lock(&raw mut (*list).lock);
            sys::pmig_refcount_set(&raw mut (*list).refcnt, 1);
            sys::pmig_INIT_LIST_HEAD(&raw mut (*list).list_proc);
            (*first).sysvsem.undo_list = list.cast();
        }
        bindings::refcount_inc(&raw mut (*list).refcnt);
        (*current).sysvsem.undo_list = list.cast();
    }
    Ok(())
}
