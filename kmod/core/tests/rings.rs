// SPDX-License-Identifier: GPL-2.0
//! Admission of io_uring instances.

use pmig_core::admission;
use pmig_core::admission::Context;
use pmig_wire::file::Descriptor;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::io_uring::setup;
use pmig_wire::io_uring::state;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingCredentials;
use pmig_wire::io_uring::RingGroup;
use pmig_wire::io_uring::RingPoller;
use pmig_wire::io_uring::RingSlot;
use pmig_wire::io_uring::GROUP_MAPPED;
use pmig_wire::io_uring::SLOT_LONE_FILE;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::process::Process;
use pmig_wire::record::write;
use pmig_wire::record::Payload;
use pmig_wire::record::Reader;
use pmig_wire::record::Sink;
use pmig_wire::thread::Thread;
use std::convert::Infallible;
use zerocopy::FromZeros;

#[derive(Default)]
struct Bytes(Vec<u8>);

impl Sink for Bytes {
    type Error = Infallible;

    fn put(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

impl Bytes {
    fn with<T: Payload>(mut self, payload: &T) -> Self {
        let Ok(()) = write(&mut self, payload, b"");
        self
    }

    fn process(self, pid: u32) -> Self {
        let mut process = Process::new_zeroed();
        process.pid.set(pid);
        process.host_pid.set(pid);
        self.with(&process)
    }

    fn descriptor(self) -> Self {
        let mut descriptor = Descriptor::new_zeroed();
        descriptor.fd.set(3);
        descriptor.file.set(1);
        self.with(&descriptor)
    }

    /// A mapping of so many pages.
    fn mapping(self, offset: u64, pages: u64) -> Self {
        let mut one = Vma::new_zeroed();
        one.start.set(0x1000_0000);
        one.end.set(0x1000_0000 + pages * 4096);
        one.offset.set(offset);
        one.file.set(1);
        one.flags.set(vma::RING | vma::SHARED | vma::FILE);
        self.with(&one)
    }

    /// The codes that have to do with rings.
    fn codes(&self) -> Vec<&'static str> {
        let mut codes = Vec::new();
        let reader = Reader::new(&self.0);
        admission::records(&reader, &Context::default(), &mut |_, obstacle, _| {
            if obstacle.code.starts_with("io-uring") || obstacle.code == "unknown-file-flag" {
                codes.push(obstacle.code);
            }
        });
        codes
    }
}

fn file(outside: u32) -> Bytes {
    let mut file = File::new_zeroed();
    file.id.set(1);
    file.kind.set(FileKind::IoUring as u16);
    file.outside.set(outside);
    Bytes::default().with(&file)
}

fn ring(flags: u32) -> Bytes {
    let mut one = Ring::new_zeroed();
    one.file.set(1);
    one.state.set(flags);
    one.sq_entries.set(256);
    one.cq_entries.set(512);
    file(0).with(&one)
}

#[test]
fn an_idle_ring_migrates() {
    let good = ring(state::CHARGED).process(5).descriptor();
    assert_eq!(good.codes(), [""; 0]);
    let mapped = good
        .mapping(0, 3)
        .mapping(0x800_0000, 1)
        .mapping(0x1000_0000, 4);
    assert_eq!(mapped.codes(), [""; 0]);
}

#[test]
fn each_state_has_its_code() {
    for (flag, code) in [
        (state::BUSY, "io-uring-busy"),
        (state::REGISTERED, "io-uring-registered"),
        (state::SPECIAL, "io-uring-descriptor"),
        (1 << 31, "unknown-file-flag"),
    ] {
        assert_eq!(ring(flag).process(5).descriptor().codes(), [code]);
    }
}

#[test]
fn a_single_issuer_ring_migrates_with_its_thread() {
    let with_thread = |tid: u32| {
        let mut one = Ring::new_zeroed();
        one.file.set(1);
        one.sq_entries.set(1);
        one.cq_entries.set(1);
        one.setup.set(setup::SINGLE_ISSUER);
        one.submitter.set(7);
        let mut thread = Thread::new_zeroed();
        thread.tid.set(tid);
        file(0).with(&one).process(5).descriptor().with(&thread)
    };
    assert_eq!(with_thread(7).codes(), [""; 0]);
    assert_eq!(with_thread(8).codes(), ["io-uring-descriptor"]);
}

#[test]
fn registered_resources_belong_to_the_process() {
    let with_memory_of = |pid: u32| {
        let mut one = Ring::new_zeroed();
        one.file.set(1);
        one.memory.set(pid);
        file(0).with(&one).process(5).descriptor()
    };
    assert_eq!(with_memory_of(5).codes(), [""; 0]);
    assert_eq!(with_memory_of(6).codes(), ["io-uring-registered"]);
    // The ring itself is no file that moves without a descriptor.
    let mut slot = RingSlot::new_zeroed();
    slot.kind.set(SLOT_LONE_FILE);
    slot.target.set(9);
    let lone = ring(0).with(&slot).process(5).descriptor();
    assert_eq!(lone.codes(), ["io-uring-registered"]);
}

#[test]
fn a_ring_without_a_record_is_refused() {
    assert_eq!(
        file(0).process(5).descriptor().codes(),
        ["io-uring-descriptor"]
    );
}

#[test]
fn a_ring_belongs_to_one_process_and_is_mapped_whole() {
    let shared = ["io-uring-shared"];
    assert_eq!(ring(0).process(5).codes(), shared);
    let two = ring(0).process(5).descriptor().process(6);
    assert_eq!(two.mapping(0, 3).codes(), shared);
    let two = ring(0).process(5).descriptor().process(6);
    assert_eq!(two.descriptor().codes(), shared);
    for (offset, pages) in [(0, 4), (4096, 1), (0x1000_0000, 3), (0x8000_0000, 1)] {
        let own = ring(0).process(5).descriptor();
        assert_eq!(own.mapping(offset, pages).codes(), shared, "{offset:x}");
    }
}

#[test]
fn a_provided_buffer_ring_is_mapped_whole() {
    let with_group = |flags: u32| {
        let mut group = RingGroup::new_zeroed();
        group.file.set(1);
        group.group.set(7);
        group.entries.set(512);
        group.flags.set(flags);
        ring(0).with(&group).process(5).descriptor()
    };
    let own = with_group(GROUP_MAPPED).mapping(0x8007_0000, 2);
    assert_eq!(own.codes(), [""; 0]);
    for (offset, pages) in [(0x8007_0000, 1), (0x8006_0000, 2), (0x8007_1000, 2)] {
        let other = with_group(GROUP_MAPPED).mapping(offset, pages);
        assert_eq!(other.codes(), ["io-uring-shared"], "{offset:x}");
    }
    let not_mapped = with_group(0).mapping(0x8007_0000, 2);
    assert_eq!(not_mapped.codes(), ["io-uring-shared"]);
}

#[test]
fn personalities_match_a_thread_of_the_tree() {
    let with_thread = |tid: u32| {
        let mut one = RingCredentials::new_zeroed();
        one.file.set(1);
        one.tid.set(7);
        let mut thread = Thread::new_zeroed();
        thread.tid.set(tid);
        let ring = ring(0).with(&one).process(5);
        ring.descriptor().with(&thread)
    };
    assert_eq!(with_thread(7).codes(), [""; 0]);
    assert_eq!(with_thread(8).codes(), ["io-uring-registered"]);
}

#[test]
fn an_sqpoll_thread_of_a_foreign_ring_is_refused() {
    let mut one = RingPoller::new_zeroed();
    one.thread.set(5);
    let other = ring(0).with(&one).process(5).descriptor();
    assert_eq!(other.codes(), ["io-uring"]);
}
