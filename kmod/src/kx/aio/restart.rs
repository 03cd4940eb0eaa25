// SPDX-License-Identifier: GPL-2.0

//! Restarts an `io_getevents` that the freeze interrupted after it had reaped some events.

use super::context::Context;
use super::context::EVENT_SIZE;
use crate::kx::base::rcu;
use crate::kx::call::registers;
use crate::kx::compat;
use crate::kx::live::read_once;
use crate::kx::mm::Mm;
use crate::kx::sync::MutexGuard;
use crate::sys;
use kernel::bindings;
use kernel::uaccess::UserPtr;
use kernel::uaccess::UserSlice;

/// A reference to `users` of a context.
struct ContextRef<'a>(Context<'a>);

impl<'a> ContextRef<'a> {
    /// As `lookup_ioctx()`.
    fn find(mm: &'a Mm, user_id: usize) -> Option<Self> {
        let guard = rcu::read_lock();
        let mut all = Context::all(mm, 0, &guard).map(|(_, context)| context);
        let context = all.find(|context| read_once!(context.0, user_id) == user_id)?;
        // SAFETY: RCU keeps the context until the reference does.
        unsafe {
            let is_live = sys::pmig_percpu_ref_tryget_live(&raw mut (*context.as_ptr()).users);
            is_live.then(|| context.extend())?.map(Self)
        }
    }
}

impl Drop for ContextRef<'_> {
    fn drop(&mut self) {
        // SAFETY: `find` took this reference.
        unsafe { sys::pmig_percpu_ref_put(&raw mut (*self.0.as_ptr()).users) };
    }
}

/// If the current task returns fewer events than its `min_nr`, puts them back into the ring and restarts the call. Not if a
/// signal is pending, or if somebody else has reaped events since.
pub(in crate::kx) fn put_back() -> bool {
    const CALLS: [usize; 2] = [
        bindings::__NR_io_getevents as usize,
        bindings::__NR_io_pgetevents as usize,
    ];
    let regs = registers();
    let (user_id, min_nr, events, count) = (regs.di, regs.si as isize, regs.r10, regs.ax as isize);
    if !CALLS.contains(&regs.orig_ax) || !(1..min_nr).contains(&count) {
        return false;
    }
    // SAFETY: The current task is valid.
    if unsafe { sys::pmig_task_sigpending(bindings::get_current()) } {
        return false;
    }
    let (Some(mm), Ok(count)) = (Mm::current(), u32::try_from(count)) else {
        return false;
    };
    let is_done = ContextRef::find(&mm, user_id)
        .is_some_and(|context| rewind(context.0, compat::user_pointer(events), count));
    if is_done {
        regs.ax = (bindings::ERESTARTNOHAND as usize).wrapping_neg();
    }
    is_done
}

/// Moves the head back over the `count` events that were copied to `reaped`.
///
/// The ring must still hold them, and have room for all that is then waiting: other requests may have taken the slots.
fn rewind(context: Context<'_>, reaped: UserPtr, count: u32) -> bool {
    let (raw, slots) = (context.as_ptr(), read_once!(context.0, nr_events));
    if count >= slots {
        return false;
    }
    // SAFETY: The context is valid while `context` lives.
    let _ring_lock = unsafe { MutexGuard::lock(&raw mut (*raw).ring_lock) };
    // SAFETY: `ring_lock` is held.
    let head = unsafe { context.head() };
    let first = context.wrap(head.wrapping_add(slots).wrapping_sub(count));

    let mut reader = UserSlice::new(reaped, (count as usize).saturating_mul(EVENT_SIZE)).reader();
    let is_intact = (0..count).all(|index| {
        let slot = context.wrap(first.wrapping_add(index));
        let mut copy = [0; EVENT_SIZE];
        // SAFETY: `ring_lock` is held.
        let event = || unsafe { context.events(slot).map(|(event, _)| event.read_volatile()) };
        reader.read_slice(&mut copy).is_ok() && event() == Some(copy)
    });
    if !is_intact {
        return false;
    }

    let _lock = context.lock_completion();
    let unreaped = context.wrap(
        read_once!(context.0, tail)
            .wrapping_add(slots)
            .wrapping_sub(head),
    );
    let waiting = unreaped.wrapping_add(count);
    if waiting >= slots {
        return false;
    }
    let completed = read_once!(context.0, completed_events);
    let missing = waiting.saturating_sub(completed);
    // SAFETY: `completion_lock` protects `completed_events` and `ring_lock` the head. `reqs_available` is atomic.
    unsafe {
        let available = &raw mut (*raw).reqs_available;
        let mut free = sys::pmig_atomic_read(available);
        loop {
            if free < missing as i32 {
                return false;
            }
            let left = free.wrapping_sub(missing as i32);
            if sys::pmig_atomic_try_cmpxchg(available, &mut free, left) {
                break;
            }
        }
        (*raw).completed_events = completed.wrapping_add(missing);
        (&raw mut (*context.header()).head).write_volatile(first);
    }
    true
}
