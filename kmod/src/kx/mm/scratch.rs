// SPDX-License-Identifier: GPL-2.0

//! A temporary mapping in the calling process, for kernel functions that read only user memory.

use crate::kx::compat;
use crate::kx::prelude::*;
use crate::sys;
use core::marker::PhantomData;
use core::ptr;
use kernel::bindings;
use kernel::error::from_err_ptr;
use kernel::uaccess::UserSlice;

/// An anonymous mapping of the current task, unmapped on drop.
pub(in crate::kx) struct ScratchMapping {
    address: usize,
    length: usize,
    _current: PhantomData<*mut ()>,
}

impl ScratchMapping {
    /// Maps the concatenation of `parts`. Fails with `EINVAL` in a kernel thread.
    pub(in crate::kx) fn new(parts: &[&[u8]]) -> Result<Self> {
        // SAFETY: The current task is alive.
        if unsafe { (*bindings::get_current()).flags } & bindings::PF_KTHREAD != 0 {
            return Err(EINVAL);
        }
        let length = parts
            .iter()
            .try_fold(0usize, |sum, part| sum.checked_add(part.len()))
            .ok_or(EINVAL)?;
        let protection = sys::PMIG_PROT_READ | sys::PMIG_PROT_WRITE;
        let flags = sys::PMIG_MAP_PRIVATE | sys::PMIG_MAP_ANONYMOUS;
        // SAFETY: The current task has an mm, and `vm_mmap()` checks its arguments.
        let address =
            unsafe { bindings::vm_mmap(ptr::null_mut(), 0, length, protection, flags, 0) };
        from_err_ptr(address as *mut u8)?;
        let mapping = Self {
            address,
            length,
            _current: PhantomData,
        };
        let mut writer = UserSlice::new(compat::user_pointer(address), length).writer();
        parts.iter().try_for_each(|part| writer.write_slice(part))?;
        Ok(mapping)
    }

    /// Returns the `__user` pointer.
    pub(in crate::kx) fn as_user_ptr<T>(&self) -> *mut T {
        self.address as *mut T
    }

    /// Returns the length of the contents.
    pub(in crate::kx) fn len(&self) -> usize {
        self.length
    }
}

impl Drop for ScratchMapping {
    fn drop(&mut self) {
        // SAFETY: This is the task that made the mapping, because the type is not `Send`.
        unsafe { bindings::vm_munmap(self.address, self.length) };
    }
}
