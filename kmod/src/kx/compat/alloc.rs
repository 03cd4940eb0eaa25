// SPDX-License-Identifier: GPL-2.0
//! The methods of `Vec` and `RBTree` that older `kernel` crates lack.

#[cfg(not(HAS_CURSOR_MUT))]
pub(crate) use tree::TreeMethods as _;
#[cfg(not(HAS_VEC_REMOVE))]
pub(crate) use vec::VecMethods as _;

#[cfg(not(HAS_CURSOR_MUT))]
mod tree {
    use kernel::rbtree::Cursor;
    use kernel::rbtree::RBTree;

    pub(crate) trait TreeMethods<K, V> {
        fn cursor_lower_bound_mut(&mut self, key: &K) -> Option<Cursor<'_, K, V>>;
    }

    impl<K: Ord, V> TreeMethods<K, V> for RBTree<K, V> {
        fn cursor_lower_bound_mut(&mut self, key: &K) -> Option<Cursor<'_, K, V>> {
            self.cursor_lower_bound(key)
        }
    }
}

#[cfg(not(HAS_VEC_REMOVE))]
mod vec {
    use kernel::alloc::AllocError;
    use kernel::alloc::Allocator;
    use kernel::alloc::Flags;
    use kernel::prelude::*;

    pub(crate) trait VecMethods<T> {
        /// # Safety
        ///
        /// That many elements of the spare capacity are initialized.
        unsafe fn inc_len(&mut self, additional: usize);
        fn push_within_capacity(&mut self, value: T) -> Result;
        fn insert_within_capacity(&mut self, index: usize, value: T) -> Result;
        fn pop(&mut self) -> Option<T>;
        fn remove(&mut self, index: usize) -> Result<T>;
        fn truncate(&mut self, length: usize);
        fn retain(&mut self, keeps: impl FnMut(&mut T) -> bool);
        fn resize(&mut self, length: usize, value: T, flags: Flags) -> Result<(), AllocError>
        where
            T: Clone;

        fn clear(&mut self) {
            self.truncate(0);
        }
    }

    impl<T, A: Allocator> VecMethods<T> for Vec<T, A> {
        unsafe fn inc_len(&mut self, additional: usize) {
            // SAFETY: By the safety requirement.
            unsafe { self.set_len(self.len().saturating_add(additional)) };
        }

        fn push_within_capacity(&mut self, value: T) -> Result {
            let place = self.spare_capacity_mut().first_mut().ok_or(EINVAL)?;
            place.write(value);
            // SAFETY: It was just written.
            unsafe { self.inc_len(1) };
            Ok(())
        }

        fn insert_within_capacity(&mut self, index: usize, value: T) -> Result {
            if index > self.len() {
                return Err(EINVAL);
            }
            self.push_within_capacity(value)?;
            self.get_mut(index..).ok_or(EINVAL)?.rotate_right(1);
            Ok(())
        }

        fn pop(&mut self) -> Option<T> {
            let last = self.len().checked_sub(1)?;
            // SAFETY: The last element is initialized, and no longer the vector's.
            unsafe {
                self.set_len(last);
                Some(self.as_ptr().add(last).read())
            }
        }

        fn remove(&mut self, index: usize) -> Result<T> {
            let rest = self.get_mut(index..).filter(|rest| !rest.is_empty());
            rest.ok_or(EINVAL)?.rotate_left(1);
            self.pop().ok_or(EINVAL)
        }

        fn truncate(&mut self, length: usize) {
            let Some(rest) = self.get_mut(length..).map(core::ptr::from_mut) else {
                return;
            };
            // SAFETY: Those elements are initialized, and no longer the vector's.
            unsafe {
                self.set_len(length);
                rest.drop_in_place();
            }
        }

        fn retain(&mut self, mut keeps: impl FnMut(&mut T) -> bool) {
            let mut kept = 0usize;
            for index in 0..self.len() {
                if self.get_mut(index).is_some_and(&mut keeps) {
                    self.swap(kept, index);
                    kept = kept.saturating_add(1);
                }
            }
            self.truncate(kept);
        }

        fn resize(&mut self, length: usize, value: T, flags: Flags) -> Result<(), AllocError>
        where
            T: Clone,
        {
            self.truncate(length);
            self.extend_with(length.saturating_sub(self.len()), value, flags)
        }
    }
}
