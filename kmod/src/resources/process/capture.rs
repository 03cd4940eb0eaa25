// SPDX-License-Identifier: GPL-2.0

//! Captures a process's identity, resource limits, clocks and namespaces.

use crate::kx::mm::Mm;
use crate::kx::mm::MmSettings;
use crate::kx::prelude::*;
use crate::kx::relations::Relations;
use crate::kx::task::Task;
use crate::kx::time;
use crate::kx::timer;
use crate::resources::files::Files;
use crate::resources::records::Records;
use kernel::bindings;
use pmig_wire::process::facts;
use pmig_wire::process::Clocks;
use pmig_wire::process::Process;
use zerocopy::little_endian::I64;
use zerocopy::FromZeros;

fn identity(leader: &Task, relations: &Relations<'_>) -> Process {
    let mut process = Process::new_zeroed();
    process.pid.set(leader.own_tgid());
    process.host_pid.set(leader.host_tgid());
    relations.place_in_tree(leader, &mut process);
    process
        .threads
        .set(u32::try_from(leader.thread_count()).unwrap_or(u32::MAX));
    leader.describe(&mut process);
    process.chooses_timer_ids = u8::from(timer::chooses_ids(leader));
    process
}

/// Captures a process without an mm: a kernel thread, or one that has exited.
pub(crate) fn describe_without_memory(
    records: &mut Records,
    leader: &Task,
    relations: &Relations<'_>,
) -> Result {
    let mut process = identity(leader, relations);
    let ended = if leader.is_kernel_thread() {
        facts::KERNEL_THREAD
    } else {
        facts::EXITING
    };
    process.facts.set(ended | leader.process_facts());
    records.add(&process)
}

fn memory_facts(memory: &MmSettings) -> u64 {
    match memory.flags & 1 << bindings::MMF_HAS_UPROBES {
        0 => 0,
        _ => facts::UPROBES,
    }
}

/// Captures the process at index `place` of `relations`, whose first live thread is `first`. `found` holds the facts that
/// other resources detected.
pub(crate) fn describe(
    records: &mut Records,
    (leader, first, place): (&Task, &Task, usize),
    relations: &Relations<'_>,
    mm: &Mm,
    files: &mut Files,
    found: u64,
) -> Result {
    let memory = mm.mm_settings();
    let mut all = found | leader.process_facts() | relations.facts(place) | memory_facts(&memory);
    let threads = leader.threads()?;
    for thread in threads.iter().filter(|thread| !thread.is_exiting()) {
        all |= thread.thread_facts();
        if relations.io_contexts().is_outside(thread) {
            all |= facts::IO_CONTEXT_SHARED;
        }
    }
    let mut process = identity(leader, relations);
    process.facts.set(all);
    process
        .threads
        .set(u32::try_from(threads.len()).unwrap_or(u32::MAX));
    let filter = (1usize << bindings::MMF_DUMP_FILTER_BITS) - 1;
    let filter = (memory.flags >> bindings::MMF_DUMP_FILTER_SHIFT) & filter;
    process.coredump_filter.set(filter as u32);
    process.executable.set(files.executable(mm)?);
    process
        .working_directory
        .set(files.working_directory(first)?);
    process.root_directory.set(files.root_directory(first)?);
    records.add(&process)?;
    records.add(&relations.sharing(place))?;
    records.add(&leader.limits())?;
    let mut namespaces = first.namespaces();
    let others = threads.iter().filter(|thread| *thread != first);
    if others.clone().any(Task::makes_children_elsewhere) {
        // `pid_for_children` is per thread, and the record has room only for that of the first.
        namespaces.pid_for_children.set(0);
    }
    records.add(&namespaces)?;
    let (monotonic, boottime) = first.clock_offsets();
    records.add(&Clocks {
        realtime: I64::new(time::realtime()),
        monotonic: I64::new(time::monotonic().saturating_add(monotonic)),
        boottime: I64::new(time::boottime().saturating_add(boottime)),
        monotonic_offset: I64::new(monotonic),
        boottime_offset: I64::new(boottime),
    })
}
