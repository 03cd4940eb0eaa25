// SPDX-License-Identifier: GPL-2.0
//! The differences between the supported kernels. `probes.mk` sets the `HAS_*` flags, which no other module tests.
//!
//! `names.h` has those that only C can hide. `without/` has what replaces a module if its subject is missing or unsupported.

pub(super) mod alloc;
pub(super) mod errno;
#[cfg(CONFIG_SECURITY_LANDLOCK)]
pub(super) mod landlock;
#[cfg(CONFIG_SECURITY_APPARMOR)]
pub(super) mod lsm;
pub(super) mod net;
#[cfg(CONFIG_IO_URING)]
pub(super) mod ring;
pub(super) mod rseq;
#[cfg(CONFIG_IO_URING)]
pub(super) mod rsrc;
pub(super) mod task;
pub(super) mod timer;
pub(super) mod vvar;

use crate::kx::live::Live;
use crate::sys;
use crate::sys::btf;
use kernel::bindings;
use kernel::prelude::PinInit;
use kernel::types::Opaque;
use kernel::uaccess::UserPtr;

#[cfg(HAS_SYNC_AREF)]
pub(super) use kernel::sync::aref::{ARef, AlwaysRefCounted};
#[cfg(not(HAS_SYNC_AREF))]
pub(super) use kernel::types::{ARef, AlwaysRefCounted};

/// As that of the `kernel` crate, which gives a `*const` in 6.12.
macro_rules! container_of {
    ($($arguments:tt)*) => {
        <*const _>::cast_mut(kernel::container_of!($($arguments)*))
    };
}
pub(super) use container_of;

/// The system calls that bypass seccomp filters (`seccomp_uprobe_exception()`).
pub(super) const UNFILTERED_CALLS: &[u32] = &[
    #[cfg(HAS_UNFILTERED_URETPROBE)]
    bindings::__NR_uretprobe,
    #[cfg(HAS_UPROBE_CALL)]
    bindings::__NR_uprobe,
];

/// `THIS_MODULE`, which each series names differently in Rust.
pub(super) const fn this_module() -> *mut bindings::module {
    #[expect(improper_ctypes)]
    unsafe extern "C" {
        static __this_module: Opaque<bindings::module>;
    }
    (&raw const __this_module).cast_mut().cast()
}

/// Returns whether only one program may use a BPF map.
pub(super) fn is_exclusive(_map: Live<'_, bindings::bpf_map>) -> bool {
    #[cfg(HAS_EXCLUSIVE_MAPS)]
    return !crate::kx::live::read_once!(_map, excl_prog_sha).is_null();
    #[cfg(not(HAS_EXCLUSIVE_MAPS))]
    false
}

/// As `inode_resv_map()`.
///
/// # Safety
///
/// It is a valid inode of a regular file on hugetlbfs.
pub(super) unsafe fn reserve_map(inode: *mut bindings::inode) -> *mut btf::resv_map {
    #[cfg(HAS_INODE_RESV_MAP)]
    // SAFETY: By the safety requirement.
    return unsafe { (*container_of!(inode, btf::hugetlbfs_inode_info, vfs_inode)).resv_map };
    #[cfg(not(HAS_INODE_RESV_MAP))]
    // SAFETY: By the safety requirement.
    return unsafe { (*inode).i_data.i_private_data.cast() };
}

/// As `fget_task_next()`.
///
/// # Safety
///
/// The task is valid.
pub(super) unsafe fn next_file(
    task: *mut bindings::task_struct,
    fd: &mut u32,
) -> *mut bindings::file {
    #[cfg(HAS_FGET_TASK_NEXT)]
    // SAFETY: By the safety requirement.
    return unsafe { bindings::fget_task_next(task, fd) };
    #[cfg(not(HAS_FGET_TASK_NEXT))]
    {
        let _guard = crate::kx::base::rcu::read_lock();
        // SAFETY: By the safety requirement.
        unsafe { bindings::task_lookup_next_fdget_rcu(task, fd) }
    }
}

/// # Safety
///
/// `place` is valid for writes, and its value is never moved.
pub(super) unsafe fn pin_init_at<T>(place: *mut T, init: impl PinInit<T>) {
    #[cfg(not(HAS_RAW_INIT))]
    // SAFETY: By the safety requirement.
    let Ok(()) = unsafe { init.__pinned_init(place) };
    #[cfg(HAS_RAW_INIT)]
    // SAFETY: By the safety requirement.
    unsafe {
        pin_init::raw_init(place, init)
    };
}

/// Returns `HRTIMER_RESTART` or `HRTIMER_NORESTART`, which are integers or a newtype of one.
pub(super) fn hrtimer_restart(restarts: bool) -> bindings::hrtimer_restart {
    // SAFETY: They are 1 and 0 (include/linux/hrtimer_types.h).
    unsafe { core::mem::transmute_copy(&u32::from(restarts)) }
}

/// Returns an address in the current task's memory, for `UserSlice`.
pub(super) fn user_pointer(address: usize) -> UserPtr {
    #[cfg(HAS_USER_PTR)]
    return UserPtr::from_addr(address);
    #[cfg(not(HAS_USER_PTR))]
    address
}

pub(super) fn smp_mb() {
    // SAFETY: A barrier has no precondition.
    unsafe { sys::pmig_smp_mb() }
}

pub(super) fn smp_rmb() {
    // SAFETY: A barrier has no precondition.
    unsafe { sys::pmig_smp_rmb() }
}
