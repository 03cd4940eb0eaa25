// SPDX-License-Identifier: GPL-2.0

//! BPF maps behind open files (kernel/bpf/syscall.c).

use super::file::FileRef;
use super::live::read_once;
use super::live::Live;
use crate::kx::compat;
use crate::sys;
use kernel::bindings;
use pmig_wire::bpf::BpfMap;
use pmig_wire::bpf::BPF_FROZEN;
use pmig_wire::bpf::BPF_SPECIAL;

/// A map that an open file keeps.
#[derive(Clone, Copy)]
pub(crate) struct MapRef<'a>(Live<'a, bindings::bpf_map>);

impl<'a> MapRef<'a> {
    /// Returns the map behind `file`, if there is one.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        // `bpf_map_fops` is not exported, but no other anonymous inode has this name.
        if !file.is_anonymous(c"bpf-map") {
            return None;
        }
        // SAFETY: `private_data` of such a file is a reference to the map (`bpf_map_new_fd()`).
        unsafe { Live::from_ptr(read_once!(file.raw(), private_data).cast()) }.map(Self)
    }

    /// Returns its address, to compare by.
    pub(crate) fn key(self) -> usize {
        self.0.as_ptr() as usize
    }

    /// Returns its ID on this host.
    pub(crate) fn id(self) -> u32 {
        read_once!(self.0, id)
    }

    /// Returns how many open files, programs, pins and outer maps refer to it.
    pub(crate) fn references(self) -> usize {
        usize::try_from(read_once!(self.0, refcnt.counter)).unwrap_or(usize::MAX)
    }

    /// Returns its record, for the open file with the ID `file`.
    pub(crate) fn record(self, file: u32) -> BpfMap {
        let map = self.0;
        // SAFETY: The operations of a map are static. The number of possible CPUs is constant after boot.
        let (operations, cpus) = unsafe { (&*read_once!(map, ops), sys::pmig_num_possible_cpus()) };
        // Maps that are offloaded to a network device have no batch operations.
        let is_special = !read_once!(map, btf).is_null()
            || compat::is_exclusive(map)
            || operations.map_lookup_batch.is_none()
            || operations.map_update_batch.is_none();
        let frozen = if read_once!(map, frozen) {
            BPF_FROZEN
        } else {
            0
        };
        let special = if is_special { BPF_SPECIAL } else { 0 };
        BpfMap {
            file: file.into(),
            kind: read_once!(map, map_type).into(),
            key_size: read_once!(map, key_size).into(),
            value_size: read_once!(map, value_size).into(),
            most: read_once!(map, max_entries).into(),
            settings: read_once!(map, map_flags).into(),
            flags: (frozen | special).into(),
            cpus: cpus.into(),
            name: read_once!(map, name),
        }
    }
}
