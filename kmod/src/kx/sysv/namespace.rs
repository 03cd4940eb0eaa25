// SPDX-License-Identifier: GPL-2.0

//! IPC namespaces and their tables of System V objects.

use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::sync::SpinGuard;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::btf;
use core::ffi::c_int;
use core::iter::successors;
use core::marker::PhantomData;
use core::ptr::NonNull;
use kernel::bindings;

/// `IPC_*_IDS` of ipc/util.h: an index into `ipc_namespace::ids`.
#[derive(Clone, Copy)]
pub(super) enum Table {
    Semaphores = 0,
    Messages = 1,
    SharedMemory = 2,
}

/// A counted reference to an IPC namespace.
pub(super) struct IpcNamespace(NonNull<bindings::ipc_namespace>);

impl IpcNamespace {
    /// The namespace of `task`. `None` if it has exited.
    pub(super) fn of(task: &Task) -> Option<Self> {
        // SAFETY: `alloc_lock` keeps the task's `nsproxy` (include/linux/nsproxy.h), which keeps its namespaces.
        unsafe {
            let _lock = SpinGuard::lock(&raw mut (*task.as_ptr()).alloc_lock);
            let nsproxy = Live::from_ptr(read_once!(task.raw(), nsproxy))?;
            NonNull::new(sys::pmig_get_ipc_ns(read_once!(nsproxy, ipc_ns))).map(Self)
        }
    }

    fn ids(&self, table: Table) -> *mut btf::ipc_ids {
        let namespace = self.0.as_ptr().cast::<btf::ipc_namespace>();
        // SAFETY: The reference keeps the namespace, which has an entry for each `Table`.
        unsafe { &raw mut (*namespace).ids[table as usize] }
    }

    /// Takes the `rwsem` of a table for reading.
    pub(super) fn read(&self, table: Table) -> TableGuard<'_> {
        let ids = self.ids(table);
        // SAFETY: The reference keeps the table. This may sleep.
        unsafe { bindings::down_read(&raw mut (*ids).rwsem) };
        TableGuard {
            ids,
            unlock: bindings::up_read,
            namespace: PhantomData,
        }
    }

    /// Takes the `rwsem` of a table for writing.
    pub(super) fn write(&self, table: Table) -> TableGuard<'_> {
        let ids = self.ids(table);
        // SAFETY: The reference keeps the table. This may sleep.
        unsafe { bindings::down_write(&raw mut (*ids).rwsem) };
        TableGuard {
            ids,
            unlock: bindings::up_write,
            namespace: PhantomData,
        }
    }
}

impl Drop for IpcNamespace {
    fn drop(&mut self) {
        // SAFETY: `of` took this reference.
        unsafe { sys::put_ipc_ns(self.0.as_ptr()) };
    }
}

/// Holds the `rwsem` of a table, so that no object is added or removed.
pub(super) struct TableGuard<'a> {
    ids: *mut btf::ipc_ids,
    unlock: unsafe extern "C" fn(*mut bindings::rw_semaphore),
    namespace: PhantomData<&'a IpcNamespace>,
}

impl TableGuard<'_> {
    /// The objects from index `first` on, with their indices.
    pub(super) fn objects(
        &self,
        first: c_int,
    ) -> impl Iterator<Item = (c_int, Live<'_, bindings::kern_ipc_perm>)> {
        let next = |mut index: c_int| {
            // SAFETY: The `rwsem` protects the IDR and keeps its objects.
            let object = unsafe {
                Live::from_ptr(
                    bindings::idr_get_next(&raw mut (*self.ids).ipcs_idr, &mut index).cast(),
                )
            };
            Some((index, object?))
        };
        successors(next(first), move |(index, _)| next(index.checked_add(1)?))
    }
}

impl Drop for TableGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: `unlock` matches how the `rwsem` was taken.
        unsafe { (self.unlock)(&raw mut (*self.ids).rwsem) };
    }
}
