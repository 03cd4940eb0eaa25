// SPDX-License-Identifier: GPL-2.0

//! Seccomp filters of frozen tasks (kernel/seccomp.c).
//!
//! An installed filter is immutable. Filters form a tree, each with a reference to its parent. Threads share these
//! objects, and `SECCOMP_FILTER_FLAG_TSYNC` compares their addresses. So the restored process gets exactly one object
//! for each that it had.
//!
//! Filters are created here rather than by `seccomp()` in the vessel, whose next system call would already be filtered.

use super::live::read_once;
use super::park::Held;
use super::signal::SiglockGuard;
use super::task::Task;
use crate::sys;
use core::ffi::c_int;
use core::mem::MaybeUninit;
use core::ptr;
use core::ptr::NonNull;
use core::slice;
use kernel::bindings;
use kernel::error::from_err_ptr;
use kernel::prelude::*;
use pmig_core::seccomp;
use pmig_core::seccomp::COMPAT;
use pmig_core::seccomp::NATIVE;
use pmig_wire::seccomp::Instruction;
use pmig_wire::seccomp::LOG;
use pmig_wire::seccomp::WAIT_KILLABLE;

const NATIVE_CALLS: usize = sys::pmig_seccomp_PMIG_SECCOMP_NATIVE_CALLS as usize;
const COMPAT_CALLS: usize = sys::pmig_seccomp_PMIG_SECCOMP_COMPAT_CALLS as usize;
const NATIVE_WORDS: usize = sys::pmig_seccomp_PMIG_SECCOMP_NATIVE_WORDS as usize;
const COMPAT_WORDS: usize = sys::pmig_seccomp_PMIG_SECCOMP_COMPAT_WORDS as usize;
const WORD: usize = usize::BITS as usize;

const _: () = assert!(size_of::<bindings::sock_filter>() == size_of::<Instruction>());
const _: () = assert!(align_of::<Instruction>() == 1);

/// Returns whether a filter of a task, which may be running, has an open user notification listener.
pub(crate) fn has_listener(task: &Task) -> bool {
    // SAFETY: The task is alive, and the helper takes the locks that its filters need.
    unsafe { sys::pmig_has_listener(task.as_ptr()) }
}

/// Returns whether the current task's filters allow `restart_syscall()`.
pub(super) fn may_restart() -> bool {
    // SAFETY: In process context, where a task keeps its filters.
    unsafe { sys::pmig_may_restart() }
}

/// Returns whether a task's filters return `SECCOMP_RET_TRACE` for its system call, or for the restart of an
/// interrupted one. Always false unless the task is in a ptrace stop or is the current task.
pub(super) fn ask_tracer(task: &Task) -> bool {
    // SAFETY: The task is alive, and the helper takes the locks that its filters and registers need.
    unsafe { sys::pmig_filters_ask_tracer(task.as_ptr()) }
}

/// The seccomp mode of a thread.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// `SECCOMP_MODE_DISABLED`
    Free,
    /// `SECCOMP_MODE_STRICT`
    Strict,
    /// `SECCOMP_MODE_FILTER`, with the address of the newest filter.
    Filter(usize),
    /// `SECCOMP_MODE_DEAD`: it has violated its policy and is about to be killed.
    Dead,
}

/// Returns the seccomp mode of a thread. Exact if it is frozen.
pub(crate) fn mode(task: &Task) -> Mode {
    match read_once!(task.raw(), seccomp.mode) as u32 {
        0 => Mode::Free,
        sys::pmig_seccomp_PMIG_SECCOMP_MODE_STRICT => Mode::Strict,
        sys::pmig_seccomp_PMIG_SECCOMP_MODE_FILTER => {
            Mode::Filter(read_once!(task.raw(), seccomp.filter) as usize)
        }
        _ => Mode::Dead,
    }
}

/// The action cache: a bit for each system call that a program always allows.
struct Cache {
    native: [usize; NATIVE_WORDS],
    compat: [usize; COMPAT_WORDS],
}

fn set_bits(words: &mut [usize], calls: usize, mut is_set: impl FnMut(u32) -> bool) {
    for call in 0..calls {
        if let Some(word) = words.get_mut(call / WORD).filter(|_| is_set(call as u32)) {
            *word |= 1 << (call % WORD);
        }
    }
}

fn has_bit(words: &[usize], call: usize) -> bool {
    words
        .get(call / WORD)
        .is_some_and(|word| word >> (call % WORD) & 1 == 1)
}

impl Cache {
    fn of(program: &[Instruction]) -> Self {
        let mut cache = Self {
            native: [0; NATIVE_WORDS],
            compat: [0; COMPAT_WORDS],
        };
        set_bits(&mut cache.native, NATIVE_CALLS, |call| {
            seccomp::always_allows(program, call, NATIVE)
        });
        set_bits(&mut cache.compat, COMPAT_CALLS, |call| {
            seccomp::always_allows(program, call, COMPAT)
        });
        cache
    }
}

/// A filter of a frozen thread.
pub(crate) struct Found<'a> {
    /// Its address.
    pub(crate) key: usize,
    /// [`LOG`], [`WAIT_KILLABLE`].
    pub(crate) flags: u32,
    /// The original classic BPF program.
    pub(crate) program: &'a [Instruction],
    allow_native: &'a [usize],
    allow_compat: &'a [usize],
}

impl Found<'_> {
    /// Returns whether the kernel's action cache for this filter, a child of `parent`, equals the one that this module
    /// computes.
    pub(crate) fn is_understood(&self, parent: Option<&Found<'_>>) -> bool {
        let own = Cache::of(self.program);
        let agree = |own: &[usize], there: &[usize], above: Option<&[usize]>, calls: usize| {
            (0..calls).all(|call| {
                let above = above.is_none_or(|above| has_bit(above, call));
                has_bit(there, call) == (above && has_bit(own, call))
            })
        };
        let native = parent.map(|parent| parent.allow_native);
        let compat = parent.map(|parent| parent.allow_compat);
        agree(&own.native, self.allow_native, native, NATIVE_CALLS)
            && agree(&own.compat, self.allow_compat, compat, COMPAT_CALLS)
    }
}

/// A reference to a filter, which keeps its ancestors alive.
pub(crate) struct Filter(NonNull<bindings::seccomp_filter>);

// SAFETY: A filter does not change, and its references are counted atomically.
unsafe impl Send for Filter {}
// SAFETY: Likewise.
unsafe impl Sync for Filter {}

/// The callback with which the kernel validates and translates a program.
///
/// # Safety
///
/// `program` must be `length` instructions that nobody else uses.
unsafe extern "C" fn check(program: *mut bindings::sock_filter, length: u32) -> c_int {
    // SAFETY: Guaranteed by the caller; an instruction has the same size as there, and needs no alignment.
    let program =
        unsafe { slice::from_raw_parts_mut(program.cast::<Instruction>(), length as usize) };
    match seccomp::translate(program) {
        Ok(()) => 0,
        Err(_) => EINVAL.to_errno(),
    }
}

impl Filter {
    /// Returns the newest filter of a frozen thread. Returns `None` if it was killed: it drops its filters before it
    /// runs its task work (`do_exit()`, kernel/exit.c).
    pub(crate) fn of(held: &Held<'_>) -> Option<Self> {
        // SAFETY: The task is alive; the helper returns a counted reference or null.
        NonNull::new(unsafe { sys::pmig_get_filter(held.task().as_ptr()) }).map(Self)
    }

    /// Returns this filter and its ancestors, newest first.
    ///
    /// Fails with `EOPNOTSUPP` if one has a listener or no classic BPF program.
    pub(crate) fn path(&self) -> Result<KVVec<Found<'_>>> {
        let mut all = KVVec::new();
        let mut filter = self.0.as_ptr();
        while !filter.is_null() {
            let mut read = MaybeUninit::<sys::pmig_filter>::zeroed();
            // SAFETY: The reference keeps the filter alive; each filter keeps its parent, program and cache until it is
            // freed.
            let (read, found) = unsafe {
                sys::pmig_read_filter(filter, read.as_mut_ptr());
                let read = read.assume_init();
                if read.program.is_null() || read.has_listener {
                    return Err(EOPNOTSUPP);
                }
                let length = usize::from(read.length);
                let found = Found {
                    key: filter as usize,
                    flags: if read.log { LOG } else { 0 }
                        | if read.wait_killable { WAIT_KILLABLE } else { 0 },
                    program: slice::from_raw_parts(read.program.cast::<Instruction>(), length),
                    allow_native: slice::from_raw_parts(read.allow_native.cast(), NATIVE_WORDS),
                    allow_compat: slice::from_raw_parts(read.allow_compat.cast(), COMPAT_WORDS),
                };
                (read, found)
            };
            all.push(found, GFP_KERNEL)?;
            filter = read.parent;
        }
        Ok(all)
    }

    /// Creates a filter as a child of `parent`. The kernel checks the program and the total length of the chain.
    pub(crate) fn new(
        parent: Option<&Filter>,
        program: &[Instruction],
        flags: u32,
    ) -> Result<Self> {
        let cache = Cache::of(program);
        let from = sys::pmig_filter {
            parent: ptr::null_mut(),
            program: program.as_ptr().cast(),
            allow_native: cache.native.as_ptr().cast(),
            allow_compat: cache.compat.as_ptr().cast(),
            length: u16::try_from(program.len()).map_err(|_| EINVAL)?,
            log: flags & LOG != 0,
            wait_killable: flags & WAIT_KILLABLE != 0,
            has_listener: false,
        };
        let parent = parent.map_or(ptr::null_mut(), |parent| parent.0.as_ptr());
        // SAFETY: The parent is kept by its reference; program and cache live until this returns and are only read.
        let made = from_err_ptr(unsafe { sys::pmig_make_filter(parent, &from, Some(check)) })?;
        NonNull::new(made).map(Self).ok_or(ENOMEM)
    }
}

impl Drop for Filter {
    fn drop(&mut self) {
        // SAFETY: The reference is ours to drop, and this may sleep.
        unsafe { sys::pmig_put_filter(self.0.as_ptr()) };
    }
}

/// Puts a parked thread into strict mode, or gives it filters. Fails with `EBUSY` if it has a mode already.
pub(crate) fn assign(held: &Held<'_>, filter: Option<&Filter>) -> Result {
    let mode = match filter {
        None => sys::pmig_seccomp_PMIG_SECCOMP_MODE_STRICT,
        Some(_) => sys::pmig_seccomp_PMIG_SECCOMP_MODE_FILTER,
    };
    let filter = filter.map_or(ptr::null_mut(), |filter| filter.0.as_ptr());
    let _guard = SiglockGuard::lock(held);
    // SAFETY: The siglock is held and the task is parked, so it makes no system call before it is released.
    match unsafe { sys::pmig_assign_seccomp(held.task().as_ptr(), mode as c_int, filter) } {
        true => Ok(()),
        false => Err(EBUSY),
    }
}
