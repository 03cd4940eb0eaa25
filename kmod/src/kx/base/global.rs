// SPDX-License-Identifier: GPL-2.0
//! Static locks, which the module's init initializes.

use crate::kx::compat;
use crate::kx::prelude::*;
use core::cell::UnsafeCell;
use core::mem::MaybeUninit;
use core::ops::Deref;

pub(crate) struct Global<L>(UnsafeCell<MaybeUninit<L>>);

// SAFETY: After `init` it gives only shared references.
unsafe impl<L: Sync> Sync for Global<L> {}

impl<L> Global<L> {
    /// # Safety
    ///
    /// [`Self::init`] runs before any other use.
    pub(crate) const unsafe fn new() -> Self {
        Self(UnsafeCell::new(MaybeUninit::uninit()))
    }

    /// # Safety
    ///
    /// It is called once, while nothing else uses `self`.
    pub(crate) unsafe fn init(&'static self, lock: impl PinInit<L>) {
        // SAFETY: By the safety requirement; a static does not move.
        unsafe { compat::pin_init_at(self.0.get().cast(), lock) };
    }
}

impl<L> Deref for Global<L> {
    type Target = L;

    fn deref(&self) -> &L {
        // SAFETY: By the safety requirement of `new`.
        unsafe { (*self.0.get()).assume_init_ref() }
    }
}
