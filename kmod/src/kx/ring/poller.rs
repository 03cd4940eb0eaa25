// SPDX-License-Identifier: GPL-2.0

//! SQPOLL threads (io_uring/sqpoll.c), which submit on behalf of the program.

use super::task::workers;
use super::RingRef;
use crate::kx::base::rcu;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::sync::MutexGuard;
use crate::kx::task::list;
use crate::kx::task::number_for_caller;
use crate::kx::task::PidType;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::btf;
use core::iter::successors;
use kernel::bindings;
use pmig_wire::io_uring::RingPoller;
use zerocopy::FromZeros;

impl<'a> RingRef<'a> {
    /// `None` without `IORING_SETUP_SQPOLL`.
    pub(super) fn sq_data(self) -> Option<Live<'a, btf::io_sq_data>> {
        // SAFETY: The ring holds a reference to it until it is freed (`io_sq_thread_finish()`).
        unsafe { Live::from_ptr(read_once!(self.0 .0, sq_data)) }
    }

    fn poller_thread<'b>(self, _guard: &'b rcu::Guard) -> Option<Live<'b, bindings::task_struct>> {
        // SAFETY: `thread` is an RCU pointer, which the thread clears before it exits (`io_sq_thread()`).
        unsafe { Live::from_ptr(read_once!(self.sq_data()?, thread)) }
    }

    /// Runs `body` with its SQPOLL thread, which is parked as by `io_sq_thread_park()`: nothing else keeps it from using its
    /// credentials and fd table. Returns `None` if there is none.
    pub(in crate::kx) fn with_parked_poller<T>(
        self,
        body: impl FnOnce(*mut bindings::task_struct) -> T,
    ) -> Option<T> {
        const SHOULD_PARK: usize = btf::IO_SQ_THREAD_SHOULD_PARK as usize;
        let data = self.sq_data()?.as_ptr();
        // SAFETY: The ring keeps `data`. The thread holds its lock while it works, and clears `thread` under it before it exits.
        unsafe {
            let (pending, state) = (&raw mut (*data).park_pending, &raw mut (*data).state);
            sys::pmig_atomic_inc(pending);
            sys::pmig_set_bit(SHOULD_PARK, state);
            let lock = MutexGuard::lock(&raw mut (*data).lock);
            let thread = (*data).thread;
            let result = (!thread.is_null()).then(|| body(thread));
            sys::pmig_clear_bit(SHOULD_PARK, state);
            if sys::pmig_atomic_dec_return(pending) != 0 {
                sys::pmig_set_bit(SHOULD_PARK, state);
            }
            drop(lock);
            bindings::__wake_up(
                &raw mut (*data).wait,
                bindings::TASK_NORMAL,
                1,
                core::ptr::null_mut(),
            );
            result
        }
    }

    /// Describes its SQPOLL thread, with `file` left 0. The TID is that of the caller's PID namespace, or 0 if it has exited.
    pub(crate) fn poller(self) -> Option<RingPoller> {
        self.sq_data()?;
        let mut record = RingPoller::new_zeroed();
        // SAFETY: Only arithmetic.
        record.idle.set(unsafe {
            sys::pmig_jiffies_to_msecs(read_once!(self.0 .0, sq_thread_idle) as usize)
        });
        let guard = rcu::read_lock();
        if let Some(thread) = self.poller_thread(&guard) {
            record
                .thread
                .set(number_for_caller(thread, PidType::Thread));
            if self.0.has(sys::IORING_SETUP_SQ_AFF) {
                // SAFETY: `cpus_ptr` points into the task, which RCU keeps, or to a static mask (kernel/sched/core.c).
                let cpu = unsafe { sys::pmig_cpumask_first(read_once!(thread, cpus_ptr)) };
                record.cpu.set(cpu.saturating_add(1));
            }
        }
        Some(record)
    }

    /// Whether its SQPOLL thread has exited, or has other descriptors, directories or credentials than a new one would inherit.
    pub(super) fn has_odd_poller(self) -> bool {
        let guard = rcu::read_lock();
        let is_ordinary = |thread: Live<'_, bindings::task_struct>| {
            list::first_alive(thread, &guard).is_some_and(|first| {
                read_once!(thread, files) == read_once!(first, files)
                    && read_once!(thread, fs) == read_once!(first, fs)
                    && read_once!(thread, real_cred) == read_once!(self.0 .0, sq_creds)
            })
        };
        self.sq_data().is_some() && !self.poller_thread(&guard).is_some_and(is_ordinary)
    }
}

/// The TIDs, in the caller's PID namespace and in ascending order, of the SQPOLL threads in the process of `task`.
pub(crate) fn pollers(task: &Task) -> impl Iterator<Item = u32> + '_ {
    let next = |after: &u32| {
        let guard = rcu::read_lock();
        let pollers = workers(task, &guard).filter(|thread| {
            read_once!(*thread, worker_private).is_null()
                && read_once!(*thread, flags) & bindings::PF_EXITING == 0
        });
        pollers
            .map(|thread| number_for_caller(thread, PidType::Thread))
            .filter(|tid| tid > after)
            .min()
    };
    successors(next(&0), next)
}
