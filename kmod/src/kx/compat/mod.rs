// SPDX-License-Identifier: GPL-2.0
//! The differences between the supported kernels. `probes.mk` sets the `HAS_*` flags, which no other module tests.
//!
//! `without/` has what replaces a module if the kernel is configured without its subject.

pub(crate) mod errno;
#[cfg(CONFIG_SECURITY_LANDLOCK)]
pub(super) mod landlock;

use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::sys;
use kernel::bindings;
use kernel::bindings::task_struct;
use kernel::prelude::PinInit;
use kernel::types::Opaque;
use kernel::uaccess::UserPtr;

#[cfg(HAS_SYNC_AREF)]
pub(super) use kernel::sync::aref::{ARef, AlwaysRefCounted};
#[cfg(not(HAS_SYNC_AREF))]
pub(super) use kernel::types::{ARef, AlwaysRefCounted};

/// `THIS_MODULE`, which each series names differently in Rust.
pub(super) const fn this_module() -> *mut bindings::module {
    #[expect(improper_ctypes)]
    unsafe extern "C" {
        static __this_module: Opaque<bindings::module>;
    }
    (&raw const __this_module).cast_mut().cast()
}

/// Returns the place of a task's own `fs_struct`. Since 7.3 a running task overrides `fs` for a moment, without the task
/// lock (`scoped_with_init_fs()`).
pub(super) fn real_fs_place(task: *mut task_struct) -> *mut *mut bindings::fs_struct {
    #[cfg(HAS_REAL_FS)]
    let offset = core::mem::offset_of!(task_struct, real_fs);
    #[cfg(not(HAS_REAL_FS))]
    let offset = core::mem::offset_of!(task_struct, fs);
    task.wrapping_byte_add(offset).cast()
}

pub(super) fn real_fs(task: Live<'_, task_struct>) -> *mut bindings::fs_struct {
    // SAFETY: It is a field of the task, which is valid by the invariant of `Live`.
    unsafe { real_fs_place(task.as_ptr()).read_volatile() }
}

/// Exchanges the cache-aware scheduling groups of two tasks, which go with their mms.
///
/// # Safety
///
/// Both tasks are valid and cannot run.
pub(super) unsafe fn swap_sched_cache(_one: *mut task_struct, _other: *mut task_struct) {
    #[cfg(all(CONFIG_SCHED_CACHE, HAS_SCHED_CACHE_GRP))]
    // SAFETY: By the safety requirement.
    unsafe {
        core::ptr::swap(
            &raw mut (*_one).sched_cache_grp,
            &raw mut (*_other).sched_cache_grp,
        )
    };
}

/// Returns whether `SO_RIGHTS_NOTRUNC` is set.
pub(super) fn has_rights_notrunc(_socket: Live<'_, sys::net::unix_sock>) -> bool {
    #[cfg(HAS_RIGHTS_NOTRUNC)]
    return read_once!(_socket, scm_rights_notrunc);
    #[cfg(not(HAS_RIGHTS_NOTRUNC))]
    false
}

/// Returns whether a ring remembers a running `IOSQE_IO_DRAIN` request.
#[cfg(CONFIG_IO_URING)]
pub(super) fn has_drain_request(_ring: Live<'_, sys::btf::io_ring_ctx>) -> bool {
    #[cfg(HAS_DRAIN_REQ)]
    return !read_once!(_ring, drain_req).is_null();
    #[cfg(not(HAS_DRAIN_REQ))]
    false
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

pub(super) fn is_child_subreaper(signal: Live<'_, bindings::signal_struct>) -> bool {
    #[cfg(HAS_SUBREAPER_BIT)]
    // SAFETY: The structure is valid by the invariant of `Live`, and the accessor makes no reference to it.
    return unsafe { bindings::signal_struct::is_child_subreaper_raw(signal.as_ptr()) } != 0;
    #[cfg(not(HAS_SUBREAPER_BIT))]
    read_once!(signal, is_child_subreaper)
}

/// Returns whether an hrtimer-based POSIX timer runs although its status is `POSIX_TIMER_DISARMED`. Older kernels never mark one with
/// `SIGEV_NONE` as armed (`common_timer_set()`, `common_timer_get()`).
pub(super) fn is_armed_silently(timer: Live<'_, bindings::k_itimer>) -> bool {
    cfg!(not(HAS_ARMED_SIGEV_NONE))
        && read_once!(timer, it_sigev_notify) as u32 == bindings::SIGEV_NONE
        && read_once!(timer, it.real.timer.node.expires) != 0
}

/// Returns the counts of the owner of a user namespace. The bindings of 7.2 have a wrong size for `ns_common`, and so a wrong offset.
///
/// # Safety
///
/// `namespace` is valid.
pub(super) unsafe fn owner_ucounts(
    namespace: *mut bindings::user_namespace,
) -> *mut bindings::ucounts {
    // SAFETY: By the safety requirement.
    unsafe { (*namespace.cast::<sys::btf::user_namespace>()).ucounts }
}
