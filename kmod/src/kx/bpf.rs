// SPDX-License-Identifier: GPL-2.0

//! BPF maps (kernel/bpf/syscall.c).

use super::file::FileRef;
use crate::sys;
use core::marker::PhantomData;
use core::mem::MaybeUninit;
use core::ptr::NonNull;
use kernel::bindings;

pub(crate) use crate::sys::pmig_bpf_map as Facts;

/// A BPF map, kept alive by an open file.
#[derive(Clone, Copy)]
pub(crate) struct MapRef<'a>(NonNull<bindings::bpf_map>, PhantomData<&'a FileRef>);

impl<'a> MapRef<'a> {
    /// Returns the map behind `file`, if it is a BPF map.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        // SAFETY: The reference keeps the file alive, and the file its name.
        let map = unsafe { sys::pmig_file_bpf_map(file.as_ptr()) };
        Some(Self(NonNull::new(map)?, PhantomData))
    }

    /// Returns the map's address, for identity comparisons.
    pub(crate) fn key(self) -> usize {
        self.0.as_ptr() as usize
    }

    /// Returns the map's attributes.
    pub(crate) fn facts(self) -> Facts {
        let mut read = MaybeUninit::<Facts>::zeroed();
        // SAFETY: The file keeps the map, and zeroes are a valid value.
        unsafe {
            sys::pmig_bpf_map_read(self.0.as_ptr(), read.as_mut_ptr());
            read.assume_init()
        }
    }
}
