// SPDX-License-Identifier: GPL-2.0
//! Encodes a tree as a record stream.

use crate::image::process::Image;
use crate::image::thread::ThreadImage;
use crate::image::tree::Tree;
use crate::image::tree::Uses;
use crate::resources::aio;
use crate::resources::apparmor;
use crate::resources::bpf;
use crate::resources::cgroup;
use crate::resources::files;
use crate::resources::hugetlb;
use crate::resources::inet;
use crate::resources::io_uring;
use crate::resources::landlock;
use crate::resources::membership;
use crate::resources::mempolicy;
use crate::resources::mounts;
use crate::resources::mqueue;
use crate::resources::namespaces;
use crate::resources::nested_namespaces;
use crate::resources::netlink;
use crate::resources::netns;
use crate::resources::packet;
use crate::resources::pidns;
use crate::resources::socket_states;
use crate::resources::sysv;
use crate::resources::tun;
use crate::resources::unix;
use crate::runtime::podman;
use crate::runtime::systemd;
use pmig_wire::contents::FifoData;
use pmig_wire::copy::Attribute;
use pmig_wire::copy::ATTRIBUTE_TOO_LONG;
use pmig_wire::file::PipeData;
use pmig_wire::mm::Inherited;
use pmig_wire::mm::LeftBehind;
use pmig_wire::mm::SentAhead;
use pmig_wire::namespace::UserNamespace;
use pmig_wire::pidfd::PidfdInode;
use pmig_wire::process::Zombie;
use pmig_wire::record::write;
use pmig_wire::record::Payload;
use pmig_wire::record::Sink;
use pmig_wire::timer::is_cpu_clock;
use pmig_wire::timer::IntervalTimer;
use pmig_wire::timer::PosixTimer;
use pmig_wire::timer::ITIMER_REAL;
use std::convert::Infallible;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// Page ranges per record; stays below the payload limit.
const RANGES: usize = 2048;

/// A record sink that appends to a vector.
#[derive(Default)]
pub(crate) struct Buffer(pub(crate) Vec<u8>);

impl Sink for Buffer {
    type Error = Infallible;

    fn put(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

impl Buffer {
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn record<T: Payload>(&mut self, payload: &T, tail: &[u8]) {
        let Ok(()) = write(self, payload, tail);
    }
}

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
    // First, because handling a process needs its PIDs in nested namespaces.
    pidns::image::encode(tree, &mut buffer);
    for open in &tree.files {
        buffer.record(&open.file, &open.path);
    }
    for data in &tree.pipe_data {
        buffer.record(
            &PipeData {
                inode: U64::new(data.inode),
            },
            &data.bytes,
        );
    }
    for one in &tree.contents {
        buffer.record(one, &[]);
    }
    for one in &tree.builds {
        buffer.record(&one.build, &one.id);
    }
    for one in &tree.access {
        buffer.record(one, &[]);
    }
    for one in &tree.attributes {
        let flags = one.value.as_ref().map_or(ATTRIBUTE_TOO_LONG, |_| 0);
        let record = Attribute {
            file: one.file.into(),
            flags: flags.into(),
            name: U32::new(u32::try_from(one.name.len()).unwrap_or(u32::MAX)),
        };
        let value = one.value.as_deref().unwrap_or_default();
        buffer.record(&record, &[&one.name, value].concat());
    }
    for one in &tree.ways {
        buffer.record(&one.directory, &one.path);
    }
    for one in &tree.remnants {
        buffer.record(&pmig_wire::copy::Remnant::from(one), &one.path);
    }
    files::image::encode(tree, &mut buffer);
    for data in &tree.fifo_data {
        let record = FifoData {
            file: data.file.into(),
            reserved: 0.into(),
        };
        buffer.record(&record, &data.bytes);
    }
    for one in &tree.eventfds {
        buffer.record(one, &[]);
    }
    for one in &tree.signalfds {
        buffer.record(one, &[]);
    }
    for one in &tree.timerfds {
        buffer.record(one, &[]);
    }
    for one in &tree.pidfds {
        buffer.record(one, &[]);
    }
    for one in &tree.kernel_files {
        buffer.record(one, &[]);
    }
    for one in &tree.owners {
        buffer.record(one, &[]);
    }
    for one in &tree.epoll_polling {
        buffer.record(one, &[]);
    }
    for one in &tree.inotifies {
        buffer.record(one, &[]);
    }
    for one in &tree.watches {
        buffer.record(&one.watch, &one.path);
    }
    for one in &tree.fanotifies {
        buffer.record(one, &[]);
    }
    for one in &tree.marks {
        buffer.record(&one.mark, &one.path);
    }
    for entry in &tree.epoll_entries {
        buffer.record(entry, &[]);
    }
    for terminal in &tree.terminals {
        buffer.record(terminal, &[]);
    }
    for end in &tree.terminal_files {
        buffer.record(end, &[]);
    }
    for one in &tree.terminal_data {
        buffer.record(&one.data, &one.bytes);
    }
    for own in &tree.controlling_terminals {
        buffer.record(own, &[]);
    }
    let sink = std::cell::RefCell::new(&mut buffer);
    unix::image::encode(
        tree,
        |socket, name| sink.borrow_mut().record(socket, name),
        |file| sink.borrow_mut().record(file, &[]),
        |message, tail| sink.borrow_mut().record(message, tail),
    );
    for own in &tree.logs {
        buffer.record(own, &[]);
    }
    systemd::image::encode(tree, &mut buffer);
    podman::image::encode(tree, &mut buffer);
    cgroup::image::encode(tree, &mut buffer);
    namespaces::image::encode(tree, &mut buffer);
    netns::image::encode(tree, &mut buffer);
    mounts::image::encode(&tree.mounts, &tree.nodes, &mut buffer);
    nested_namespaces::image::encode(tree, &mut buffer);
    hugetlb::image::encode(tree, &mut buffer);
    inet::image::encode(tree, &mut buffer);
    socket_states::image::encode(tree, &mut buffer);
    netlink::image::encode(tree, &mut buffer);
    packet::image::encode(tree, &mut buffer);
    tun::image::encode(tree, &mut buffer);
    mempolicy::image::encode(tree, &mut buffer);
    for one in &tree.io_contexts {
        buffer.record(one, &[]);
    }
    io_uring::image::encode(tree, &mut buffer);
    sysv::image::encode(&tree.sysv, &mut buffer);
    mqueue::image::encode(&tree.mqueues, &mut buffer);
    bpf::image::encode(&tree.bpf_maps, &mut buffer);
    apparmor::image::encode(&tree.labels, &mut buffer);
    landlock::image::encode(&tree.landlock, &mut buffer);
    membership::image::encode(&tree.memberships, &mut buffer);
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
    aio::image::encode(image, buffer);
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
    apparmor::image::threads(image, buffer);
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

/// See [`Tree::restore_records`].
pub(crate) fn restore_records(
    tree: &Tree,
    place: usize,
    uses: &Uses<'_>,
    host_tid: impl Fn(u32) -> Option<u32>,
    descriptor: impl Fn(u32) -> Option<u32>,
    donors: &[u32],
) -> Option<Vec<u8>> {
    let image = tree.processes.get(place)?;
    let mut buffer = Buffer(Vec::new());
    if image.sharing.memory.get() == 0 {
        buffer.record(&image.memory, &image.auxv);
    }
    // Before resource usage is restored: the vessel has to run to create AIO contexts.
    aio::image::encode(image, &mut buffer);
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
    apparmor::image::objects(tree, place, descriptor, &mut buffer);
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
    for peer in unix::image::makers(tree, uses, place) {
        buffer.record(&peer, &[]);
    }
    kernel_files(tree, uses, place, &mut buffer);
    pidfds(tree, uses, place, &mut buffer);
    io_uring::image::objects(tree, place, &mut buffer);
    if place == 0 {
        sysv::image::objects(&tree.sysv, &mut buffer);
    }
    if let Some(usage) = &image.usage {
        buffer.record(usage, &[]);
    }
    Some(buffer.0)
}

/// Appends the inode numbers of the pidfds whose first holder is the process at index `place`.
fn pidfds(tree: &Tree, uses: &Uses<'_>, place: usize, buffer: &mut Buffer) {
    for one in &tree.pidfds {
        let first = uses.descriptors(one.file.get()).first();
        let first = first.filter(|first| first.place == place);
        if let Some((first, of)) = first.zip(tree.file(one.file.get())) {
            let here = PidfdInode {
                fd: first.descriptor.fd,
                tid: first.tid.into(),
                inode: of.file.inode,
            };
            buffer.record(&here, &[]);
        }
    }
}

/// Appends the pseudo-files (procfs, sysfs, cgroupfs) whose first holder is the process at index `place`.
fn kernel_files(tree: &Tree, uses: &Uses<'_>, place: usize, buffer: &mut Buffer) {
    for one in &tree.kernel_files {
        let first = uses.descriptors(one.file.get()).first();
        if let Some(first) = first.filter(|first| first.place == place) {
            let mut here = *one;
            here.fd = first.descriptor.fd;
            here.tid.set(first.tid);
            buffer.record(&here, &[]);
            files::image::encode_text(tree, one.file.get(), (first.tid, first.fd()), buffer);
        }
    }
}
