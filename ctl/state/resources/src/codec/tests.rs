// SPDX-License-Identifier: GPL-2.0
//! Tests that images survive a round trip and that invalid record streams are rejected.

use crate::codec::tree::TreeCodec;
use crate::unix;
use pmig_fixtures::file;
use pmig_image::error::ImageError;
use pmig_image::fdtable::UnsharedThread;
use pmig_image::pipe::PipeBytes;
use pmig_image::process::Image;
use pmig_image::thread::Filter;
use pmig_image::thread::RegisterSet;
use pmig_image::tree::Tree;
use pmig_image::unix::UnixQueuedMessage;
use pmig_image::unix::UnixSocketImage;
use pmig_wire::event::EpollEntry;
use pmig_wire::event::EpollPolling;
use pmig_wire::event::Eventfd;
use pmig_wire::event::Fanotify;
use pmig_wire::event::FanotifyMark;
use pmig_wire::event::Inotify;
use pmig_wire::event::InotifyWatch;
use pmig_wire::event::Signalfd;
use pmig_wire::event::Timerfd;
use pmig_wire::file::open;
use pmig_wire::file::Descriptor;
use pmig_wire::file::FileKind;
use pmig_wire::file::FileLock;
use pmig_wire::file::PipeData;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::kernel_file::Subject;
use pmig_wire::mempolicy::MemoryPolicy;
use pmig_wire::mempolicy::PolicyMode;
use pmig_wire::mempolicy::MAX_NODE_SET;
use pmig_wire::mempolicy::NO_NODE;
use pmig_wire::mm::vma;
use pmig_wire::mm::GuardRegion;
use pmig_wire::mm::ProtectionKeys;
use pmig_wire::mm::Vma;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::Target;
use pmig_wire::pidfd::PIDFD_THREAD;
use pmig_wire::process::Limits;
use pmig_wire::record::write;
use pmig_wire::record::Kind;
use pmig_wire::record::Payload;
use pmig_wire::record::Reader;
use pmig_wire::record::Sink;
use pmig_wire::seccomp::Instruction;
use pmig_wire::seccomp::Seccomp;
use pmig_wire::seccomp::SeccompFilter;
use pmig_wire::seccomp::FILTER;
use pmig_wire::seccomp::STRICT;
use pmig_wire::segment::Segment;
use pmig_wire::segment::BITS_32;
use pmig_wire::signal::Action;
use pmig_wire::signal::Pending;
use pmig_wire::signal::SIGINFO_SIZE;
use pmig_wire::thread::Apart;
use pmig_wire::thread::Ended;
use pmig_wire::thread::Registers;
use pmig_wire::thread::Restart;
use pmig_wire::thread::RestartKind;
use pmig_wire::thread::SyscallDispatch;
use pmig_wire::thread::NOTE_PRSTATUS;
use pmig_wire::thread::NOTE_XSTATE;
use pmig_wire::timer::IntervalTimer;
use pmig_wire::timer::PosixTimer;
use pmig_wire::unix::property;
use pmig_wire::unix::UnixFile;
use pmig_wire::unix::UnixMessage;
use pmig_wire::unix::UnixSocket;
use pmig_wire::unix::STREAM;
use pmig_wire::usage::ProcessUsage;
use pmig_wire::usage::ThreadUsage;
use proptest::prelude::*;
use zerocopy::FromZeros;

struct Bytes(Vec<u8>);

impl Sink for Bytes {
    type Error = ();

    fn put(&mut self, bytes: &[u8]) -> Result<(), ()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

fn with<T: Payload>(image: &Tree, payload: &T, tail: &[u8]) -> Result<Tree, ImageError> {
    let mut bytes = Bytes(image.to_records());
    write(&mut bytes, payload, tail).expect("a vector takes all");
    Tree::from_records(&bytes.0)
}

fn mapping(start: u64, end: u64, flags: u64, file: u32) -> Vma {
    let mut one = Vma::new_zeroed();
    one.start.set(start);
    one.end.set(end);
    one.flags.set(flags);
    one.file.set(file);
    one
}

fn filter(id: u32, parent: u32, length: usize) -> Filter {
    let mut filter = SeccompFilter::new_zeroed();
    filter.id.set(id);
    filter.parent.set(parent);
    let program = vec![Instruction::new_zeroed(); length];
    Filter { filter, program }
}

fn restricted(tid: u32, mode: u32, filter: u32) -> Seccomp {
    let mut seccomp = Seccomp::new_zeroed();
    seccomp.tid.set(tid);
    seccomp.mode.set(mode);
    seccomp.filter.set(filter);
    seccomp
}

fn segment(tid: u32, number: u32) -> Segment {
    let mut segment = Segment::new_zeroed();
    segment.tid.set(tid);
    segment.number.set(number);
    segment.flags.set(BITS_32);
    segment
}

prop_compose! {
    /// Generates an arbitrary valid image.
    fn any_image()(
        pid in 2u32..4_000_000,
        gaps in prop::collection::vec((1u64..50, 1u64..50, any::<bool>()), 0..20),
        paths in prop::collection::vec("/[a-z/]{0,40}", 1..6),
        fds in prop::collection::btree_map(0u32..3000, (0usize..6, any::<bool>()), 0..12),
        extra in prop::collection::btree_set(1u32..1000, 0..5),
        groups in prop::collection::vec(any::<u32>(), 0..9),
        data in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..300), 0..4),
        signals in prop::collection::btree_set(1u32..9, 0..5),
        bytes in prop::collection::vec(any::<u8>(), 0..500),
        watched in prop::collection::btree_set(0u32..3000, 0..6),
    ) -> Tree {
        let mut image = Tree::from(Image::empty(pid));
        image.files = (1..).zip(&paths).map(|(id, path)| file(id, FileKind::Regular, path)).collect();
        let pipe = image.files.len() as u32 + 1;
        image.files.push(file(pipe, FileKind::Pipe, ""));
        image.processes[0].process.executable.set(1);
        let [counts, signals_of, timers, set] = [1, 2, 3, 4].map(|number| pipe + number);
        image.files.push(file(counts, FileKind::Eventfd, ""));
        image.files.push(file(signals_of, FileKind::Signalfd, ""));
        image.files.push(file(timers, FileKind::Timerfd, ""));
        image.files.push(file(set, FileKind::Epoll, ""));
        let mut one = Eventfd::new_zeroed();
        one.file.set(counts);
        image.eventfds.push(one);
        let mut one = Signalfd::new_zeroed();
        one.file.set(signals_of);
        image.signalfds.push(one);
        let mut one = Timerfd::new_zeroed();
        one.file.set(timers);
        image.timerfds.push(one);
        for fd in watched {
            let mut entry = EpollEntry::new_zeroed();
            entry.file.set(set);
            entry.target.set(counts);
            entry.fd.set(fd);
            image.epoll_entries.push(entry);
        }
        let sockets = image.files.len() as u32 + 1;
        for (number, other) in [(sockets, sockets + 1), (sockets + 1, sockets)] {
            image.files.push(file(number, FileKind::Socket, ""));
            let mut socket = UnixSocket::new_zeroed();
            socket.file.set(number);
            socket.peer.set(other);
            socket.kind.set(STREAM);
            image.unix_sockets.push(UnixSocketImage { socket, name: b"\0name".to_vec(), file: None });
            let mut message = UnixMessage::new_zeroed();
            message.file.set(number);
            message.rights.set(2);
            let bytes = vec![number as u8; 20_000 * number as usize % 90_000];
            image.unix_messages.push(UnixQueuedMessage { message, rights: vec![1, other], bytes });
        }
        let mut address = 0x10000;
        for (gap, size, backed) in gaps {
            let start = address + gap * 4096;
            address = start + size * 4096;
            let flags = vma::READ | if backed { vma::FILE } else { 0 };
            image.processes[0].vmas.push(mapping(start, address, flags, backed.into()));
        }
        for (fd, (file, cloexec)) in fds {
            let mut descriptor = Descriptor::new_zeroed();
            descriptor.fd.set(fd);
            descriptor.file.set(1 + (file % image.files.len()) as u32);
            descriptor.flags.set(cloexec.into());
            image.processes[0].descriptors.push(descriptor);
        }
        let inode = 1000 + u64::from(pipe);
        image.pipe_data = data.into_iter().map(|bytes| PipeBytes { inode, bytes }).collect();
        for number in extra {
            let mut thread = image.processes[0].threads[0].clone();
            thread.thread.tid.set(pid + number);
            thread.credentials = None;
            image.processes[0].threads.push(thread);
        }
        if let Some(last) = image.processes[0].threads.get(1..).and_then(|rest| rest.last()) {
            let mut apart = Apart::new_zeroed();
            apart.tid = last.thread.tid;
            apart.descriptors = last.thread.tid;
            apart.directories.set(if groups.is_empty() { 0 } else { last.tid() });
            let descriptors = image.processes[0].descriptors.clone();
            image.processes[0].apart.push(UnsharedThread { apart, descriptors, locks: Vec::new() });
        }
        let count = image.processes[0].threads.len() as u32;
        image.processes[0].process.threads.set(count);
        for thread in &mut image.processes[0].threads {
            for note in [NOTE_PRSTATUS, NOTE_XSTATE] {
                let mut registers = Registers::new_zeroed();
                registers.tid = thread.thread.tid;
                registers.note.set(note);
                thread.registers.push(RegisterSet { registers, bytes: bytes.clone() });
            }
            let mut restart = Restart::new_zeroed();
            restart.tid = thread.thread.tid;
            restart.kind.set(RestartKind::Poll as u32);
            thread.restart = Some(restart);
            let mut usage = ThreadUsage::new_zeroed();
            usage.tid = thread.thread.tid;
            usage.usage.user_time.set(u64::from(pid));
            thread.usage = Some(usage);
            let mut dispatch = SyscallDispatch::new_zeroed();
            dispatch.tid = thread.thread.tid;
            thread.dispatch = Some(dispatch);
        }
        let own: Vec<Segment> = image.processes[0].threads.iter().map(|one| segment(one.tid(), 12)).collect();
        image.processes[0].segments.push(segment(0, 8191));
        image.processes[0].segments.extend(own);
        image.processes[0].threads[0].credentials.as_mut().expect("made with them").groups = groups;
        for id in 1..image.processes[0].threads.len() as u32 {
            image.processes[0].filters.push(filter(id, id / 2, bytes.len() / 8 + 1));
        }
        for (id, thread) in (0..).zip(&mut image.processes[0].threads) {
            let mode = if id == 0 { STRICT } else { FILTER };
            thread.seccomp = Some(restricted(thread.tid(), mode, id));
        }
        for signal in signals.into_iter().filter(|signal| *signal != 9) {
            let mut action = Action::new_zeroed();
            action.signal.set(signal);
            action.handler.set(1);
            image.processes[0].actions.push(action);
            let mut pending = Pending::new_zeroed();
            pending.siginfo[0] = signal as u8;
            assert_eq!(pending.siginfo.len(), SIGINFO_SIZE);
            image.processes[0].pending.push(pending);
        }
        let mut timer = PosixTimer::new_zeroed();
        timer.id.set(pid);
        timer.clock.set(1);
        timer.base.set(1);
        timer.signal.set(14);
        image.processes[0].posix_timers.push(timer);
        image.processes[0].interval_timers.push(IntervalTimer::new_zeroed());
        image.processes[0].process.chooses_timer_ids = u8::from(pid % 2 == 0);
        image.processes[0].usage = Some(ProcessUsage::new_zeroed());
        image.processes[0].auxv = vec![3; 48];
        image
    }
}

proptest! {
    #[test]
    fn images_round_trip(image in any_image()) {
        let records = image.to_records();
        let again = Tree::from_records(&records).expect("valid");
        prop_assert_eq!(&again, &image);
        prop_assert_eq!(again.to_records(), records);
        image.require_complete().expect("complete");
    }

    #[test]
    fn any_bytes_give_an_error_or_an_image(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        let _ = Tree::from_records(&bytes);
    }

    #[test]
    fn a_damaged_stream_gives_an_error_or_an_image(
        image in any_image(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut records = image.to_records();
        for (index, byte) in damage {
            let index = index.index(records.len());
            records[index] = byte;
        }
        let _ = Tree::from_records(&records);
        records.truncate(cut.index(records.len()));
        let _ = Tree::from_records(&records);
    }
}

#[test]
fn the_process_comes_first() {
    let mut bytes = Bytes(Vec::new());
    write(&mut bytes, &Limits::new_zeroed(), &[]).expect("a vector takes all");
    assert_eq!(
        Tree::from_records(&bytes.0),
        Err(ImageError::Missing(Kind::Process))
    );
    assert_eq!(
        Tree::from_records(&[]),
        Err(ImageError::Missing(Kind::Process))
    );
}

#[test]
fn duplicate_records_are_refused() {
    let image = Tree::from(Image::empty(5));
    let twice = |result: Result<Tree, ImageError>| {
        assert!(
            matches!(result, Err(ImageError::Duplicate(..))),
            "{result:?}"
        );
    };
    assert!(with(&image, &image.processes[0].process, &[]).is_err());
    twice(with(&image, &image.processes[0].clocks, &[]));
    twice(with(&image, &image.processes[0].threads[0].thread, &[]));
}

#[test]
fn references_must_resolve() {
    let image = Tree::from(Image::empty(5));
    let unresolved = |result: Result<Tree, ImageError>| {
        assert!(
            matches!(result, Err(ImageError::Unresolved { .. })),
            "{result:?}"
        );
    };
    let mut descriptor = Descriptor::new_zeroed();
    descriptor.file.set(3);
    unresolved(with(&image, &descriptor, &[]));
    unresolved(with(&image, &mapping(0x1000, 0x2000, vma::FILE, 9), &[]));
    unresolved(with(&image, &PipeData { inode: 4.into() }, b"x"));
    let mut registers = Registers::new_zeroed();
    registers.tid.set(6);
    unresolved(with(&image, &registers, &[]));
}

#[test]
fn unshared_thread_state_is_validated() {
    let mut image = Tree::from(Image::empty(5));
    image.files.push(file(1, FileKind::Directory, "/"));
    for tid in [6, 7] {
        let mut thread = image.processes[0].threads[0].clone();
        thread.thread.tid.set(tid);
        thread.credentials = None;
        image.processes[0].threads.push(thread);
    }
    let apart = |tid: u32, descriptors: u32, directories: u32, umask: u32| {
        let mut apart = Apart::new_zeroed();
        apart.tid.set(tid);
        apart.descriptors.set(descriptors);
        apart.directories.set(directories);
        apart.umask.set(umask);
        apart
    };
    let first = with(&image, &apart(6, 6, 6, 0o77), &[]).expect("a thread of its own");
    let mut descriptor = Descriptor::new_zeroed();
    descriptor.file.set(1);
    let first = with(&first, &descriptor, &[]).expect("in its own table");
    let uses = first.uses();
    let holders: Vec<_> = uses.descriptors(1).iter().map(|one| one.tid).collect();
    assert_eq!(holders, [6]);
    let second = with(&first, &apart(7, 6, 0, 0), &[]).expect("the same table");
    assert_eq!(second.processes[0].tables().count(), 2);
    assert_eq!(second.processes[0].directories().count(), 2);
    assert!(with(&second, &descriptor, &[]).is_err());
    for odd in [
        apart(5, 5, 5, 0),
        apart(8, 8, 8, 0),
        apart(6, 7, 0, 0),
        apart(6, 6, 0, 0o77),
        apart(6, 6, 6, 0o1000),
    ] {
        assert!(with(&image, &odd, &[]).is_err(), "{odd:?}");
    }
    assert!(with(&first, &apart(6, 6, 6, 0), &[]).is_err());
    // The last thread shares the `fs_struct` and `SEM_UNDO` list of a child process.
    let mut tree = second;
    let mut child = Image::empty(9);
    child.process.parent_pid.set(5);
    child.sharing.descriptors.set(5);
    tree.processes.push(child);
    let shares = |tree: &Tree| {
        let records = tree.shares(|tid| Some(1000 + tid)).expect("all are known");
        let all = pmig_wire::record::Reader::new(&records).map(|record| {
            let record = record.expect("a record");
            let (one, _) = record.parse::<Apart>().expect("one of a thread");
            [one.tid, one.descriptors, one.directories, one.undo].map(|tid| tid.get())
        });
        all.collect::<Vec<_>>()
    };
    assert_eq!(shares(&tree), [[1007, 1006, 0, 0], [1009, 1005, 0, 0]]);
    let own = &mut tree.processes[0].apart[1].apart;
    own.directories.set(9);
    own.undo.set(9);
    let tree = Tree::from_records(&tree.to_records()).expect("another process has it");
    let wanted = [[1007, 1006, 1009, 1009], [1009, 1005, 0, 0]];
    assert_eq!(shares(&tree), wanted);
    let mut odd = tree;
    odd.processes[0].apart[1].apart.descriptors.set(9);
    assert!(Tree::from_records(&odd.to_records()).is_err());
}

#[test]
fn event_records_belong_to_a_file_of_their_kind() {
    let mut image = Tree::from(Image::empty(5));
    image.files.push(file(1, FileKind::Eventfd, ""));
    image.files.push(file(2, FileKind::Timerfd, ""));
    image.files.push(file(3, FileKind::Epoll, ""));
    assert!(image.require_complete().is_err());
    let mut count = Eventfd::new_zeroed();
    count.file.set(2);
    assert!(with(&image, &count, &[]).is_err());
    count.file.set(1);
    let image = with(&image, &count, &[]).expect("of its kind");
    assert!(with(&image, &count, &[]).is_err());
    let mut timer = Timerfd::new_zeroed();
    timer.file.set(2);
    timer.clock.set(2);
    assert!(with(&image, &timer, &[]).is_err());
    timer.clock.set(1);
    timer.expires.set(-1);
    assert!(with(&image, &timer, &[]).is_err());
    timer.expires.set(1);
    let image = with(&image, &timer, &[]).expect("a timer");
    let mut entry = EpollEntry::new_zeroed();
    entry.file.set(3);
    entry.target.set(4);
    assert!(with(&image, &entry, &[]).is_err());
    entry.target.set(3);
    let image = with(&image, &entry, &[]).expect("an entry");
    assert!(with(&image, &entry, &[]).is_err());
    entry.target.set(0);
    let lost = with(&image, &entry, &[]).expect("it can be told");
    assert!(lost.require_complete().is_err());
}

#[test]
fn an_exited_leader_needs_a_live_thread() {
    let ended = |tid: u32| Ended {
        tid: tid.into(),
        status: 0x300.into(),
    };
    let mut tree = Tree::from(Image::empty(5));
    assert!(with(&tree, &ended(5), &[]).is_err());
    let image = &mut tree.processes[0];
    let mut second = image.threads[0].clone();
    second.thread.tid.set(6);
    second.thread.host_tid.set(1006);
    second.credentials = None;
    image.threads.push(second);
    assert_eq!(image.host_tid(), 5);
    assert!(with(&tree, &ended(6), &[]).is_err());
    let tree = with(&tree, &ended(5), &[]).expect("the other runs");
    assert_eq!(tree.processes[0].host_tid(), 1006);
    assert!(with(&tree, &ended(5), &[]).is_err());
}

#[test]
fn pseudo_files_refer_to_threads_of_the_tree() {
    let mut image = Tree::from(Image::empty(5));
    image.files.push(file(1, FileKind::Kernel, "/proc/5/mem"));
    image.files.push(file(2, FileKind::Regular, "/x"));
    image.processes[0].descriptors.push(Descriptor {
        fd: 9.into(),
        file: 1.into(),
        flags: 0.into(),
    });
    assert!(image.require_complete().is_err());
    let found = |of: u32, subject: u32, number: u32, flags: u32| {
        let one = KernelFile {
            file: of.into(),
            fd: 0.into(),
            tid: 0.into(),
            subject: subject.into(),
            number: number.into(),
            flags: flags.into(),
        };
        with(&image, &one, &[])
    };
    let task = Subject::Task as u32;
    assert!(found(1, task, 6, 0).is_err(), "no such thread");
    assert!(found(2, task, 5, 0).is_err(), "no file of the kernel");
    assert!(found(1, 0, 5, 0).is_err());
    assert!(found(1, task, 5, 1 << 9).is_err());
    found(1, Subject::Host as u32, 0, 0).expect("a file of the host");
    let image = found(1, task, 5, 0).expect("a file of the process");
    assert_eq!(image.kernel_file(1).map(|one| one.number.get()), Some(5));
    let records = image
        .restore_records(0, &image.uses(), Some, |_| None, &[])
        .expect("records");
    let given = Reader::new(&records).filter_map(Result::ok);
    let given: Vec<u32> = given
        .filter_map(|record| record.parse::<KernelFile>().ok())
        .map(|(one, _)| one.fd.get())
        .collect();
    assert_eq!(given, [9], "the module finds it by its descriptor");
}

#[test]
fn pidfds_refer_to_tasks_of_the_tree_or_reaped_ones() {
    let mut image = Tree::from(Image::empty(5));
    let mut thread = image.processes[0].threads[0].clone();
    thread.thread.tid.set(6);
    thread.credentials = None;
    image.processes[0].threads.push(thread);
    image.files.push(file(1, FileKind::Pidfd, ""));
    image.files.push(file(2, FileKind::Regular, "/x"));
    assert!(image.require_complete().is_err());
    let found = |of: u32, flags: u32, target: u32, number: u32| {
        let one = Pidfd {
            file: of.into(),
            flags: flags.into(),
            target: target.into(),
            number: number.into(),
        };
        with(&image, &one, &[])
    };
    let (task, gone) = (Target::Task as u32, Target::Gone as u32);
    let image = found(1, 0, task, 5).expect("the process");
    assert_eq!(image.pidfd(1).map(|one| one.number.get()), Some(5));
    found(1, PIDFD_THREAD, task, 6).expect("the thread");
    assert!(found(1, 0, task, 6).is_err(), "a thread is no process");
    assert!(found(1, PIDFD_THREAD, task, 7).is_err());
    assert!(found(2, 0, task, 5).is_err(), "no pidfd");
    assert!(found(1, 1 << 9, task, 5).is_err());
    assert!(found(1, 0, 0, 5).is_err());
    for status in [0, 7 << 8, 15, 9, 0x8b, 64] {
        found(1, 0, gone, status).expect("an end");
    }
    // Stopped, killed by a non-fatal signal, or killed by a nonexistent one.
    for status in [0x137f, 17, 19, 28, 65, 0x80, 1 << 16] {
        assert!(found(1, 0, gone, status).is_err(), "{status:#x}");
    }
}

#[test]
fn watches_have_numbers_and_events() {
    let mut image = Tree::from(Image::empty(5));
    image.files.push(file(1, FileKind::Inotify, ""));
    image.files.push(file(2, FileKind::Epoll, ""));
    assert!(image.require_complete().is_err());
    let mut one = Inotify::new_zeroed();
    one.file.set(2);
    assert!(with(&image, &one, &[]).is_err());
    one.file.set(1);
    let image = with(&image, &one, &[]).expect("an instance");
    assert!(with(&image, &one, &[]).is_err());
    let found = |of: u32, number: u32, mask: u32, path: &[u8]| {
        let mut watch = InotifyWatch::new_zeroed();
        watch.file.set(of);
        watch.number.set(number);
        watch.mask.set(mask);
        with(&image, &watch, path)
    };
    let image = found(1, 3, 2, b"/x").expect("a watch");
    assert_eq!(image.watches[0].path, b"/x");
    assert!(found(2, 3, 2, b"/x").is_err(), "no instance");
    assert!(found(1, 0, 2, b"/x").is_err());
    assert!(found(1, 1 << 31, 2, b"/x").is_err());
    assert!(found(1, 3, 1 << 29, b"/x").is_err(), "no event");
    assert!(found(1, 3, 2, b"/x\0").is_err());
    let again = |number, path: &[u8]| {
        let mut watch = image.watches[0].watch;
        watch.number.set(number);
        with(&image, &watch, path)
    };
    again(4, b"/y").expect("another");
    assert!(again(3, b"/y").is_err());
    assert!(again(4, b"/x").is_err());
}

#[test]
fn groups_mark_files_once() {
    let mut image = Tree::from(Image::empty(5));
    image.files.push(file(1, FileKind::Fanotify, ""));
    image.files.push(file(2, FileKind::Inotify, ""));
    assert!(image.require_complete().is_err());
    let mut one = Fanotify::new_zeroed();
    one.file.set(2);
    assert!(with(&image, &one, &[]).is_err());
    one.file.set(1);
    let image = with(&image, &one, &[]).expect("a group");
    assert!(with(&image, &one, &[]).is_err());
    let found = |image: &Tree, of: u32, flags: u32, path: &[u8]| {
        let mut mark = FanotifyMark::new_zeroed();
        mark.file.set(of);
        mark.flags.set(flags);
        with(image, &mark, path)
    };
    let image = found(&image, 1, 0x640, b"/x").expect("a mark");
    assert_eq!(image.marks[0].path, b"/x");
    found(&image, 1, 0, b"/y").expect("another");
    assert!(found(&image, 1, 0, b"/x").is_err());
    assert!(found(&image, 2, 0, b"/y").is_err(), "no group");
    assert!(found(&image, 1, 1, b"/y").is_err());
    assert!(found(&image, 1, 0, b"/y\0").is_err());
}

#[test]
fn busy_poll_parameters_are_validated() {
    let mut image = Tree::from(Image::empty(5));
    image.files.push(file(1, FileKind::Epoll, ""));
    image.files.push(file(2, FileKind::Eventfd, ""));
    let mut one = EpollPolling::new_zeroed();
    one.file.set(2);
    assert!(with(&image, &one, &[]).is_err());
    one.file.set(1);
    one.prefer = 2;
    assert!(with(&image, &one, &[]).is_err());
    one.prefer = 1;
    one.microseconds.set(1 << 31);
    assert!(with(&image, &one, &[]).is_err());
    one.microseconds.set(100);
    let image = with(&image, &one, &[]).expect("it polls");
    assert!(with(&image, &one, &[]).is_err());
}

#[test]
fn locks_belong_to_files_and_have_ranges() {
    let mut image = Tree::from(Image::empty(5));
    let mut held = file(1, FileKind::Regular, "/x");
    held.file.flags.set(open::LOCKED);
    image.files.push(held);
    assert!(image.require_complete().is_err());
    let mut lock = FileLock::new_zeroed();
    lock.file.set(1);
    assert!(with(&image, &lock, &[]).is_err(), "the kind is missing");
    lock.kind.set(1);
    lock.start.set(10);
    assert!(
        with(&image, &lock, &[]).is_err(),
        "it ends before it begins"
    );
    lock.last.set(u64::MAX);
    with(&image, &lock, &[]).expect("up to the end");
    lock.file.set(2);
    assert!(with(&image, &lock, &[]).is_err(), "the file is missing");
}

#[test]
fn timers_are_validated() {
    let image = Tree::from(Image::empty(5));
    let mut timer = IntervalTimer::new_zeroed();
    timer.which.set(3);
    assert!(with(&image, &timer, &[]).is_err());
    timer.which.set(2);
    assert!(with(&image, &timer, &[]).is_err(), "it is not set");
    timer.expires.set(1);
    let image = with(&image, &timer, &[]).expect("there is one");
    assert!(with(&image, &timer, &[]).is_err());
    let mut timer = PosixTimer::new_zeroed();
    timer.clock.set(1);
    timer.base.set(1);
    assert!(with(&image, &timer, &[]).is_err(), "a signal is missing");
    timer.signal.set(64);
    timer.notify.set(4);
    assert!(with(&image, &timer, &[]).is_err(), "a thread is missing");
    timer.tid.set(5);
    let again = with(&image, &timer, &[]).expect("all is there");
    assert!(with(&again, &timer, &[]).is_err());
    for clock in [2, 9, u32::MAX] {
        timer.clock.set(clock);
        assert!(with(&image, &timer, &[]).is_err());
    }
}

#[test]
fn seccomp_filters_form_a_tree() {
    let mut image = Tree::from(Image::empty(5));
    image.processes[0].filters.push(filter(1, 0, 3));
    let next =
        |id: u32, parent: u32, program: &[u8]| with(&image, &filter(id, parent, 0).filter, program);
    next(2, 0, &[0; 8]).expect("a filter of its own");
    let image = next(2, 1, &[0; 4096 * 8]).expect("the longest");
    for (id, parent) in [(2, 0), (3, 3), (4, 0), (0, 0)] {
        let record = filter(id, parent, 0).filter;
        assert!(with(&image, &record, &[0; 8]).is_err(), "{id} {parent}");
    }
    let third = filter(3, 2, 0).filter;
    for length in [0, 7, 12, 4097 * 8] {
        assert!(
            with(&image, &third, &vec![0; length]).is_err(),
            "{length} bytes"
        );
    }
    for (tid, mode, filter) in [(5, 0, 0), (5, 1, 1), (5, 2, 0), (5, 2, 3), (6, 2, 1)] {
        let record = restricted(tid, mode, filter);
        assert!(with(&image, &record, &[]).is_err(), "{tid} {mode} {filter}");
    }
    with(&image, &restricted(5, STRICT, 0), &[]).expect("strict mode");
    let image = with(&image, &restricted(5, FILTER, 2), &[]).expect("a filter");
    assert!(with(&image, &restricted(5, FILTER, 2), &[]).is_err());
}

#[test]
fn segments_are_ldt_or_tls_entries() {
    let image = Tree::from(Image::empty(5));
    for (tid, number, expected) in [
        (0, 0, true),
        (5, 12, true),
        (5, 11, false),
        (6, 12, false),
        (0, 8192, false),
    ] {
        let result = with(&image, &segment(tid, number), &[]);
        assert_eq!(result.is_ok(), expected, "{tid} {number}");
    }
    let image = with(&image, &segment(5, 12), &[]).expect("a segment");
    assert!(with(&image, &segment(5, 12), &[]).is_err(), "twice");
}

#[test]
fn cpu_timers_refer_to_existing_tasks() {
    let image = Tree::from(Image::empty(5));
    let mut timer = PosixTimer::new_zeroed();
    timer.signal.set(64);
    timer.clock.set(-6_i32 as u32);
    with(&image, &timer, &[]).expect("the process is there");
    timer.clock.set(-2_i32 as u32);
    assert!(with(&image, &timer, &[]).is_err(), "which thread?");
    timer.clock_tid.set(6);
    assert!(
        with(&image, &timer, &[]).is_err(),
        "the thread is not there"
    );
    timer.clock_tid.set(5);
    let image = with(&image, &timer, &[]).expect("the thread is there");
    let records = image
        .restore_records(0, &image.uses(), Some, |_| None, &[])
        .expect("all threads");
    let restored = Tree::from_records(&image.to_records()).expect("the same");
    assert_eq!(restored.processes[0].posix_timers, [timer]);
    let of_timers = Reader::new(&records)
        .filter_map(Result::ok)
        .filter(|record| record.kind == Kind::PosixTimer);
    assert_eq!(of_timers.count(), 1, "the module sets its time");
}

#[test]
fn usage_is_checked() {
    let mut image = Tree::from(Image::empty(5));
    image.processes[0].clocks.monotonic.set(1000);
    image.processes[0].clocks.boottime.set(1000);
    let mut other = image.processes[0].threads[0].clone();
    other.thread.tid.set(6);
    other.credentials = None;
    image.processes[0].threads.push(other);
    let mut usage = ThreadUsage::new_zeroed();
    usage.tid.set(7);
    assert!(with(&image, &usage, &[]).is_err(), "there is no thread");
    usage.tid.set(5);
    usage.start.set(1000);
    with(&image, &usage, &[]).expect("made just now");
    usage.start.set(1001);
    assert!(with(&image, &usage, &[]).is_err(), "not yet made");
    usage.start.set(-1);
    assert!(with(&image, &usage, &[]).is_err(), "made before all times");
    usage.start.set(1);
    usage.usage.user_time.set(1 << 62);
    let image = with(&image, &usage, &[]).expect("old, but possible");
    assert!(with(&image, &usage, &[]).is_err(), "twice");
    usage.tid.set(6);
    usage.usage.user_time.set(1);
    assert!(
        with(&image, &usage, &[]).is_err(),
        "the sum is more than can be"
    );
    let mut all = ProcessUsage::new_zeroed();
    all.peak_mapped.set(u64::MAX);
    assert!(with(&image, &all, &[]).is_err(), "there is no such memory");
}

#[test]
fn mappings_are_ordered_and_disjoint() {
    let mut image = Tree::from(Image::empty(5));
    image.processes[0].vmas.push(mapping(0x2000, 0x4000, 0, 0));
    for (start, end) in [
        (0x1000, 0x2000),
        (0x3000, 0x5000),
        (0x5000, 0x5000),
        (0x5001, 0x6000),
    ] {
        let result = with(&image, &mapping(start, end, 0, 0), &[]);
        assert!(
            matches!(
                result,
                Err(ImageError::Invalid {
                    kind: Kind::Vma,
                    ..
                })
            ),
            "{result:?}"
        );
    }
    with(&image, &mapping(0x4000, 0x5000, 0, 0), &[]).expect("in order");
}

#[test]
fn guard_regions_lie_in_mappings_that_may_hold_them() {
    let mut image = Tree::from(Image::empty(5));
    image.processes[0]
        .vmas
        .push(mapping(0x2000, 0x8000, vma::MAYBE_GUARD, 0));
    image.processes[0].vmas.push(mapping(0x8000, 0xa000, 0, 0));
    let guard = |start: u64, end: u64| GuardRegion {
        start: start.into(),
        end: end.into(),
    };
    for (start, end) in [
        (0x1000, 0x3000),
        (0x3000, 0x3000),
        (0x3000, 0x3800),
        (0x7000, 0x9000),
        (0x8000, 0x9000),
        (0xa000, 0xb000),
    ] {
        assert!(with(&image, &guard(start, end), &[]).is_err(), "{start:x}");
    }
    let image = with(&image, &guard(0x4000, 0x5000), &[]).expect("inside");
    assert!(with(&image, &guard(0x3000, 0x5000), &[]).is_err());
    let image = with(&image, &guard(0x5000, 0x8000), &[]).expect("behind");
    assert_eq!(image.processes[0].guards.len(), 2);
    assert_eq!(Tree::from_records(&image.to_records()).as_ref(), Ok(&image));
}

#[test]
fn huge_pages_have_a_size_and_keys_a_number() {
    let of = |change: &dyn Fn(&mut Vma)| {
        let mut image = Tree::from(Image::empty(5));
        image.processes[0].keys = Some(ProtectionKeys {
            allocated: 5.into(),
            execute_only: 0.into(),
        });
        let mut one = mapping(0x20_0000, 0x60_0000, 0, 0);
        change(&mut one);
        image.processes[0].vmas.push(one);
        Tree::from_records(&image.to_records())
    };
    of(&|_| ()).expect("ordinary");
    let huge = |shift: u8, start: u64| {
        of(&|one| {
            one.flags.set(vma::HUGETLB);
            one.page_shift = shift;
            one.start.set(start);
        })
    };
    huge(21, 0x20_0000).expect("of 2 MiB");
    for (shift, start) in [
        (0, 0x20_0000),
        (12, 0x20_0000),
        (21, 0x20_1000),
        (30, 0x20_0000),
        (255, 0),
    ] {
        assert!(huge(shift, start).is_err(), "{shift} {start:x}");
    }
    assert!(of(&|one| one.page_shift = 21).is_err());
    let key = |key: u8, flags: u64| {
        of(&|one| {
            one.protection_key = key;
            one.flags.set(flags);
        })
    };
    key(15, vma::PROTECTION_KEY).expect("the last key");
    assert!(key(16, vma::PROTECTION_KEY).is_err());
    assert!(key(3, 0).is_err());
    assert!(key(0, vma::PROTECTION_KEY).is_err());
    let keys = |allocated: u16, execute_only: u16| {
        let keys = ProtectionKeys {
            allocated: allocated.into(),
            execute_only: execute_only.into(),
        };
        with(&Tree::from(Image::empty(5)), &keys, &[])
    };
    keys(0b1001, 3).expect("its own");
    keys(1, 0).expect("none");
    for (allocated, own) in [(0, 0), (2, 1), (1, 3), (u16::MAX, 16), (u16::MAX, u16::MAX)] {
        assert!(keys(allocated, own).is_err(), "{allocated:x} {own}");
    }
    let mut image = Tree::from(Image::empty(5));
    let mut one = mapping(0x2000, 0x4000, vma::PROTECTION_KEY, 0);
    one.protection_key = 1;
    image.processes[0].vmas.push(one);
    assert_eq!(
        Tree::from_records(&image.to_records()),
        Err(ImageError::Missing(Kind::ProtectionKeys))
    );
}

#[test]
fn policies_belong_to_a_thread_or_a_mapping_and_can_be_set() {
    let mut image = Tree::from(Image::empty(5));
    image.processes[0]
        .vmas
        .push(mapping(0x2000, 0x4000, vma::POLICY, 0));
    image.processes[0].vmas.push(mapping(0x4000, 0x5000, 0, 0));
    assert!(matches!(
        image.require_complete(),
        Err(ImageError::Invalid { .. } | ImageError::Missing(Kind::MemoryPolicy))
    ));
    let policy = |change: &dyn Fn(&mut MemoryPolicy), nodes: &[u8]| {
        let mut policy = MemoryPolicy::new_zeroed();
        policy.start.set(0x2000);
        policy.end.set(0x4000);
        policy.mode = PolicyMode::Bind as u8;
        policy.home_node.set(NO_NODE);
        change(&mut policy);
        with(&image, &policy, nodes)
    };
    policy(&|_| (), &[1]).expect("bound to node 0");
    policy(&|one| one.home_node.set(0), &[1]).expect("with a home node");
    policy(&|one| one.flags = 4 | 1, &[0, 1]).expect("balanced");
    policy(&|one| one.mode = 4, &[]).expect("local");
    let whole = policy(
        &|one| (one.start, one.end, one.tid) = (0.into(), 0.into(), 5.into()),
        &[2],
    );
    let whole = whole.expect("of a thread");
    assert!(
        whole.processes[0].policy(5, 0).is_some() && whole.processes[0].policy(0, 0x2000).is_none()
    );
    type Bad<'a> = (&'a dyn Fn(&mut MemoryPolicy), &'a [u8]);
    let bad: [Bad<'_>; 16] = [
        (&|one| one.mode = 0, &[1]),
        (&|one| one.mode = 7, &[1]),
        (&|one| one.mode = 4, &[1]),
        (&|one| (one.mode, one.flags) = (4, 1), &[]),
        (&|_| (), &[]),
        (&|_| (), &[0, 0]),
        (&|_| (), &[1; MAX_NODE_SET + 1]),
        (&|one| one.flags = 3, &[1]),
        (&|one| one.flags = 8, &[1]),
        (&|one| (one.mode, one.flags) = (3, 4), &[1]),
        (&|one| one.end.set(0x5000), &[1]),
        (&|one| one.start.set(0x4000), &[1]),
        (&|one| one.tid.set(5), &[1]),
        (
            &|one| (one.start, one.end, one.tid) = (0.into(), 0.into(), 6.into()),
            &[1],
        ),
        (&|one| (one.mode, one.home_node) = (3, 0.into()), &[1]),
        (&|one| one.home_node.set(1024), &[1]),
    ];
    for (index, (change, nodes)) in bad.into_iter().enumerate() {
        assert!(policy(change, nodes).is_err(), "{index}");
    }
    let again = policy(&|_| (), &[1]).expect("once");
    let twice = again.processes[0].policies[0].policy;
    assert!(matches!(
        with(&again, &twice, &[1]),
        Err(ImageError::Duplicate(..))
    ));
}

#[test]
fn a_survey_is_not_complete() {
    assert!(Tree::from(Image::empty(5)).require_complete().is_err());
}

#[test]
fn unix_sockets_and_messages_are_checked() {
    let mut tree: Tree = Image::empty(100).into();
    for number in [1, 2, 3] {
        let kind = if number == 3 {
            FileKind::Pipe
        } else {
            FileKind::Socket
        };
        tree.files.push(file(number, kind, ""));
    }
    for number in [1, 2] {
        let mut socket = UnixSocket::new_zeroed();
        socket.file.set(number);
        socket.peer.set(3 - number);
        socket.kind.set(STREAM);
        tree.unix_sockets.push(UnixSocketImage {
            socket,
            name: Vec::new(),
            file: None,
        });
    }
    let mut message = UnixMessage::new_zeroed();
    message.file.set(1);
    tree.unix_messages.push(UnixQueuedMessage {
        message,
        rights: Vec::new(),
        bytes: vec![1],
    });
    let check = |change: &dyn Fn(&mut Tree)| {
        let mut changed = tree.clone();
        change(&mut changed);
        unix::codec::validate(&changed).is_ok()
    };
    assert!(check(&|_| {}));
    let file = |tree: &mut Tree, name: &[u8]| {
        let end = &mut tree.unix_sockets[0];
        end.socket.flags.set(property::PATH);
        end.name = name.to_vec();
        end.file = Some(UnixFile::new_zeroed());
    };
    assert!(check(&|tree| file(tree, b"/run/a")));
    // Valid, so that admission can name the obstacle, but it cannot be restored.
    let odd = |tree: &mut Tree| {
        file(tree, b"a");
        let flags = property::PATH | property::ODD_PATH;
        tree.unix_sockets[0].socket.flags.set(flags);
    };
    assert!(check(&odd));
    let mut changed = tree.clone();
    assert!(unix::codec::complete(&changed).is_ok());
    odd(&mut changed);
    assert!(unix::codec::complete(&changed).is_err());
    let bad: [&dyn Fn(&mut Tree); 15] = [
        &|tree| tree.unix_sockets[0].socket.flags.set(property::PATH),
        &|tree| file(tree, b"a"),
        &|tree| file(tree, b"\0/a"),
        &|tree| file(tree, &[b'/'; 91]),
        &|tree| tree.unix_sockets[0].socket.file.set(3),
        &|tree| tree.unix_sockets[0].socket.file.set(2),
        &|tree| tree.unix_sockets[0].socket.peer.set(3),
        &|tree| tree.unix_sockets[0].socket.kind.set(5),
        &|tree| tree.unix_sockets[0].socket.kind.set(4),
        &|tree| tree.unix_sockets[0].socket.shutdown.set(4),
        &|tree| tree.unix_sockets[0].name = vec![0; 109],
        &|tree| tree.unix_sockets[0].socket.send_buffer.set(u32::MAX),
        &|tree| tree.unix_messages[0].message.file.set(3),
        &|tree| tree.unix_messages[0].message.sender.set(3),
        &|tree| tree.unix_messages[0].rights.push(9),
    ];
    for (number, change) in bad.into_iter().enumerate() {
        assert!(!check(change), "change {number}");
    }
}
