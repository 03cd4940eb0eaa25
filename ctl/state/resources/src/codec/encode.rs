// SPDX-License-Identifier: GPL-2.0
//! Encodes a tree as a record stream.

use crate::aio;
use crate::engine::stage::ModuleRecords;
use crate::registry::stage;
use crate::registry::RESOURCES;
use pmig_image::process::Image;
use pmig_image::records::Buffer;
use pmig_image::thread::ThreadImage;
use pmig_image::tree::Tree;
use pmig_wire::mm::Inherited;
use pmig_wire::mm::LeftBehind;
use pmig_wire::mm::SentAhead;
use pmig_wire::namespace::UserNamespace;
use pmig_wire::process::Zombie;
use pmig_wire::timer::is_cpu_clock;
use pmig_wire::timer::IntervalTimer;
use pmig_wire::timer::PosixTimer;
use pmig_wire::timer::ITIMER_REAL;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// Page ranges per record; stays below the payload limit.
const RANGES: usize = 2048;

fn thread(buffer: &mut Buffer, thread: &ThreadImage) {
    buffer.record(&thread.thread, &[]);
    details(buffer, thread);
}

/// Appends the records that follow a `Thread` record.
fn details(buffer: &mut Buffer, thread: &ThreadImage) {
    if let Some(ended) = &thread.ended {
        buffer.record(ended, &[]);
    }
    for set in &thread.registers {
        buffer.record(&set.registers, &set.bytes);
    }
    if let Some(restart) = &thread.restart {
        buffer.record(restart, &[]);
    }
    if let Some(dispatch) = &thread.dispatch {
        buffer.record(dispatch, &[]);
    }
    if let Some(usage) = &thread.usage {
        buffer.record(usage, &[]);
    }
    if let Some(trace) = &thread.trace {
        buffer.record(trace, &[]);
    }
}

/// Appends the seccomp filters, then the seccomp state of each thread.
fn seccomp(buffer: &mut Buffer, image: &Image) {
    for one in &image.filters {
        buffer.record(&one.filter, one.program.as_bytes());
    }
    for own in image.threads.iter().filter_map(|one| one.seccomp.as_ref()) {
        buffer.record(own, &[]);
    }
}

/// Encodes the whole tree: shared state first, then each process.
pub(crate) fn encode(tree: &Tree) -> Vec<u8> {
    let mut buffer = Buffer(Vec::new());
    for resource in RESOURCES {
        (resource.codec().encode)(tree, &mut buffer);
    }
    for image in &tree.processes {
        process(&mut buffer, image);
    }
    for zombie in &tree.zombies {
        buffer.record(zombie, &[]);
    }
    buffer.0
}

/// Appends the records of one process.
fn process(buffer: &mut Buffer, image: &Image) {
    buffer.record(&image.process, &[]);
    if !image.is_alive() {
        return;
    }
    buffer.record(&image.sharing, &[]);
    buffer.record(&image.limits, &[]);
    buffer.record(&image.clocks, &[]);
    buffer.record(&image.namespaces, &[]);
    if image.sharing.memory.get() == 0 {
        buffer.record(&image.memory, &image.auxv);
    }
    for vma in &image.vmas {
        buffer.record(vma, &[]);
    }
    for guard in &image.guards {
        buffer.record(guard, &[]);
    }
    if let Some(keys) = &image.keys {
        buffer.record(keys, &[]);
    }
    for one in &image.policies {
        buffer.record(&one.policy, &one.nodes);
    }
    aio::codec::encode(image, buffer);
    for one in &image.segments {
        buffer.record(one, &[]);
    }
    if let Some(ranges) = &image.inherited {
        // Write at least one record: its presence says that pages are inherited.
        buffer.record(&Inherited::new_zeroed(), &[]);
        for part in ranges.chunks(RANGES) {
            buffer.record(&Inherited::new_zeroed(), part.as_bytes());
        }
    }
    for part in image.sent_ahead.chunks(RANGES) {
        buffer.record(&SentAhead::new_zeroed(), part.as_bytes());
    }
    for part in image.left_behind.chunks(RANGES) {
        buffer.record(&LeftBehind::new_zeroed(), part.as_bytes());
    }
    for descriptor in &image.descriptors {
        buffer.record(descriptor, &[]);
    }
    for lock in &image.locks {
        buffer.record(lock, &[]);
    }
    for one in &image.apart {
        buffer.record(&one.apart, &[]);
        for descriptor in &one.descriptors {
            buffer.record(descriptor, &[]);
        }
        for lock in &one.locks {
            buffer.record(lock, &[]);
        }
    }
    for one in &image.threads {
        thread(buffer, one);
    }
    for one in &image.threads {
        if let Some(own) = &one.placement {
            buffer.record(&own.placement, &own.cpus);
        }
        if let Some(deadline) = &one.deadline {
            buffer.record(deadline, &[]);
        }
        if let Some(own) = &one.credentials {
            let groups: Vec<u8> = own
                .groups
                .iter()
                .flat_map(|group| group.to_le_bytes())
                .collect();
            buffer.record(&own.credentials, groups.as_bytes());
        }
    }
    seccomp(buffer, image);
    for label in image.threads.iter().filter_map(|one| one.label.as_ref()) {
        buffer.record(label, &[]);
    }
    for action in &image.actions {
        buffer.record(action, &[]);
    }
    for pending in &image.pending {
        buffer.record(pending, &[]);
    }
    for timer in &image.interval_timers {
        buffer.record(timer, &[]);
    }
    for timer in &image.posix_timers {
        buffer.record(timer, &[]);
    }
    if let Some(usage) = &image.usage {
        buffer.record(usage, &[]);
    }
}

/// See [`restore_records`](crate::codec::tree::TreeCodec::restore_records).
pub fn restore_records(
    tree: &Tree,
    process: &ModuleRecords<'_>,
    host_tid: impl Fn(u32) -> Option<u32>,
    donors: &[u32],
) -> Option<Vec<u8>> {
    let image = tree.processes.get(process.index)?;

    let mut buffer = Buffer(Vec::new());
    stage!(ModuleCredentials).for_each(|run| run(tree, process, &mut buffer));
    if image.sharing.memory.get() == 0 {
        buffer.record(&image.memory, &image.auxv);
    }
    // Before resource usage is restored: the vessel has to run to create AIO contexts.
    aio::codec::encode(image, &mut buffer);
    buffer.record(&image.process, &[]);
    // Before any object takes the credentials of the threads.
    for donor in donors {
        let mut here = UserNamespace::new_zeroed();
        here.donor.set(*donor);
        buffer.record(&here, &[]);
    }
    let is_own = |zombie: &&Zombie| zombie.parent_pid == image.process.pid;
    for zombie in tree.zombies.iter().filter(is_own) {
        buffer.record(zombie, &[]);
    }
    for one in &image.threads {
        if one.ended.is_some() {
            // The rest of its state was released when it exited.
            details(&mut buffer, one);
            continue;
        }
        let mut here = one.clone();
        here.thread.host_tid.set(host_tid(one.tid())?);
        thread(&mut buffer, &here);
    }
    // LDT entries, which belong to the address space, are created by the vessel.
    for one in image.segments.iter().filter(|one| one.tid.get() != 0) {
        buffer.record(one, &[]);
    }
    let has = |tid: u32| image.threads.iter().any(|one| one.tid() == tid);
    for own in tree.io_contexts.iter().filter(|own| has(own.tid.get())) {
        let mut here = *own;
        here.first.set(host_tid(own.first.get())?);
        buffer.record(&here, &[]);
    }
    seccomp(&mut buffer, image);
    stage!(ModuleLabels).for_each(|run| run(tree, process, &mut buffer));
    for pending in &image.pending {
        buffer.record(pending, &[]);
    }
    // The vessel restores timers, except for overrun counts and the expiry of CPU-time timers.
    let is_cpu_timer = |timer: &&IntervalTimer| timer.which.get() != ITIMER_REAL;
    for timer in image.interval_timers.iter().filter(is_cpu_timer) {
        buffer.record(timer, &[]);
    }
    let has_more =
        |timer: &&PosixTimer| timer.last_overrun.get() != 0 || is_cpu_clock(timer.clock.get());
    for timer in image.posix_timers.iter().filter(has_more) {
        buffer.record(timer, &[]);
    }
    stage!(ModulePeers).for_each(|run| run(tree, process, &mut buffer));
    stage!(ModuleObjects).for_each(|run| run(tree, process, &mut buffer));
    if let Some(usage) = &image.usage {
        buffer.record(usage, &[]);
    }
    Some(buffer.0)
}
