// SPDX-License-Identifier: GPL-2.0

//! Reads, creates and frees a `struct seccomp_filter`, which is private to kernel/seccomp.c.

use super::cache::Cache;
use crate::kx::list;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::mm::ScratchMapping;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::signal::SiglockGuard;
use crate::sys;
use crate::sys::btf;
use crate::sys::btf::seccomp_filter;
use core::mem::ManuallyDrop;
use core::mem::MaybeUninit;
use core::ptr;
use core::ptr::NonNull;
use core::slice;
use kernel::alloc::flags::__GFP_NOWARN;
use kernel::bindings;
use kernel::error::to_result;
use pmig_core::seccomp;
use pmig_wire::seccomp::Instruction;
use pmig_wire::seccomp::LOG;
use pmig_wire::seccomp::VIEW_MARK;
use pmig_wire::seccomp::WAIT_KILLABLE;
use zerocopy::IntoBytes;

/// As in kernel/seccomp.c: 256 KiB of instructions.
const MAX_INSNS_PER_PATH: usize = (1 << 18) / size_of::<Instruction>();

const _: () = assert!(size_of::<bindings::sock_filter>() == size_of::<Instruction>());
const _: () = assert!(align_of::<Instruction>() == 1);

// `Filter::new` must initialize each member. These are two counts and two flags, the cache, three pointers, and the locks.
const _: () = assert!(
    size_of::<seccomp_filter>()
        == 16
            + size_of::<Cache>()
            + 3 * size_of::<usize>()
            + size_of::<bindings::mutex>()
            + size_of::<bindings::wait_queue_head>()
);

type Raw<'a> = Live<'a, seccomp_filter>;

/// Iterates over a filter and its ancestors.
pub(super) struct Chain<'a>(Option<Raw<'a>>);

impl<'a> Iterator for Chain<'a> {
    type Item = Raw<'a>;

    fn next(&mut self) -> Option<Raw<'a>> {
        let filter = self.0?;
        // SAFETY: A filter holds a reference to its parent.
        self.0 = unsafe { Live::from_ptr(read_once!(filter, prev)) };
        Some(filter)
    }
}

impl Chain<'_> {
    /// # Safety
    ///
    /// `filter` is null, or outlives the result.
    pub(super) unsafe fn new(filter: *mut seccomp_filter) -> Self {
        // SAFETY: By the safety requirement.
        Self(unsafe { Live::from_ptr(filter) })
    }

    /// Returns the action for a system call, as `seccomp_run_filters()`.
    pub(super) fn run(self, data: &bindings::seccomp_data) -> u32 {
        let actions = self.map(|filter| {
            // SAFETY: A filter keeps its program, which was checked to read only a `seccomp_data`.
            let result = unsafe {
                sys::pmig_bpf_prog_run_pin_on_cpu(
                    read_once!(filter, prog),
                    ptr::from_ref(data).cast(),
                )
            };
            (result & bindings::SECCOMP_RET_ACTION_FULL) as i32
        });
        actions.fold(bindings::SECCOMP_RET_ALLOW as i32, i32::min) as u32
    }
}

/// Returns whether a filter of the program's own has a listener. Closing the last file descriptor of that clears `notif`
/// (`seccomp_notify_detach()`).
pub(super) fn has_listener(filter: Raw<'_>) -> bool {
    !read_once!(filter, notif).is_null() && !is_of_view(filter)
}

/// See [`VIEW_MARK`].
pub(super) fn is_of_view(filter: Raw<'_>) -> bool {
    let last = Found::of(filter).and_then(|own| own.program.last());
    read_once!(filter, prev).is_null() && last.is_some_and(|last| last.k.get() == VIEW_MARK)
}

fn cache_of(filter: Raw<'_>) -> Cache {
    Cache {
        native: read_once!(filter, cache.allow_native),
        compat: read_once!(filter, cache.allow_compat),
    }
}

/// A filter of a frozen thread.
pub(crate) struct Found<'a> {
    /// Its address.
    pub(crate) key: usize,
    /// [`LOG`], [`WAIT_KILLABLE`].
    pub(crate) flags: u32,
    /// The classic BPF program that the kernel was given.
    pub(crate) program: &'a [Instruction],
    raw: Raw<'a>,
}

impl<'a> Found<'a> {
    fn of(raw: Raw<'a>) -> Option<Self> {
        // SAFETY: A filter keeps its program. That keeps its unchanging original, which the cache needs
        // (`seccomp_prepare_filter()`).
        let program = unsafe {
            let original = (*read_once!(raw, prog))
                .orig_prog
                .cast::<btf::sock_fprog_kern>()
                .as_ref()?;
            slice::from_raw_parts(
                NonNull::new(original.filter)?.as_ptr().cast(),
                usize::from(original.len),
            )
        };
        let log = if read_once!(raw, log) { LOG } else { 0 };
        let wait_killable = if read_once!(raw, wait_killable_recv) {
            WAIT_KILLABLE
        } else {
            0
        };
        Some(Self {
            key: raw.as_ptr() as usize,
            flags: log | wait_killable,
            program,
            raw,
        })
    }

    /// See [`VIEW_MARK`].
    pub(crate) fn is_of_view(&self) -> bool {
        is_of_view(self.raw)
    }

    /// Returns whether the kernel's action cache of this child of `parent` is the one that [`Filter::new`] would compute.
    pub(crate) fn is_understood(&self, parent: Option<&Found<'_>>) -> bool {
        let parent = parent.map(|parent| cache_of(parent.raw));
        Cache::of(self.program, parent.as_ref()).agrees_with(&cache_of(self.raw))
    }
}

/// A counted reference to a filter.
///
/// # Invariants
///
/// Owns one of `refs` and one of `users`, as a task does.
pub(crate) struct Filter(NonNull<seccomp_filter>);

// SAFETY: A filter does not change, and its references are counted atomically.
unsafe impl Send for Filter {}
// SAFETY: As for `Send`.
unsafe impl Sync for Filter {}

/// Checks and rewrites a program as `seccomp_check_filter()`.
///
/// # Safety
///
/// `program` is `length` instructions that nobody else uses.
unsafe extern "C" fn check(program: *mut bindings::sock_filter, length: u32) -> c_int {
    // SAFETY: By the safety requirement; size and alignment of an instruction are asserted above.
    let program =
        unsafe { slice::from_raw_parts_mut(program.cast::<Instruction>(), length as usize) };
    match seccomp::translate(program) {
        Ok(()) => 0,
        Err(_) => EINVAL.to_errno(),
    }
}

/// Creates a BPF program that the caller owns. The only exported function for this reads user memory.
fn compile(program: &[Instruction]) -> Result<*mut bindings::bpf_prog> {
    let len = u16::try_from(program.len()).map_err(|_| EINVAL)?;
    let mapping = ScratchMapping::new(&[program.as_bytes()])?;
    let mut source = bindings::sock_fprog {
        len,
        filter: mapping.as_user_ptr(),
    };
    let mut compiled = ptr::null_mut();
    // SAFETY: The call copies the program from user memory, and passes its own copy to `check` (net/core/filter.c).
    to_result(unsafe {
        sys::bpf_prog_create_from_user(&mut compiled, &mut source, Some(check), true)
    })?;
    Ok(compiled)
}

impl Filter {
    /// Counts a reference, as `get_seccomp_filter()`.
    fn get(filter: Raw<'_>) -> Self {
        let filter = filter.as_ptr();
        // SAFETY: The filter is alive, so the pointer is not null. Its holder is one of its users.
        unsafe {
            bindings::refcount_inc(&raw mut (*filter).refs);
            bindings::refcount_inc(&raw mut (*filter).users);
            // INVARIANT: Counted above.
            Self(NonNull::new_unchecked(filter))
        }
    }

    fn raw(&self) -> Raw<'_> {
        // SAFETY: The reference keeps the filter.
        unsafe { Live::new(self.0) }
    }

    pub(super) fn ancestry(&self) -> Chain<'_> {
        Chain(Some(self.raw()))
    }

    /// Takes over the reference of a task, unless the pointer is null.
    ///
    /// # Safety
    ///
    /// `filter` must be null, or have been removed from a task.
    pub(super) unsafe fn from_raw(filter: *mut seccomp_filter) -> Option<Self> {
        NonNull::new(filter).map(Self)
    }

    pub(super) fn into_raw(self) -> *mut seccomp_filter {
        ManuallyDrop::new(self).0.as_ptr()
    }

    /// Returns the last filter of a frozen thread. A killed one has none: it drops them before it runs task work (`do_exit()`).
    pub(crate) fn of(held: &FrozenTask<'_>) -> Option<Self> {
        let _guard = SiglockGuard::try_lock(held.task())?;
        // SAFETY: A task gives up its filters under the siglock (`seccomp_filter_release()`).
        unsafe { Live::from_ptr(read_once!(held.task().raw(), seccomp.filter).cast()) }
            .map(Self::get)
    }

    /// See [`VIEW_MARK`].
    pub(crate) fn is_of_view(&self) -> bool {
        is_of_view(self.raw())
    }

    /// Returns this filter and its ancestors. Fails with `EOPNOTSUPP` if one has a listener or no classic program.
    pub(crate) fn path(&self) -> Result<KVVec<Found<'_>>> {
        let mut all = KVVec::new();
        for filter in self.ancestry() {
            let found = Found::of(filter).filter(|_| !has_listener(filter));
            all.push(found.ok_or(EOPNOTSUPP)?, GFP_KERNEL)?;
        }
        Ok(all)
    }

    /// Creates a child of `parent`, as `seccomp_prepare_filter()` and `seccomp_attach_filter()`.
    pub(crate) fn new(
        parent: Option<&Filter>,
        program: &[Instruction],
        flags: u32,
    ) -> Result<Self> {
        let cache = Cache::of(
            program,
            parent.map(|parent| cache_of(parent.raw())).as_ref(),
        );
        let zeroed = KBox::new(
            MaybeUninit::<seccomp_filter>::zeroed(),
            GFP_KERNEL | __GFP_NOWARN,
        )?;
        let prog = compile(program)?;
        let filter = KBox::into_raw(zeroed).cast::<seccomp_filter>();
        // SAFETY: Nobody else has the allocation, which is of `kmalloc()` as the kernel expects when it frees a filter.
        let this = unsafe {
            (*filter).prog = prog;
            (*filter).prev = parent.map_or(ptr::null_mut(), |parent| parent.clone().into_raw());
            (*filter).log = flags & LOG != 0;
            (*filter).wait_killable_recv = flags & WAIT_KILLABLE != 0;
            (*filter).cache.allow_native = cache.native;
            (*filter).cache.allow_compat = cache.compat;
            sys::pmig_init_filter_locks(&raw mut (*filter).notify_lock, &raw mut (*filter).wqh);
            sys::pmig_refcount_set(&raw mut (*filter).refs, 1);
            sys::pmig_refcount_set(&raw mut (*filter).users, 1);
            // INVARIANT: Counted above.
            Self(NonNull::new_unchecked(filter))
        };
        let lengths = this
            .ancestry()
            // SAFETY: A filter keeps its program.
            .map(|filter| unsafe { (*read_once!(filter, prog)).len } as usize);
        // Each ancestor costs four instructions more.
        let total = lengths.reduce(|sum, length| sum.saturating_add(length).saturating_add(4));
        match total.is_some_and(|total| total <= MAX_INSNS_PER_PATH) {
            true => Ok(this),
            false => Err(ENOMEM),
        }
    }
}

impl Clone for Filter {
    fn clone(&self) -> Self {
        Self::get(self.raw())
    }
}

impl Drop for Filter {
    /// As `__seccomp_filter_release()`.
    fn drop(&mut self) {
        // SAFETY: This value owns both counts, and a filter owns both of its parent's. `refs` keeps the chain during the first
        // loop.
        unsafe {
            let mut filter = self.0.as_ptr();
            while !filter.is_null() && bindings::refcount_dec_and_test(&raw mut (*filter).users) {
                // As `waitqueue_active()`. Only a listener has waiters.
                let queue = &raw mut (*filter).wqh;
                if !list::is_empty(&raw const (*queue).head) {
                    let hangup = sys::PMIG_EPOLLHUP as *mut c_void;
                    bindings::__wake_up(queue, bindings::TASK_NORMAL, 1, hangup);
                }
                filter = (*filter).prev;
            }
            let mut filter = self.0.as_ptr();
            while !filter.is_null() && bindings::refcount_dec_and_test(&raw mut (*filter).refs) {
                let parent = (*filter).prev;
                sys::bpf_prog_destroy((*filter).prog);
                bindings::kfree(filter.cast());
                filter = parent;
            }
        }
    }
}
