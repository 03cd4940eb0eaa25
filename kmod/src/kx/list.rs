// SPDX-License-Identifier: GPL-2.0

//! Walks the kernel's `struct list_head` lists.

use core::iter::from_fn;
use kernel::bindings::list_head;

/// As `list_empty()`.
///
/// # Safety
///
/// `head` is valid. The list may change meanwhile.
pub(super) unsafe fn is_empty(head: *const list_head) -> bool {
    // SAFETY: The caller vouches for `head`.
    unsafe { (&raw const (*head).next).read_volatile() }.cast_const() == head
}

/// As `list_for_each()`.
///
/// # Safety
///
/// The list is valid and does not change for as long as the result is used.
pub(super) unsafe fn entries(head: *mut list_head) -> impl Iterator<Item = *mut list_head> {
    let mut last = head;
    from_fn(move || {
        // SAFETY: `last` is the head or an entry of the list, which the caller keeps unchanged.
        let next = unsafe { (*last).next };
        (next != head).then(|| {
            last = next;
            next
        })
    })
}
