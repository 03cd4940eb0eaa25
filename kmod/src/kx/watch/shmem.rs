// SPDX-License-Identifier: GPL-2.0

//! The shmem tracker of pre-copy ([`pmig_wire::pages::shmem`]).
//!
//! Whatever writes to a shmem folio must set `PG_dirty` or leave a dirty PTE, or reclaim would drop the data
//! (`shmem_get_folio()`, mm/shmem.c). Zapping a PTE moves its dirty bit to the folio (`zap_present_folio_ptes()`,
//! mm/memory.c). So after a zap the flag covers all writers: mappings, `write`, and processes that have exited.
//!
//! The tracker clears the flag only while it holds a reference, which keeps reclaim away (`__remove_mapping()`,
//! mm/vmscan.c).

use crate::kx::compat;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::prelude::*;
use crate::kx::table;
use crate::kx::time;
use crate::sys;
use core::mem;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::from_err_ptr;
use kernel::ffi;
use kernel::new_mutex;
use kernel::rbtree::RBTree;
use kernel::sync::Mutex;
use kernel::types::ForeignOwnable;
use kernel::uaccess::UserSlice;
use pmig_wire::pages::shmem;
use pmig_wire::pages::shmem::Scan;
use pmig_wire::pages::shmem::WINDOW_PAGES;
use zerocopy::FromZeros;

/// The page cache of a shmem file.
struct Shmem {
    mapping: *mut bindings::address_space,
    _file: FileRef,
}

impl Shmem {
    fn of(file: FileRef) -> Result<Self> {
        let mapping = read_once!(file.raw(), f_mapping);
        // SAFETY: The file keeps its mapping.
        match !mapping.is_null() && unsafe { sys::shmem_mapping(mapping) } {
            true => Ok(Self {
                mapping,
                _file: file,
            }),
            false => Err(EINVAL),
        }
    }

    /// Zaps the PTEs of a window in all processes, except those of private copies.
    fn unmap(&self, first: usize) {
        // SAFETY: The mapping is alive, and no lock of the memory management is held.
        unsafe { bindings::unmap_mapping_pages(self.mapping, first, WINDOW_PAGES, false) };
    }

    /// Marks the folio at `index` clean, if it is in memory and can be tracked.
    fn arm(&self, index: usize) -> Option<Folio> {
        // SAFETY: The mapping is alive. The call returns a counted reference or an error.
        let found = from_err_ptr(unsafe { sys::pmig_filemap_get_folio(self.mapping, index) });
        let folio = Folio(NonNull::new(found.ok()?)?);
        let is_armed = folio.if_trackable(self, |folio| {
            // SAFETY: It is locked, and the flag is set again before the reference is dropped.
            unsafe { sys::pmig_folio_clear_dirty(folio) };
            true
        });
        is_armed.then_some(folio)
    }
}

/// A counted reference to a shmem folio, which is marked dirty on drop.
struct Folio(NonNull<bindings::folio>);

// SAFETY: References to folios may be used and dropped anywhere.
unsafe impl Send for Folio {}

impl Folio {
    /// Runs `body` with the folio locked, or returns false if it was truncated or `PG_dirty` does not tell: DMA sets it
    /// late, and a large folio has one for all its pages.
    fn if_trackable(&self, shmem: &Shmem, body: impl FnOnce(*mut bindings::folio) -> bool) -> bool {
        let folio = self.0.as_ptr();
        // SAFETY: The reference keeps the folio, which begins with its first page. The lock keeps it in its mapping.
        unsafe {
            sys::pmig_folio_lock(folio);
            let result = bindings::folio_mapping(folio) == shmem.mapping
                && sys::pmig_folio_test_uptodate(folio)
                && !sys::pmig_page_is_compound(folio.cast())
                && !sys::pmig_page_is_pinned(folio.cast())
                && body(folio);
            bindings::folio_unlock(folio);
            result
        }
    }

    fn is_clean(&self, shmem: &Shmem) -> bool {
        // SAFETY: The reference keeps the folio.
        self.if_trackable(shmem, |folio| !unsafe { sys::pmig_folio_test_dirty(folio) })
    }
}

impl Drop for Folio {
    fn drop(&mut self) {
        // SAFETY: The reference is ours to drop, and the folio is not locked.
        unsafe {
            bindings::set_page_dirty_lock(self.0.as_ptr().cast());
            sys::pmig_put_page(self.0.as_ptr().cast());
        }
    }
}

/// The exclusive right to clear `PG_dirty` in a mapping. Its address is only compared: a reference to the file would
/// count as that of another process.
struct Claim(usize);

impl Claim {
    fn new(mapping: usize) -> Result<Self> {
        table::with_tracked(|all| match all.contains(&mapping) {
            true => Err(EBUSY),
            false => Ok(all.push(mapping, GFP_KERNEL)?),
        })?;
        Ok(Self(mapping))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        table::with_tracked(|all| all.retain(|mapping| *mapping != self.0));
    }
}

struct State {
    /// The armed folios, by the index of their window's first page. Dropped before the claim.
    windows: RBTree<usize, KVec<Option<Folio>>>,
    claim: Option<Claim>,
}

impl Drop for State {
    fn drop(&mut self) {
        // A window without an armed folio would not reschedule.
        for folios in self.windows.values_mut() {
            *folios = KVec::new();
            time::cond_resched();
        }
    }
}

type Tracker = Mutex<State>;

impl State {
    fn scan(&mut self, shmem: &Shmem, scan: &mut Scan, arms: bool) -> Result {
        let first = usize::try_from(scan.window.get())?;
        let first = first.checked_mul(WINDOW_PAGES).ok_or(EINVAL)?;
        match &self.claim {
            None => self.claim = Some(Claim::new(shmem.mapping as usize)?),
            Some(claim) if claim.0 != shmem.mapping as usize => return Err(ESTALE),
            Some(_) => {}
        }
        if arms && self.windows.get(&first).is_none() {
            let mut folios = KVec::with_capacity(WINDOW_PAGES, GFP_KERNEL)?;
            (0..WINDOW_PAGES).try_for_each(|_| folios.push(None, GFP_KERNEL))?;
            self.windows
                .try_create_and_insert(first, folios, GFP_KERNEL)?;
        }
        scan.pages.fill(shmem::UNKNOWN);
        let Some(folios) = self.windows.get_mut(&first) else {
            return Ok(());
        };
        shmem.unmap(first);
        for (offset, (slot, answer)) in folios.iter_mut().zip(&mut scan.pages).enumerate() {
            if slot.as_ref().is_some_and(|folio| folio.is_clean(shmem)) {
                *answer = shmem::CLEAN;
            } else if arms {
                // First, because dropping it marks it dirty.
                *slot = None;
                *slot = shmem.arm(first.saturating_add(offset));
                *answer = slot.as_ref().map_or(shmem::UNKNOWN, |_| shmem::ARMED);
            }
        }
        Ok(())
    }
}

const FILE_OPERATIONS: &bindings::file_operations = &bindings::file_operations {
    owner: compat::this_module(),
    unlocked_ioctl: Some(ioctl),
    release: Some(release),
    // SAFETY: The other fields are optional functions and flags.
    ..unsafe { mem::zeroed() }
};

/// Creates a tracker. Its first request binds it to a file.
pub(crate) fn open() -> Result<FileRef> {
    let state = State {
        windows: RBTree::new(),
        claim: None,
    };
    let tracker: Pin<KBox<Tracker>> = KBox::pin_init(new_mutex!(state), GFP_KERNEL)?;
    // SAFETY: The operations take the private data for this type.
    unsafe { super::anonymous_file(c"[pmig-shmem-tracker]", FILE_OPERATIONS, tracker) }
}

fn request(tracker: &Tracker, number: u32, argument: UserPtr) -> Result {
    if ![shmem::CHECK, shmem::ARM].contains(&number) {
        return Err(ENOTTY);
    }
    let (mut reader, mut writer) = UserSlice::new(argument, size_of::<Scan>()).reader_writer();
    let mut scan = Scan::new_zeroed();
    reader.read_slice(scan.as_mut_bytes())?;
    let file = Shmem::of(FileRef::of_caller(scan.file.get())?)?;
    tracker
        .lock()
        .scan(&file, &mut scan, number == shmem::ARM)?;
    writer.write_slice(scan.as_bytes())
}

/// # Safety
///
/// `file` must be a live file that [`open`] has created.
unsafe extern "C" fn ioctl(
    file: *mut bindings::file,
    number: ffi::c_uint,
    argument: ffi::c_ulong,
) -> ffi::c_long {
    // SAFETY: `open` has put the tracker there, and only `release` takes it away.
    let this = unsafe { Pin::<KBox<Tracker>>::borrow((*file).private_data) };
    match request(&this, number, compat::user_pointer(argument)) {
        Ok(()) => 0,
        Err(error) => error.to_errno() as ffi::c_long,
    }
}

/// # Safety
///
/// `file` must be a file that [`open`] has created, and is not used again.
unsafe extern "C" fn release(_: *mut bindings::inode, file: *mut bindings::file) -> ffi::c_int {
    // SAFETY: `open` has put the tracker there, and this is its last use.
    drop(unsafe { Pin::<KBox<Tracker>>::from_foreign((*file).private_data) });
    0
}
