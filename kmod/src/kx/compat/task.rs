// SPDX-License-Identifier: GPL-2.0
//! What has moved between `task_struct` and `mm_struct`.

use crate::kx::base::atomic::atomic_store;
use crate::kx::base::atomic::Release;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::sys;
use core::ptr;
use kernel::bindings;
use kernel::bindings::task_struct;

/// Returns the place of a task's own `fs_struct`. Since 7.3 a running task overrides `fs` for a moment, without the task
/// lock (`scoped_with_init_fs()`).
pub(in crate::kx) fn real_fs_place(task: *mut task_struct) -> *mut *mut bindings::fs_struct {
    #[cfg(HAS_REAL_FS)]
    let offset = core::mem::offset_of!(task_struct, real_fs);
    #[cfg(not(HAS_REAL_FS))]
    let offset = core::mem::offset_of!(task_struct, fs);
    task.wrapping_byte_add(offset).cast()
}

pub(in crate::kx) fn real_fs(task: Live<'_, task_struct>) -> *mut bindings::fs_struct {
    // SAFETY: It is a field of the task, which is valid by the invariant of `Live`.
    unsafe { real_fs_place(task.as_ptr()).read_volatile() }
}

pub(in crate::kx) fn is_child_subreaper(signal: Live<'_, bindings::signal_struct>) -> bool {
    #[cfg(HAS_SUBREAPER_BIT)]
    // SAFETY: The structure is valid by the invariant of `Live`, and the accessor makes no reference to it.
    return unsafe { bindings::signal_struct::is_child_subreaper_raw(signal.as_ptr()) } != 0;
    #[cfg(not(HAS_SUBREAPER_BIT))]
    read_once!(signal, is_child_subreaper)
}

/// Runs `body` with what has the `dumpable` and `user_ns` of all tasks with this mm.
#[cfg(HAS_EXEC_STATE)]
fn with_exec_state<T>(
    task: Live<'_, task_struct>,
    body: impl FnOnce(*mut sys::btf::task_exec_state) -> T,
) -> Option<T> {
    // The state is freed after a grace period (`put_task_exec_state()`).
    let _guard = crate::kx::base::rcu::read_lock();
    ptr::NonNull::new(read_once!(task, exec_state)).map(|state| body(state.as_ptr().cast()))
}

/// Until 7.1 that is the mm itself, which the task lock keeps (`get_task_mm()`).
#[cfg(not(HAS_EXEC_STATE))]
fn with_exec_state<T>(
    task: Live<'_, task_struct>,
    body: impl FnOnce(*mut bindings::mm_struct__bindgen_ty_1) -> T,
) -> Option<T> {
    // SAFETY: The task is valid by the invariant of `Live`.
    let _lock = unsafe { crate::kx::sync::SpinGuard::lock(&raw mut (*task.as_ptr()).alloc_lock) };
    ptr::NonNull::new(read_once!(task, mm)).map(|mm| body(mm.as_ptr().cast()))
}

/// As `PR_GET_DUMPABLE`; 0 for a thread that has exited.
pub(in crate::kx) fn dumpable(task: Live<'_, task_struct>) -> u8 {
    // SAFETY: `with_exec_state` keeps the state.
    let value = with_exec_state(task, |state| unsafe {
        #[cfg(HAS_EXEC_STATE)]
        return (&raw const (*state).dumpable).read_volatile() as u8;
        #[cfg(not(HAS_EXEC_STATE))]
        return sys::pmig_mm_flags(state.cast()).read_volatile() as u8
            & !(u8::MAX << bindings::MMF_DUMPABLE_BITS);
    });
    value.unwrap_or(0)
}

/// As `PR_SET_DUMPABLE`, which does not accept 2.
pub(in crate::kx) fn set_dumpable(task: Live<'_, task_struct>, value: u32) {
    // SAFETY: `with_exec_state` keeps the state. The kernel writes its word without a lock, and the flags of an mm atomically.
    with_exec_state(task, |state| unsafe {
        #[cfg(HAS_EXEC_STATE)]
        (&raw mut (*state).dumpable).write_volatile(value);
        #[cfg(not(HAS_EXEC_STATE))]
        for bit in 0..bindings::MMF_DUMPABLE_BITS as usize {
            match value >> bit & 1 {
                0 => sys::pmig_clear_bit(bit, sys::pmig_mm_flags(state.cast())),
                _ => sys::pmig_set_bit(bit, sys::pmig_mm_flags(state.cast())),
            }
        }
    });
}

/// Does the rest for a task whose credentials have moved from the initial user namespace into `namespace`.
///
/// # Safety
///
/// Another task has credentials in `namespace`, and this one cannot run.
pub(in crate::kx) unsafe fn enter_user_namespace(
    task: Live<'_, task_struct>,
    namespace: *mut bindings::user_namespace,
) {
    #[cfg(HAS_ACTIVE_NAMESPACES)]
    // SAFETY: As `switch_cred_namespaces()`. The other task keeps the namespace active, so none has to be reactivated.
    unsafe {
        sys::pmig_atomic_inc(sys::pmig_ns_ref_active(&raw mut (*namespace).ns))
    };
    // SAFETY: `with_exec_state` keeps the state. The initial namespace is never freed, so readers of the old pointer are safe.
    with_exec_state(task, |state| unsafe {
        let place = (&raw mut (*state).user_ns).cast::<*mut bindings::user_namespace>();
        if *place == &raw mut bindings::init_user_ns {
            atomic_store(place, sys::pmig_get_user_ns(namespace), Release);
        }
    });
}

/// Returns the counts of the owner of a user namespace. The bindings of 7.2 have a wrong size for `ns_common`, and so a wrong offset.
///
/// # Safety
///
/// `namespace` is valid.
pub(in crate::kx) unsafe fn owner_ucounts(
    namespace: *mut bindings::user_namespace,
) -> *mut bindings::ucounts {
    // SAFETY: By the safety requirement.
    unsafe { (*namespace.cast::<sys::btf::user_namespace>()).ucounts }
}

/// Excludes whoever walks the users of two mms (kernel/sched/core.c), if the kernel lists them.
///
/// # Safety
///
/// They differ, and outlive the result.
pub(in crate::kx) unsafe fn lock_mm_users(_all: [*mut bindings::mm_struct; 2]) -> impl Sized {
    #[cfg(HAS_MM_CID_USERS)]
    // SAFETY: By the safety requirement.
    unsafe {
        use crate::kx::sync::MutexGuard;
        let [one, other] = _all.map(|mm| &raw mut (*mm).__bindgen_anon_1.mm_cid.mutex);
        (MutexGuard::lock(one), MutexGuard::lock_nested(other))
    }
}

/// Exchanges what goes with the mms of two tasks, which have just exchanged those.
///
/// # Safety
///
/// Both are valid and cannot run, and [`lock_mm_users`] is held.
pub(in crate::kx) unsafe fn swap_mm_state(one: *mut task_struct, other: *mut task_struct) {
    // SAFETY: By the safety requirement.
    unsafe {
        #[cfg(HAS_MM_CID_USERS)]
        {
            sys::pmig_hlist_del(&raw mut (*one).mm_cid.node);
            sys::pmig_hlist_del(&raw mut (*other).mm_cid.node);
            ptr::swap(&raw mut (*one).mm_cid, &raw mut (*other).mm_cid);
            for task in [one, other] {
                let users = &raw mut (*(*task).mm).__bindgen_anon_1.mm_cid.user_list;
                sys::pmig_hlist_add_head(&raw mut (*task).mm_cid.node, users);
            }
        }
        // A task that is off its CPU has no concurrency ID (`switch_mm_cid()`).
        #[cfg(all(CONFIG_SCHED_MM_CID, not(HAS_MM_CID_USERS)))]
        for task in [one, other] {
            (*task).last_mm_cid = -1;
            // The scheduler spins if more CPUs run tasks of an mm than this allows (`__mm_cid_try_get()`).
            #[cfg(HAS_MM_CPUS_ALLOWED)]
            sys::pmig_mm_set_cpus_allowed((*task).mm, &raw const (*task).cpus_mask);
        }
        #[cfg(all(CONFIG_SCHED_CACHE, HAS_SCHED_CACHE_GRP))]
        ptr::swap(
            &raw mut (*one).sched_cache_grp,
            &raw mut (*other).sched_cache_grp,
        );
        #[cfg(HAS_EXEC_STATE)]
        ptr::swap(&raw mut (*one).exec_state, &raw mut (*other).exec_state);
    }
}
