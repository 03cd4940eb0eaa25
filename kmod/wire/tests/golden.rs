// SPDX-License-Identifier: GPL-2.0
//! The bytes of version 1, kept in `golden/v1.txt`: a change of any of them is a new version.
//!
//! `UPDATE=1 cargo test -p pmig-wire` regenerates the file. Do that only to add new records.

use pmig_wire::aio::AioContext;
use pmig_wire::aio::AioEvents;
use pmig_wire::apparmor::FileLabel;
use pmig_wire::apparmor::Label;
use pmig_wire::apparmor::Profile;
use pmig_wire::apparmor::ThreadLabel;
use pmig_wire::bpf::BpfData;
use pmig_wire::bpf::BpfMap;
use pmig_wire::cgroup::ControlGroup;
use pmig_wire::cgroup::OwnGroup;
use pmig_wire::container::Console;
use pmig_wire::container::Container;
use pmig_wire::container::ContainerOutput;
use pmig_wire::container::EtcFile;
use pmig_wire::cred::Account;
use pmig_wire::cred::Credentials;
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
use pmig_wire::file::DetachedLock;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::file::FileLock;
use pmig_wire::file::FormerName;
use pmig_wire::file::PipeData;
use pmig_wire::filesync::Access;
use pmig_wire::filesync::Attribute;
use pmig_wire::filesync::Blocks;
use pmig_wire::filesync::Build;
use pmig_wire::filesync::CopiedNode;
use pmig_wire::filesync::CopiedRoot;
use pmig_wire::filesync::Database;
use pmig_wire::filesync::Directory;
use pmig_wire::filesync::FileRule;
use pmig_wire::filesync::Installed;
use pmig_wire::filesync::Remnant;
use pmig_wire::filesync::Workload;
use pmig_wire::fown::FileOwner;
use pmig_wire::ghost_files::Contents;
use pmig_wire::ghost_files::FifoData;
use pmig_wire::hugetlb::HugeFile;
use pmig_wire::inet::Datagram;
use pmig_wire::inet::Group;
use pmig_wire::inet::InetShutdown;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::MovedAddress;
use pmig_wire::inet::SocketCause;
use pmig_wire::inet::SocketOption;
use pmig_wire::inet::TcpConnection;
use pmig_wire::inet::TcpData;
use pmig_wire::inet::Translation;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingCredentials;
use pmig_wire::io_uring::RingData;
use pmig_wire::io_uring::RingGroup;
use pmig_wire::io_uring::RingHandle;
use pmig_wire::io_uring::RingMemory;
use pmig_wire::io_uring::RingPoller;
use pmig_wire::io_uring::RingSlot;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::kernel_file::KernelText;
use pmig_wire::landlock;
use pmig_wire::landlock::LandlockDomain;
use pmig_wire::landlock::LandlockFile;
use pmig_wire::landlock::LandlockRule;
use pmig_wire::landlock::LandlockThread;
use pmig_wire::membership::Autogroup;
use pmig_wire::membership::CgroupV1;
use pmig_wire::membership::Login;
use pmig_wire::mempolicy::FilePolicy;
use pmig_wire::mempolicy::MemoryPolicy;
use pmig_wire::mempolicy::PolicyMode;
use pmig_wire::message::MessageHeader;
use pmig_wire::message::MessageKind;
use pmig_wire::message::MESSAGE_MAGIC;
use pmig_wire::mm::vma;
use pmig_wire::mm::GuardRegion;
use pmig_wire::mm::Inherited;
use pmig_wire::mm::LeftBehind;
use pmig_wire::mm::Memory;
use pmig_wire::mm::ProtectionKeys;
use pmig_wire::mm::SentAhead;
use pmig_wire::mm::Vma;
use pmig_wire::mount::BindDigest;
use pmig_wire::mount::Mount;
use pmig_wire::mount::MountNode;
use pmig_wire::mount::MountWitnesses;
use pmig_wire::mount::NodeXattr;
use pmig_wire::mount::Space;
use pmig_wire::mount::SpacePath;
use pmig_wire::mqueue::Mqueue;
use pmig_wire::mqueue::MqueueMessage;
use pmig_wire::mqueue::MqueueNotification;
use pmig_wire::namespace::Boot;
use pmig_wire::namespace::HostNames;
use pmig_wire::namespace::IdRange;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::namespace::NetworkSetup;
use pmig_wire::namespace::OwnNamespace;
use pmig_wire::namespace::UserNamespace;
use pmig_wire::netlink::Command;
use pmig_wire::netlink_socket::NetlinkSocket;
use pmig_wire::packet::PacketMembership;
use pmig_wire::packet::PacketSocket;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::PageRange;
use pmig_wire::pages::PAGE_MAGIC;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::PidfdInode;
use pmig_wire::process::facts;
use pmig_wire::process::Clocks;
use pmig_wire::process::InnerNumber;
use pmig_wire::process::InnerNumbers;
use pmig_wire::process::Limit;
use pmig_wire::process::Limits;
use pmig_wire::process::Namespaces;
use pmig_wire::process::Process;
use pmig_wire::process::Sharing;
use pmig_wire::process::Zombie;
use pmig_wire::process::LIMIT_COUNT;
use pmig_wire::ptrace::Trace;
use pmig_wire::record;
use pmig_wire::record::Kind;
use pmig_wire::record::Payload;
use pmig_wire::record::Reader;
use pmig_wire::record::Sink;
use pmig_wire::seccomp::Instruction;
use pmig_wire::seccomp::Seccomp;
use pmig_wire::seccomp::SeccompFilter;
use pmig_wire::segment;
use pmig_wire::segment::Segment;
use pmig_wire::selinux::SelinuxContext;
use pmig_wire::selinux::SelinuxSocket;
use pmig_wire::service::Service;
use pmig_wire::signal::Action;
use pmig_wire::signal::Pending;
use pmig_wire::signal::SIGINFO_SIZE;
use pmig_wire::syslog::LogSocket;
use pmig_wire::sysv::Ipc;
use pmig_wire::sysv::MessageQueue;
use pmig_wire::sysv::QueuedMessage;
use pmig_wire::sysv::SemaphoreSet;
use pmig_wire::sysv::SemaphoreUndo;
use pmig_wire::sysv::SharedMemory;
use pmig_wire::thread;
use pmig_wire::thread::speculation;
use pmig_wire::thread::Apart;
use pmig_wire::thread::CpuOrigin;
use pmig_wire::thread::Deadline;
use pmig_wire::thread::Ended;
use pmig_wire::thread::IoContext;
use pmig_wire::thread::Placement;
use pmig_wire::thread::Registers;
use pmig_wire::thread::Restart;
use pmig_wire::thread::RestartKind;
use pmig_wire::thread::SyscallDispatch;
use pmig_wire::thread::Thread;
use pmig_wire::ties::Homefs;
use pmig_wire::ties::Ties;
use pmig_wire::timer::IntervalTimer;
use pmig_wire::timer::PosixTimer;
use pmig_wire::tty::ControllingTerminal;
use pmig_wire::tty::Terminal;
use pmig_wire::tty::TerminalData;
use pmig_wire::tty::TerminalFile;
use pmig_wire::tun::Tun;
use pmig_wire::unix::SocketLink;
use pmig_wire::unix::UnixFile;
use pmig_wire::unix::UnixMessage;
use pmig_wire::unix::UnixPeer;
use pmig_wire::unix::UnixPending;
use pmig_wire::unix::UnixPlace;
use pmig_wire::unix::UnixSocket;
use pmig_wire::usage::Io;
use pmig_wire::usage::ProcessUsage;
use pmig_wire::usage::ThreadUsage;
use pmig_wire::usage::Told;
use pmig_wire::usage::Usage;
use pmig_wire::vdso::Vdso;
use pmig_wire::vdso::VdsoCall;
use pmig_wire::vdso::VvarWord;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use zerocopy::IntoBytes;

struct Bytes(Vec<u8>);

impl Sink for Bytes {
    type Error = Infallible;

    fn put(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

fn record<T: Payload>(payload: &T, tail: &[u8]) -> Vec<u8> {
    let mut bytes = Bytes(Vec::new());
    record::write(&mut bytes, payload, tail).expect("infallible");
    bytes.0
}

/// A number for each field, different from all others and with different bytes.
const fn word(index: u64) -> u64 {
    0x8877_6655_4433_2200 + index
}

fn half(index: u32) -> u32 {
    0x4433_2200 + index
}

/// One of each kind, every field of its own value, so that a field that moves is noticed.
fn records() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        ("process", record(&process(), b"")),
        (
            "trace",
            record(
                &Trace {
                    tid: half(1).into(),
                    tracer: half(2).into(),
                    options: half(3).into(),
                    flags: half(4).into(),
                    stop: half(5).into(),
                    reserved: 0.into(),
                    siginfo: [7; 48],
                },
                b"",
            ),
        ),
        ("limits", record(&limits(), b"")),
        ("clocks", record(&clocks(), b"")),
        ("namespaces", record(&namespaces(), b"")),
        ("sharing", record(&sharing(), b"")),
        ("zombie", record(&zombie(), b"")),
        ("memory", record(&memory(), &[1, 2, 3])),
        ("vma", record(&mapping(), b"")),
        (
            "inherited",
            record(&Inherited { reserved: 0.into() }, &[1; 16]),
        ),
        (
            "sent-ahead",
            record(&SentAhead { reserved: 0.into() }, &[1; 16]),
        ),
        (
            "left-behind",
            record(&LeftBehind { reserved: 0.into() }, &[1; 16]),
        ),
        (
            "landlock-domain",
            record(
                &LandlockDomain {
                    id: half(1).into(),
                    parent: half(2).into(),
                    handled: landlock::Access {
                        fs: word(3).into(),
                        net: word(4).into(),
                        scope: word(5).into(),
                    },
                    quiet: landlock::Access {
                        fs: word(6).into(),
                        net: word(7).into(),
                        scope: word(8).into(),
                    },
                    flags: half(9).into(),
                },
                b"",
            ),
        ),
        (
            "landlock-rule",
            record(
                &LandlockRule {
                    domain: half(1).into(),
                    flags: half(2).into(),
                    access: word(3).into(),
                    object: word(4).into(),
                    device: word(5).into(),
                    mode: half(6).into(),
                    file: half(7).into(),
                    handle_type: half(8).into(),
                    handle_length: half(9).into(),
                },
                b"/usr",
            ),
        ),
        (
            "landlock-thread",
            record(
                &LandlockThread {
                    tid: half(1).into(),
                    exited: half(2).into(),
                    subject: landlock::Subject {
                        domain: half(3).into(),
                        domain_fd: half(4).into(),
                        same_exec: 0x2205.into(),
                        flags: 0x2206.into(),
                    },
                },
                b"",
            ),
        ),
        (
            "landlock-file",
            record(
                &LandlockFile {
                    file: half(1).into(),
                    fd: half(2).into(),
                    subject: landlock::Subject {
                        domain: half(3).into(),
                        domain_fd: half(4).into(),
                        same_exec: 0x2205.into(),
                        flags: 0x2206.into(),
                    },
                    flags: 0x2207.into(),
                    quiet: 0x2208.into(),
                    truncate_layer: 9,
                    ioctl_layer: 10,
                },
                b"",
            ),
        ),
        (
            "login",
            record(
                &Login {
                    tid: half(1).into(),
                    uid: half(2).into(),
                    session: half(3).into(),
                    donor: half(4).into(),
                    exited: half(5).into(),
                },
                b"",
            ),
        ),
        (
            "cgroup-v1",
            record(
                &CgroupV1 {
                    tid: half(1).into(),
                },
                b"name=jobs:/a",
            ),
        ),
        (
            "autogroup",
            record(
                &Autogroup {
                    pid: half(1).into(),
                    nice: (-2).into(),
                },
                b"",
            ),
        ),
        (
            "workload",
            record(
                &Workload {
                    item: half(1).into(),
                },
                b"{}",
            ),
        ),
        (
            "cpu origin",
            record(
                &CpuOrigin {
                    cpus: half(1).into(),
                },
                b"",
            ),
        ),
        (
            "mount witnesses",
            record(
                &MountWitnesses {
                    index: half(1).into(),
                },
                b"{}",
            ),
        ),
        (
            "selinux context",
            record(
                &SelinuxContext {
                    subject: half(1).into(),
                    id: half(2).into(),
                },
                b"u:r:t:s0",
            ),
        ),
        (
            "selinux socket",
            record(
                &SelinuxSocket {
                    fd: half(1).into(),
                    template: half(2).into(),
                    peer: half(3).into(),
                },
                b"",
            ),
        ),
        (
            "socket cause",
            record(
                &SocketCause {
                    socket: half(1).into(),
                },
                b"kTLS",
            ),
        ),
        (
            "socket link",
            record(
                &SocketLink {
                    socket: half(1).into(),
                    role: half(2).into(),
                    inode: u64::from(half(3)).into(),
                },
                b"",
            ),
        ),
        (
            "file rule",
            record(
                &FileRule {
                    file: half(1).into(),
                },
                b"{}",
            ),
        ),
        (
            "account",
            record(
                &Account {
                    id: half(1).into(),
                    is_group: 1.into(),
                },
                b"redis",
            ),
        ),
        (
            "console",
            record(
                &Console {
                    session: half(1).into(),
                    foreground: half(2).into(),
                    modes: [3, 4, 5, 6].map(|n| half(n).into()),
                    speeds: [7, 8].map(|n| half(n).into()),
                    window: [24, 80, 9, 10].map(Into::into),
                    discipline: 11,
                    characters: *b"control characters!",
                },
                b"/dev/console",
            ),
        ),
        (
            "container-output",
            record(&ContainerOutput { stream: 2.into() }, b"line\n"),
        ),
        ("etc-file", record(&EtcFile { which: 1.into() }, b"box\n")),
        (
            "node-xattr",
            record(
                &NodeXattr {
                    path: 2.into(),
                    name: 6.into(),
                },
                b"/duser.avalue",
            ),
        ),
        (
            "bind-digest",
            record(
                &BindDigest {
                    contents: [1; 32],
                    inodes: [2; 32],
                },
                b"/data",
            ),
        ),
        (
            "ties",
            record(
                &Ties {
                    length: half(1).into(),
                },
                b"postcard",
            ),
        ),
        (
            "vdso",
            record(
                &Vdso {
                    vvar_length: half(1).into(),
                },
                b"\x7fELF",
            ),
        ),
        (
            "vvar word",
            record(
                &VvarWord {
                    offset: half(1).into(),
                    value: word(2).into(),
                },
                b"",
            ),
        ),
        (
            "vdso call",
            record(
                &VdsoCall {
                    pid: half(1).into(),
                    address: word(2).into(),
                },
                b"",
            ),
        ),
        (
            "installed",
            record(
                &Installed {
                    file: half(1).into(),
                    flags: half(2).into(),
                },
                b"",
            ),
        ),
        (
            "homefs",
            record(
                &Homefs {
                    length: half(1).into(),
                },
                b"postcard",
            ),
        ),
        (
            "huge-file",
            record(
                &HugeFile {
                    file: half(1).into(),
                    page_shift: 21,
                    reserved: [0; 3],
                    pages: word(1).into(),
                },
                &[1; 16],
            ),
        ),
        (
            "inet-socket",
            record(
                &InetSocket {
                    socket: half(1).into(),
                    listener: half(2).into(),
                    family: half(3).into(),
                    protocol: half(4).into(),
                    state: half(5).into(),
                    flags: half(6).into(),
                    shutdown: half(7).into(),
                    backlog: half(8).into(),
                    error: half(9).into(),
                    port: half(10).into(),
                    peer_port: half(11).into(),
                    interface: half(12).into(),
                    send_buffer: half(13).into(),
                    receive_buffer: half(14).into(),
                    address: [15; 16],
                    peer: [16; 16],
                },
                &[],
            ),
        ),
        (
            "tcp-connection",
            record(
                &TcpConnection {
                    socket: half(1).into(),
                    options: half(2).into(),
                    send_first: half(3).into(),
                    send_next: half(4).into(),
                    send_end: half(5).into(),
                    receive_first: half(6).into(),
                    receive_next: half(7).into(),
                    window_update: half(8).into(),
                    send_window: half(9).into(),
                    send_window_most: half(10).into(),
                    receive_window: half(11).into(),
                    receive_window_start: half(12).into(),
                    segment: half(13).into(),
                    send_scale: half(14).into(),
                    receive_scale: half(15).into(),
                    timestamp: half(16).into(),
                    peer_timestamp: half(17).into(),
                    round_trip: half(18).into(),
                    deviation: half(19).into(),
                    variation: half(20).into(),
                },
                &[],
            ),
        ),
        (
            "tcp-data",
            record(
                &TcpData {
                    socket: half(1).into(),
                    queue: half(2).into(),
                },
                b"bytes",
            ),
        ),
        (
            "socket-option",
            record(
                &SocketOption {
                    socket: half(1).into(),
                    level: half(2).into(),
                    name: half(3).into(),
                },
                &[1; 4],
            ),
        ),
        (
            "netlink-socket",
            record(
                &NetlinkSocket {
                    socket: half(1).into(),
                    protocol: half(2).into(),
                    flags: half(3).into(),
                    kind: half(4).into(),
                    port: half(5).into(),
                    peer_port: half(6).into(),
                    peer_groups: half(7).into(),
                },
                b"",
            ),
        ),
        (
            "packet-socket",
            record(
                &PacketSocket {
                    socket: half(1).into(),
                    flags: half(2).into(),
                    kind: half(3).into(),
                    protocol: half(4).into(),
                    fanout: half(5).into(),
                    interface: half(6).into(),
                    name: [7; 16],
                },
                b"",
            ),
        ),
        (
            "packet-membership",
            record(
                &PacketMembership {
                    socket: half(1).into(),
                    kind: half(2).into(),
                    count: half(3).into(),
                    length: half(4).into(),
                    address: [5; 32],
                    interface: half(6).into(),
                    name: [7; 16],
                },
                b"",
            ),
        ),
        (
            "tun",
            record(
                &Tun {
                    file: half(1).into(),
                    flags: half(2).into(),
                    mode: half(3).into(),
                    buffer: half(4).into(),
                },
                b"",
            ),
        ),
        (
            "inner-numbers",
            record(
                &InnerNumbers {
                    number: half(1).into(),
                },
                InnerNumber {
                    namespace: half(2).into(),
                    number: half(3).into(),
                }
                .as_bytes(),
            ),
        ),
        (
            "moved-address",
            record(
                &MovedAddress {
                    family: half(1).into(),
                    prefix: half(2).into(),
                    flags: half(3).into(),
                    address: [4; 16],
                },
                &[],
            ),
        ),
        (
            "space",
            record(
                &Space {
                    mnt: half(1).into(),
                    uts: half(2).into(),
                },
                &[],
            ),
        ),
        (
            "space-path",
            record(
                &SpacePath {
                    file: half(1).into(),
                },
                b"/tmp/file",
            ),
        ),
        (
            "own-group",
            record(
                &OwnGroup {
                    flags: half(1).into(),
                },
                b"batch/job",
            ),
        ),
        (
            "translation",
            record(
                &Translation {
                    socket: half(1).into(),
                    flags: half(2).into(),
                    family: half(3).into(),
                    port: half(4).into(),
                    address: [5; 16],
                },
                &[],
            ),
        ),
        (
            "group",
            record(
                &Group {
                    socket: half(1).into(),
                    family: half(2).into(),
                    interface: half(3).into(),
                    address: [4; 16],
                },
                b"eth0",
            ),
        ),
        (
            "datagram",
            record(
                &Datagram {
                    socket: half(1).into(),
                    family: half(2).into(),
                    port: half(3).into(),
                    peer_port: half(4).into(),
                    traffic_class: half(5).into(),
                    hops: half(6).into(),
                    time: i64::from(half(7)).into(),
                    address: [8; 16],
                    peer: [9; 16],
                },
                b"datagram",
            ),
        ),
        ("file", record(&file(), b"/etc/hostname")),
        (
            "descriptor",
            record(
                &Descriptor {
                    fd: half(1).into(),
                    file: half(2).into(),
                    flags: half(3).into(),
                },
                b"",
            ),
        ),
        (
            "pipe-data",
            record(
                &PipeData {
                    inode: word(1).into(),
                },
                b"waiting",
            ),
        ),
        (
            "eventfd",
            record(
                &Eventfd {
                    file: half(1).into(),
                    flags: half(2).into(),
                    count: word(1).into(),
                },
                b"",
            ),
        ),
        (
            "signalfd",
            record(
                &Signalfd {
                    file: half(1).into(),
                    reserved: 0.into(),
                    mask: word(1).into(),
                },
                b"",
            ),
        ),
        (
            "timerfd",
            record(
                &Timerfd {
                    file: half(1).into(),
                    clock: half(2).into(),
                    flags: half(3).into(),
                    reserved: 0.into(),
                    ticks: word(1).into(),
                    expires: 0x0877_6655_4433_2202.into(),
                    interval: word(3).into(),
                },
                b"",
            ),
        ),
        (
            "epoll-entry",
            record(
                &EpollEntry {
                    file: half(1).into(),
                    target: half(2).into(),
                    fd: half(3).into(),
                    events: half(4).into(),
                    data: word(1).into(),
                },
                b"",
            ),
        ),
        (
            "contents",
            record(
                &Contents {
                    file: half(1).into(),
                    flags: half(2).into(),
                    uid: half(3).into(),
                    gid: half(4).into(),
                    seals: half(5).into(),
                    atime_nanoseconds: half(6).into(),
                    atime_seconds: 0x0877_6655_4433_2202.into(),
                    bytes: word(1).into(),
                },
                b"",
            ),
        ),
        (
            "fifo-data",
            record(
                &FifoData {
                    file: half(1).into(),
                    reserved: 0.into(),
                },
                b"waiting",
            ),
        ),
        (
            "file-lock",
            record(
                &FileLock {
                    file: half(1).into(),
                    kind: half(2).into(),
                    exclusive: half(3).into(),
                    reserved: 0.into(),
                    start: word(1).into(),
                    last: word(2).into(),
                },
                b"",
            ),
        ),
        (
            "guard-region",
            record(
                &GuardRegion {
                    start: word(1).into(),
                    end: word(2).into(),
                },
                b"",
            ),
        ),
        (
            "protection-keys",
            record(
                &ProtectionKeys {
                    allocated: 0x8005.into(),
                    execute_only: 2.into(),
                },
                b"",
            ),
        ),
        ("memory-policy", record(&policy(), &[3, 0, 1])),
        (
            "file-policy",
            record(
                &FilePolicy {
                    file: half(5).into(),
                    policy: policy(),
                },
                &[3, 0, 1],
            ),
        ),
        ("thread", record(&thread(), b"")),
        (
            "registers",
            record(
                &Registers {
                    tid: half(1).into(),
                    note: half(2).into(),
                },
                &[9; 5],
            ),
        ),
        ("restart", record(&restart(), b"")),
        (
            "io-context",
            record(
                &IoContext {
                    tid: half(1).into(),
                    first: half(2).into(),
                },
                b"",
            ),
        ),
        (
            "placement",
            record(
                &Placement {
                    tid: half(1).into(),
                    io_priority: half(2).into(),
                },
                &[5, 1],
            ),
        ),
        (
            "apart",
            record(
                &Apart {
                    tid: half(1).into(),
                    descriptors: half(2).into(),
                    directories: half(3).into(),
                    working_directory: half(4).into(),
                    root_directory: half(5).into(),
                    umask: half(6).into(),
                    undo: half(7).into(),
                    memory: half(8).into(),
                },
                b"",
            ),
        ),
        (
            "deadline",
            record(
                &Deadline {
                    tid: half(1).into(),
                    flags: half(2).into(),
                    runtime: word(3).into(),
                    deadline: word(4).into(),
                    period: word(5).into(),
                },
                b"",
            ),
        ),
        (
            "ended",
            record(
                &Ended {
                    tid: half(1).into(),
                    status: half(2).into(),
                },
                b"",
            ),
        ),
        ("process-usage", record(&process_usage(), b"")),
        ("thread-usage", record(&thread_usage(), b"")),
        (
            "credentials",
            record(&credentials(), &[7, 0, 0, 0, 8, 0, 0, 0]),
        ),
        ("seccomp-filter", seccomp_filter()),
        (
            "segment",
            record(
                &Segment {
                    tid: half(1).into(),
                    number: half(2).into(),
                    base: half(3).into(),
                    limit: half(4).into(),
                    flags: half(5).into(),
                },
                b"",
            ),
        ),
        (
            "syscall-dispatch",
            record(
                &SyscallDispatch {
                    tid: half(1).into(),
                    reserved: 0.into(),
                    start: word(2).into(),
                    length: word(3).into(),
                    selector: word(4).into(),
                },
                b"",
            ),
        ),
        (
            "seccomp",
            record(
                &Seccomp {
                    tid: half(1).into(),
                    mode: half(2).into(),
                    filter: half(3).into(),
                    reserved: 0.into(),
                },
                b"",
            ),
        ),
        ("signal-action", record(&action(), b"")),
        ("pending-signal", record(&pending(), b"")),
        (
            "interval-timer",
            record(
                &IntervalTimer {
                    which: half(1).into(),
                    reserved: 0.into(),
                    expires: 0x0877_6655_4433_2201.into(),
                    interval: word(2).into(),
                },
                b"",
            ),
        ),
        (
            "posix-timer",
            record(
                &PosixTimer {
                    id: half(1).into(),
                    clock: half(2).into(),
                    base: half(3).into(),
                    notify: half(4).into(),
                    signal: half(5).into(),
                    tid: half(6).into(),
                    value: word(1).into(),
                    expires: 0x0877_6655_4433_2202.into(),
                    interval: word(3).into(),
                    last_overrun: 0x0877_6655_4433_2204.into(),
                    clock_tid: half(7).into(),
                    flags: half(8).into(),
                },
                b"",
            ),
        ),
        (
            "terminal-file",
            record(
                &TerminalFile {
                    file: half(1).into(),
                    pair: half(2).into(),
                    flags: half(3).into(),
                },
                b"",
            ),
        ),
        ("terminal", record(&terminal(), b"")),
        (
            "terminal-data",
            record(
                &TerminalData {
                    pair: half(1).into(),
                    kind: half(2).into(),
                },
                b"ls -l\n",
            ),
        ),
        (
            "controlling-terminal",
            record(
                &ControllingTerminal {
                    pid: half(1).into(),
                    pair: half(2).into(),
                },
                b"",
            ),
        ),
        ("unix-socket", record(&unix_socket(), b"\0name")),
        (
            "unix-message",
            record(
                &UnixMessage {
                    file: half(1).into(),
                    sender: half(2).into(),
                    flags: half(3).into(),
                    rights: half(4).into(),
                    pid: half(5).into(),
                    uid: half(6).into(),
                    gid: half(7).into(),
                    reserved: 0.into(),
                },
                &[1, 2, 3],
            ),
        ),
        (
            "unix-peer",
            record(
                &UnixPeer {
                    fd: half(1).into(),
                    other: half(2).into(),
                    pid: half(3).into(),
                    uid: half(4).into(),
                    gid: half(5).into(),
                    tid: half(6).into(),
                },
                b"",
            ),
        ),
        (
            "unix-file",
            record(
                &UnixFile {
                    file: half(1).into(),
                    flags: half(2).into(),
                    mode: half(3).into(),
                    uid: half(4).into(),
                    gid: half(5).into(),
                    reserved: 0.into(),
                },
                b"",
            ),
        ),
        (
            "unix-place",
            record(
                &UnixPlace {
                    file: half(1).into(),
                    flags: half(2).into(),
                },
                b"/run",
            ),
        ),
        (
            "unix-pending",
            record(
                &UnixPending {
                    socket: half(1).into(),
                    listener: half(2).into(),
                },
                b"",
            ),
        ),
        (
            "inet-shutdown",
            record(
                &InetShutdown {
                    socket: half(1).into(),
                    flags: half(2).into(),
                    connect: half(3).into(),
                    soft_error: half(4).into(),
                    port: half(5).into(),
                    peer_port: half(6).into(),
                    address: [7; 16],
                    peer: [8; 16],
                },
                b"",
            ),
        ),
        (
            "log-socket",
            record(
                &LogSocket {
                    file: half(1).into(),
                    service: half(2).into(),
                },
                b"",
            ),
        ),
        (
            "service",
            record(
                &Service {
                    main: half(1).into(),
                    flags: half(2).into(),
                },
                b"a.service",
            ),
        ),
        (
            "container",
            record(
                &Container {
                    id: [b'a'; 64],
                    image: [b'b'; 64],
                    outputs: [1, 2].map(|one| word(one).into()),
                    name: 3.into(),
                    odd: 8.into(),
                },
                b"webin a podalways\ndata",
            ),
        ),
        (
            "control-group",
            record(
                &ControlGroup {
                    path: 9.into(),
                    processes: 1.into(),
                    uid: half(1).into(),
                    gid: half(2).into(),
                    flags: half(3).into(),
                },
                b"a/b.scope\x07\0\0\0pids.max 5\n",
            ),
        ),
        (
            "pidfd-inode",
            record(
                &PidfdInode {
                    fd: half(1).into(),
                    tid: half(2).into(),
                    inode: word(3).into(),
                },
                b"",
            ),
        ),
        (
            "boot",
            record(
                &Boot {
                    number: *b"01234567-89ab-4cde-8f01-23456789abcd",
                },
                b"",
            ),
        ),
        ("host-names", record(&HostNames { host: 1.into() }, b"ab.c")),
        (
            "own-namespace",
            record(
                &OwnNamespace {
                    kind: half(1).into(),
                    flags: half(2).into(),
                },
                b"kernel/msgmni 7\n",
            ),
        ),
        (
            "network-device",
            record(
                &NetworkDevice {
                    index: half(1).into(),
                    flags: half(2).into(),
                    mtu: half(3).into(),
                    queue: half(4).into(),
                    name: *b"eth0\0\0\0\0\0\0\0\0\0\0\0\0",
                    peer: *b"veth12345678901\0",
                    bridge: *b"br0\0\0\0\0\0\0\0\0\0\0\0\0\0",
                    address: [1, 2, 3, 4, 5, 6],
                    mode: 4.into(),
                    master: half(5).into(),
                },
                &[],
            ),
        ),
        (
            "network-setup",
            record(
                &NetworkSetup {
                    message: half(1).into(),
                    preferred: half(2).into(),
                    valid: half(3).into(),
                },
                &[2, 24, 0, 0],
            ),
        ),
        (
            "user-namespace",
            record(
                &UserNamespace {
                    donor: half(1).into(),
                    flags: half(2).into(),
                    users: half(3).into(),
                },
                IdRange {
                    inside: half(4).into(),
                    outside: half(5).into(),
                    count: half(6).into(),
                }
                .as_bytes(),
            ),
        ),
        (
            "mount",
            record(
                &Mount {
                    source: half(1).into(),
                    flags: half(2).into(),
                    path: 4.into(),
                },
                b"/tmp/srv",
            ),
        ),
        (
            "mount-node",
            record(
                &MountNode {
                    mode: half(1).into(),
                    uid: half(2).into(),
                    gid: half(3).into(),
                    path: 8.into(),
                    special: word(1).into(),
                    mtime_seconds: 0x0877_6655_4433_2202.into(),
                    mtime_nanoseconds: half(4).into(),
                    flags: half(5).into(),
                },
                b"/dev/log/run",
            ),
        ),
        (
            "pidfd",
            record(
                &Pidfd {
                    file: half(1).into(),
                    flags: half(2).into(),
                    target: half(3).into(),
                    number: half(4).into(),
                },
                b"",
            ),
        ),
        (
            "file-owner",
            record(
                &FileOwner {
                    file: half(1).into(),
                    flags: half(2).into(),
                    owner: half(3).into(),
                    number: half(4).into(),
                    signal: half(5).into(),
                    uid: half(6).into(),
                    euid: half(7).into(),
                },
                b"",
            ),
        ),
        (
            "epoll-polling",
            record(
                &EpollPolling {
                    file: half(1).into(),
                    microseconds: half(2).into(),
                    budget: 0x1122.into(),
                    prefer: 1,
                    reserved: 0,
                },
                b"",
            ),
        ),
        (
            "inotify",
            record(
                &Inotify {
                    file: half(1).into(),
                    waiting: half(2).into(),
                },
                b"",
            ),
        ),
        (
            "fanotify",
            record(
                &Fanotify {
                    file: half(1).into(),
                    waiting: half(2).into(),
                    flags: half(3).into(),
                    event_flags: half(4).into(),
                },
                b"",
            ),
        ),
        (
            "fanotify-mark",
            record(
                &FanotifyMark {
                    file: half(1).into(),
                    flags: half(2).into(),
                    mask: half(3).into(),
                    ignored: half(4).into(),
                    mode: half(5).into(),
                },
                b"/a/watched/file",
            ),
        ),
        (
            "inotify-watch",
            record(
                &InotifyWatch {
                    file: half(1).into(),
                    number: half(2).into(),
                    mask: half(3).into(),
                    mode: half(4).into(),
                },
                b"/a/directory",
            ),
        ),
        (
            "ring",
            record(
                &Ring {
                    file: half(1).into(),
                    fd: half(2).into(),
                    setup: half(3).into(),
                    state: half(4).into(),
                    sq_entries: half(5).into(),
                    cq_entries: half(6).into(),
                    sq_head: half(7).into(),
                    cq_tail: half(8).into(),
                    submitter: half(9).into(),
                    payer: half(10).into(),
                    memory: half(11).into(),
                    files: half(12).into(),
                    buffers: half(13).into(),
                    choice_start: half(14).into(),
                    choice_end: half(15).into(),
                    eventfd: half(16).into(),
                    workers: [half(17).into(), half(18).into()],
                    operations: [word(19).into(), word(20).into()],
                    registrations: word(21).into(),
                    entry_flags: [half(22).into(), half(23).into()],
                    clock: half(24).into(),
                    tracking: half(25).into(),
                    polling: half(26).into(),
                },
                b"",
            ),
        ),
        (
            "ring-data",
            record(
                &RingData {
                    file: half(1).into(),
                    fd: half(2).into(),
                    region: half(3).into(),
                    group: 0.into(),
                    offset: word(4).into(),
                },
                b"queues",
            ),
        ),
        (
            "ring-slot",
            record(
                &RingSlot {
                    file: half(1).into(),
                    kind: half(2).into(),
                    index: half(3).into(),
                    target: half(4).into(),
                    address: word(5).into(),
                    length: word(6).into(),
                    tag: word(7).into(),
                },
                b"",
            ),
        ),
        (
            "ring-handle",
            record(
                &RingHandle {
                    file: half(1).into(),
                    tid: half(2).into(),
                    index: half(3).into(),
                },
                b"",
            ),
        ),
        (
            "ring-poller",
            record(
                &RingPoller {
                    file: half(1).into(),
                    thread: half(2).into(),
                    idle: half(3).into(),
                    cpu: half(4).into(),
                },
                b"",
            ),
        ),
        (
            "ring-credentials",
            record(
                &RingCredentials {
                    file: half(1).into(),
                    fd: half(2).into(),
                    number: half(3).into(),
                    tid: half(4).into(),
                },
                b"",
            ),
        ),
        (
            "ring-memory",
            record(
                &RingMemory {
                    file: half(1).into(),
                    queues: word(2).into(),
                    submissions: word(3).into(),
                },
                b"",
            ),
        ),
        (
            "ring-group",
            record(
                &RingGroup {
                    file: half(1).into(),
                    fd: half(2).into(),
                    group: half(3).into(),
                    flags: half(4).into(),
                    entries: half(5).into(),
                    head: half(6).into(),
                    least: half(7).into(),
                    reserved: 0.into(),
                    address: word(8).into(),
                },
                b"a buffer",
            ),
        ),
        (
            "aio-context",
            record(
                &AioContext {
                    address: word(1).into(),
                    index: half(2).into(),
                    pages: half(3).into(),
                    requests: half(4).into(),
                    state: half(5).into(),
                    head: half(6).into(),
                    tail: half(7).into(),
                },
                b"",
            ),
        ),
        (
            "aio-events",
            record(
                &AioEvents {
                    context: half(1).into(),
                    first: half(2).into(),
                },
                b"results",
            ),
        ),
        (
            "build",
            record(
                &Build {
                    file: half(1).into(),
                    segments: core::array::from_fn(|index| index as u8),
                },
                b"build-id",
            ),
        ),
        (
            "access",
            record(
                &Access {
                    file: half(1).into(),
                    mode: half(2).into(),
                    uid: half(3).into(),
                    gid: half(4).into(),
                },
                b"",
            ),
        ),
        (
            "attribute",
            record(
                &Attribute {
                    file: half(1).into(),
                    flags: half(2).into(),
                    name: half(3).into(),
                },
                b"user.notevalue",
            ),
        ),
        (
            "directory",
            record(
                &Directory {
                    mode: half(1).into(),
                    uid: half(2).into(),
                    gid: half(3).into(),
                },
                b"/srv/data",
            ),
        ),
        (
            "blocks",
            record(
                &Blocks {
                    file: half(1).into(),
                    flags: half(2).into(),
                    first: word(1).into(),
                },
                b"digests",
            ),
        ),
        (
            "copied-root",
            record(
                &CopiedRoot {
                    flags: half(1).into(),
                },
                b"/srv/job",
            ),
        ),
        (
            "copied-node",
            record(
                &CopiedNode {
                    mode: half(1).into(),
                    uid: half(2).into(),
                    gid: half(3).into(),
                    flags: half(4).into(),
                    size: word(5).into(),
                    mtime_seconds: (-6).into(),
                    mtime_nanoseconds: half(7).into(),
                    path: half(8).into(),
                },
                b"/srv/job/linktarget",
            ),
        ),
        (
            "database",
            record(
                &Database {
                    file: half(1).into(),
                },
                b"",
            ),
        ),
        (
            "remnant",
            record(
                &Remnant {
                    inode: word(1).into(),
                    size: word(2).into(),
                    mtime_seconds: (-3).into(),
                    mtime_nanoseconds: half(4).into(),
                },
                b"/srv/data/journal",
            ),
        ),
        (
            "kernel-file",
            record(
                &KernelFile {
                    file: half(1).into(),
                    fd: half(2).into(),
                    tid: half(3).into(),
                    subject: half(4).into(),
                    number: half(5).into(),
                    flags: half(6).into(),
                },
                b"",
            ),
        ),
        (
            "kernel-text",
            record(
                &KernelText {
                    file: half(1).into(),
                    fd: half(2).into(),
                    tid: half(3).into(),
                    flags: half(4).into(),
                    position: word(5).into(),
                },
                b"text",
            ),
        ),
        (
            "detached-lock",
            record(
                &DetachedLock {
                    lock: FileLock {
                        file: half(1).into(),
                        kind: half(2).into(),
                        exclusive: half(3).into(),
                        reserved: 0.into(),
                        start: word(4).into(),
                        last: word(5).into(),
                    },
                },
                b"",
            ),
        ),
        (
            "former-name",
            record(
                &FormerName {
                    file: half(1).into(),
                },
                b"/old",
            ),
        ),
        (
            "label",
            record(&Label { id: half(1).into() }, b"web//&guard"),
        ),
        (
            "thread-label",
            record(
                &ThreadLabel {
                    tid: half(1).into(),
                    label: half(2).into(),
                    previous: half(3).into(),
                    next: half(4).into(),
                    bound: half(5).into(),
                    reserved: 0.into(),
                    token: word(6).into(),
                },
                b"",
            ),
        ),
        (
            "file-label",
            record(
                &FileLabel {
                    file: half(1).into(),
                    fd: half(2).into(),
                    label: half(3).into(),
                    allowed: half(4).into(),
                    socket: half(5).into(),
                    peer: half(6).into(),
                    flags: half(7).into(),
                },
                b"",
            ),
        ),
        (
            "profile",
            record(
                &Profile {
                    mode: half(1).into(),
                    hash: [2; 32],
                },
                b"web",
            ),
        ),
        (
            "shared-memory",
            record(
                &SharedMemory {
                    ipc: ipc(),
                    size: word(9).into(),
                    attached: (-10).into(),
                    detached: (-11).into(),
                    creator_pid: half(12).into(),
                    last_pid: half(13).into(),
                },
                b"",
            ),
        ),
        (
            "semaphore-set",
            record(
                &SemaphoreSet {
                    ipc: ipc(),
                    operated: (-9).into(),
                },
                &[1, 2, 3, 4, 5, 6, 7, 8],
            ),
        ),
        (
            "semaphore-undo",
            record(
                &SemaphoreUndo {
                    set: half(1).into(),
                    tid: half(2).into(),
                },
                &[1, 2],
            ),
        ),
        (
            "message-queue",
            record(
                &MessageQueue {
                    ipc: ipc(),
                    most: word(9).into(),
                    sent: (-10).into(),
                    received: (-11).into(),
                    sender_pid: half(12).into(),
                    receiver_pid: half(13).into(),
                },
                b"",
            ),
        ),
        (
            "queued-message",
            record(
                &QueuedMessage {
                    queue: half(1).into(),
                    goes_on: half(2).into(),
                    kind: (-3).into(),
                },
                b"a message",
            ),
        ),
        (
            "bpf-map",
            record(
                &BpfMap {
                    file: half(1).into(),
                    kind: half(2).into(),
                    key_size: half(3).into(),
                    value_size: half(4).into(),
                    most: half(5).into(),
                    settings: half(6).into(),
                    flags: half(7).into(),
                    cpus: half(8).into(),
                    name: *b"a name of a map\0",
                },
                b"",
            ),
        ),
        (
            "bpf-data",
            record(
                &BpfData {
                    file: half(1).into(),
                },
                b"keys and values",
            ),
        ),
        (
            "mqueue",
            record(
                &Mqueue {
                    file: half(1).into(),
                    flags: half(2).into(),
                    most: word(3).into(),
                    size: word(4).into(),
                    uid: half(5).into(),
                    gid: half(6).into(),
                    payer: half(7).into(),
                    reserved: 0.into(),
                },
                b"",
            ),
        ),
        (
            "mqueue-message",
            record(
                &MqueueMessage {
                    file: half(1).into(),
                    priority: half(2).into(),
                    goes_on: half(3).into(),
                    reserved: 0.into(),
                },
                b"an urgent message",
            ),
        ),
        (
            "mqueue-notification",
            record(
                &MqueueNotification {
                    file: half(1).into(),
                    pid: half(2).into(),
                    kind: half(3).into(),
                    signal: half(4).into(),
                    value: word(5).into(),
                },
                b"",
            ),
        ),
    ]
}

fn ipc() -> Ipc {
    Ipc {
        id: half(1).into(),
        key: half(2).into(),
        mode: half(3).into(),
        uid: half(4).into(),
        gid: half(5).into(),
        creator_uid: half(6).into(),
        creator_gid: half(7).into(),
        flags: half(8).into(),
        changed: (-9).into(),
    }
}

fn terminal() -> Terminal {
    Terminal {
        pair: half(1).into(),
        index: half(2).into(),
        flags: half(3).into(),
        session: half(4).into(),
        foreground: half(5).into(),
        uid: half(6).into(),
        gid: half(7).into(),
        mode: half(8).into(),
        input: half(9).into(),
        output: half(10).into(),
        control: half(11).into(),
        local: half(12).into(),
        input_speed: half(13).into(),
        output_speed: half(14).into(),
        rows: 15.into(),
        columns: 16.into(),
        width: 17.into(),
        height: 18.into(),
        characters: std::array::from_fn(|index| index as u8 + 19),
        discipline: 38,
    }
}

fn unix_socket() -> UnixSocket {
    UnixSocket {
        file: half(1).into(),
        peer: half(2).into(),
        kind: half(3).into(),
        flags: half(4).into(),
        shutdown: half(5).into(),
        backlog: half(6).into(),
        error: half(7).into(),
        send_buffer: half(8).into(),
        receive_buffer: half(9).into(),
        low_water: half(10).into(),
        peek_offset: 0x4433_220b.into(),
        peer_pid: half(12).into(),
        peer_uid: half(13).into(),
        peer_gid: half(14).into(),
        send_timeout: word(1).into(),
        receive_timeout: word(2).into(),
    }
}

fn usage(first: u64) -> Usage {
    let next = |step: u64| word(first + step).into();
    Usage {
        user_time: next(0),
        system_time: next(1),
        guest_time: next(2),
        run_time: next(3),
        voluntary_switches: next(4),
        involuntary_switches: next(5),
        minor_faults: next(6),
        major_faults: next(7),
        blocks_in: next(8),
        blocks_out: next(9),
    }
}

fn told(first: u64) -> Told {
    Told {
        user_time: word(first).into(),
        system_time: word(first + 1).into(),
    }
}

fn io(first: u64) -> Io {
    let next = |step: u64| word(first + step).into();
    Io {
        read: next(0),
        written: next(1),
        read_calls: next(2),
        write_calls: next(3),
        storage_read: next(4),
        storage_written: next(5),
        cancelled: next(6),
    }
}

fn process_usage() -> ProcessUsage {
    ProcessUsage {
        ended: usage(1),
        children: usage(11),
        told: told(21),
        io: io(23),
        peak_before: word(30).into(),
        peak_of_children: word(31).into(),
        peak_resident: word(32).into(),
        peak_mapped: word(33).into(),
    }
}

fn thread_usage() -> ThreadUsage {
    ThreadUsage {
        tid: half(1).into(),
        reserved: 0.into(),
        start: (-2).into(),
        start_boottime: (-3).into(),
        usage: usage(4),
        told: told(14),
        io: io(16),
        runs: word(23).into(),
        run_delay: word(24).into(),
    }
}

fn process() -> Process {
    Process {
        pid: half(1).into(),
        host_pid: half(2).into(),
        parent_pid: half(3).into(),
        group: half(4).into(),
        session: half(5).into(),
        threads: half(6).into(),
        facts: word(7).into(),
        executable: half(8).into(),
        working_directory: half(9).into(),
        root_directory: half(10).into(),
        exit_signal: half(11).into(),
        umask: half(12).into(),
        personality: half(13).into(),
        coredump_filter: half(14).into(),
        oom_score_adj: (-15).into(),
        stop: half(16).into(),
        dumpable: 17,
        subreaper: 18,
        outside: 19,
        chooses_timer_ids: 21,
        parent_tid: half(20).into(),
    }
}

fn sharing() -> Sharing {
    Sharing {
        memory: half(1).into(),
        descriptors: half(2).into(),
        directories: half(3).into(),
        actions: half(4).into(),
        undo: half(5).into(),
    }
}

fn zombie() -> Zombie {
    Zombie {
        pid: half(1).into(),
        host_pid: half(2).into(),
        parent_pid: half(3).into(),
        parent_tid: half(4).into(),
        group: half(5).into(),
        session: half(6).into(),
        exit_signal: half(7).into(),
        status: half(8).into(),
        uid: half(9).into(),
        gid: half(10).into(),
        comm: *b"ended\0\0\0\0\0\0\0\0\0\0\0",
        outside: 3,
        reserved: [0; 3],
    }
}

fn limits() -> Limits {
    let mut index = 0;
    let mut next = || {
        index += 1;
        word(index).into()
    };
    Limits {
        limits: [(); LIMIT_COUNT].map(|()| Limit {
            current: next(),
            maximum: next(),
        }),
    }
}

fn clocks() -> Clocks {
    Clocks {
        realtime: (word(1) as i64).into(),
        monotonic: 2.into(),
        boottime: 3.into(),
        monotonic_offset: (-4).into(),
        boottime_offset: (-5).into(),
    }
}

fn namespaces() -> Namespaces {
    Namespaces {
        mnt: half(1).into(),
        uts: half(2).into(),
        ipc: half(3).into(),
        net: half(4).into(),
        pid: half(5).into(),
        pid_for_children: half(6).into(),
        user: half(7).into(),
        cgroup: half(8).into(),
        time: half(9).into(),
        time_for_children: half(10).into(),
        last_pid: half(11).into(),
    }
}

fn memory() -> Memory {
    Memory {
        start_code: word(1).into(),
        end_code: word(2).into(),
        start_data: word(3).into(),
        end_data: word(4).into(),
        start_brk: word(5).into(),
        brk: word(6).into(),
        start_stack: word(7).into(),
        arg_start: word(8).into(),
        arg_end: word(9).into(),
        env_start: word(10).into(),
        env_end: word(11).into(),
        vvar_start: word(12).into(),
        vdso_start: word(13).into(),
        vdso_end: word(14).into(),
        map_base: word(16).into(),
        lock_flags: half(15).into(),
        settings: half(30).into(),
    }
}

fn mapping() -> Vma {
    Vma {
        start: word(1).into(),
        end: word(2).into(),
        offset: word(3).into(),
        flags: word(4).into(),
        file: half(5).into(),
        page_shift: 21,
        protection_key: 3,
        reserved: [0; 2],
    }
}

fn policy() -> MemoryPolicy {
    MemoryPolicy {
        start: word(1).into(),
        end: word(2).into(),
        tid: half(3).into(),
        home_node: half(4).into(),
        mode: PolicyMode::WeightedInterleave as u8,
        flags: 5,
        reserved: [0; 2],
    }
}

fn file() -> File {
    File {
        id: half(1).into(),
        kind: (FileKind::Pipe as u16).into(),
        reserved: 0.into(),
        flags: half(2).into(),
        mode: half(3).into(),
        position: word(4).into(),
        device: word(5).into(),
        inode: word(6).into(),
        size: word(7).into(),
        mtime_seconds: (-8).into(),
        mtime_nanoseconds: half(9).into(),
        outside: half(10).into(),
        special: word(11).into(),
    }
}

fn thread() -> Thread {
    Thread {
        tid: half(1).into(),
        host_tid: half(2).into(),
        flags: half(3).into(),
        policy: half(4).into(),
        nice: (-5).into(),
        priority: half(6).into(),
        blocked: word(7).into(),
        saved_mask: word(8).into(),
        altstack_start: word(9).into(),
        altstack_size: word(10).into(),
        altstack_flags: half(11).into(),
        parent_death_signal: half(12).into(),
        robust_list: word(13).into(),
        clear_child_tid: word(14).into(),
        rseq_start: word(15).into(),
        rseq_length: half(16).into(),
        rseq_signature: half(17).into(),
        rseq_version: half(18).into(),
        rseq_cpu: half(20).into(),
        rseq_node: half(21).into(),
        rseq_concurrency: half(22).into(),
        timer_slack: word(19).into(),
        deadline: (-23).into(),
        comm: *b"a-thread's-name\0",
    }
}

fn restart() -> Restart {
    Restart {
        tid: half(1).into(),
        kind: (RestartKind::Futex as u32).into(),
        selector: half(2).into(),
        argument: half(3).into(),
        expires: (-4).into(),
        address: word(5).into(),
        address2: word(6).into(),
        bitset: half(7).into(),
        reserved: 0.into(),
    }
}

fn credentials() -> Credentials {
    Credentials {
        tid: half(1).into(),
        securebits: half(2).into(),
        uid: half(3).into(),
        euid: half(4).into(),
        suid: half(5).into(),
        fsuid: half(6).into(),
        gid: half(7).into(),
        egid: half(8).into(),
        sgid: half(9).into(),
        fsgid: half(10).into(),
        inheritable: word(11).into(),
        permitted: word(12).into(),
        effective: word(13).into(),
        bounding: word(14).into(),
        ambient: word(15).into(),
    }
}

fn seccomp_filter() -> Vec<u8> {
    let filter = SeccompFilter {
        id: half(1).into(),
        parent: half(2).into(),
        flags: half(3).into(),
        reserved: 0.into(),
    };
    let instruction = Instruction {
        code: 0x2211.into(),
        jump_true: 0x33,
        jump_false: 0x44,
        k: half(4).into(),
    };
    record(&filter, instruction.as_bytes())
}

fn action() -> Action {
    Action {
        signal: half(1).into(),
        reserved: 0.into(),
        handler: word(2).into(),
        flags: word(3).into(),
        restorer: word(4).into(),
        mask: word(5).into(),
    }
}

fn pending() -> Pending {
    let mut siginfo = [0; SIGINFO_SIZE];
    for (index, byte) in siginfo.iter_mut().enumerate() {
        *byte = index as u8;
    }
    Pending {
        tid: half(1).into(),
        reserved: 0.into(),
        siginfo,
    }
}

/// What is not a record.
fn headers() -> Vec<(&'static str, Vec<u8>)> {
    let message = MessageHeader {
        magic: MESSAGE_MAGIC.into(),
        version: 0x2211.into(),
        kind: 0x4433.into(),
        length: half(1).into(),
        checksum: half(2).into(),
    };
    let pages = PageHeader {
        magic: PAGE_MAGIC.into(),
        pages: half(1).into(),
        address: word(2).into(),
    };
    let range = PageRange {
        start: word(1).into(),
        end: word(2).into(),
    };
    vec![
        ("message-header", message.as_bytes().to_vec()),
        ("page-header", pages.as_bytes().to_vec()),
        ("page-range", range.as_bytes().to_vec()),
    ]
}

/// Numbers whose meaning never changes.
fn numbers() -> String {
    let mut text = String::new();
    let mut line = |name: &str, number: u32| {
        writeln!(text, "{name} = {number}").expect("a string takes everything")
    };
    for kind in Kind::ALL {
        line(&format!("Kind::{kind:?}"), kind as u32);
    }
    for kind in FileKind::ALL {
        line(&format!("FileKind::{kind:?}"), kind as u32);
    }
    for kind in RestartKind::ALL {
        line(&format!("RestartKind::{kind:?}"), kind as u32);
    }
    for command in Command::ALL {
        line(&format!("Command::{command:?}"), command as u32);
    }
    for kind in MessageKind::ALL {
        line(&format!("MessageKind::{kind:?}"), kind as u32);
    }
    for (name, bits) in flags() {
        writeln!(text, "{name} = bit {}", bits.trailing_zeros())
            .expect("a string takes everything");
    }
    text
}

macro_rules! flags {
    ($($module:ident: $($name:ident)*;)*) => {
        /// Every flag with its name.
        fn flags() -> Vec<(&'static str, u64)> {
            vec![$($((concat!(stringify!($module), "::", stringify!($name)), u64::from($module::$name)),)*)*]
        }
    };
}

flags! {
    thread:
        RESTORE_MASK
        RESET_ON_FORK
        NO_NEW_PRIVS
        PINNED
        THREAD_KEYRING
        PROCESS_KEYRING
        NO_TSC
        NO_CPUID;
    speculation:
        STORES
        STORES_FOR_GOOD
        STORES_UNTIL_EXEC
        BRANCHES
        BRANCHES_FOR_GOOD
        CACHE;
    segment:
        BITS_32
        STACK
        CODE
        READ_OR_EXECUTE
        PAGES
        ABSENT
        USEABLE;
    facts:
        KERNEL_THREAD
        INIT
        CHILDREN
        TRACED
        TRACER
        SECCOMP_LISTENER
        COMPAT
        MEMORY_SHARED
        FILES_SHARED
        FS_SHARED
        SIGHAND_SHARED
        VFORK_PARENT
        VFORK_CHILD
        IO_URING
        AIO
        POSIX_TIMER
        EXITING
        IO_PORTS
        BREAKPOINT
        SHADOW_STACK
        AMX
        PERF_EVENTS
        SEM_UNDO
        KEYRINGS
        LSM_LABEL
        SCHED_SPECIAL
        UPROBES
        TERMINAL
        USERFAULTFD
        ODD_PARENT
        UNKNOWN_MAPPING
        UNKNOWN_RESTART
        IO_CONTEXT_SHARED;
    vma:
        READ
        WRITE
        EXEC
        SHARED
        GROWSDOWN
        NORESERVE
        FILE
        SHARED_ANONYMOUS
        SPECIAL
        LOCKED
        LOCK_ON_FAULT
        DONTFORK
        DONTDUMP
        WIPEONFORK
        SEQUENTIAL
        RANDOM
        HUGEPAGE
        NOHUGEPAGE
        MERGEABLE
        DROPPABLE
        SEALED
        MAYBE_GUARD
        HUGETLB
        DEVICE
        USERFAULTFD
        POLICY
        PROTECTION_KEY
        SHADOW_STACK
        SYNC
        MAY_WRITE
        UNKNOWN
        ACCOUNT
        SYSV
        RING
        AIO;
    open:
        READ
        WRITE
        APPEND
        NONBLOCK
        DIRECT
        SYNC
        DSYNC
        NOATIME
        PATH
        DIRECTORY
        NOFOLLOW
        ASYNC
        TMPFILE
        UNLINKED
        OWNER
        LOCKED
        NO_PATH
        NOT_A_DESCRIPTOR LINKABLE NAMED_ELSEWHERE CONTENT_SHARED HUGE_PAGES WRITE_LEASE;
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (index, byte) in bytes.iter().enumerate() {
        let gap = if index % 32 == 0 { "\n " } else { "" };
        write!(text, "{gap}{byte:02x}").expect("a string takes everything");
    }
    text
}

#[test]
fn bytes_are_those_of_version_1() {
    let mut now = String::from("# The bytes of version 1. See ../golden.rs.\n\n");
    for (name, bytes) in records().into_iter().chain(headers()) {
        writeln!(now, "{name} {}{}\n", bytes.len(), hex(&bytes))
            .expect("a string takes everything");
    }
    now.push_str(&numbers());
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/v1.txt");
    if std::env::var_os("UPDATE").is_some() {
        fs::create_dir_all(path.parent().expect("a file")).expect("a directory");
        fs::write(&path, &now).expect("writable");
    }
    let kept = fs::read_to_string(&path).expect("the golden bytes");
    for (line, (now, kept)) in now.lines().zip(kept.lines()).enumerate() {
        assert_eq!(now, kept, "line {} of {}", line + 1, path.display());
    }
    assert_eq!(now.lines().count(), kept.lines().count());
}

#[test]
fn there_are_golden_bytes_of_every_kind() {
    let all: Vec<u8> = records().into_iter().flat_map(|(_, bytes)| bytes).collect();
    let kinds: BTreeSet<_> = Reader::new(&all)
        .map(|record| record.expect("good records").kind)
        .collect();
    assert_eq!(kinds, Kind::ALL.into());
}
