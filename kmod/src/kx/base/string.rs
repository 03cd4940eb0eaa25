// SPDX-License-Identifier: GPL-2.0
//! Conversions between `CStr` and the kernel's `char`, which is unsigned.

#![allow(clippy::disallowed_methods, reason = "older series lack `CStrExt`")]

use core::ffi::CStr;

/// Returns a pointer to `string` for a C function.
pub(crate) fn as_char_ptr<Char>(string: &CStr) -> *const Char {
    string.as_ptr().cast()
}

/// Borrows a C string.
///
/// # Safety
///
/// `string` must point to bytes that end with a zero, and that stay valid and unchanged for `'a`.
pub(crate) unsafe fn from_char_ptr<'a, Char>(string: *const Char) -> &'a CStr {
    // SAFETY: The caller guarantees what `from_ptr` requires.
    unsafe { CStr::from_ptr(string.cast()) }
}
