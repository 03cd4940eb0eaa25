// SPDX-License-Identifier: GPL-2.0

//! The POSIX timers of `timer_create`.

use crate::kx::base::rcu;
use crate::kx::compat;
use crate::kx::compat::container_of;
use crate::kx::list;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::sync::SpinGuard;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::btf;
use core::iter::successors;
use core::ptr::NonNull;
use kernel::bindings;
use pmig_wire::timer::is_cpu_clock;
use pmig_wire::timer::PosixTimer;
use pmig_wire::timer::EXPIRED;
use zerocopy::FromZeros;

pub(in crate::kx) const HRTIMER_CLOCKS: [u32; 4] = [
    bindings::CLOCK_REALTIME,
    bindings::CLOCK_MONOTONIC,
    bindings::CLOCK_BOOTTIME,
    bindings::CLOCK_TAI,
];

/// A `struct k_itimer` in an RCU read-side section that lasts for `'a`.
#[derive(Clone, Copy)]
struct Timer<'a>(Live<'a, bindings::k_itimer>);

impl<'a> Timer<'a> {
    /// The timers of the process of `task`.
    fn all(task: &Task, _guard: &'a rcu::Guard) -> impl Iterator<Item = Self> {
        let timer = |node: *mut bindings::hlist_node| {
            // 6.12 makes the link of a deleted timer a non-canonical address. Only a survey meets one, and may end there.
            let node = NonNull::new(node)
                .filter(|node| node.as_ptr() as usize >> 56 == 0xff)?
                .as_ptr();
            // SAFETY: The list holds `struct k_itimer`, which is freed by `kfree_rcu()` (`posixtimer_free_timer()`).
            unsafe { Live::from_ptr(container_of!(node, bindings::k_itimer, list)) }.map(Self)
        };
        let first = timer(read_once!(task.signal(), posix_timers.first));
        successors(first, move |previous| {
            timer(read_once!(previous.0, list.next))
        })
    }

    fn find(task: &Task, id: u32, guard: &'a rcu::Guard) -> Result<Self> {
        let id = i32::try_from(id).map_err(|_| EINVAL)?;
        Self::all(task, guard)
            .find(|timer| read_once!(timer.0, it_id) == id)
            .ok_or(ENOENT)
    }

    /// `None` if the timer has just been deleted, and may have dropped its references (`posix_timer_delete()`).
    fn lock(self) -> Option<TimerGuard<'a>> {
        // SAFETY: RCU keeps the timer during `'a`.
        unsafe {
            let lock = SpinGuard::lock_irq(&raw mut (*self.0.as_ptr()).it_lock);
            // Its `it_signal` is null then, or has bit 0 set (`posixtimer_valid()`).
            let signal = read_once!(self.0, it_signal);
            (!signal.is_null() && signal.is_aligned()).then_some(TimerGuard {
                timer: self.0,
                _lock: lock,
            })
        }
    }
}

/// Holds `it_lock` of a timer that has not been deleted, in an RCU read-side section.
struct TimerGuard<'a> {
    timer: Live<'a, bindings::k_itimer>,
    _lock: SpinGuard<'a>,
}

impl<'a> TimerGuard<'a> {
    fn clock(&self) -> u32 {
        read_once!(self.timer, it_clock) as u32
    }

    fn signal(&self) -> Live<'_, bindings::sigqueue> {
        // SAFETY: A timer has its signal until it is deleted.
        unsafe { Live::new(NonNull::new_unchecked(compat::timer::sigqueue(self.timer))) }
    }

    fn is_cpu_timer(&self) -> bool {
        (self.clock() as i32) < 0
            && self.clock() & bindings::CPUCLOCK_CLOCK_MASK < bindings::CPUCLOCK_MAX
    }

    fn is_per_thread(&self) -> bool {
        self.clock() & bindings::CPUCLOCK_PERTHREAD_MASK != 0
    }

    /// The task whose CPU time it counts, if it is a CPU timer and that task is in the process of `task`.
    fn target_in(&self, task: &Task) -> Option<Live<'a, bindings::task_struct>> {
        if !self.is_cpu_timer() {
            return None;
        }
        let kind = match self.is_per_thread() {
            true => bindings::pid_type_PIDTYPE_PID,
            false => bindings::pid_type_PIDTYPE_TGID,
        };
        // SAFETY: A CPU timer uses `it.cpu` and holds a reference to its PID until it is deleted. RCU keeps the task.
        let target =
            unsafe { Live::from_ptr(bindings::pid_task(read_once!(self.timer, it.cpu.pid), kind)) };
        target.filter(|target| read_once!(*target, signal) == task.signal().as_ptr())
    }

    /// Whether its signal is queued, and was not invalidated by a later `timer_settime`.
    fn is_signal_pending(&self) -> bool {
        // SAFETY: The timer is valid, and only the list's head is read.
        let is_queued = !unsafe { list::is_empty(&raw const (*self.signal().as_ptr()).list) };
        is_queued && compat::timer::is_signal_current(self.timer)
    }

    /// Moves `expires` back over the expirations that were counted since its signal was queued: the destination counts them again.
    fn before_overruns(&self, expires: i64) -> i64 {
        match read_once!(self.timer, it_overrun) {
            ..0 => expires,
            overrun => expires.wrapping_sub(
                overrun
                    .wrapping_add(1)
                    .wrapping_mul(read_once!(self.timer, it_interval)),
            ),
        }
    }

    /// Returns its record, with `expires` by the host's clock, and whether its clock has a meaning on another host.
    fn describe(&self, task: &Task) -> (PosixTimer, bool) {
        let (timer, clock) = (self.timer, self.clock());
        let guard = rcu::read_lock();
        let namespace = task.pid_namespace(&guard);
        let mut record = PosixTimer::new_zeroed();
        record.id.set(read_once!(timer, it_id) as u32);
        record.clock.set(clock);
        record.base.set(clock);
        record.notify.set(read_once!(timer, it_sigev_notify) as u32);
        record
            .signal
            .set(read_once!(self.signal(), info.__bindgen_anon_1.si_signo) as u32);
        record.value.set(read_once!(
            self.signal(),
            info.__bindgen_anon_1._sifields._rt._sigval.sival_ptr
        ) as u64);
        record.interval.set(read_once!(timer, it_interval) as u64);
        record.last_overrun.set(read_once!(timer, it_overrun_last));
        if record.notify.get() & bindings::SIGEV_THREAD_ID != 0 {
            // SAFETY: The timer holds a reference to `it_pid`, and RCU keeps the namespace.
            let tid = unsafe {
                bindings::pid_nr_ns(read_once!(timer, __bindgen_anon_1.it_pid), namespace)
            };
            record.tid.set(tid as u32);
        }

        if self.is_cpu_timer() {
            let target = self.target_in(task);
            if let Some(thread) = target.filter(|_| self.is_per_thread()) {
                // SAFETY: RCU keeps the thread and the namespace.
                let tid = unsafe {
                    bindings::__task_pid_nr_ns(
                        thread.as_ptr(),
                        bindings::pid_type_PIDTYPE_PID,
                        namespace,
                    )
                };
                record.clock_tid.set(tid as u32);
            }
            let mut expires = read_once!(timer, it.cpu.node.expires);
            if compat::timer::is_requeue_pending(timer) || self.is_signal_pending() {
                record.flags.set(EXPIRED);
                expires = self.before_overruns(expires).max(1);
            }
            record.expires.set(expires);
            return (record, target.is_some() && is_cpu_clock(clock));
        }
        // Timers of the other clocks keep something other than an hrtimer in the union.
        if !HRTIMER_CLOCKS.contains(&clock) {
            return (record, false);
        }
        // If it has expired and its signal is pending, the time of that expiry counts.
        if compat::timer::is_armed(timer) || self.is_signal_pending() {
            let base = read_once!(timer, it.real.timer.base).cast::<btf::hrtimer_clock_base>();
            // SAFETY: An initialized hrtimer always points to a clock base, and those are static (kernel/time/hrtimer.c).
            record.base.set(unsafe { (*base).clockid } as u32);
            let mut expires = read_once!(timer, it.real.timer.node.expires);
            if compat::timer::is_requeue_pending(timer) {
                expires = self.before_overruns(expires);
            }
            record.expires.set(expires.max(1));
        }
        (record, true)
    }
}

/// Calls `body`, which must not sleep, with what [`TimerGuard::describe`] returns for each timer of the process of `leader`.
fn for_each(leader: &Task, mut body: impl FnMut(PosixTimer, bool)) {
    let guard = rcu::read_lock();
    // A task that has been released has no timers.
    for timer in Timer::all(leader, &guard).take_while(|_| !leader.is_released()) {
        if let Some((record, is_movable)) = timer.lock().map(|timer| timer.describe(leader)) {
            body(record, is_movable);
        }
    }
}

/// Whether a timer's queued signal is still delivered although the timer was set again, so that its record does not stand for it.
/// The caller holds the siglock, which keeps the timers and excludes taking their `it_lock`.
pub(in crate::kx) fn outlives_its_setting(task: &Task, queue: *const bindings::sigqueue) -> bool {
    let guard = rcu::read_lock();
    compat::timer::DELIVERS_OLD_SIGNALS
        && Timer::all(task, &guard)
            .find(|timer| core::ptr::eq(compat::timer::sigqueue(timer.0), queue))
            .is_some_and(|timer| !compat::timer::is_signal_current(timer.0))
}

/// Whether all POSIX timers of the process of `leader` can be restored on another host.
pub(crate) fn are_movable(leader: &Task) -> bool {
    let mut all = true;
    for_each(leader, |_, is_movable| all &= is_movable);
    all
}

/// The POSIX timers of the frozen process of `leader`, with `expires` by the host's clocks.
pub(crate) fn posix_timers(leader: &Task) -> Result<KVVec<PosixTimer>> {
    // Nothing can be allocated while they are read.
    let mut count = 0usize;
    for_each(leader, |_, _| count = count.saturating_add(1));
    let mut timers = KVVec::with_capacity(count, GFP_KERNEL)?;
    for_each(leader, |timer, _| {
        // A frozen process creates no new ones.
        let _ = timers.push_within_capacity(timer);
    });
    Ok(timers)
}

/// Sets what `timer_getoverrun` returns.
pub(crate) fn set_last_overrun(leader: &FrozenTask<'_>, id: u32, overrun: i64) -> Result {
    let guard = rcu::read_lock();
    let locked = Timer::find(leader.task(), id, &guard)?
        .lock()
        .ok_or(ENOENT)?;
    // SAFETY: `it_lock` protects the field.
    unsafe { (*locked.timer.as_ptr()).it_overrun_last = overrun };
    Ok(())
}

/// Sets the clock of a CPU timer that the vessel has created, and its expiry unless that is 0, as `posix_cpu_timer_set()` does.
/// The vessel's own expiry is distant. The kernel checks the timer on the next tick.
pub(crate) fn set_cpu_timer(leader: &FrozenTask<'_>, id: u32, clock: u32, expires: u64) -> Result {
    const KIND: u32 = bindings::CPUCLOCK_PERTHREAD_MASK | bindings::CPUCLOCK_CLOCK_MASK;
    let task = leader.task();
    let guard = rcu::read_lock();
    let locked = Timer::find(task, id, &guard)?.lock().ok_or(ENOENT)?;
    let target = locked
        .target_in(task)
        .filter(|_| (locked.clock() ^ clock) & KIND == 0);
    let (timer, target) = (locked.timer.as_ptr(), target.ok_or(ENOENT)?.as_ptr());
    // SAFETY: A held task has its `sighand`, which all threads of the process share. Its siglock and `it_lock`, which has disabled
    // interrupts, protect the timer and the queues. This is a CPU timer, so its clock's index is below `CPUCLOCK_MAX`.
    unsafe {
        let _siglock = SpinGuard::lock(&raw mut (*read_once!(task.raw(), sighand)).siglock);
        (*timer).it_clock = clock as i32;
        if expires == 0 {
            return Ok(());
        }
        let bases = match locked.is_per_thread() {
            true => &raw mut (*target).posix_cputimers.bases,
            false => &raw mut (*(*target).signal).posix_cputimers.bases,
        };
        let base = bases
            .cast::<bindings::posix_cputimer_base>()
            .add((clock & bindings::CPUCLOCK_CLOCK_MASK) as usize);
        let cpu = &raw mut (*timer).it.cpu;
        let was_queued = sys::pmig_cpu_timer_dequeue(cpu);
        (*cpu).node.expires = expires as i64;
        if was_queued {
            sys::pmig_cpu_timer_enqueue(&raw mut (*base).tqhead, cpu);
            (*base).nextevt = 0;
        }
    }
    Ok(())
}

/// Whether the process has set `PR_TIMER_CREATE_RESTORE_IDS`.
pub(crate) fn chooses_ids(leader: &Task) -> bool {
    compat::timer::chooses_ids(leader.signal())
}

/// Sets the ID that the next `timer_create` of a process tries first (`posix_timer_add()`).
pub(crate) fn set_next_id(task: &Task, id: u32) -> Result {
    let id = i32::try_from(id).map_err(|_| EINVAL)?;
    // SAFETY: The task keeps its `signal`. The counter is an `int` or an `atomic_t`, and any such value is valid.
    unsafe {
        (&raw mut (*task.signal().as_ptr()).next_posix_timer_id)
            .cast::<i32>()
            .write_volatile(id)
    };
    Ok(())
}
