// SPDX-License-Identifier: GPL-2.0

//! Captures threads: their attributes, registers and interrupted system calls.

use crate::freeze::Parks;
use crate::kx::dispatch;
use crate::kx::prelude::*;
use crate::kx::regset;
use crate::kx::relations::Relations;
use crate::kx::restart;
use crate::kx::ring;
use crate::kx::segment;
use crate::kx::signal;
use crate::kx::task::Task;
use crate::resources::mempolicy;
use crate::resources::records::Records;
use pmig_wire::process::facts;
use pmig_wire::thread::Ended;
use pmig_wire::thread::IoContext;
use pmig_wire::thread::Registers;
use pmig_wire::thread::Thread;
use pmig_wire::thread::NOTE_PRSTATUS;
use pmig_wire::thread::NOTE_XSTATE;
use pmig_wire::thread::RESTORE_MASK;
use zerocopy::little_endian::U32;
use zerocopy::FromZeros;

/// Offset of the system call result, `ax`, in `struct user_regs_struct`.
const RESULT_OFFSET: usize = 80;

/// Describes the threads of a running process, as far as they can be read from outside.
pub(crate) fn survey(records: &mut Records, threads: &[Task]) -> Result {
    for task in threads {
        let mut thread = Thread::new_zeroed();
        task.describe_thread(&mut thread);
        records.add(&thread)?;
        mempolicy::of_thread(records, task, thread.tid)?;
        if let Some(dispatch) = dispatch::get(task) {
            records.add(&dispatch)?;
        }
        if task.is_leader() && task.is_exiting() {
            records.add(&Ended {
                tid: thread.tid,
                status: U32::new(task.exit_status()),
            })?;
        }
    }
    Ok(())
}

/// Captures frozen threads completely, after the leader if that has exited. `first` is the first of them. Returns the
/// facts that prevent their migration.
pub(crate) fn capture(records: &mut Records, first: &Task, parks: &Parks) -> Result<u64> {
    let mut found = 0;
    if let Some(leader) = first.ended_leader() {
        survey(records, &[leader])?;
    }
    let mut buffer = KVVec::new();
    for park in parks.iter() {
        let task = park.task();
        let mut thread = Thread::new_zeroed();
        task.describe_thread(&mut thread);
        let held = park.hold()?;
        let masks = signal::masks(&held);
        thread.blocked.set(masks.blocked);
        if masks.restore {
            thread.saved_mask.set(masks.saved);
            thread.flags.set(thread.flags.get() | RESTORE_MASK);
        }
        if park.deadline() != 0 {
            let (monotonic, _) = task.clock_offsets();
            thread
                .deadline
                .set(park.deadline().saturating_add(monotonic));
        }
        records.add(&thread)?;
        mempolicy::of_thread(records, task, thread.tid)?;
        if let Some(dispatch) = dispatch::get(task) {
            records.add(&dispatch)?;
        }
        for one in segment::of_thread(&held) {
            records.add(&one)?;
        }
        if !segment::are_those_of_64_bits(&held) {
            found |= facts::COMPAT;
        }
        for note in [NOTE_PRSTATUS, NOTE_XSTATE] {
            let bytes = regset::get(&held, note, &mut buffer)?;
            if let (NOTE_PRSTATUS, Some(answer)) = (note, ring::answer_elsewhere(&held)) {
                let place = bytes.get_mut(RESULT_OFFSET..).ok_or(EINVAL)?;
                let place = place.first_chunk_mut().ok_or(EINVAL)?;
                *place = answer.to_le_bytes();
            }
            let registers = Registers {
                tid: thread.tid,
                note: U32::new(note),
            };
            records.add_with_tail(&registers, bytes)?;
        }
        match restart::get(&held) {
            Some(block) => records.add(&block)?,
            None => found |= facts::UNKNOWN_RESTART,
        }
    }
    Ok(found)
}

/// Captures which threads of a process share an I/O context with earlier threads.
pub(crate) fn io_contexts(
    records: &mut Records,
    leader: &Task,
    relations: &Relations<'_>,
) -> Result {
    let threads = leader.threads()?;
    // io_uring workers inherit the I/O context of their creators.
    for thread in threads.iter().filter(|thread| !thread.is_kernel_thread()) {
        if let Some(first) = relations.io_contexts().first(thread) {
            records.add(&IoContext {
                tid: U32::new(thread.own_tid()),
                first: U32::new(first),
            })?;
        }
    }
    Ok(())
}
