// SPDX-License-Identifier: GPL-2.0

//! Threads: masks, rseq, registers, the call they were interrupted in.

use super::bad;
use super::garbled;
use super::Finder;
use crate::kx::dispatch;
use crate::kx::io_context;
use crate::kx::netlink::Failure;
use crate::kx::regset;
use crate::kx::restart;
use crate::kx::segment;
use crate::kx::settings;
use crate::kx::signal;
use crate::kx::signal::Masks;
use crate::kx::task::Task;
use kernel::prelude::*;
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

/// The most entries of a `poll(2)`: the kernel looks at `RLIMIT_NOFILE` again when the call goes on.
const MAX_POLL: u32 = i32::MAX as u32;

/// Gives a thread its masks and its rseq registration.
#[inline(never)]
pub(super) fn restore_thread(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (thread, _) = record.parse::<Thread>().map_err(|_| garbled(record.kind))?;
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
    park.task()
        .set_rseq(thread)
        .map_err(|_| garbled(record.kind))
}

/// Says which system calls of a thread send a signal. The vessel makes none any more.
#[inline(never)]
pub(super) fn restore_dispatch(
    finder: &mut Finder<'_>,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<SyscallDispatch>()
        .map_err(|_| garbled(record.kind))?;
    validate::dispatch(one, |tid| finder.has(tid)).map_err(bad)?;
    let park = finder.find(one.tid.get())?;
    dispatch::set(&park.hold()?, one);
    Ok(())
}

/// Gives a thread a segment of its own.
#[inline(never)]
pub(super) fn restore_segment(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<Segment>()
        .map_err(|_| garbled(record.kind))?;
    judge::check(one, |tid| finder.has(tid)).map_err(bad)?;
    let park = finder.find(one.tid.get())?;
    segment::set(&park.hold()?, one);
    Ok(())
}

/// Lets the first thread of the process, which has ended, have ended as it did.
#[inline(never)]
pub(super) fn restore_ended(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (ended, _) = record.parse::<Ended>().map_err(|_| garbled(record.kind))?;
    let leader = finder.ended(ended.tid.get());
    let status = validate::ended(ended, |_| leader.is_some()).map_err(bad)?;
    if let Some(leader) = leader {
        leader.set_exit_status(status);
    }
    Ok(())
}

/// Gives a thread one of its register sets.
#[inline(never)]
pub(super) fn restore_registers(
    finder: &mut Finder<'_>,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (registers, bytes) = record
        .parse::<Registers>()
        .map_err(|_| garbled(record.kind))?;
    validate::registers(registers, bytes, |tid| finder.has(tid)).map_err(bad)?;
    let (tid, note) = (registers.tid.get(), registers.note.get());
    let park = finder.find(tid)?;
    regset::set(&park.hold()?, note, bytes).map_err(|errno| {
        Failure::new(
            errno,
            format_args!("register set {note:#x} of thread {tid} is not accepted"),
        )
    })
}

/// Gives a thread its restart block.
#[inline(never)]
pub(super) fn restore_restart(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (restart, _) = record
        .parse::<Restart>()
        .map_err(|_| garbled(record.kind))?;
    validate::restart(restart, MAX_POLL, |tid| finder.has(tid)).map_err(bad)?;
    let tid = restart.tid.get();
    let park = finder.find(tid)?;
    restart::set(&park.hold()?, restart).map_err(|errno| {
        Failure::new(
            errno,
            format_args!("the interrupted call of thread {tid} is not known here"),
        )
    })
}

/// Lets the input and output of a thread be ranked together with that of another one, which may belong to another vessel.
#[inline(never)]
pub(super) fn restore_io_context(
    finder: &mut Finder<'_>,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<IoContext>()
        .map_err(|_| garbled(record.kind))?;
    let (tid, first) = (one.tid.get(), one.first.get());
    let failed = |errno| {
        Failure::new(
            errno,
            format_args!("thread {tid} cannot have the I/O context of {first}"),
        )
    };
    let held = finder.find(tid)?.hold()?;
    let first = Task::find(first).ok_or_else(|| failed(ESRCH))?;
    io_context::share(held.task(), &first).map_err(failed)
}
