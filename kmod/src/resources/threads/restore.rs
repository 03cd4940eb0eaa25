// SPDX-License-Identifier: GPL-2.0

//! Restores threads: their signal masks, rseq registration, registers and interrupted system calls.

use crate::kx::dispatch;
use crate::kx::io_context;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::regset;
use crate::kx::restart;
use crate::kx::rseq;
use crate::kx::segment;
use crate::kx::settings;
use crate::kx::signal;
use crate::kx::signal::Masks;
use crate::kx::task::Task;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::segment as judge;
use pmig_core::validate;
use pmig_wire::record::Record;
use pmig_wire::segment::Segment;
use pmig_wire::thread::Ended;
use pmig_wire::thread::IoContext;
use pmig_wire::thread::Registers;
use pmig_wire::thread::Restart;
use pmig_wire::thread::SyscallDispatch;
use pmig_wire::thread::Thread;
use pmig_wire::thread::RESTORE_MASK;

/// Maximum `nfds` of a `poll(2)`. The kernel checks `RLIMIT_NOFILE` again when the system call restarts.
const MAX_POLL: u32 = i32::MAX as u32;

/// Restores a thread's speculation controls, signal masks, deadline, exit addresses and rseq registration.
#[inline(never)]
pub(crate) fn restore_thread(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (thread, _) = record
        .parse::<Thread>()
        .map_err(|_| malformed(record.kind))?;
    validate::thread(thread, |tid| finder.has(tid)).map_err(bad)?;
    let park = finder.find(thread.tid.get())?;
    let held = park.hold()?;
    settings::set_speculation(&held, thread.flags.get());
    signal::set_masks(
        &held,
        Masks {
            blocked: thread.blocked.get(),
            saved: thread.saved_mask.get(),
            restore: thread.flags.get() & RESTORE_MASK != 0,
        },
    );
    if thread.deadline.get() != 0 {
        let (monotonic, _) = park.task().clock_offsets();
        park.set_deadline(thread.deadline.get().saturating_sub(monotonic));
    }
    park.set_exit_addresses(thread.robust_list.get(), thread.clear_child_tid.get());
    rseq::set(&held, thread).map_err(|_| malformed(record.kind))
}

/// Enables syscall user dispatch for a thread. The vessel makes no system calls after this.
#[inline(never)]
pub(crate) fn restore_dispatch(
    finder: &mut Finder<'_>,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<SyscallDispatch>()
        .map_err(|_| malformed(record.kind))?;
    validate::dispatch(one, |tid| finder.has(tid)).map_err(bad)?;
    let park = finder.find(one.tid.get())?;
    dispatch::set(&park.hold()?, one);
    Ok(())
}

/// Restores a TLS entry of a thread.
#[inline(never)]
pub(crate) fn restore_segment(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<Segment>()
        .map_err(|_| malformed(record.kind))?;
    judge::check(one, |tid| finder.has(tid)).map_err(bad)?;
    let park = finder.find(one.tid.get())?;
    segment::set(&park.hold()?, one);
    Ok(())
}

/// Restores the exit status of an exited thread group leader.
#[inline(never)]
pub(crate) fn restore_ended(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (ended, _) = record
        .parse::<Ended>()
        .map_err(|_| malformed(record.kind))?;
    let leader = finder.ended(ended.tid.get());
    let status = validate::ended(ended, |_| leader.is_some()).map_err(bad)?;
    finder
        .parks
        .first()
        .ok_or(ESRCH)?
        .hold()?
        .set_leader_exit_status(status);
    Ok(())
}

/// Restores one register set of a thread.
#[inline(never)]
pub(crate) fn restore_registers(
    finder: &mut Finder<'_>,
    buffer: &mut KVVec<u8>,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (registers, bytes) = record
        .parse::<Registers>()
        .map_err(|_| malformed(record.kind))?;
    validate::registers(registers, bytes, |tid| finder.has(tid)).map_err(bad)?;
    let (tid, note) = (registers.tid.get(), registers.note.get());
    let park = finder.find(tid)?;
    regset::set(&park.hold()?, note, bytes, buffer).map_err(|errno| {
        Failure::new(
            errno,
            format_args!("register set {note:#x} of thread {tid} is not accepted"),
        )
    })
}

/// Restores the restart block of a thread.
#[inline(never)]
pub(crate) fn restore_restart(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (restart, _) = record
        .parse::<Restart>()
        .map_err(|_| malformed(record.kind))?;
    validate::restart(restart, MAX_POLL, |tid| finder.has(tid)).map_err(bad)?;
    let tid = restart.tid.get();
    let park = finder.find(tid)?;
    restart::set(&park.hold()?, restart).map_err(|errno| {
        Failure::new(
            errno,
            format_args!("the restart block of thread {tid} is unknown on this host"),
        )
    })
}

/// Makes a thread share the I/O context of another, which may belong to another vessel.
#[inline(never)]
pub(crate) fn restore_io_context(
    finder: &mut Finder<'_>,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<IoContext>()
        .map_err(|_| malformed(record.kind))?;
    let (tid, first) = (one.tid.get(), one.first.get());
    let failed = |errno| {
        Failure::new(
            errno,
            format_args!("thread {tid} cannot share the I/O context of {first}"),
        )
    };
    let held = finder.find(tid)?.hold()?;
    let first = Task::find(first).ok_or_else(|| failed(ESRCH))?;
    io_context::share(&held, &first).map_err(failed)
}
