// SPDX-License-Identifier: GPL-2.0

//! Groups of provided buffers (io_uring/kbuf.c): a buffer ring, or a legacy list that the kernel keeps.

use super::context::RingGuard;
use super::memory::Region;
use super::RingRef;
use crate::kx::compat::container_of;
use crate::kx::compat::ring::min_left;
use crate::kx::list;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::prelude::*;
use crate::kx::sync::MutexGuard;
use crate::kx::task::Task;
use crate::kx::xarray::xa_entries;
use crate::sys;
use crate::sys::btf;
use kernel::alloc::flags::__GFP_ZERO;
use kernel::alloc::flags::GFP_KERNEL_ACCOUNT;
use kernel::bindings;
use pmig_wire::io_uring::RingGroup;
use pmig_wire::io_uring::GROUP_INCREMENTAL;
use pmig_wire::io_uring::GROUP_MAPPED;
use pmig_wire::io_uring::PROVIDED;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy::FromBytes;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// The most buffers of a legacy list (io_uring/kbuf.c).
const MAX_BIDS_PER_BGID: i32 = 1 << 16;

/// `struct io_uring_buf`: a buffer of a legacy list on the wire.
#[derive(zerocopy_derive::FromBytes, zerocopy_derive::IntoBytes, zerocopy_derive::Immutable)]
#[repr(C)]
struct Provided {
    addr: U64,
    len: U32,
    bid: U16,
    resv: U16,
}
const _: () = assert!(size_of::<Provided>() == PROVIDED);

/// A group of a locked ring.
#[derive(Clone, Copy)]
struct Group<'a> {
    raw: Live<'a, btf::io_buffer_list>,
    guard: &'a RingGuard<'a>,
}

impl<'a> Group<'a> {
    fn has(self, flag: u32) -> bool {
        u32::from(read_once!(self.raw, flags)) & flag != 0
    }

    /// The memory of its buffer ring. `None` for a legacy list.
    fn ring(self) -> Option<Region<'a>> {
        self.has(btf::IOBL_BUF_RING).then(|| {
            // SAFETY: The group belongs to the ring that `guard` locks.
            unsafe { Region::new(read_once!(self.raw, region).into(), self.guard) }
        })
    }

    /// Whether that memory is the program's, not allocated by the kernel.
    fn is_user_provided(self) -> bool {
        read_once!(self.raw, region.flags) & btf::IO_REGION_F_USER_PROVIDED != 0
    }

    /// The size of its buffer ring, or 0 for a legacy list.
    fn entries(self) -> u32 {
        match self.has(btf::IOBL_BUF_RING) {
            true => u32::from(read_once!(self.raw, mask)).saturating_add(1),
            false => 0,
        }
    }

    /// The head of its legacy list, which shares a union with the buffer ring.
    fn list(self) -> Option<*mut bindings::list_head> {
        (!self.has(btf::IOBL_BUF_RING)).then(|| btf::io_buffer_list::buf_list(self.raw.as_ptr()))
    }

    /// Appends a buffer to its legacy list.
    fn push(self, from: &Provided) -> Option<()> {
        let (list, count) = (self.list()?, read_once!(self.raw, nbufs));
        if count >= MAX_BIDS_PER_BGID {
            return None;
        }
        let buffer = KBox::<btf::io_buffer>::new_uninit(GFP_KERNEL_ACCOUNT).ok()?;
        let buffer = KBox::into_raw(buffer).cast::<btf::io_buffer>();
        // SAFETY: `uring_lock` protects the list, which takes over the allocation: the kernel frees it with `kfree()`.
        unsafe {
            (*buffer).addr = from.addr.get();
            (*buffer).len = from.len.get();
            (*buffer).bid = from.bid.get();
            (*buffer).bgid = read_once!(self.raw, bgid);
            sys::pmig_list_add_tail(&raw mut (*buffer).list, list);
            (*self.raw.as_ptr()).nbufs = count.saturating_add(1);
        }
        Some(())
    }
}

impl RingGuard<'_> {
    /// The buffer ring of a group, if the kernel has allocated it.
    pub(super) fn group_region(&self, id: u32) -> Option<Region<'_>> {
        self.group(id)
            .filter(|group| !group.is_user_provided())?
            .ring()
    }

    fn group(&self, id: u32) -> Option<Group<'_>> {
        // SAFETY: `uring_lock` protects `io_bl_xa`, which holds `struct io_buffer_list`.
        let raw = unsafe {
            Live::from_ptr(
                bindings::xa_load(&raw mut (*self.as_ptr()).io_bl_xa, id as usize).cast(),
            )
        }?;
        Some(Group { raw, guard: self })
    }

    /// Creates an empty legacy list under an unused ID, as `__io_manage_buffers_legacy()` does.
    fn create_group(&self, id: u32) -> Option<Group<'_>> {
        let mut allocation =
            KBox::<btf::io_buffer_list>::new_uninit(GFP_KERNEL_ACCOUNT | __GFP_ZERO).ok()?;
        let (ring, group) = (self.as_ptr(), allocation.as_mut_ptr());
        // SAFETY: The allocation is zeroed and not yet shared. `io_bl_xa` is changed under both `uring_lock` and `mmap_lock`.
        let error = unsafe {
            sys::pmig_INIT_LIST_HEAD(btf::io_buffer_list::buf_list(group));
            (*group).bgid = id as u16;
            let _lock = MutexGuard::lock(&raw mut (*ring).mmap_lock);
            sys::pmig_xa_err(bindings::xa_store(
                &raw mut (*ring).io_bl_xa,
                id as usize,
                group.cast(),
                bindings::GFP_KERNEL,
            ))
        };
        if error != 0 {
            return None;
        }
        // The ring frees it with `kfree()`.
        KBox::into_raw(allocation);
        self.group(id)
    }
}

impl RingRef<'_> {
    /// Describes the first group whose ID is at least `first`: its record, with `file` and `fd` left 0, and the length of its legacy
    /// list. A user-provided buffer ring is looked for in the mm of `task`.
    pub(crate) fn next_group(self, task: &Task, first: u32) -> Option<(RingGroup, usize)> {
        let guard = self.0.lock()?;
        // SAFETY: The ring is valid.
        let mut all = unsafe { xa_entries(&raw mut (*guard.as_ptr()).io_bl_xa, first as usize) };
        let (id, _) = all.next()?;
        let group = guard.group(id as u32)?;
        let mut record = RingGroup::new_zeroed();
        record.group.set(id as u32);
        let Some(ring) = group.ring() else {
            return Some((record, read_once!(group.raw, nbufs) as u32 as usize));
        };
        record.entries.set(group.entries());
        record.head.set(read_once!(group.raw, head).into());
        record.least.set(min_left(group.raw));
        let mut flags = if group.has(btf::IOBL_INC) {
            GROUP_INCREMENTAL
        } else {
            0
        };
        match group.is_user_provided() {
            true => record.address.set(ring.address_in(task).unwrap_or(0)),
            false => flags |= GROUP_MAPPED,
        }
        record.flags.set(flags);
        Some((record, 0))
    }

    /// Copies as much of a legacy list as fits, as an array of `struct io_uring_buf`. Returns the number of bytes.
    pub(crate) fn read_list(self, id: u32, bytes: &mut [u8]) -> usize {
        let guard = self.0.lock();
        let Some(list) = guard.as_ref().and_then(|guard| guard.group(id)?.list()) else {
            return 0;
        };
        let mut used = 0usize;
        // SAFETY: `uring_lock` protects the list, which holds `struct io_buffer`.
        unsafe {
            for (to, entry) in bytes.chunks_exact_mut(PROVIDED).zip(list::entries(list)) {
                let buffer = container_of!(entry, btf::io_buffer, list);
                let provided = Provided {
                    addr: (*buffer).addr.into(),
                    len: (*buffer).len.into(),
                    bid: (*buffer).bid.into(),
                    resv: 0.into(),
                };
                to.copy_from_slice(provided.as_bytes());
                used = used.saturating_add(PROVIDED);
            }
        }
        used
    }

    /// Sets the head of a buffer ring from a validated record, or appends such an array to a legacy list.
    pub(crate) fn restore_group(self, from: &RingGroup, list: &[u8]) -> Result {
        let (id, entries) = (from.group.get(), from.entries.get());
        let guard = self.0.lock().ok_or(EINVAL)?;
        let group = match guard.group(id) {
            None if entries == 0 => guard.create_group(id),
            found => found,
        };
        let group = group
            .filter(|group| group.entries() == entries)
            .ok_or(EINVAL)?;
        if entries != 0 {
            // SAFETY: `uring_lock` protects the group.
            unsafe { (*group.raw.as_ptr()).head = from.head.get() as u16 };
            return Ok(());
        }
        let pushed = list
            .chunks_exact(PROVIDED)
            .try_for_each(|bytes| group.push(&Provided::read_from_bytes(bytes).ok()?));
        pushed.ok_or(EINVAL)
    }
}
