// SPDX-License-Identifier: GPL-2.0

//! Kernel structures that other CPUs change while they are read.
//!
//! A Rust reference promises that its target does not change, so the compiler may read a field twice and believe that both values
//! are the same. [`Live`] gives no reference: [`read_once!`] copies one field, as `READ_ONCE()` does in C.

use core::marker::PhantomData;
use core::ptr::NonNull;

/// A structure that may change at any time.
///
/// # Invariants
///
/// The pointer is valid for reads during `'a`.
pub(super) struct Live<'a, T>(NonNull<T>, PhantomData<&'a ()>);

impl<T> Clone for Live<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Live<'_, T> {}

impl<T> Live<'_, T> {
    /// Wraps a pointer.
    ///
    /// # Safety
    ///
    /// It must be valid for reads for as long as the result is used.
    pub(super) unsafe fn new(pointer: NonNull<T>) -> Self {
        Self(pointer, PhantomData)
    }

    /// Wraps a pointer, unless it is null.
    ///
    /// # Safety
    ///
    /// As for [`Live::new`].
    pub(super) unsafe fn from_ptr(pointer: *mut T) -> Option<Self> {
        NonNull::new(pointer).map(|pointer| Self(pointer, PhantomData))
    }

    /// The pointer.
    pub(super) fn as_ptr(self) -> *mut T {
        self.0.as_ptr()
    }
}

/// Copies a field of a [`Live`] structure: `read_once!(task, se.sum_exec_runtime)`. A field larger than a word may be torn.
macro_rules! read_once {
    ($live:expr, $($field:ident).+) => {{
        let pointer = $crate::kx::live::Live::as_ptr($live);
        #[allow(unused_unsafe)]
        // SAFETY: The structure is valid by the invariant of `Live`, and a path of fields follows no raw pointer.
        let value = unsafe { core::ptr::read_volatile(&raw const (*pointer).$($field).+) };
        value
    }};
}

pub(super) use read_once;
