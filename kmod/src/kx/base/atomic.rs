// SPDX-License-Identifier: GPL-2.0
//! Atomics, also of enums and of the fields of C structures.
//!
//! On x86-64 the orderings of Rust compile to what the kernel's do: `READ_ONCE()`, `smp_load_acquire()`, `smp_store_release()`,
//! and a locked instruction.

use core::cell::UnsafeCell;
use core::mem::transmute_copy;
use core::sync::atomic::AtomicU32;
use core::sync::atomic::AtomicU64;
use core::sync::atomic::AtomicU8;
use core::sync::atomic::Ordering;
pub(crate) use core::sync::atomic::Ordering::Acquire;
pub(crate) use core::sync::atomic::Ordering::Relaxed;
pub(crate) use core::sync::atomic::Ordering::Release;
pub(crate) use core::sync::atomic::Ordering::SeqCst as Full;

/// # Safety
///
/// The type has no padding, and is aligned to its size of 1, 4 or 8 bytes.
pub(crate) unsafe trait AtomicType: Copy {}

/// One that may wrap to any value.
pub(crate) trait Integer: AtomicType {}

macro_rules! integers {
    ($($name:ty),*) => {$(
        // SAFETY: That holds for these on x86-64.
        unsafe impl AtomicType for $name {}
        impl Integer for $name {}
    )*};
}

integers!(i8, i32, u32, i64, u64, usize);
// SAFETY: It is one byte.
unsafe impl AtomicType for bool {}
// SAFETY: A thin pointer has 8 bytes.
unsafe impl<T> AtomicType for *mut T {}
// SAFETY: As above.
unsafe impl<T> AtomicType for *const T {}

/// Evaluates `$body` with `$cell` as the atomic integer at `$place`, and `$bits` as the integer of each value.
macro_rules! with_cell {
    ($place:expr, |$cell:ident $(, $bits:ident)*| $body:expr) => {
        match size_of::<T>() {
            1 => with_cell!(AtomicU8, u8, $place, $cell, [$($bits)*], $body),
            4 => with_cell!(AtomicU32, u32, $place, $cell, [$($bits)*], $body),
            _ => with_cell!(AtomicU64, u64, $place, $cell, [$($bits)*], $body),
        }
    };
    ($atomic:ty, $integer:ty, $place:expr, $cell:ident, [$($bits:ident)*], $body:expr) => {{
        let $cell = <$atomic>::from_ptr($place.cast());
        $(let $bits: $integer = transmute_copy(&$bits);)*
        $body
    }};
}

/// # Safety
///
/// `place` is valid, and all that race with this access it atomically.
#[inline(always)]
pub(crate) unsafe fn atomic_load<T: AtomicType>(place: *mut T, order: Ordering) -> T {
    // SAFETY: By the safety requirement. The integer has the size of `T`, and the bits of one.
    unsafe { with_cell!(place, |cell| transmute_copy(&cell.load(order))) }
}

/// # Safety
///
/// As for [`atomic_load`].
#[inline(always)]
pub(crate) unsafe fn atomic_store<T: AtomicType>(place: *mut T, value: T, order: Ordering) {
    // SAFETY: As in `atomic_load`.
    unsafe { with_cell!(place, |cell, value| cell.store(value, order)) }
}

/// # Safety
///
/// As for [`atomic_load`].
#[inline(always)]
pub(crate) unsafe fn xchg<T: AtomicType>(place: *mut T, value: T, order: Ordering) -> T {
    // SAFETY: As in `atomic_load`.
    unsafe {
        with_cell!(place, |cell, value| transmute_copy(
            &cell.swap(value, order)
        ))
    }
}

/// A value that is only accessed atomically.
#[repr(transparent)]
pub(crate) struct Atomic<T>(UnsafeCell<T>);

// SAFETY: Accesses are atomic, and a pointer in it is not followed.
unsafe impl<T: AtomicType> Sync for Atomic<T> {}
// SAFETY: As above.
unsafe impl<T: AtomicType> Send for Atomic<T> {}

impl<T: AtomicType> Atomic<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(UnsafeCell::new(value))
    }

    #[inline(always)]
    pub(crate) fn load(&self, order: Ordering) -> T {
        // SAFETY: All accesses are atomic.
        unsafe { atomic_load(self.0.get(), order) }
    }

    #[inline(always)]
    pub(crate) fn store(&self, value: T, order: Ordering) {
        // SAFETY: All accesses are atomic.
        unsafe { atomic_store(self.0.get(), value, order) }
    }

    #[inline(always)]
    pub(crate) fn xchg(&self, value: T, order: Ordering) -> T {
        // SAFETY: All accesses are atomic.
        unsafe { xchg(self.0.get(), value, order) }
    }

    /// Returns the former value, as an error unless it was `old`.
    #[inline(always)]
    pub(crate) fn cmpxchg(&self, old: T, new: T, order: Ordering) -> Result<T, T> {
        // SAFETY: As in `atomic_load`.
        unsafe {
            with_cell!(self.0.get(), |cell, old, new| {
                let found = cell.compare_exchange(old, new, order, Acquire);
                found
                    .map(|bits| transmute_copy(&bits))
                    .map_err(|bits| transmute_copy(&bits))
            })
        }
    }
}

impl<T: Integer> Atomic<T> {
    #[inline(always)]
    pub(crate) fn fetch_add(&self, value: T, order: Ordering) -> T {
        // SAFETY: As in `atomic_load`; any bits are an integer.
        unsafe {
            with_cell!(self.0.get(), |cell, value| transmute_copy(
                &cell.fetch_add(value, order)
            ))
        }
    }

    #[inline(always)]
    pub(crate) fn fetch_sub(&self, value: T, order: Ordering) -> T {
        // SAFETY: As in `fetch_add`.
        unsafe {
            with_cell!(self.0.get(), |cell, value| transmute_copy(
                &cell.fetch_sub(value, order)
            ))
        }
    }
}
