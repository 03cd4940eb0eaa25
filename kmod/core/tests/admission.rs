// SPDX-License-Identifier: GPL-2.0
//! Admission reports every obstacle in the records, and no other.

use pmig_core::admission;
use pmig_core::admission::Context;
use pmig_core::obstacle;
use pmig_core::obstacle::Object;
use pmig_wire::bpf::BpfMap;
use pmig_wire::event::EpollEntry;
use pmig_wire::event::Fanotify;
use pmig_wire::event::FanotifyMark;
use pmig_wire::event::Inotify;
use pmig_wire::event::InotifyWatch;
use pmig_wire::file::open;
use pmig_wire::file::Descriptor;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use pmig_wire::filesync::Attribute;
use pmig_wire::filesync::ATTRIBUTE_TOO_LONG;
use pmig_wire::fown::FileOwner;
use pmig_wire::fown::Owner;
use pmig_wire::fown::OWNER_SEVERAL;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::kernel_file::Subject;
use pmig_wire::kernel_file::KERNEL_FILE_AT_END;
use pmig_wire::kernel_file::KERNEL_FILE_HALF_READ;
use pmig_wire::mm::vma;
use pmig_wire::mm::Memory;
use pmig_wire::mm::Vma;
use pmig_wire::mqueue::Mqueue;
use pmig_wire::mqueue::MqueueNotification;
use pmig_wire::mqueue::NotificationKind;
use pmig_wire::mqueue::MQUEUE_TOO_LARGE;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::Target;
use pmig_wire::pidfd::PIDFD_AUTOKILL;
use pmig_wire::pidfd::PIDFD_CORE_DUMP;
use pmig_wire::pidfd::PIDFD_THREAD;
use pmig_wire::process::facts;
use pmig_wire::process::InnerNumber;
use pmig_wire::process::InnerNumbers;
use pmig_wire::process::Namespaces;
use pmig_wire::process::Process;
use pmig_wire::process::GROUP_OUTSIDE;
use pmig_wire::process::SESSION_OUTSIDE;
use pmig_wire::record;
use pmig_wire::record::Payload;
use pmig_wire::record::Reader;
use pmig_wire::sysv;
use pmig_wire::sysv::MessageQueue;
use pmig_wire::sysv::SemaphoreSet;
use pmig_wire::sysv::SharedMemory;
use pmig_wire::thread::Restart;
use pmig_wire::thread::Thread;
use pmig_wire::tty::pair;
use pmig_wire::tty::ControllingTerminal;
use pmig_wire::tty::Terminal;
use pmig_wire::tty::TerminalFile;
use pmig_wire::tty::TERMINAL_MASTER;
use pmig_wire::unix::message;
use pmig_wire::unix::property;
use pmig_wire::unix::UnixMessage;
use pmig_wire::unix::UnixSocket;
use pmig_wire::unix::STREAM;
use proptest::prelude::*;
use std::convert::Infallible;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// Every fact with its code. Spelled out once more, so that a wrong line in the table is noticed.
const FACTS: [(u64, &str); 32] = [
    (facts::KERNEL_THREAD, "kernel-thread"),
    (facts::INIT, "init-process"),
    (facts::CHILDREN, "children"),
    (facts::TRACED, "traced"),
    (facts::TRACER, "tracer"),
    (facts::SECCOMP_LISTENER, "seccomp-listener"),
    (facts::COMPAT, "32-bit"),
    (facts::MEMORY_SHARED, "memory-shared"),
    (facts::FILES_SHARED, "files-shared"),
    (facts::FS_SHARED, "fs-shared"),
    (facts::SIGHAND_SHARED, "signal-handlers-shared"),
    (facts::VFORK_PARENT, "vfork-parent"),
    (facts::VFORK_CHILD, "vfork-child"),
    (facts::IO_URING, "io-uring"),
    (facts::AIO, "aio-busy"),
    (facts::POSIX_TIMER, "posix-timer"),
    (facts::EXITING, "exiting"),
    (facts::IO_PORTS, "io-ports"),
    (facts::BREAKPOINT, "hardware-breakpoint"),
    (facts::SHADOW_STACK, "shadow-stack"),
    (facts::PERF_EVENTS, "perf-events"),
    (facts::SEM_UNDO, "semaphore-undo"),
    (facts::KEYRINGS, "keyrings"),
    (facts::LSM_LABEL, "lsm-label"),
    (facts::SCHED_SPECIAL, "scheduling-class"),
    (facts::UPROBES, "uprobes"),
    (facts::TERMINAL, "controlling-terminal"),
    (facts::USERFAULTFD, "userfaultfd"),
    (facts::ODD_PARENT, "odd-parent"),
    (facts::UNKNOWN_MAPPING, "unknown-mapping"),
    (facts::UNKNOWN_RESTART, "unknown-restart"),
    (facts::IO_CONTEXT_SHARED, "io-context-shared"),
];

const MAPPING_FLAGS: [(u64, &str); 6] = [
    (vma::DEVICE, "device-memory"),
    (vma::USERFAULTFD, "mapping-userfaultfd"),
    (vma::SHADOW_STACK, "mapping-shadow-stack"),
    (vma::SYNC, "mapping-sync"),
    (vma::UNKNOWN, "unknown-mapping"),
    (vma::SYSV, "sysv-shared-memory"),
];

/// Bits of [`vma`] without a meaning: one was given up.
const UNKNOWN_VMA_FLAGS: u64 = !(((1 << 34) - 1) | vma::RING | vma::AIO) | 1 << 29;

/// A process that leads its group and session and has init for a parent: nothing to say about it.
fn plain() -> Process {
    let mut process = Process::new_zeroed();
    process.pid.set(1000);
    process.host_pid.set(1000);
    process.parent_pid.set(1);
    process.group.set(1000);
    process.session.set(1000);
    process
}

/// What admission knows of frozen processes.
const FROZEN: Context<'_> = Context {
    members: &[],
    is_frozen: true,
    host: None,
    pids_move: false,
    own_pid: 0,
};

fn of_process(process: &Process, context: &Context<'_>) -> Vec<&'static str> {
    let mut codes = Vec::new();
    admission::process(process, context, &mut |obstacle, _| {
        codes.push(obstacle.code)
    });
    codes
}

fn of_facts(facts: u64) -> Vec<&'static str> {
    let mut process = plain();
    process.facts.set(facts);
    of_process(&process, &FROZEN)
}

fn of_mapping(flags: u64) -> Vec<&'static str> {
    let mut mapping = Vma::new_zeroed();
    mapping.flags.set(flags);
    let mut codes = Vec::new();
    admission::mapping(&mapping, &mut |obstacle, _| codes.push(obstacle.code));
    codes
}

fn file(kind: FileKind, flags: u32, outside: u32) -> File {
    let mut file = File::new_zeroed();
    file.id.set(1);
    file.kind.set(kind as u16);
    file.flags.set(flags);
    file.outside.set(outside);
    file
}

fn of_file(file: &File) -> Vec<&'static str> {
    let mut codes = Vec::new();
    let object = Object::File { file: 1 };
    admission::file(file, b"/memfd:x", object, &mut |obstacle, _| {
        codes.push(obstacle.code)
    });
    codes
}

#[test]
fn no_fact_no_obstacle() {
    assert_eq!(of_facts(0), [""; 0]);
}

/// What is reported for a bit; numbers that were given up mean nothing.
fn code_of(bit: u32) -> &'static str {
    let known = FACTS.iter().find(|(fact, _)| *fact == 1 << bit);
    known.map_or("unknown-fact", |(_, code)| code)
}

#[test]
fn each_fact_alone_gives_exactly_its_code() {
    for (bit, code) in FACTS {
        assert_eq!(of_facts(bit), [code]);
    }
}

#[test]
fn the_permission_for_amx_is_no_obstacle() {
    assert!(of_facts(facts::AMX).is_empty());
}

#[test]
fn each_unknown_fact_is_reported() {
    for bit in (0..64).filter(|bit| code_of(*bit) == "unknown-fact" && 1 << bit != facts::AMX) {
        let mut process = plain();
        process.facts.set(1 << bit);
        let mut found = Vec::new();
        admission::process(&process, &FROZEN, &mut |obstacle, object| {
            found.push((obstacle.code, object));
        });
        assert_eq!(found, [("unknown-fact", Object::Bit { bit })]);
    }
}

#[test]
fn locks_migrate_unless_shared_or_of_an_unknown_kind() {
    let lock = |kind: u32| FileLock {
        file: 1.into(),
        kind: kind.into(),
        exclusive: 1.into(),
        reserved: 0.into(),
        start: 0.into(),
        last: 9.into(),
    };
    let found = |kind| {
        Bytes::complete()
            .with(&file(FileKind::Regular, open::READ, 0), b"/x")
            .with(&descriptor(4, 1), b"")
            .with(&lock(kind), b"")
            .found()
    };
    let object = Object::Descriptor { fd: 4, file: 1 };
    use LockKind::{Lease, OpenFile, Process, Whole};
    for kind in [Process, Whole, OpenFile, Lease] {
        assert_eq!(found(kind as u32), []);
    }
    assert_eq!(found(LockKind::Other as u32), [("file-lock", object)]);
    assert_eq!(found(77), [("file-lock", object)]);
    let held = |flags, outside| of_file(&file(FileKind::Regular, flags | open::LOCKED, outside));
    assert_eq!(held(open::APPEND | open::WRITE, 0), [""; 0]);
    assert_eq!(held(open::NOT_A_DESCRIPTOR, 0), ["file-lock"]);
    // Nobody can read a file without a name and leave its lease alone.
    assert_eq!(held(open::WRITE_LEASE, 0), [""; 0]);
    assert_eq!(held(open::WRITE_LEASE | open::UNLINKED, 0), ["file-lock"]);
    assert_eq!(held(open::APPEND | open::WRITE, 1), ["file-lock"]);
}

#[test]
fn relations_to_processes_outside_the_tree_are_notes() {
    let mut process = plain();
    process.parent_pid.set(7);
    process.outside = GROUP_OUTSIDE | SESSION_OUTSIDE;
    let codes = of_process(&process, &FROZEN);
    assert_eq!(
        codes,
        ["parent-changes", "group-changes", "session-changes"]
    );
    for code in codes {
        assert!(!obstacle::find(code).expect("in the table").refuses());
    }
}

#[test]
fn a_parent_inside_the_tree_stays_the_parent() {
    let mut process = plain();
    process.parent_pid.set(7);
    let context = Context {
        members: &[3, 7, 1000],
        ..FROZEN
    };
    assert_eq!(of_process(&process, &context), [""; 0]);
}

#[test]
fn children_that_are_being_forked_are_no_obstacle() {
    let mut process = plain();
    process.facts.set(facts::CHILDREN | facts::TRACED);
    let running = Context {
        is_frozen: false,
        ..FROZEN
    };
    assert_eq!(of_process(&process, &running), ["traced"]);
}

#[test]
fn pmig_does_not_move_itself() {
    let context = Context {
        own_pid: 1000,
        ..FROZEN
    };
    assert_eq!(of_process(&plain(), &context), ["pmig-itself"]);
}

#[test]
fn each_mapping_flag_alone_gives_exactly_its_code() {
    for (bit, code) in MAPPING_FLAGS {
        assert_eq!(of_mapping(bit), [code]);
    }
    let refused = MAPPING_FLAGS.iter().fold(0, |sum, (bit, _)| sum | bit);
    for bit in (0..64).map(|bit| 1 << bit) {
        if UNKNOWN_VMA_FLAGS & bit != 0 {
            assert_eq!(of_mapping(bit), ["unknown-mapping-flag"]);
        } else if refused & bit == 0 {
            assert_eq!(of_mapping(bit), [""; 0], "{bit:#x}");
        }
    }
}

#[test]
fn kinds_of_files_are_moved_or_refused() {
    let movable = [
        FileKind::Regular,
        FileKind::Directory,
        FileKind::Pipe,
        FileKind::Fifo,
        FileKind::Memfd,
        FileKind::MemoryDevice,
        // Which family a socket has is said by another record.
        FileKind::Socket,
        FileKind::Epoll,
        FileKind::Eventfd,
        FileKind::Signalfd,
        FileKind::Timerfd,
        FileKind::Pidfd,
        FileKind::Inotify,
        FileKind::Fanotify,
        FileKind::MessageQueue,
        // How it was set up is said by another record.
        FileKind::IoUring,
        FileKind::BpfMap,
        FileKind::Tun,
        FileKind::Relayed,
        // Of what it tells is said by another record.
        FileKind::Kernel,
        FileKind::Path,
    ];
    let mut seen = Vec::new();
    for kind in FileKind::ALL {
        let codes = of_file(&file(kind, open::READ, 0));
        // Terminals need their other end: see below.
        if kind == FileKind::Terminal || movable.contains(&kind) {
            assert_eq!(codes, [""; 0], "{kind:?}");
        } else {
            assert_eq!(codes.len(), 1, "{kind:?}");
            assert!(!seen.contains(&codes[0]), "{kind:?} has a code of its own");
            seen.extend(codes);
        }
    }
    let mut unknown = file(FileKind::Regular, 0, 0);
    unknown.kind.set(0);
    assert_eq!(of_file(&unknown), ["unknown-file-kind"]);
}

#[test]
fn states_of_files_are_refused() {
    let regular = |flags| of_file(&file(FileKind::Regular, flags, 0));
    let elsewhere = open::UNLINKED | open::NAMED_ELSEWHERE;
    let shared = open::UNLINKED | open::CONTENT_SHARED;
    for more in [0, open::NOT_A_DESCRIPTOR, open::TMPFILE | open::LINKABLE] {
        assert_eq!(regular(open::UNLINKED | more), [""; 0]);
        assert_eq!(regular(elsewhere | more), ["deleted-file"]);
        assert_eq!(regular(shared | more), ["deleted-file-shared"]);
    }
    for kind in [FileKind::Directory, FileKind::Fifo] {
        assert_eq!(of_file(&file(kind, open::UNLINKED, 0)), [""; 0]);
        assert_eq!(of_file(&file(kind, elsewhere, 0)), ["deleted-file"]);
    }
    let device = file(FileKind::MemoryDevice, open::UNLINKED, 0);
    assert_eq!(of_file(&device), ["deleted-file"]);
    let signals = open::OWNER | open::ASYNC;
    assert_eq!(regular(signals), [""; 0]);
    assert_eq!(
        regular(signals | open::NOT_A_DESCRIPTOR),
        ["signal-driven-io"]
    );
    assert_eq!(
        of_file(&file(FileKind::Directory, signals, 0)),
        ["directory-notify"]
    );
    assert_eq!(regular(open::NO_PATH), ["path-too-long"]);
    assert_eq!(regular(open::PATH), [""; 0]);
    assert_eq!(regular(1 << 31), ["unknown-file-flag"]);
    assert_eq!(
        of_file(&file(FileKind::Path, open::PATH | open::UNLINKED, 0)),
        ["deleted-file"]
    );
}

#[test]
fn a_pipe_must_be_inside_with_both_ends() {
    assert_eq!(of_file(&file(FileKind::Pipe, open::WRITE, 0)), [""; 0]);
    assert_eq!(
        of_file(&file(FileKind::Pipe, open::WRITE, 1)),
        ["pipe-outside"]
    );
}

#[test]
fn a_fifo_and_a_memfd_must_be_inside() {
    assert_eq!(of_file(&file(FileKind::Fifo, open::READ, 0)), [""; 0]);
    assert_eq!(
        of_file(&file(FileKind::Fifo, open::READ, 1)),
        ["fifo-outside"]
    );
    assert_eq!(
        of_file(&file(FileKind::Memfd, open::READ | open::UNLINKED, 1)),
        ["memfd-shared"]
    );
    // The kernel's own, opened through procfs.
    let found = Bytes::complete()
        .with(&file(FileKind::Memfd, open::READ, 0), b"/dev/zero")
        .with(&descriptor(4, 1), b"")
        .found();
    assert_eq!(found, [("memfd", Object::Descriptor { fd: 4, file: 1 })]);
}

#[test]
fn event_files_must_not_be_shared_outside_the_tree() {
    for kind in [
        FileKind::Epoll,
        FileKind::Eventfd,
        FileKind::Signalfd,
        FileKind::Timerfd,
        FileKind::Inotify,
        FileKind::Fanotify,
    ] {
        assert_eq!(of_file(&file(kind, open::NONBLOCK, 0)), [""; 0]);
        assert_eq!(
            of_file(&file(kind, open::NONBLOCK, 1)),
            ["event-descriptor-shared"]
        );
    }
}

#[test]
fn an_epoll_set_watches_files_of_the_process() {
    let entry = |target: u32| EpollEntry {
        file: 1.into(),
        target: target.into(),
        fd: 7.into(),
        events: 1.into(),
        data: 0.into(),
    };
    let found = |target| {
        Bytes::complete()
            .with(&file(FileKind::Epoll, 0, 0), b"")
            .with(&descriptor(4, 1), b"")
            .with(&entry(target), b"")
            .found()
    };
    assert_eq!(found(1), []);
    assert_eq!(
        found(0),
        [("epoll-target", Object::Descriptor { fd: 4, file: 1 })]
    );
}

#[test]
fn a_pidfd_is_of_a_task_that_moves_or_is_gone() {
    let found = |target: u32, flags: u32| {
        let one = Pidfd {
            file: 1.into(),
            flags: flags.into(),
            target: target.into(),
            number: 7.into(),
        };
        let bytes = Bytes::complete()
            .with(&file(FileKind::Pidfd, 0, 0), b"")
            .with(&descriptor(4, 1), b"")
            .with(&one, b"");
        bytes.found()
    };
    let object = Object::Descriptor { fd: 4, file: 1 };
    assert_eq!(found(Target::Task as u32, PIDFD_THREAD), []);
    assert_eq!(found(Target::Gone as u32, 0), []);
    assert_eq!(found(Target::Outside as u32, 0), [("pidfd", object)]);
    assert_eq!(found(0, 0), [("pidfd", object)]);
    assert_eq!(
        found(Target::Task as u32, PIDFD_AUTOKILL | PIDFD_CORE_DUMP),
        [("pidfd-kills", object), ("pidfd-core-dump", object)]
    );
    assert_eq!(of_file(&file(FileKind::Pidfd, 0, 2)), [""; 0]);
}

#[test]
fn a_procfs_file_describes_the_tree_or_the_host() {
    let found = |subject: u32, flags: u32| {
        let one = KernelFile {
            file: 1.into(),
            fd: 0.into(),
            tid: 0.into(),
            subject: subject.into(),
            number: 7.into(),
            flags: flags.into(),
        };
        let bytes = Bytes::complete()
            .with(&file(FileKind::Kernel, open::READ, 0), b"/proc/7/stat")
            .with(&descriptor(4, 1), b"")
            .with(&one, b"");
        bytes.found()
    };
    let object = Object::Descriptor { fd: 4, file: 1 };
    assert_eq!(found(Subject::Task as u32, KERNEL_FILE_AT_END), []);
    assert_eq!(found(Subject::Host as u32, 0), []);
    let outside = [("kernel-file-outside", object)];
    assert_eq!(found(Subject::Outside as u32, 0), outside);
    assert_eq!(found(Subject::Other as u32, 0), [("kernel-file", object)]);
    assert_eq!(found(0, 0), [("kernel-file", object)]);
    assert_eq!(
        found(Subject::Host as u32, KERNEL_FILE_HALF_READ),
        [("kernel-file-half-read", object)]
    );
    let state = |flags, outside| of_file(&file(FileKind::Kernel, flags, outside));
    assert_eq!(state(open::READ, 1), ["file-position-shared"]);
    assert_eq!(state(open::PATH, 1), [""; 0]);
    assert_eq!(state(open::NOT_A_DESCRIPTOR, 0), ["kernel-file"]);
    assert_eq!(
        state(open::OTHER_PRIVILEGES | open::WRITE, 0),
        ["kernel-file-privileges"]
    );
    assert!(state(open::OTHER_PRIVILEGES | open::READ, 0).is_empty());
}

#[test]
fn a_sigio_owner_must_be_in_the_tree() {
    let found = |owner: u32, flags: u32, signal: u32| {
        let one = FileOwner {
            file: 1.into(),
            flags: flags.into(),
            owner: owner.into(),
            number: 7.into(),
            signal: signal.into(),
            uid: 0.into(),
            euid: 0.into(),
        };
        let bytes = Bytes::complete()
            .with(&file(FileKind::Pipe, open::OWNER | open::ASYNC, 0), b"")
            .with(&descriptor(4, 1), b"")
            .with(&one, b"");
        bytes.found()
    };
    let refused = [("signal-driven-io", Object::Descriptor { fd: 4, file: 1 })];
    for owner in [Owner::Nobody, Owner::Thread, Owner::Process, Owner::Group] {
        assert_eq!(found(owner as u32, 0, 40), [], "{owner:?}");
    }
    assert_eq!(found(Owner::Process as u32, OWNER_SEVERAL, 0), []);
    assert_eq!(found(Owner::Process as u32, OWNER_SEVERAL, 40), refused);
    assert_eq!(found(Owner::Outside as u32, 0, 0), refused);
    assert_eq!(found(77, 0, 0), refused);
}

#[test]
fn watches_need_paths_and_an_empty_event_queue() {
    let found = |waiting: u32, path: &[u8]| {
        let one = Inotify {
            file: 1.into(),
            waiting: waiting.into(),
        };
        let mut watch = InotifyWatch::new_zeroed();
        watch.file.set(1);
        let bytes = Bytes::complete()
            .with(&file(FileKind::Inotify, 0, 0), b"")
            .with(&descriptor(4, 1), b"")
            .with(&one, b"")
            .with(&watch, path);
        let codes = bytes.found().into_iter().map(|(code, _)| code);
        codes.collect::<Vec<_>>()
    };
    assert_eq!(found(0, b"/x"), ["inotify-leaves"]);
    assert_eq!(
        found(16, b""),
        ["inotify-leaves", "inotify-events-waiting", "inotify"]
    );
    let found = |waiting: u32, flags: u32, path: &[u8]| {
        let mut one = Fanotify::new_zeroed();
        one.file.set(1);
        one.waiting.set(waiting);
        one.flags.set(flags);
        let mut mark = FanotifyMark::new_zeroed();
        mark.file.set(1);
        let bytes = Bytes::complete()
            .with(&file(FileKind::Fanotify, 0, 0), b"")
            .with(&one, b"")
            .with(&mark, path);
        codes_of(&bytes)
    };
    assert_eq!(found(0, 0x13, b"/x"), ["inotify-leaves"]);
    assert_eq!(found(0, 0, b""), ["inotify-leaves", "fanotify"]);
    for flags in [4, 8, 0x200, 0x4000] {
        assert_eq!(found(0, flags, b"/x"), ["inotify-leaves", "fanotify"]);
    }
    assert_eq!(
        found(24, 0, b"/x"),
        ["inotify-leaves", "inotify-events-waiting"]
    );
}

#[test]
fn an_attribute_that_does_not_fit_is_refused() {
    let found = |flags: u32| {
        let one = Attribute {
            file: 1.into(),
            flags: flags.into(),
            name: 9.into(),
        };
        let bytes = Bytes::complete()
            .with(&file(FileKind::Memfd, open::UNLINKED, 0), b"/memfd:x")
            .with(&descriptor(4, 1), b"")
            .with(&one, b"user.note");
        let codes = bytes.found().into_iter().map(|(code, _)| code);
        codes.collect::<Vec<_>>()
    };
    assert!(!found(0).contains(&"attribute-too-long"));
    assert!(found(ATTRIBUTE_TOO_LONG).contains(&"attribute-too-long"));
}

#[test]
fn a_shared_position_is_refused_where_it_matters() {
    let shared = |kind, flags| of_file(&file(kind, flags, 2));
    let regular = FileKind::Regular;
    assert_eq!(shared(regular, open::WRITE), ["file-position-shared"]);
    assert_eq!(
        shared(regular, open::READ | open::WRITE | open::APPEND),
        ["file-position-shared"]
    );
    assert_eq!(shared(regular, open::WRITE | open::APPEND), [""; 0]);
    assert_eq!(shared(FileKind::Directory, open::READ), [""; 0]);
    assert_eq!(
        shared(FileKind::MemoryDevice, open::READ | open::WRITE),
        [""; 0]
    );
    assert_eq!(
        shared(regular, open::READ | open::NOT_A_DESCRIPTOR),
        [""; 0]
    );
}

#[test]
fn namespaces_are_compared_one_by_one() {
    let host: [u32; 10] = [1, 2, 3, 4, 5, 5, 6, 7, 8, 8];
    let named = |numbers: [u32; 10]| {
        let [mnt, uts, ipc, net, pid, pid_for_children, user, cgroup, time, time_for_children] =
            numbers.map(Into::into);
        Namespaces {
            mnt,
            uts,
            ipc,
            net,
            pid,
            pid_for_children,
            user,
            cgroup,
            time,
            time_for_children,
            last_pid: 0.into(),
        }
    };
    let codes = |numbers, pids_move| {
        let context = Context {
            host: Some(named(host)),
            pids_move,
            ..FROZEN
        };
        let mut codes = Vec::new();
        admission::namespaces(&named(numbers), &context, &mut |obstacle, _| {
            codes.push(obstacle.code)
        });
        codes
    };
    assert_eq!(codes(host, false), [""; 0]);
    let cases: [(&[usize], &str, bool); 8] = [
        (&[0], "mount-namespace", true),
        (&[1], "uts-namespace", false),
        (&[2], "ipc-namespace", false),
        (&[3], "network-namespace", false),
        (&[4, 5], "pid-namespace", true),
        (&[6], "user-namespace", false),
        (&[7], "cgroup-namespace", false),
        (&[8, 9], "time-namespace", true),
    ];
    for (indices, code, makes) in cases {
        let mut own = host;
        for index in indices {
            own[*index] = 99;
        }
        assert_eq!(codes(own, false), [code]);
        let expected: &[&str] = if makes { &[] } else { &[code] };
        assert_eq!(codes(own, true), expected);
    }
    for index in [5, 9] {
        let mut own = host;
        own[index] = 99;
        assert_eq!(codes(own, false), ["child-namespace"]);
        assert_eq!(codes(own, true), ["child-namespace"]);
    }
}

#[test]
fn threads_and_restarts_of_unknown_kinds_are_refused() {
    for policy in 0..10 {
        let mut thread = Thread::new_zeroed();
        thread.tid.set(5);
        thread.policy.set(policy);
        let mut found = Vec::new();
        admission::thread(&thread, &mut |obstacle, object| {
            found.push((obstacle.code, object))
        });
        let expected: &[_] = if [0, 1, 2, 3, 5, 6].contains(&policy) {
            &[]
        } else {
            &[("scheduling-class", Object::Thread { tid: 5 })]
        };
        assert_eq!(found, expected, "{policy}");
    }
    for kind in 0..8 {
        let mut restart = Restart::new_zeroed();
        restart.kind.set(kind);
        let mut codes = Vec::new();
        admission::restart(&restart, &mut |obstacle, _| codes.push(obstacle.code));
        assert_eq!(codes.is_empty(), (1..=5).contains(&kind), "{kind}");
    }
}

#[test]
fn a_task_without_mm_has_one_record() {
    for (fact, code) in [
        (facts::KERNEL_THREAD, "kernel-thread"),
        (facts::EXITING, "exiting"),
    ] {
        let mut process = plain();
        process.facts.set(fact);
        let found = Bytes(Vec::new()).with(&process, b"").found();
        assert_eq!(found, [(code, Object::Process)]);
    }
}

struct Bytes(Vec<u8>);

impl record::Sink for Bytes {
    type Error = Infallible;

    fn put(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

impl Bytes {
    /// The records that no description lacks.
    fn complete() -> Self {
        Bytes(Vec::new())
            .with(&plain(), b"")
            .with(&Namespaces::new_zeroed(), b"")
            .with(&Memory::new_zeroed(), b"")
            .with(&Thread::new_zeroed(), b"")
    }

    fn with<T: Payload>(mut self, payload: &T, tail: &[u8]) -> Self {
        record::write(&mut self, payload, tail).expect("infallible");
        self
    }

    fn found(&self) -> Vec<(&'static str, Object)> {
        let mut found = Vec::new();
        admission::records(
            &Reader::new(&self.0),
            &FROZEN,
            &mut |_, obstacle, object| {
                found.push((obstacle.code, object));
            },
        );
        found
    }
}

fn descriptor(fd: u32, file: u32) -> Descriptor {
    Descriptor {
        fd: fd.into(),
        file: file.into(),
        flags: 0.into(),
    }
}

#[test]
fn a_whole_stream_is_searched_and_files_are_named_by_descriptor() {
    let found = Bytes::complete()
        .with(&file(FileKind::Socket, 0, 0), b"")
        .with(&descriptor(3, 9), b"")
        .with(&descriptor(4, 1), b"")
        .with(&descriptor(5, 1), b"")
        .found();
    assert_eq!(found, [("socket", Object::Descriptor { fd: 4, file: 1 })]);
}

#[test]
fn a_memfd_is_reported_by_its_mapping() {
    let memfd = file(FileKind::Memfd, open::NOT_A_DESCRIPTOR | open::UNLINKED, 0);
    let mapping = |flags| {
        let mut mapping = Vma::new_zeroed();
        mapping.start.set(0x1000);
        mapping.end.set(0x2000);
        mapping.file.set(1);
        mapping.flags.set(flags);
        mapping
    };
    let stream = |flags| {
        Bytes::complete()
            .with(&memfd, b"")
            .with(&mapping(flags), b"")
            .found()
    };
    let object = Object::Mapping {
        start: 0x1000,
        end: 0x2000,
    };
    assert_eq!(stream(vma::SHARED | vma::SHARED_ANONYMOUS), []);
    let shared = Bytes::complete()
        .with(
            &file(FileKind::Memfd, open::NOT_A_DESCRIPTOR | open::UNLINKED, 1),
            b"",
        )
        .with(&mapping(vma::SHARED | vma::SHARED_ANONYMOUS), b"")
        .with(&mapping(vma::SHARED | vma::SHARED_ANONYMOUS), b"")
        .found();
    assert_eq!(shared, [("shared-anonymous-outside", object)]);
    assert_eq!(stream(vma::SHARED | vma::FILE), [("memfd", object)]);
    let memory_file = |outside| {
        let mut memfd = memfd;
        memfd.outside.set(outside);
        Bytes::complete()
            .with(&memfd, b"/memfd:x")
            .with(&mapping(vma::SHARED | vma::FILE), b"")
            .found()
    };
    assert_eq!(memory_file(0), []);
    assert_eq!(memory_file(1), [("memfd-shared", object)]);
    assert_eq!(
        stream(vma::SHARED | vma::SYSV),
        [("sysv-shared-memory", object)]
    );
}

#[test]
fn sysv_objects_are_reported_by_their_records() {
    let mut segment = SharedMemory::new_zeroed();
    segment.ipc.id.set(7);
    let mut mapping = Vma::new_zeroed();
    mapping.file.set(1);
    mapping.flags.set(vma::SHARED | vma::FILE | vma::SYSV);
    let stream = |inode: u64, flags: u32| {
        let mut file = file(FileKind::Memfd, open::NOT_A_DESCRIPTOR | open::UNLINKED, 1);
        file.inode.set(inode);
        let mut segment = segment;
        segment.ipc.flags.set(flags);
        Bytes::complete()
            .with(&file, b"/SYSV00000000")
            .with(&segment, b"")
            .with(&mapping, b"")
            .found()
    };
    let object = Object::Ipc {
        what: "shared memory",
        id: 7,
    };
    assert_eq!(stream(7, 0), []);
    assert_eq!(stream(7, sysv::OUTSIDE), [("sysv-outside", object)]);
    assert_eq!(
        stream(7, sysv::SEGMENT_DETACHED),
        [("sysv-detached", object)]
    );
    let unmapped = Object::Mapping { start: 0, end: 0 };
    assert_eq!(stream(8, 0), [("sysv-shared-memory", unmapped)]);
    let mut set = SemaphoreSet::new_zeroed();
    set.ipc.id.set(3);
    set.ipc.flags.set(sysv::TOO_LARGE | 1 << 31);
    let what = "semaphore set";
    let object = Object::Ipc { what, id: 3 };
    assert_eq!(
        Bytes::complete().with(&set, b"").found(),
        [("sysv-too-large", object), ("unknown-file-flag", object)]
    );
    let mut queue = MessageQueue::new_zeroed();
    queue.ipc.flags.set(sysv::UNUSED);
    let what = "message queue";
    assert_eq!(
        Bytes::complete().with(&queue, b"").found(),
        [("sysv-unused-stays", Object::Ipc { what, id: 0 })]
    );
}

#[test]
fn bpf_maps_are_moved_if_they_are_plain_and_only_the_processes_use_them() {
    let mut map = BpfMap::new_zeroed();
    map.file.set(1);
    map.kind.set(1);
    map.key_size.set(4);
    map.value_size.set(60);
    map.most.set(1 << 20);
    let found = |outside: u32, flags: u32, change: fn(&mut BpfMap)| {
        let mut map = map;
        change(&mut map);
        let bytes = Bytes::complete()
            .with(&file(FileKind::BpfMap, flags, outside), b"")
            .with(&map, b"");
        codes_of(&bytes)
    };
    assert_eq!(found(0, 0, |_| ()), [""; 0]);
    assert_eq!(found(0, 0, |map| map.flags.set(1)), [""; 0]);
    assert_eq!(found(1, 0, |_| ()), ["bpf-outside"]);
    assert_eq!(found(1, open::NOT_A_DESCRIPTOR, |_| ()), ["bpf-outside"]);
    assert_eq!(found(0, 0, |map| map.value_size.set(61)), ["bpf-too-large"]);
    let odd: [fn(&mut BpfMap); 4] = [
        |map| map.kind.set(27),
        |map| map.settings.set(4),
        |map| map.flags.set(2),
        |map| map.flags.set(4),
    ];
    for change in odd {
        assert_eq!(found(0, 0, change), ["bpf"]);
    }
}

#[test]
fn message_queues_are_moved_if_only_the_processes_use_them() {
    let mut queue = Mqueue::new_zeroed();
    queue.file.set(1);
    let mut told = MqueueNotification::new_zeroed();
    told.file.set(1);
    told.pid.set(1000);
    told.kind.set(NotificationKind::Signal as u32);
    let found = |outside: u32, queue: &Mqueue, told: &MqueueNotification| {
        let bytes = Bytes::complete()
            .with(
                &file(FileKind::MessageQueue, open::UNLINKED, outside),
                b"/a",
            )
            .with(queue, b"")
            .with(told, b"")
            .with(&descriptor(3, 1), b"");
        codes_of(&bytes)
    };
    assert_eq!(found(0, &queue, &told), [""; 0]);
    assert_eq!(found(1, &queue, &told), ["mqueue-outside"]);
    let (mut stranger, mut thread) = (told, told);
    stranger.pid.set(0);
    thread.kind.set(NotificationKind::Other as u32);
    for odd in [stranger, thread] {
        assert_eq!(found(0, &queue, &odd), ["mqueue-notify"]);
    }
    queue.flags.set(MQUEUE_TOO_LARGE | 2);
    let codes = ["mqueue-too-large", "unknown-file-flag"];
    assert_eq!(found(0, &queue, &told), codes);
}

#[test]
fn obstacles_name_the_process_that_has_them() {
    let mut second = plain();
    second.pid.set(1001);
    second.host_pid.set(2001);
    let mut other = Namespaces::new_zeroed();
    other.pid.set(9);
    other.pid_for_children.set(9);
    let stream = Bytes(Vec::new())
        .with(&file(FileKind::Socket, 0, 0), b"")
        .with(&plain(), b"")
        .with(&Namespaces::new_zeroed(), b"")
        .with(&Memory::new_zeroed(), b"")
        .with(&Thread::new_zeroed(), b"")
        .with(&second, b"")
        .with(&other, b"")
        .with(&descriptor(3, 1), b"");
    let mut found = Vec::new();
    admission::records(&Reader::new(&stream.0), &FROZEN, &mut |pid, obstacle, _| {
        found.push((pid, obstacle.code));
    });
    let expected = [
        (2001, "socket"),
        (2001, "pid-namespace"),
        (2001, "incomplete-records"),
    ];
    assert_eq!(found, expected);
}

#[test]
fn nested_pid_namespaces_migrate_with_their_init() {
    /// The second process is in the namespace 9 below that of the first, whose children are in `children`.
    fn found(children: u32, number_inside: u32) -> Vec<&'static str> {
        let (mut first, mut second) = (Namespaces::new_zeroed(), Namespaces::new_zeroed());
        first.pid_for_children.set(children);
        second.pid.set(9);
        second.pid_for_children.set(9);
        let mut process = plain();
        process.pid.set(1001);
        process.host_pid.set(2001);
        let numbers = InnerNumbers {
            number: process.pid,
        };
        let inside = InnerNumber {
            namespace: 9.into(),
            number: number_inside.into(),
        };
        let mut stream = Bytes(Vec::new());
        for (process, namespaces) in [(plain(), first), (process, second)] {
            stream = stream
                .with(&process, b"")
                .with(&namespaces, b"")
                .with(&Memory::new_zeroed(), b"")
                .with(&Thread::new_zeroed(), b"");
        }
        codes_of(&stream.with(&numbers, inside.as_bytes()))
    }
    assert_eq!(found(0, 1), [""; 0]);
    assert_eq!(found(9, 1), [""; 0]);
    assert_eq!(found(8, 1), ["child-namespace"]);
    assert_eq!(found(0, 2), ["pid-namespace"]);
}

#[test]
fn huge_pages_are_moved_unless_they_have_a_name() {
    let none: [&str; 0] = [];
    let shared = vma::SHARED | vma::SHARED_ANONYMOUS;
    for kind in [0, vma::FILE, vma::FILE | vma::SHARED, shared] {
        assert_eq!(of_mapping(vma::HUGETLB | kind), none);
    }
    let of = |kind, flags| of_file(&file(kind, open::HUGE_PAGES | flags, 0));
    assert_eq!(of(FileKind::Regular, 0), ["hugetlb"]);
    assert_eq!(of(FileKind::Regular, open::UNLINKED), none);
    assert_eq!(of(FileKind::Memfd, open::NOT_A_DESCRIPTOR), none);
}

#[test]
fn a_damaged_or_incomplete_stream_is_refused() {
    let whole = Bytes::complete();
    assert_eq!(whole.found(), []);
    for length in 0..whole.0.len() {
        let codes: Vec<_> = Bytes(whole.0[..length].to_vec())
            .found()
            .into_iter()
            .map(|(code, _)| code)
            .collect();
        assert!(
            codes == ["unknown-record"] || codes == ["incomplete-records"],
            "{length}: {codes:?}"
        );
    }
}

proptest! {
    #[test]
    fn facts_are_reported_all_at_once_and_nothing_else(word: u64) {
        // What is not known comes last.
        let mut expected: Vec<&str> = (0..64)
            .filter(|bit| word & !facts::AMX & (1 << bit) != 0)
            .map(code_of)
            .collect();
        expected.sort_by_key(|code| *code == "unknown-fact");
        prop_assert_eq!(of_facts(word), expected);
    }

    #[test]
    fn mapping_flags_are_reported_all_at_once(word: u64) {
        let mut expected: Vec<&str> =
            MAPPING_FLAGS.iter().filter(|(bit, _)| word & bit != 0).map(|(_, code)| *code).collect();
        if word & UNKNOWN_VMA_FLAGS != 0 {
            expected.push("unknown-mapping-flag");
        }
        let mut found = of_mapping(word);
        found.sort_unstable();
        expected.sort_unstable();
        prop_assert_eq!(found, expected);
    }

    #[test]
    fn any_file_is_judged_without_a_code_twice(kind: u16, flags: u32, outside: u32) {
        let mut file = file(FileKind::Regular, flags, outside);
        file.kind.set(kind % 30);
        let codes = of_file(&file);
        let mut unique = codes.clone();
        unique.sort_unstable();
        unique.dedup();
        prop_assert_eq!(unique.len(), codes.len());
    }

    #[test]
    fn any_bytes_are_judged(bytes in proptest::collection::vec(any::<u8>(), 0..256)) {
        prop_assert!(!Bytes(bytes).found().is_empty());
    }
}

/// A leader of a session with the master of the terminal that controls it.
fn with_terminal(change: impl Fn(&mut Terminal, &mut Process)) -> Vec<&'static str> {
    let mut own = plain();
    let mut terminal = Terminal::new_zeroed();
    terminal.pair.set(1);
    own.facts.set(facts::TERMINAL);
    for one in [&mut terminal.session, &mut terminal.foreground] {
        *one = own.pid;
    }
    own.session = own.pid;
    own.group = own.pid;
    change(&mut terminal, &mut own);
    let end = TerminalFile {
        file: 1.into(),
        pair: terminal.pair,
        flags: TERMINAL_MASTER.into(),
    };
    let controlled = ControllingTerminal {
        pid: own.pid,
        pair: terminal.pair,
    };
    let both = open::READ | open::WRITE;
    let mut stream = Bytes(Vec::new()).with(&file(FileKind::Terminal, both, 0), b"/dev/ptmx");
    if terminal.pair.get() != 0 {
        stream = stream
            .with(&end, b"")
            .with(&terminal, b"")
            .with(&controlled, b"");
    }
    let found = stream.with(&own, b"").found();
    let codes = found.into_iter().map(|(code, _)| code);
    codes
        .filter(|code| code.contains("terminal") || code.contains("unknown"))
        .collect()
}

#[test]
fn terminals_are_moved_with_their_other_end() {
    assert_eq!(with_terminal(|_, _| {}), [""; 0]);
    let alone = with_terminal(|terminal, _| terminal.pair.set(0));
    assert_eq!(alone, ["terminal", "controlling-terminal"]);
    for (flag, codes) in [
        (pair::LOCKED, &[][..]),
        (pair::PACKET, &[]),
        (pair::EXCLUSIVE, &[]),
        (pair::CLOSED, &[]),
        (pair::OUTSIDE, &["terminal-outside"]),
        (pair::STOPPED, &["terminal-stopped"]),
        (pair::PENDING, &["terminal-pending"]),
        (pair::DISCIPLINE, &["terminal-discipline"]),
        (pair::ALL + 1, &["unknown-file-flag"]),
    ] {
        let found = with_terminal(|terminal, _| terminal.flags.set(flag));
        assert_eq!(found, codes, "{flag:#x}");
    }
    let found = with_terminal(|terminal, _| terminal.session.set(77_777));
    assert_eq!(found, ["terminal-session"]);
    let found = with_terminal(|terminal, _| terminal.foreground.set(77_777));
    assert_eq!(found, ["terminal-foreground"]);
}

fn unix_socket(flags: u32) -> UnixSocket {
    let mut socket = UnixSocket::new_zeroed();
    socket.file.set(1);
    socket.kind.set(STREAM);
    socket.flags.set(flags);
    socket
}

fn codes_of(bytes: &Bytes) -> Vec<&'static str> {
    bytes.found().iter().map(|(code, _)| *code).collect()
}

#[test]
fn unix_sockets_are_moved_if_their_peers_are() {
    let found = |socket: UnixSocket, outside| {
        let bytes = Bytes::complete()
            .with(&file(FileKind::Socket, 0, outside), b"")
            .with(&socket, b"\0name")
            .with(&descriptor(3, 1), b"");
        codes_of(&bytes)
    };
    assert_eq!(found(unix_socket(property::LISTENING), 0), [""; 0]);
    assert_eq!(found(unix_socket(property::PEER_CREDENTIALS), 0), [""; 0]);
    assert_eq!(found(unix_socket(0), 1), ["unix-peer-outside"]);
    for (flag, code) in [
        (property::PEER_OUTSIDE, "unix-peer-outside"),
        (property::PEER_PENDING, "unix-pending"),
        (property::PENDING, "unix-pending"),
        (property::PATH | property::ODD_PATH, "unix-path"),
        (property::URGENT, "unix-state"),
        (property::SPECIAL, "unix-state"),
        (1 << 30, "unknown-file-flag"),
    ] {
        assert_eq!(found(unix_socket(flag), 0), [code]);
    }
    let mut failed = unix_socket(0);
    failed.error.set(104);
    assert_eq!(found(failed, 0), ["unix-state"]);
    failed.flags.set(property::PEER_CLOSED | property::RESET);
    assert_eq!(found(failed, 0), [""; 0]);
    let mut odd = unix_socket(0);
    odd.kind.set(3);
    assert_eq!(found(odd, 0), ["unix-state"]);
}

#[test]
fn files_in_flight_must_be_migratable() {
    let found = |of: File, mut waiting: UnixMessage| {
        let mut of = of;
        of.id.set(2);
        waiting.file.set(1);
        waiting.rights.set(1);
        let bytes = Bytes::complete()
            .with(&file(FileKind::Socket, 0, 0), b"")
            .with(&of, b"/a/file")
            .with(&unix_socket(0), b"")
            .with(&waiting, &[2, 0, 0, 0, b'x'])
            .with(&descriptor(3, 1), b"");
        codes_of(&bytes)
    };
    let plain = UnixMessage::new_zeroed();
    let regular = FileKind::Regular;
    let alone = open::NOT_A_DESCRIPTOR;
    assert_eq!(found(file(regular, alone | open::READ, 0), plain), [""; 0]);
    assert_eq!(found(file(FileKind::Eventfd, 0, 0), plain), [""; 0]);
    for kind in [regular, FileKind::Eventfd, FileKind::Memfd, FileKind::Pipe] {
        assert_eq!(found(file(kind, alone | open::WRITE, 0), plain), [""; 0]);
    }
    for of in [
        file(regular, alone | open::READ, 1),
        file(FileKind::Eventfd, alone, 1),
        file(FileKind::Epoll, alone, 0),
    ] {
        assert_eq!(found(of, plain), ["unix-in-flight"]);
    }
    let good = file(regular, alone | open::READ, 0);
    let mut stranger = plain;
    stranger.flags.set(message::SENDER_OUTSIDE);
    assert_eq!(found(good, stranger), ["unix-sender-gone"]);
    let mut gone = plain;
    gone.flags.set(message::CREDENTIALS);
    gone.pid.set(77);
    assert_eq!(found(good, gone), ["unix-sender-gone"]);
}
