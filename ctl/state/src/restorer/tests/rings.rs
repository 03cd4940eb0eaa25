// SPDX-License-Identifier: GPL-2.0
//! Tests io_uring instances in real vessels, except for the state that the module restores.

use crate::restorer::testing::*;
use pmig_fixtures::*;
use pmig_image::io_uring::RingImage;
use pmig_image::tree::Tree;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::io_uring::setup;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingGroup;
use pmig_wire::io_uring::RingMemory;
use pmig_wire::io_uring::RingPoller;
use pmig_wire::io_uring::GROUP_INCREMENTAL;
use pmig_wire::io_uring::GROUP_MAPPED;
use pmig_wire::mm::vma;
use std::fs;
use std::path::Path;
use std::time::Duration;
use std::time::Instant;
use zerocopy::FromZeros;

const READ_WRITE: u64 = vma::READ | vma::WRITE | vma::MAY_WRITE;

/// Adds a ring of 8 entries at `fd`.
fn add_ring(tree: &mut Tree, fd: u32, setup: u32) -> &mut RingImage {
    let flags = open::READ | open::WRITE;
    let id = add_file(tree, FileKind::IoUring, Path::new(""), flags);
    add_descriptor(&mut tree.processes[0], fd, id, 0);
    let mut ring = Ring::new_zeroed();
    ring.file.set(id);
    ring.setup.set(setup);
    ring.sq_entries.set(8);
    ring.cq_entries.set(16);
    ring.clock.set(libc::CLOCK_MONOTONIC as u32);
    tree.rings.push(RingImage::from(ring));
    tree.rings.last_mut().expect("just added")
}

fn poller(thread: u32) -> Option<RingPoller> {
    let mut poller = RingPoller::new_zeroed();
    poller.thread.set(thread);
    poller.idle.set(10);
    Some(poller)
}

/// Reads a number from the fdinfo of a ring.
fn fdinfo_number(pid: u32, fd: u32, key: &str) -> Option<i64> {
    let text = fs::read_to_string(format!("/proc/{pid}/fdinfo/{fd}")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(key))?;
    line.trim_start_matches(':').trim().parse().ok()
}

#[test]
#[ignore = "needs root and io_uring"]
fn rings_belong_to_their_process() {
    require_root();
    let pid = free_pid(1);
    let mut tree = image(pid);
    add_vma(&mut tree.processes[0], 0x40_0000, 16, READ_WRITE);
    add_ring(&mut tree, 3, setup::SQPOLL).poller = poller(77);
    add_ring(&mut tree, 4, setup::SQPOLL).poller = poller(77);
    add_ring(&mut tree, 5, setup::SQPOLL).poller = poller(78);
    let mut memory = RingMemory::new_zeroed();
    memory.queues.set(0x40_3000);
    memory.submissions.set(0x40_5000);
    add_ring(&mut tree, 6, setup::NO_MMAP).memory = Some(memory);
    let mut group = RingGroup::new_zeroed();
    group.group.set(9);
    group.entries.set(16);
    group.flags.set(GROUP_MAPPED | GROUP_INCREMENTAL);
    let mut other = group;
    other.group.set(3000);
    other.flags.set(0);
    other.address.set(0x40_7000);
    let plain = add_ring(&mut tree, 7, 0);
    plain.groups = vec![(group, Vec::new()), (other, Vec::new())];
    let ids: Vec<u32> = tree.rings.iter().map(RingImage::id).collect();
    let flags = READ_WRITE | vma::SHARED | vma::FILE | vma::RING;
    for (start, id, offset) in [
        (0x7100_0000, ids[0], 0),
        (0x7200_0000, ids[0], 0x1000_0000),
        (0x7300_0000, ids[4], 0x8009_0000),
    ] {
        let one = add_vma(&mut tree.processes[0], start, 1, flags);
        one.file.set(id);
        one.offset.set(offset);
    }

    let mut vessel = built(&tree, &SpawnOptions::default());
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).expect("maps");
    for start in ["71000000", "72000000", "73000000"] {
        let wanted = format!("{start}-");
        let line = maps.lines().find(|line| line.starts_with(&wanted));
        assert!(
            line.is_some_and(|line| line.contains("[io_uring]")),
            "{maps}"
        );
    }
    // Older kernels report the creator until the thread runs.
    let thread = |fd| loop {
        match fdinfo_number(pid, fd, "SqThread").expect("told") {
            restorer if restorer == i64::from(pid) => std::thread::yield_now(),
            thread => break thread,
        }
    };
    assert!(thread(3) > 0);
    assert_eq!(thread(3), thread(4));
    assert_ne!(thread(3), thread(5));
    assert_eq!(thread(6), -1);
    // The program's memory is in place, so its buffers can be registered.
    vessel.finish(&tree).expect("finish");
    // The thread names itself when it first runs (`io_sq_thread()`, io_uring/sqpoll.c).
    let name = || fs::read_to_string(format!("/proc/{pid}/task/{}/comm", thread(5)));
    let deadline = Instant::now() + Duration::from_secs(30);
    while !name().expect("alive").starts_with("iou-sqp-") {
        assert!(Instant::now() < deadline, "{:?}", name());
        std::thread::yield_now();
    }
    vessel.kill();
}
