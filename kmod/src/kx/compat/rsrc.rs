// SPDX-License-Identifier: GPL-2.0
//! The tables of a ring's registered files and buffers (io_uring/rsrc.c). In 6.12 they have no nodes, and keep their tags apart.

use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::sys::btf;

/// An occupied slot.
pub(in crate::kx) struct Slot<T> {
    pub(in crate::kx) value: T,
    pub(in crate::kx) tag: u64,
}

/// # Invariants
///
/// `uring_lock` is held during `'a`, and keeps the tables and what is in them.
#[derive(Clone, Copy)]
pub(in crate::kx) struct Tables<'a>(Live<'a, btf::io_ring_ctx>);

impl<'a> Tables<'a> {
    /// # Safety
    ///
    /// The ring is locked during `'a`.
    pub(in crate::kx) unsafe fn new(ring: Live<'a, btf::io_ring_ctx>) -> Self {
        Self(ring)
    }

    /// How many pages its buffers are charged for (`io_buffer_account_pin()`).
    pub(in crate::kx) fn charged_pages(self) -> usize {
        if read_once!(self.0, user).is_null() && cfg!(HAS_HPAGE_ACCT) {
            return 0;
        }
        let buffers = (0..self.buffer_slots()).filter_map(|index| Some(self.buffer(index)?.value));
        #[cfg(not(HAS_HPAGE_ACCT))]
        return buffers.fold(0, |sum, buffer| {
            sum.saturating_add(read_once!(buffer, acct_pages))
        });
        #[cfg(HAS_HPAGE_ACCT)]
        // SAFETY: The buffers pin their pages. `uring_lock` protects `hpage_acct`, whose indices are the addresses of the pinned
        // compound pages.
        unsafe {
            use crate::sys;
            let small = buffers
                .flat_map(bvecs)
                .filter(|part| !sys::pmig_page_is_compound(part.bv_page));
            let compound = crate::kx::xarray::xa_entries(&raw mut (*self.0.as_ptr()).hpage_acct, 0);
            compound.fold(small.count(), |sum, (page, _)| {
                sum.saturating_add(sys::pmig_page_size(page as *mut _) >> kernel::page::PAGE_SHIFT)
            })
        }
    }
}

/// The pages of a buffer, or large folios of which only the first and the last may be partial.
pub(in crate::kx) fn bvecs(buffer: Live<'_, btf::io_mapped_ubuf>) -> &[kernel::bindings::bio_vec] {
    let count = read_once!(buffer, nr_bvecs) as usize;
    // SAFETY: A buffer ends in `nr_bvecs` constant parts.
    unsafe { core::slice::from_raw_parts((&raw const (*buffer.as_ptr()).bvec).cast(), count) }
}

#[cfg(HAS_RSRC_NODES)]
impl<'a> Tables<'a> {
    pub(in crate::kx) fn file_slots(self) -> u32 {
        read_once!(self.0, file_table.data.nr)
    }

    pub(in crate::kx) fn buffer_slots(self) -> u32 {
        read_once!(self.0, buf_table.nr)
    }

    /// The address of a file, with flags in its low bits.
    pub(in crate::kx) fn file(self, index: u32) -> Option<Slot<usize>> {
        // SAFETY: By the invariant. The nodes of `file_table` use `file_ptr`.
        unsafe {
            let node = node(read_once!(self.0, file_table.data), index)?;
            Some(Slot {
                value: *btf::io_rsrc_node::file_ptr(node),
                tag: (*node).tag,
            })
        }
    }

    pub(in crate::kx) fn buffer(self, index: u32) -> Option<Slot<Live<'a, btf::io_mapped_ubuf>>> {
        // SAFETY: By the invariant. The nodes of `buf_table` use `buf`.
        unsafe {
            let node = node(read_once!(self.0, buf_table), index)?;
            Some(Slot {
                value: Live::from_ptr(*btf::io_rsrc_node::buf(node))?,
                tag: (*node).tag,
            })
        }
    }
}

/// # Safety
///
/// The table's ring is locked.
#[cfg(HAS_RSRC_NODES)]
unsafe fn node(table: btf::io_rsrc_data, index: u32) -> Option<*mut btf::io_rsrc_node> {
    // SAFETY: The table has `nr` slots, which the caller's lock protects.
    let node = (index < table.nr).then(|| unsafe { *table.nodes.add(index as usize) });
    node.filter(|node| !node.is_null())
}

#[cfg(not(HAS_RSRC_NODES))]
impl<'a> Tables<'a> {
    pub(in crate::kx) fn file_slots(self) -> u32 {
        read_once!(self.0, nr_user_files)
    }

    pub(in crate::kx) fn buffer_slots(self) -> u32 {
        read_once!(self.0, nr_user_bufs)
    }

    /// The address of a file, with flags in its low bits.
    pub(in crate::kx) fn file(self, index: u32) -> Option<Slot<usize>> {
        if index >= self.file_slots() {
            return None;
        }
        // SAFETY: By the invariant, and the slot exists.
        unsafe {
            let value = (*read_once!(self.0, file_table.files).add(index as usize)).file_ptr;
            let tag = tag(read_once!(self.0, file_data), index);
            (value != 0).then_some(Slot { value, tag })
        }
    }

    pub(in crate::kx) fn buffer(self, index: u32) -> Option<Slot<Live<'a, btf::io_mapped_ubuf>>> {
        if index >= self.buffer_slots() {
            return None;
        }
        // SAFETY: By the invariant, and the slot exists.
        unsafe {
            let value = Live::from_ptr(*read_once!(self.0, user_bufs).add(index as usize))?;
            let tag = tag(read_once!(self.0, buf_data), index);
            // An empty slot points to `dummy_ubuf`, which has no pages.
            (!bvecs(value).is_empty()).then_some(Slot { value, tag })
        }
    }
}

/// As `io_get_tag_slot()`.
///
/// # Safety
///
/// The table has this slot, and its ring is locked.
#[cfg(not(HAS_RSRC_NODES))]
unsafe fn tag(table: *mut btf::io_rsrc_data, index: u32) -> u64 {
    const IO_RSRC_TAG_TABLE_MAX: usize = kernel::page::PAGE_SIZE / size_of::<u64>();
    let index = index as usize;
    // SAFETY: By the safety requirement.
    unsafe {
        *(*(*table).tags.add(index / IO_RSRC_TAG_TABLE_MAX)).add(index % IO_RSRC_TAG_TABLE_MAX)
    }
}
