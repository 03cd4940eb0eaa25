// SPDX-License-Identifier: GPL-2.0

//! The address space of a process: its layout and its VMAs.

mod scratch;

use crate::kx::base::mm::MmapReadGuard;
use crate::kx::base::rcu;
use crate::kx::base::references::MmUser;
use crate::kx::compat::ARef;
use crate::kx::file::FileRef;
use crate::kx::hugetlb::HugeFileRef;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::park::FrozenTask;
use crate::kx::policy::Policy;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::kx::time;
use crate::sys;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::to_result;
use pmig_wire::mm::vma;

pub(super) use scratch::ScratchMapping;

/// A reference to the mm of a process, from `get_task_mm`.
///
/// Dropping the last one waits for the process's AIO and frees all of its memory, so that is left to a work queue.
pub(crate) struct Mm(ARef<MmUser>);

impl Mm {
    /// Returns the RSS and virtual size high-water marks, in pages.
    pub(super) fn peaks(&self) -> (u64, u64) {
        // SAFETY: The mm is alive.
        let resident = unsafe { sys::pmig_get_mm_hiwater_rss(self.as_ptr()) };
        let mapped = read_once!(self.fields(), hiwater_vm).max(read_once!(self.fields(), total_vm));
        (resident as u64, mapped as u64)
    }

    /// Sets the high-water marks. The current values count if they are higher.
    pub(super) fn set_peaks(&self, _frozen: &FrozenTask<'_>, resident: u64, mapped: u64) {
        let mm = self.fields().as_ptr();
        // SAFETY: The mm is alive. Only its own threads write these words, and they are frozen.
        unsafe { ((*mm).hiwater_rss, (*mm).hiwater_vm) = (resident as usize, mapped as usize) };
    }
}

/// The boundaries of an address space, as `struct mm_struct` has them (include/linux/mm_types.h).
#[derive(Clone, Copy, Default)]
pub(crate) struct Boundaries {
    pub(crate) start_code: u64,
    pub(crate) end_code: u64,
    pub(crate) start_data: u64,
    pub(crate) end_data: u64,
    pub(crate) start_brk: u64,
    pub(crate) brk: u64,
    pub(crate) start_stack: u64,
    pub(crate) arg_start: u64,
    pub(crate) arg_end: u64,
    pub(crate) env_start: u64,
    pub(crate) env_end: u64,
    pub(crate) vdso: u64,
    pub(crate) map_base: u64,
    pub(crate) locks_future: bool,
    pub(crate) locks_on_fault: bool,
}

/// A snapshot of one VMA, taken under the mmap lock.
pub(crate) struct Mapping {
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// Byte offset in the file.
    pub(crate) offset: u64,
    /// In the bits of [`pmig_wire::mm::vma`], without those that need the file.
    pub(crate) flags: u64,
    pub(crate) file: Option<FileRef>,
    /// log2 of its page size for hugetlb memory, otherwise 0.
    pub(crate) page_shift: u8,
    pub(crate) protection_key: u8,
    pub(crate) policy: Option<KBox<Policy>>,
}

/// Per-mm settings that a process may have changed.
pub(crate) struct MmSettings {
    pub(crate) flags: usize,
    /// The allocated protection keys, bit n for key n; 0 if the CPU has none.
    pub(crate) protection_keys: u16,
    /// The key that the kernel allocated for execute-only mappings; 0 for none.
    pub(crate) execute_only_key: u16,
    /// `MEMBARRIER_STATE_*` of include/linux/sched/mm.h.
    pub(crate) membarrier: u32,
}

/// Kernel VMA flags and the wire flags that map to them one to one.
const SAME: [(u64, u64); 23] = [
    (sys::pmig_vm_PMIG_VM_READ as u64, vma::READ),
    (sys::pmig_vm_PMIG_VM_WRITE as u64, vma::WRITE),
    (sys::pmig_vm_PMIG_VM_EXEC as u64, vma::EXEC),
    (sys::pmig_vm_PMIG_VM_MAYSHARE as u64, vma::SHARED),
    (sys::pmig_vm_PMIG_VM_GROWSDOWN as u64, vma::GROWSDOWN),
    (sys::pmig_vm_PMIG_VM_NORESERVE as u64, vma::NORESERVE),
    (sys::pmig_vm_PMIG_VM_LOCKED as u64, vma::LOCKED),
    (sys::pmig_vm_PMIG_VM_LOCKONFAULT as u64, vma::LOCK_ON_FAULT),
    (sys::pmig_vm_PMIG_VM_DONTCOPY as u64, vma::DONTFORK),
    (sys::pmig_vm_PMIG_VM_DONTDUMP as u64, vma::DONTDUMP),
    (sys::pmig_vm_PMIG_VM_WIPEONFORK as u64, vma::WIPEONFORK),
    (sys::pmig_vm_PMIG_VM_SEQ_READ as u64, vma::SEQUENTIAL),
    (sys::pmig_vm_PMIG_VM_RAND_READ as u64, vma::RANDOM),
    (sys::pmig_vm_PMIG_VM_HUGEPAGE as u64, vma::HUGEPAGE),
    (sys::pmig_vm_PMIG_VM_NOHUGEPAGE as u64, vma::NOHUGEPAGE),
    (sys::pmig_vm_PMIG_VM_MERGEABLE as u64, vma::MERGEABLE),
    (sys::pmig_vm_PMIG_VM_DROPPABLE as u64, vma::DROPPABLE),
    (sys::pmig_vm_PMIG_VM_SEALED as u64, vma::SEALED),
    (sys::pmig_vm_PMIG_VM_MAYBE_GUARD as u64, vma::MAYBE_GUARD),
    (sys::pmig_vm_PMIG_VM_HUGETLB as u64, vma::HUGETLB),
    (sys::pmig_vm_PMIG_VM_SHADOW_STACK as u64, vma::SHADOW_STACK),
    (sys::pmig_vm_PMIG_VM_MAYWRITE as u64, vma::MAY_WRITE),
    (sys::pmig_vm_PMIG_VM_ACCOUNT as u64, vma::ACCOUNT),
];

const DEVICE: u64 = sys::pmig_vm_PMIG_VM_IO as u64
    | sys::pmig_vm_PMIG_VM_PFNMAP as u64
    | sys::pmig_vm_PMIG_VM_MIXEDMAP as u64;
const USERFAULTFD: u64 = sys::pmig_vm_PMIG_VM_UFFD_MISSING as u64
    | sys::pmig_vm_PMIG_VM_UFFD_WP as u64
    | sys::pmig_vm_PMIG_VM_UFFD_MINOR as u64;
const PKEYS: u64 = sys::pmig_vm_PMIG_VM_PKEYS as u64;

/// Extracts the protection key from the `kernel` flags of a VMA.
fn key(kernel: u64) -> u8 {
    ((kernel & PKEYS) >> PKEYS.trailing_zeros()) as u8
}

const HUGETLB: u64 = sys::pmig_vm_PMIG_VM_HUGETLB as u64;
const MAYSHARE: u64 = sys::pmig_vm_PMIG_VM_MAYSHARE as u64;
const SYNC: u64 = sys::pmig_vm_PMIG_VM_SYNC as u64;
/// Flags that follow from others, or that a program cannot observe.
const IMPLIED: u64 = sys::pmig_vm_PMIG_VM_SHARED as u64
    | sys::pmig_vm_PMIG_VM_MAYREAD as u64
    | sys::pmig_vm_PMIG_VM_MAYEXEC as u64
    | sys::pmig_vm_PMIG_VM_DONTEXPAND as u64
    | sys::pmig_vm_PMIG_VM_SOFTDIRTY as u64;

/// Translates the `kernel` flags of an ordinary VMA to wire flags. Unknown bits set `vma::UNKNOWN`.
fn flags_to_wire(kernel: u64) -> u64 {
    let mut flags = 0;
    let mut known = IMPLIED | DEVICE | USERFAULTFD | PKEYS | SYNC;
    for (from, to) in SAME {
        known |= from;
        if kernel & from != 0 {
            flags |= to;
        }
    }
    for (from, to) in [
        (DEVICE, vma::DEVICE),
        (USERFAULTFD, vma::USERFAULTFD),
        (PKEYS, vma::PROTECTION_KEY),
        (SYNC, vma::SYNC),
        (!known, vma::UNKNOWN),
    ] {
        if kernel & from != 0 {
            flags |= to;
        }
    }
    flags
}

impl Mm {
    /// Returns the mm of the process of `task`, or `None` for a kernel thread or an exited process.
    pub(crate) fn of(task: &Task) -> Option<Self> {
        let task = task.first_alive();
        // SAFETY: The task is alive; the call returns a counted reference or null.
        unsafe {
            NonNull::new(bindings::get_task_mm(task.as_ptr()))
                .map(|mm| Self(ARef::from_raw(mm.cast())))
        }
    }

    /// Returns the mm of the current task.
    pub(super) fn current() -> Option<Self> {
        // SAFETY: The call returns a counted reference or null.
        unsafe {
            NonNull::new(bindings::get_task_mm(bindings::get_current()))
                .map(|mm| Self(ARef::from_raw(mm.cast())))
        }
    }

    /// For other wrappers of this directory.
    pub(super) fn as_ptr(&self) -> *mut bindings::mm_struct {
        self.0.as_ptr()
    }

    /// Takes the mmap lock for reading. Fails with `EBUSY` after a timeout: a process holds the lock while it maps a
    /// file, and may itself be that file's FUSE server and never reply (`fuse_file_mmap()`, fs/fuse/file.c).
    pub(super) fn read_lock(&self) -> Result<MmapReadGuard<'_>> {
        const ATTEMPTS: u32 = 50_000;
        for _ in 0..ATTEMPTS {
            if let Some(guard) = self.try_read_lock() {
                return Ok(guard);
            }
            time::sleep_microseconds(100);
        }
        Err(EBUSY)
    }

    /// Takes the mmap lock for reading, unless that would wait.
    pub(super) fn try_read_lock(&self) -> Option<MmapReadGuard<'_>> {
        MmapReadGuard::try_lock(&self.0)
    }

    /// Its fields, for [`read_once!`].
    pub(super) fn fields(&self) -> Live<'_, bindings::mm_struct__bindgen_ty_1> {
        // SAFETY: The mm is alive, and begins with this structure (include/linux/mm_types.h).
        unsafe { Live::new(NonNull::from(&*self.0).cast()) }
    }

    /// Its boundaries.
    pub(crate) fn boundaries(&self) -> Boundaries {
        let mm = self.fields();
        // SAFETY: The mm is alive.
        let future = unsafe { sys::pmig_mm_def_flags(self.as_ptr()) } as u64;
        Boundaries {
            start_code: read_once!(mm, start_code) as u64,
            end_code: read_once!(mm, end_code) as u64,
            start_data: read_once!(mm, start_data) as u64,
            end_data: read_once!(mm, end_data) as u64,
            start_brk: read_once!(mm, start_brk) as u64,
            brk: read_once!(mm, brk) as u64,
            start_stack: read_once!(mm, start_stack) as u64,
            arg_start: read_once!(mm, arg_start) as u64,
            arg_end: read_once!(mm, arg_end) as u64,
            env_start: read_once!(mm, env_start) as u64,
            env_end: read_once!(mm, env_end) as u64,
            vdso: read_once!(mm, context.vdso) as u64,
            map_base: read_once!(mm, mmap_base) as u64,
            locks_future: future & sys::pmig_vm_PMIG_VM_LOCKED as u64 != 0,
            locks_on_fault: future & sys::pmig_vm_PMIG_VM_LOCKONFAULT as u64 != 0,
        }
    }

    /// Sets `mmap_base`, where the search for free address ranges starts (`mm_get_unmapped_area()`, mm/mmap.c).
    pub(crate) fn set_map_base(&self, _frozen: &FrozenTask<'_>, base: usize) {
        // SAFETY: The mm is alive. Only its own tasks read the word, and all of them are parked. Any value is safe:
        // outside user addresses the search merely fails.
        unsafe { (*self.as_ptr()).__bindgen_anon_1.mmap_base = base };
    }

    /// Returns the saved auxiliary vector, as bytes in native order.
    pub(crate) fn auxv(&self) -> Result<KVec<u8>> {
        let words = &read_once!(self.fields(), saved_auxv);
        let mut bytes = KVec::with_capacity(size_of_val(words), GFP_KERNEL)?;
        for word in words {
            bytes.extend_from_slice(&word.to_ne_bytes(), GFP_KERNEL)?;
        }
        Ok(bytes)
    }

    /// Returns the per-mm settings that admission checks.
    pub(crate) fn mm_settings(&self) -> MmSettings {
        let mm = self.fields();
        // SAFETY: The mm is alive.
        let flags = unsafe { sys::pmig_mm_flags(self.as_ptr()).read_volatile() };
        MmSettings {
            flags,
            protection_keys: read_once!(mm, context.pkey_allocation_map),
            execute_only_key: u16::try_from(read_once!(mm, context.execute_only_pkey)).unwrap_or(0),
            membarrier: read_once!(mm, membarrier_state.counter) as u32,
        }
    }

    /// The executable.
    pub(crate) fn executable(&self) -> Option<FileRef> {
        let _guard = rcu::read_lock();
        // SAFETY: As `get_mm_exe_file()`, which is not exported: in RCU the call returns a counted reference or null.
        unsafe {
            FileRef::from_counted(bindings::get_file_rcu(
                &raw mut (*self.fields().as_ptr()).exe_file,
            ))
        }
    }

    /// Number of mappings.
    pub(crate) fn mapping_count(&self) -> usize {
        usize::try_from(read_once!(self.fields(), map_count)).unwrap_or(0)
    }

    /// Returns the open file of the mapping that starts at `start`.
    pub(crate) fn mapped_file(&self, start: u64) -> Result<FileRef> {
        let _lock = self.read_lock()?;
        // SAFETY: The lock keeps the mapping, and that its file.
        unsafe {
            let found = bindings::find_vma(self.as_ptr(), start as usize).as_ref();
            let found =
                found.filter(|vma| vma.__bindgen_anon_1.__bindgen_anon_1.vm_start as u64 == start);
            found
                .and_then(|vma| FileRef::count(vma.vm_file))
                .ok_or(ENOENT)
        }
    }

    /// All mappings in ascending order.
    pub(crate) fn mappings(&self) -> Result<KVVec<Mapping>> {
        let mut mappings =
            KVVec::with_capacity(self.mapping_count().saturating_add(16), GFP_KERNEL)?;
        let vdso = read_once!(self.fields(), context.vdso) as usize;
        let _lock = self.read_lock()?;
        let mm = self.as_ptr();
        // SAFETY: The lock is held, which is what finding and reading mappings needs (mm/mmap.c).
        unsafe {
            let special = match vdso {
                0 => core::ptr::null(),
                address => match NonNull::new(bindings::find_vma(mm, address)) {
                    Some(vma) => vma.as_ref().vm_ops,
                    None => core::ptr::null(),
                },
            };
            let mut address = 0;
            while let Some(found) = NonNull::new(bindings::find_vma(mm, address)) {
                let found = found.as_ref();
                let bounds = found.__bindgen_anon_1.__bindgen_anon_1;
                let kernel = found.__bindgen_anon_2.vm_flags as u64;
                let file = FileRef::count(found.vm_file);
                let huge = file.as_ref().and_then(HugeFileRef::of);
                let page_shift = huge.map_or(0, HugeFileRef::page_shift);
                let is_hugetlb = kernel & (HUGETLB | MAYSHARE) == HUGETLB
                    && huge.is_some_and(HugeFileRef::is_empty_and_anonymous);
                let file = match is_hugetlb {
                    // The program sees anonymous memory.
                    true => None,
                    false => file,
                };
                let is_special = file.is_none() && !special.is_null() && found.vm_ops == special;
                let mut flags = if is_special {
                    vma::SPECIAL
                } else {
                    flags_to_wire(kernel)
                };
                if is_special {
                    flags |= flags_to_wire(kernel) & (vma::READ | vma::WRITE | vma::EXEC);
                    if key(kernel) != 0 {
                        flags |= vma::UNKNOWN;
                    }
                } else if file.is_some() {
                    flags |= vma::FILE;
                } else if !found.vm_ops.is_null() && !is_hugetlb {
                    // Neither anonymous nor a file: a mapping of a driver or of the kernel.
                    flags |= vma::UNKNOWN;
                }
                let mut policy = None;
                if let Some(own) = Policy::of_mapping(found) {
                    flags |= vma::POLICY;
                    policy = Some(KBox::new(own, GFP_KERNEL)?);
                }
                let offset = if file.is_some() {
                    (found.vm_pgoff as u64).wrapping_shl(bindings::PAGE_SHIFT)
                } else {
                    0
                };
                mappings.push(
                    Mapping {
                        start: bounds.vm_start as u64,
                        end: bounds.vm_end as u64,
                        offset,
                        flags,
                        file,
                        page_shift,
                        protection_key: match is_special {
                            true => 0,
                            false => key(kernel),
                        },
                        policy,
                    },
                    GFP_KERNEL,
                )?;
                address = bounds.vm_end;
            }
        }
        Ok(mappings)
    }
}

/// Unmaps a range of the current task's memory.
pub(crate) fn unmap_own(start: u64, end: u64) -> Result {
    let length = end.checked_sub(start).ok_or(EINVAL)?;
    // SAFETY: The task is in process context with no lock held; the call checks its arguments (mm/mmap.c).
    to_result(unsafe { bindings::vm_munmap(start as usize, length as usize) })
}
