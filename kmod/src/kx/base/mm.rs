// SPDX-License-Identifier: GPL-2.0
//! The mmap lock, and the VMAs that it keeps.

use crate::kx::base::references::MmUser;
use crate::sys;
use core::marker::PhantomData;
use kernel::bindings;

/// Holds the mmap lock for reading.
pub(crate) struct MmapReadGuard<'a>(&'a MmUser, PhantomData<*mut ()>);

impl<'a> MmapReadGuard<'a> {
    pub(crate) fn try_lock(mm: &'a MmUser) -> Option<Self> {
        // SAFETY: The reference keeps the mm.
        unsafe { sys::pmig_mmap_read_trylock(mm.as_ptr()) }.then(|| Self(mm, PhantomData))
    }

    /// Returns the first VMA that ends after `address`.
    pub(crate) fn find_vma(&self, address: usize) -> Option<VmaRef<'_>> {
        // SAFETY: The lock is held.
        let vma = unsafe { bindings::find_vma(self.0.as_ptr(), address) };
        (!vma.is_null()).then_some(VmaRef(vma, PhantomData))
    }

    /// Returns the VMA that contains `address`.
    pub(crate) fn vma_lookup(&self, address: usize) -> Option<VmaRef<'_>> {
        self.find_vma(address).filter(|vma| vma.start() <= address)
    }

    pub(crate) fn mm(&self) -> *mut bindings::mm_struct {
        self.0.as_ptr()
    }
}

impl Drop for MmapReadGuard<'_> {
    fn drop(&mut self) {
        // SAFETY: This task holds the lock: the guard is not `Send`.
        unsafe { sys::pmig_mmap_read_unlock(self.0.as_ptr()) };
    }
}

/// A VMA that the mmap lock keeps during `'a`.
#[derive(Clone, Copy)]
pub(crate) struct VmaRef<'a>(*mut bindings::vm_area_struct, PhantomData<&'a ()>);

impl VmaRef<'_> {
    pub(crate) fn as_ptr(self) -> *mut bindings::vm_area_struct {
        self.0
    }

    pub(crate) fn start(self) -> usize {
        // SAFETY: The lock keeps the VMA.
        unsafe { (*self.0).__bindgen_anon_1.__bindgen_anon_1.vm_start }
    }

    pub(crate) fn end(self) -> usize {
        // SAFETY: The lock keeps the VMA.
        unsafe { (*self.0).__bindgen_anon_1.__bindgen_anon_1.vm_end }
    }

    pub(crate) fn flags(self) -> usize {
        // SAFETY: The lock keeps the VMA.
        unsafe { (*self.0).__bindgen_anon_2.vm_flags }
    }
}
