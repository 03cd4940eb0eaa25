// SPDX-License-Identifier: GPL-2.0
//! C structures with a reference count, for [`ARef`](crate::kx::compat::ARef).

use crate::kx::compat::AlwaysRefCounted;
use crate::sys;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::types::Opaque;

macro_rules! counted {
    ($(#[$doc:meta])* $name:ident($inner:ty), $get:path, $put:path) => {
        $(#[$doc])*
        #[repr(transparent)]
        pub(crate) struct $name(Opaque<$inner>);

        // SAFETY: Any task may take and drop a reference, and the wrapper gives only a raw pointer.
        unsafe impl Send for $name {}
        // SAFETY: As above.
        unsafe impl Sync for $name {}

        impl $name {
            /// # Safety
            ///
            /// `object` is valid during `'a`, and its count is not zero.
            #[allow(dead_code, reason = "not each type needs it")]
            pub(crate) unsafe fn from_ptr<'a>(object: *const $inner) -> &'a Self {
                // SAFETY: By the safety requirement; the wrapper is transparent.
                unsafe { &*object.cast() }
            }

            pub(crate) fn as_ptr(&self) -> *mut $inner {
                self.0.get()
            }
        }

        // SAFETY: The count keeps the object.
        unsafe impl AlwaysRefCounted for $name {
            fn inc_ref(&self) {
                // SAFETY: The count is not zero.
                unsafe { $get(self.as_ptr()) };
            }

            unsafe fn dec_ref(object: NonNull<Self>) {
                // SAFETY: The caller gives up its reference.
                unsafe { $put(object.as_ptr().cast()) };
            }
        }
    };
}

counted!(
    /// `struct cred`.
    Credential(bindings::cred),
    sys::pmig_get_cred,
    sys::pmig_put_cred
);
counted!(
    /// `struct file`.
    File(bindings::file),
    sys::pmig_get_file,
    bindings::fput
);
counted!(
    /// `struct mm_struct`, by `mm_users`. A work queue frees the memory after the last one.
    MmUser(bindings::mm_struct),
    sys::pmig_mmget,
    bindings::mmput_async
);
