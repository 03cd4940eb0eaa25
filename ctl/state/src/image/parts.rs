// SPDX-License-Identifier: GPL-2.0
//! The images that only their own resource reads, each in a type of its own.

use std::any::Any;
use std::any::TypeId;
use std::collections::BTreeMap;
use std::fmt::Debug;

/// At most one value of each type.
#[derive(Debug, Default)]
pub struct Parts(BTreeMap<TypeId, Box<dyn Part>>);

/// A value in [`Parts`].
pub trait Part: Any + Debug + Send + Sync {
    /// `Clone` for a trait object.
    fn boxed(&self) -> Box<dyn Part>;
    /// `PartialEq` for a trait object. `None` stands for the default.
    fn equals(&self, other: Option<&dyn Any>) -> bool;
}

impl<T: Any + Debug + Send + Sync + Clone + Default + Eq> Part for T {
    fn boxed(&self) -> Box<dyn Part> {
        Box::new(self.clone())
    }

    fn equals(&self, other: Option<&dyn Any>) -> bool {
        other
            .and_then(<dyn Any>::downcast_ref)
            .unwrap_or(&T::default())
            == self
    }
}

impl Parts {
    fn any(&self, id: &TypeId) -> Option<&dyn Any> {
        Some(&**self.0.get(id)?)
    }

    /// Returns the value of type `T`, unless nothing has created it.
    pub fn get<T: Part>(&self) -> Option<&T> {
        self.any(&TypeId::of::<T>())?.downcast_ref()
    }

    /// Returns the value of type `T`, which starts as its default.
    pub fn get_mut<T: Part + Default>(&mut self) -> &mut T {
        let entry = self.0.entry(TypeId::of::<T>());
        let part: &mut dyn Any = &mut **entry.or_insert_with(|| Box::<T>::default());
        part.downcast_mut().expect("the key is the type")
    }
}

impl Clone for Parts {
    fn clone(&self) -> Self {
        Self(self.0.iter().map(|(id, one)| (*id, one.boxed())).collect())
    }
}

impl PartialEq for Parts {
    fn eq(&self, other: &Self) -> bool {
        let within = |a: &Self, b: &Self| a.0.iter().all(|(id, one)| one.equals(b.any(id)));
        within(self, other) && within(other, self)
    }
}

impl Eq for Parts {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_cloned_and_compared_by_value() {
        let mut parts = Parts::default();
        parts.get_mut::<String>();
        assert_eq!(parts, Parts::default());
        *parts.get_mut::<u32>() = 7;
        assert_ne!(Parts::default(), parts);
        let mut copy = parts.clone();
        assert_eq!((copy.get::<u32>(), copy.get::<u64>()), (Some(&7), None));
        assert_eq!(copy, parts);
        *copy.get_mut::<u32>() = 8;
        assert_ne!(copy, parts);
    }
}
