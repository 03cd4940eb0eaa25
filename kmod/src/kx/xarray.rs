// SPDX-License-Identifier: GPL-2.0

//! Walks an XArray that belongs to the kernel.

use core::ffi::c_void;
use core::iter::from_fn;
use core::ptr::NonNull;
use kernel::bindings;

/// The filter for all entries (include/linux/xarray.h), which the bindings of 6.12 lack.
const XA_PRESENT: bindings::xa_mark_t = 8;

/// The entries of an XArray from index `first` on, with their indices.
///
/// # Safety
///
/// `array` is valid for as long as the result is used.
pub(super) unsafe fn xa_entries(
    array: *mut bindings::xarray,
    first: usize,
) -> impl Iterator<Item = (usize, NonNull<c_void>)> {
    let mut next = Some(first);
    from_fn(move || {
        let mut index = next?;
        // SAFETY: The caller keeps the array, and `xa_find()` takes the RCU read lock itself.
        let entry = unsafe { bindings::xa_find(array, &mut index, usize::MAX, XA_PRESENT) };
        let entry = NonNull::new(entry)?;
        next = index.checked_add(1);
        Some((index, entry))
    })
}
