// SPDX-License-Identifier: GPL-2.0

//! The write tracker of pre-copy ([`pmig_wire::pages::tracker`]): an MMU notifier behind a file.
//!
//! `clear_refs` write-protects all pages. From then on a page can only change if its page table entry is writable, or has been
//! invalidated (Documentation/mm/mmu_notifier.rst). The notifier changes no VMA, so the process cannot tell that it is there.
//!
//! The lock of the log is taken under any lock of the memory management, and nothing is locked or allocated under it.

use crate::kx::compat;
use crate::kx::file::FileRef;
use crate::kx::mm::Mm;
use crate::kx::pages;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::sys;
use core::mem;
use kernel::bindings;
use kernel::error::to_result;
use kernel::ffi;
use kernel::new_spinlock;
use kernel::sync::SpinLock;
use kernel::types::ForeignOwnable;
use kernel::types::Opaque;
use kernel::uaccess::UserSlice;
use pmig_wire::mm::Vma;
use pmig_wire::pages::tracker;
use pmig_wire::pages::tracker::Probe;
use pmig_wire::pages::tracker::SLOTS;
use pmig_wire::pages::PageRange;
use pmig_wire::PAGE_SIZE;
use zerocopy::FromZeros;

/// The invalidations since the last reset.
struct Log {
    /// Both halves, as [`tracker::READ_LOG`] returns them.
    slots: KVec<PageRange>,
    /// Soft-dirty bits have been cleared.
    is_stale: bool,
    /// The invalidations that have started and not ended.
    active: usize,
}

fn empty_slots() -> Result<KVec<PageRange>> {
    let unused = PageRange::new_zeroed();
    Ok(KVec::from_elem(unused, 2 * SLOTS, GFP_KERNEL)?)
}

/// # Invariants
///
/// `notifier` is the first field, and is registered exactly if its `mm` is not null.
#[repr(C)]
#[pin_data(PinnedDrop)]
struct Tracker {
    #[pin]
    notifier: Opaque<bindings::mmu_notifier>,
    #[pin]
    log: SpinLock<Log>,
    leader: Task,
}

static NOTIFIER_OPERATIONS: bindings::mmu_notifier_ops = bindings::mmu_notifier_ops {
    invalidate_range_start: Some(invalidation_starts),
    // An invalidation that spans a reset must be in the new log too.
    invalidate_range_end: Some(invalidation_ends),
    // SAFETY: The other fields are optional functions.
    ..unsafe { mem::zeroed() }
};

const FILE_OPERATIONS: &bindings::file_operations = &bindings::file_operations {
    owner: compat::this_module(),
    unlocked_ioctl: Some(ioctl),
    release: Some(release),
    // SAFETY: The other fields are optional functions and flags.
    ..unsafe { mem::zeroed() }
};

/// Starts to track the memory of the process that `leader` leads.
pub(super) fn open(leader: Task) -> Result<FileRef> {
    let mm = Mm::of(&leader).ok_or(ESRCH)?;
    let notifier = Opaque::new(bindings::mmu_notifier {
        ops: &NOTIFIER_OPERATIONS,
        // SAFETY: The other fields are pointers and integers.
        ..unsafe { mem::zeroed() }
    });
    let empty = Log {
        slots: empty_slots()?,
        is_stale: false,
        active: 0,
    };
    let tracker = KBox::pin_init(
        pin_init!(Tracker {
            notifier,
            log <- new_spinlock!(empty),
            leader,
        }),
        GFP_KERNEL,
    )?;
    // SAFETY: `mm` counts a user. The notifier is pinned, and unregistered before it is freed.
    // INVARIANT: `__mmu_notifier_register()` sets `mm` only if it succeeds.
    to_result(unsafe { bindings::mmu_notifier_register(tracker.notifier.get(), mm.as_ptr()) })?;
    // SAFETY: The operations take the private data for this type.
    unsafe { super::anonymous_file(c"[pmig-tracker]", FILE_OPERATIONS, tracker) }
}

impl Tracker {
    /// Returns the tracked mm, if the process still has it.
    fn mm(&self) -> Result<Mm> {
        // SAFETY: The field does not change after the registration, which also keeps its address from being reused.
        let tracked = unsafe { (*self.notifier.get()).mm };
        let mm = Mm::of(&self.leader).filter(|mm| mm.as_ptr() == tracked);
        mm.ok_or(ESTALE)
    }

    fn request(&self, request: u32, argument: usize) -> Result {
        let mm = self.mm()?;
        match request {
            tracker::RESET => {
                let mut log = self.log.lock();
                log.slots.fill(PageRange::new_zeroed());
                log.is_stale = false;
                Ok(())
            }
            tracker::READ_LOG => self.read_log(compat::user_pointer(argument)),
            tracker::TAKE_LOG => self.take_log(compat::user_pointer(argument)),
            tracker::PROBE => probe(&mm, compat::user_pointer(argument)),
            tracker::SPLIT => pages::split_huge_mapping(&mm, argument as u64),
            tracker::MAPPINGS => mappings(&mm, compat::user_pointer(argument)),
            _ => Err(ENOTTY),
        }
    }

    fn read_log(&self, to: UserPtr) -> Result {
        let mut copy = empty_slots()?;
        {
            let log = self.log.lock();
            if log.is_stale {
                return Err(ESTALE);
            }
            for (to, from) in copy.iter_mut().zip(log.slots.iter()) {
                *to = *from;
            }
        }
        let bytes = copy.as_slice().as_bytes();
        UserSlice::new(to, bytes.len()).writer().write_slice(bytes)
    }

    fn take_log(&self, to: UserPtr) -> Result {
        let mut taken = empty_slots()?;
        {
            let mut log = self.log.lock();
            if log.active != 0 {
                return Err(EAGAIN);
            }
            mem::swap(&mut log.slots, &mut taken);
            log.is_stale = false;
        }
        let bytes = taken.as_slice().as_bytes();
        UserSlice::new(to, bytes.len()).writer().write_slice(bytes)
    }

    /// Logs the start or the end of an invalidation, which adds `step` to those that are active.
    fn record(&self, range: &bindings::mmu_notifier_range, step: isize) {
        let mut log = self.log.lock();
        log.active = log.active.saturating_add_signed(step);
        if range.event == bindings::mmu_notifier_event_MMU_NOTIFY_SOFT_DIRTY {
            log.is_stale = true;
            return;
        }
        let half = match may_lose_soft_dirty(range.event) {
            true => log.slots.get_mut(..SLOTS),
            false => log.slots.get_mut(SLOTS..),
        };
        if let Some(slots) = half {
            tracker::record(slots, range.start as u64, range.end as u64);
        }
    }
}

/// Returns whether a written page may look clean after this invalidation by the current task.
///
/// The event alone does not tell. Swap, compaction and NUMA balancing send the same ones, for much memory, and keep the bits.
fn may_lose_soft_dirty(event: bindings::mmu_notifier_event) -> bool {
    // SAFETY: The current task is alive, and every task's stack has room for `pt_regs`. Another thread may change the name.
    let (name, call) = unsafe {
        let current = bindings::get_current();
        (
            (&raw const (*current).comm)
                .cast::<[u8; 16]>()
                .read_volatile(),
            (*sys::pmig_task_pt_regs(current)).orig_ax as u32,
        )
    };
    match event {
        // `move_normal_pmd()`, mm/mremap.c, moves clean entries to another address.
        bindings::mmu_notifier_event_MMU_NOTIFY_UNMAP => true,
        // `replace_page()`, mm/ksm.c, and `map_anon_folio_pte_nopf()`, mm/memory.c, make entries without the bit.
        bindings::mmu_notifier_event_MMU_NOTIFY_CLEAR => {
            name.starts_with(b"ksmd\0") || name.starts_with(b"khugepaged\0")
        }
        // Under `VM_SOFTDIRTY` it makes clean entries writable, and on Linux 6.12 a merge of VMAs can then drop that flag.
        bindings::mmu_notifier_event_MMU_NOTIFY_PROTECTION_VMA => {
            [bindings::__NR_mprotect, bindings::__NR_pkey_mprotect].contains(&call)
        }
        _ => false,
    }
}

fn probe(mm: &Mm, argument: UserPtr) -> Result {
    let (mut reader, mut writer) = UserSlice::new(argument, size_of::<Probe>()).reader_writer();
    let mut probe = Probe::new_zeroed();
    reader.read_slice(probe.range.as_mut_bytes())?;
    let (mut address, end) = (probe.range.start.get(), probe.range.end.get());
    let count = end.checked_sub(address).ok_or(EINVAL)? / PAGE_SIZE;
    for answer in probe.writable.get_mut(..count as usize).ok_or(EINVAL)? {
        *answer = pages::is_writable(mm, address)?.into();
        address = address.saturating_add(PAGE_SIZE);
    }
    writer.write_slice(probe.as_bytes())
}

fn mappings(mm: &Mm, argument: UserPtr) -> Result {
    let room: usize = UserSlice::new(argument, size_of::<usize>())
        .reader()
        .read()?;
    let all = mm.mappings()?;
    let length = all.len().min(room).saturating_mul(size_of::<Vma>());
    let mut writer = UserSlice::new(argument, length.saturating_add(size_of::<usize>())).writer();
    writer.write(&all.len())?;
    for mapping in all.iter().take(room) {
        let mut vma = Vma::new_zeroed();
        vma.start.set(mapping.start);
        vma.end.set(mapping.end);
        vma.flags.set(mapping.flags);
        writer.write_slice(vma.as_bytes())?;
    }
    Ok(())
}

#[pinned_drop]
impl PinnedDrop for Tracker {
    fn drop(self: Pin<&mut Self>) {
        let notifier = self.notifier.get();
        // SAFETY: By the invariant it is registered with that mm. The call waits for callbacks that are running.
        unsafe {
            let mm = (*notifier).mm;
            if !mm.is_null() {
                bindings::mmu_notifier_unregister(notifier, mm);
            }
        }
    }
}

/// # Safety
///
/// `notifier` must be that of a live [`Tracker`], and `range` valid.
unsafe extern "C" fn invalidation_ends(
    notifier: *mut bindings::mmu_notifier,
    range: *const bindings::mmu_notifier_range,
) {
    // SAFETY: The caller promises both, and the notifier is the first field.
    unsafe { (*notifier.cast::<Tracker>()).record(&*range, -1) };
}

/// # Safety
///
/// As for [`invalidation_ends`].
unsafe extern "C" fn invalidation_starts(
    notifier: *mut bindings::mmu_notifier,
    range: *const bindings::mmu_notifier_range,
) -> ffi::c_int {
    // SAFETY: The caller promises both, and the notifier is the first field.
    unsafe { (*notifier.cast::<Tracker>()).record(&*range, 1) };
    0
}

/// # Safety
///
/// `file` must be a live file that [`open`] has created.
unsafe extern "C" fn ioctl(
    file: *mut bindings::file,
    request: ffi::c_uint,
    argument: ffi::c_ulong,
) -> ffi::c_long {
    // SAFETY: `open` has put the tracker there, and only `release` takes it away.
    let this = unsafe { Pin::<KBox<Tracker>>::borrow((*file).private_data) };
    match this.request(request, argument) {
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
