// SPDX-License-Identifier: GPL-2.0
//! The state that resources keep from one stage to a later one, each in a type of its own.

use std::any::Any;
use std::sync::OnceLock;
use std::sync::PoisonError;
use std::sync::RwLock;
use std::sync::RwLockReadGuard;
use std::sync::RwLockWriteGuard;

/// One value of each type, created at its first use. They are dropped in that order.
#[derive(Debug, Default)]
pub struct States(OnceLock<Box<(Box<dyn Any + Send + Sync>, States)>>);

impl States {
    fn slot<T: Default + Send + Sync + 'static>(&self) -> &RwLock<T> {
        let (value, rest) = &**self
            .0
            .get_or_init(|| Box::new((Box::<RwLock<T>>::default(), Self::default())));
        value.downcast_ref().unwrap_or_else(|| rest.slot())
    }

    /// Borrows the value of type `T`.
    pub(crate) fn get<T: Default + Send + Sync + 'static>(&self) -> RwLockReadGuard<'_, T> {
        self.slot().read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Borrows the value of type `T` exclusively.
    pub fn get_mut<T: Default + Send + Sync + 'static>(&self) -> RwLockWriteGuard<'_, T> {
        self.slot().write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the value of type `T`, and leaves the default.
    pub fn take<T: Default + Send + Sync + 'static>(&self) -> T {
        std::mem::take(&mut self.get_mut())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_has_its_own_value_and_lock() {
        let states = States::default();
        let mut number = states.get_mut::<u32>();
        *number = 7;
        states.get_mut::<String>().push('a');
        drop(number);
        assert_eq!(states.take::<String>(), "a");
        assert_eq!((*states.get::<u32>(), states.get::<String>().len()), (7, 0));
    }
}
