// SPDX-License-Identifier: GPL-2.0
//! The state of a POSIX timer, whose `it_lock` is held, and the times in a restart block.

use crate::kx::live::read_once;
use crate::kx::live::Live;
use kernel::bindings;
use kernel::bindings::restart_block__bindgen_ty_1__bindgen_ty_3 as PollBlock;

type Timer<'a> = Live<'a, bindings::k_itimer>;

/// Returns its signal, which lives until the timer is deleted.
pub(in crate::kx) fn sigqueue(timer: Timer<'_>) -> *mut bindings::sigqueue {
    #[cfg(HAS_TIMER_STATUS)]
    // SAFETY: The timer is valid by the invariant of `Live`.
    return unsafe { &raw mut (*timer.as_ptr()).sigq };
    #[cfg(not(HAS_TIMER_STATUS))]
    read_once!(timer, sigq)
}

/// Returns whether a queued signal is of its present setting, and not from before a `timer_settime`.
pub(in crate::kx) fn is_signal_current(timer: Timer<'_>) -> bool {
    #[cfg(HAS_TIMER_STATUS)]
    return read_once!(timer, it_sigqueue_seq) == read_once!(timer, it_signal_seq);
    #[cfg(not(HAS_TIMER_STATUS))]
    return read_once!(timer, it_active) == 0 && !was_cancelled(timer);
}

/// Returns whether an inactive hrtimer has not reached its expiry.
#[cfg(not(HAS_TIMER_STATUS))]
fn was_cancelled(timer: Timer<'_>) -> bool {
    let clock = read_once!(timer, it_clock) as u32;
    // SAFETY: The timer is valid by the invariant of `Live`, and with these clocks its hrtimer is initialized.
    crate::kx::timer::HRTIMER_CLOCKS.contains(&clock)
        && unsafe {
            bindings::__hrtimer_get_remaining(&raw const (*timer.as_ptr()).it.real.timer, false)
        } > 0
}

/// Whether the kernel delivers a signal that is not current. Newer ones drop it (`posixtimer_deliver_signal()`).
pub(in crate::kx) const DELIVERS_OLD_SIGNALS: bool = cfg!(not(HAS_TIMER_STATUS));

/// Returns whether a periodic timer waits for the delivery of its signal.
pub(in crate::kx) fn is_requeue_pending(timer: Timer<'_>) -> bool {
    #[cfg(HAS_TIMER_STATUS)]
    return read_once!(timer, it_status) as u32 == crate::sys::btf::POSIX_TIMER_REQUEUE_PENDING;
    // `REQUEUE_PENDING` (`common_timer_get()`).
    #[cfg(not(HAS_TIMER_STATUS))]
    return read_once!(timer, it_requeue_pending) & 1 != 0;
}

/// Returns whether an hrtimer-based timer runs or will be requeued. Older kernels never mark one with `SIGEV_NONE` as armed
/// (`common_timer_set()`).
pub(in crate::kx) fn is_armed(timer: Timer<'_>) -> bool {
    #[cfg(HAS_TIMER_STATUS)]
    let is_marked = read_once!(timer, it_status) as u32 != crate::sys::btf::POSIX_TIMER_DISARMED;
    #[cfg(not(HAS_TIMER_STATUS))]
    let is_marked = read_once!(timer, it_active) != 0 || is_requeue_pending(timer);
    is_marked
        || cfg!(not(HAS_ARMED_SIGEV_NONE))
            && read_once!(timer, it_sigev_notify) as u32 == bindings::SIGEV_NONE
            && read_once!(timer, it.real.timer.node.expires) != 0
}

/// Returns whether a process has set `PR_TIMER_CREATE_RESTORE_IDS`.
pub(in crate::kx) fn chooses_ids(_signal: Live<'_, bindings::signal_struct>) -> bool {
    #[cfg(HAS_TIMER_RESTORE_IDS)]
    // SAFETY: The structure is valid by the invariant of `Live`, and the accessor makes no reference to it.
    return unsafe { bindings::signal_struct::timer_create_restore_ids_raw(_signal.as_ptr()) } != 0;
    #[cfg(not(HAS_TIMER_RESTORE_IDS))]
    false
}

/// The type of `nanosleep.expires` and `futex.time`.
#[cfg(HAS_POLL_END_TIME)]
pub(in crate::kx) type Expiry = i64;
#[cfg(not(HAS_POLL_END_TIME))]
pub(in crate::kx) type Expiry = u64;

pub(in crate::kx) fn ktime(expiry: Expiry) -> i64 {
    i64::from_ne_bytes(expiry.to_ne_bytes())
}

pub(in crate::kx) fn expiry(ktime: i64) -> Expiry {
    Expiry::from_ne_bytes(ktime.to_ne_bytes())
}

pub(in crate::kx) fn poll_end(poll: &PollBlock) -> bindings::timespec64 {
    #[cfg(HAS_POLL_END_TIME)]
    return poll.end_time;
    #[cfg(not(HAS_POLL_END_TIME))]
    bindings::timespec64 {
        tv_sec: poll.tv_sec as i64,
        tv_nsec: poll.tv_nsec as isize,
    }
}

/// Returns a block with this `end`, and nothing else.
pub(in crate::kx) fn poll_until(end: bindings::timespec64) -> PollBlock {
    PollBlock {
        #[cfg(HAS_POLL_END_TIME)]
        end_time: end,
        #[cfg(not(HAS_POLL_END_TIME))]
        tv_sec: end.tv_sec as usize,
        #[cfg(not(HAS_POLL_END_TIME))]
        tv_nsec: end.tv_nsec as usize,
        ..PollBlock::default()
    }
}
