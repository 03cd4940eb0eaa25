// SPDX-License-Identifier: GPL-2.0
//! Validates threads: scheduling, registers, seccomp, signals, timers, ptrace and resource usage.

use pmig_core::seccomp;
use pmig_core::seccomp::Totals;
use pmig_core::segment;
use pmig_core::validate;
use pmig_image::error::ImageError;
use pmig_image::process::Image;
use pmig_image::references::invalid;
use pmig_image::references::unresolved;
use pmig_image::tree::Tree;
use pmig_wire::record::Kind;
use pmig_wire::signal::SIGNAL_COUNT;
use pmig_wire::thread::RestartKind;
use pmig_wire::thread::MAX_CPU_SET;
use pmig_wire::thread::NOTE_PRSTATUS;
use pmig_wire::thread::NOTE_XSTATE;
use pmig_wire::timer::is_cpu_clock;
use pmig_wire::timer::ITIMER_PROF;
use pmig_wire::timer::ITIMER_REAL;
use pmig_wire::timer::ITIMER_VIRTUAL;
use pmig_wire::usage::Usage;
use std::cell::LazyCell;
use std::collections::HashSet;

/// The clocks on which POSIX timers can be restored, besides CPU-time clocks.
const TIMER_CLOCKS: [u32; 4] = [
    libc::CLOCK_REALTIME as u32,
    libc::CLOCK_MONOTONIC as u32,
    libc::CLOCK_BOOTTIME as u32,
    libc::CLOCK_TAI as u32,
];

/// Checks that each thread shares at most one I/O context, whose first user does not itself share another thread's.
pub(crate) fn io_contexts(tree: &Tree) -> Result<(), ImageError> {
    if tree.io_contexts.is_empty() {
        return Ok(());
    }
    let threads = tree.processes.iter().flat_map(|image| &image.threads);
    let mut free: HashSet<u32> = threads.map(|one| one.tid()).collect();
    for one in &tree.io_contexts {
        let tid = one.tid.get();
        if !free.remove(&tid) {
            return unresolved(Kind::IoContext, tid, Kind::Thread, tid);
        }
    }
    for one in &tree.io_contexts {
        let first = one.first.get();
        if !free.contains(&first) {
            return unresolved(Kind::IoContext, one.tid.get(), Kind::Thread, first);
        }
    }
    Ok(())
}

pub(crate) fn threads(image: &Image) -> Result<(), ImageError> {
    let leader = image
        .threads
        .first()
        .ok_or(ImageError::Missing(Kind::Thread))?;
    if leader.tid() != image.pid() {
        return invalid(
            Kind::Thread,
            leader.tid().into(),
            "the first thread is not the leader",
        );
    }
    if image.is_alive() && leader.credentials.is_none() {
        return Err(ImageError::Missing(Kind::Credentials));
    }
    ended(image)?;
    for one in &image.threads {
        let tid = u64::from(one.tid());
        if one.tid() == 0 || one.tid() > i32::MAX as u32 {
            return invalid(Kind::Thread, tid, "invalid TID");
        }
        if !(-20..=19).contains(&one.thread.nice.get()) || one.thread.priority.get() > 99 {
            return invalid(Kind::Thread, tid, "nice or priority is out of range");
        }
        if one.thread.parent_death_signal.get() > SIGNAL_COUNT {
            return invalid(Kind::Thread, tid, "invalid signal");
        }
        if let Some(restart) = &one.restart
            && RestartKind::from_wire(restart.kind.get()).is_none()
        {
            return invalid(Kind::Restart, tid, "unknown kind");
        }
        if let Some(own) = &one.placement {
            let is_empty = own.cpus.iter().all(|byte| *byte == 0);
            if own.cpus.len() > MAX_CPU_SET || (is_empty && !own.cpus.is_empty()) {
                return invalid(Kind::Placement, tid, "invalid CPU mask");
            }
        }
        if let Some(Err(reason)) = one.deadline.as_ref().map(validate::deadline) {
            return invalid(Kind::Deadline, tid, reason.message());
        }
        let dispatch = one.dispatch.as_ref();
        if let Some(Err(reason)) = dispatch.map(|own| validate::dispatch(own, |_| true)) {
            return invalid(Kind::SyscallDispatch, tid, reason.message());
        }
        for set in &one.registers {
            if ![NOTE_PRSTATUS, NOTE_XSTATE].contains(&set.registers.note.get()) {
                return invalid(Kind::Registers, tid, "the register set is unknown");
            }
        }
    }
    Ok(())
}

/// Checks that only the leader is an exited thread, and that a live thread holds the process-wide state.
fn ended(image: &Image) -> Result<(), ImageError> {
    let Some(one) = image.threads.iter().find_map(|one| one.ended.as_ref()) else {
        return Ok(());
    };
    let wrong = |reason| invalid(Kind::Ended, one.tid.get().into(), reason);
    if let Err(reason) = validate::ended(one, |tid| tid == image.pid()) {
        return wrong(reason.message());
    }
    let first = image.first_alive().map(|first| first.thread.tid);
    let is_apart = |tid| image.apart.iter().any(|other| other.apart.tid == tid);
    let others = image.threads.iter().skip(1);
    match first {
        None => wrong("all threads have exited"),
        Some(tid) if is_apart(tid) => {
            wrong("the first live thread does not use the structures of its process")
        }
        _ if others.clone().any(|other| other.ended.is_some()) => {
            wrong("more than one thread has exited")
        }
        _ => Ok(()),
    }
}

pub(crate) fn segments(image: &Image) -> Result<(), ImageError> {
    let tids = LazyCell::new(|| image.tids());
    let mut seen = HashSet::new();
    for one in &image.segments {
        let number = one.number.get();
        segment::check(one, |tid| tids.contains(&tid))
            .or_else(|reason| invalid(Kind::Segment, number.into(), reason.message()))?;
        if !seen.insert((one.tid, number)) {
            return Err(ImageError::Duplicate(Kind::Segment, number.into()));
        }
    }
    Ok(())
}

pub(crate) fn filters(image: &Image) -> Result<(), ImageError> {
    let mut totals = Totals::default();
    for one in &image.filters {
        let id = one.filter.id.get().into();
        seccomp::filter(&one.filter, &one.program, &mut totals)
            .or_else(|reason| invalid(Kind::SeccompFilter, id, reason.message()))?;
    }
    for own in image.threads.iter().filter_map(|one| one.seccomp.as_ref()) {
        let tid = own.tid.get().into();
        seccomp::thread(own, image.filters.len(), |_| true)
            .or_else(|reason| invalid(Kind::Seccomp, tid, reason.message()))?;
    }
    Ok(())
}

pub(crate) fn signals(image: &Image) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for action in &image.actions {
        let signal = action.signal.get();
        let fixed = [libc::SIGKILL as u32, libc::SIGSTOP as u32].contains(&signal);
        if signal == 0 || signal > SIGNAL_COUNT || fixed {
            return invalid(
                Kind::SignalAction,
                signal.into(),
                "invalid signal for an action",
            );
        }
        if !seen.insert(signal) {
            return Err(ImageError::Duplicate(Kind::SignalAction, signal.into()));
        }
    }
    let tids = LazyCell::new(|| image.tids());
    for pending in &image.pending {
        let tid = pending.tid.get();
        if tid != 0 && !tids.contains(&tid) {
            return Err(ImageError::Unresolved {
                kind: Kind::PendingSignal,
                object: tid.into(),
                target: Kind::Thread,
                reference: tid.into(),
            });
        }
        let number = pending
            .siginfo
            .first_chunk::<4>()
            .map_or(0, |bytes| u32::from_le_bytes(*bytes));
        if number == 0 || number > SIGNAL_COUNT {
            return invalid(Kind::PendingSignal, tid.into(), "invalid signal");
        }
    }
    Ok(())
}

pub(crate) fn timers(image: &Image) -> Result<(), ImageError> {
    let is_span = |time: u64| i64::try_from(time).is_ok();
    let mut seen = HashSet::new();
    for timer in &image.interval_timers {
        let which = timer.which.get();
        if ![ITIMER_REAL, ITIMER_VIRTUAL, ITIMER_PROF].contains(&which) {
            return invalid(Kind::IntervalTimer, which.into(), "unknown interval timer");
        }
        if !seen.insert(which) {
            return Err(ImageError::Duplicate(Kind::IntervalTimer, which.into()));
        }
        let is_good = which == ITIMER_REAL || validate::cpu_interval_timer(timer).is_ok();
        if !is_good || timer.expires.get() < 0 || !is_span(timer.interval.get()) {
            return invalid(
                Kind::IntervalTimer,
                which.into(),
                "the time is out of range",
            );
        }
    }
    let tids = LazyCell::new(|| image.tids());
    let mut seen = HashSet::new();
    for timer in &image.posix_timers {
        let id = timer.id.get();
        let wrong = |reason| invalid(Kind::PosixTimer, id.into(), reason);
        if id > i32::MAX as u32 {
            return wrong("ID out of range");
        }
        if !seen.insert(id) {
            return Err(ImageError::Duplicate(Kind::PosixTimer, id.into()));
        }
        if is_cpu_clock(timer.clock.get()) {
            let tid = timer.clock_tid.get();
            if validate::cpu_timer(timer).is_err() {
                return wrong("invalid CPU-time timer");
            }
            if tid != 0 && !tids.contains(&tid) {
                return wrong("the thread of its CPU-time clock is missing");
            }
        } else if ![timer.clock, timer.base]
            .iter()
            .all(|clock| TIMER_CLOCKS.contains(&clock.get()))
            || timer.flags.get() != 0
        {
            return wrong("unsupported timer clock");
        }
        let notify = timer.notify.get() as i32;
        let known = [
            libc::SIGEV_SIGNAL,
            libc::SIGEV_NONE,
            libc::SIGEV_THREAD,
            libc::SIGEV_THREAD_ID,
        ];
        if !known.contains(&notify) {
            return wrong("unknown sigev_notify");
        }
        if notify != libc::SIGEV_NONE && !(1..=SIGNAL_COUNT).contains(&timer.signal.get()) {
            return wrong("invalid signal");
        }
        if notify == libc::SIGEV_THREAD_ID && !tids.contains(&timer.tid.get()) {
            return wrong("the thread to signal is missing");
        }
        if timer.expires.get() < 0 || !is_span(timer.interval.get()) {
            return wrong("the time is out of range");
        }
    }
    Ok(())
}

/// Checks that each tracer is a thread of another process of the tree.
pub(crate) fn tracers(tree: &Tree, image: &Image) -> Result<(), ImageError> {
    for one in image.threads.iter().filter_map(|one| one.trace.as_ref()) {
        let (tid, tracer) = (one.tid.get(), one.tracer.get());
        if image.threads.iter().any(|own| own.tid() == tracer) {
            return invalid(Kind::Trace, tid.into(), "a thread traces its own process");
        }
        if !tree.numbers().any(|number| number == tracer) {
            return unresolved(Kind::Trace, tid, Kind::Thread, tracer);
        }
    }
    Ok(())
}

/// Checks resource usage, including the sum over all threads, because the kernel divides by it.
pub(crate) fn usage(image: &Image) -> Result<(), ImageError> {
    let mut ticks = 0u64;
    let mut count = |more: &Usage| {
        ticks = ticks
            .saturating_add(more.user_time.get())
            .saturating_add(more.system_time.get());
    };
    if let Some(own) = &image.usage {
        if let Err(reason) = validate::process_usage(own) {
            return invalid(Kind::ProcessUsage, image.pid().into(), reason.message());
        }
        count(&own.ended);
    }
    for one in &image.threads {
        let Some(own) = &one.usage else { continue };
        let wrong = |reason| invalid(Kind::ThreadUsage, one.tid().into(), reason);
        if let Err(reason) = validate::thread_usage(own, |tid| tid == one.tid()) {
            return wrong(reason.message());
        }
        let is_later = own.start.get() > image.clocks.monotonic.get()
            || own.start_boottime.get() > image.clocks.boottime.get();
        if is_later {
            return wrong("the thread's start time is after the capture");
        }
        count(&own.usage);
    }
    match ticks > validate::LONGEST_TIME {
        true => invalid(
            Kind::ProcessUsage,
            image.pid().into(),
            "the total CPU time is out of range",
        ),
        false => Ok(()),
    }
}
