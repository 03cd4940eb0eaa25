// SPDX-License-Identifier: GPL-2.0
//! Admission: derives the obstacles to a migration from the module's records.
//!
//! All obstacles are reported, not only the first. The same functions check the survey of a running process and the
//! capture of a frozen one.

mod aio;
mod inet;
mod log;
mod netlink;
mod packet;
mod rings;
mod shared;
mod sockets;
mod stream;
mod terminals;
mod unix;

use crate::obstacle::selection;
use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use pmig_wire::file::open;
use pmig_wire::file::Descriptor;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::kernel_file::Subject;
use pmig_wire::kernel_file::KERNEL_FILE_HALF_READ;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::Target;
use pmig_wire::pidfd::PIDFD_AUTOKILL;
use pmig_wire::pidfd::PIDFD_CORE_DUMP;
use pmig_wire::process::facts;
use pmig_wire::process::Namespaces;
use pmig_wire::process::Process;
use pmig_wire::process::GROUP_OUTSIDE;
use pmig_wire::process::SESSION_OUTSIDE;
use pmig_wire::record::Kind;
use pmig_wire::record::Payload;
use pmig_wire::record::Reader;
use pmig_wire::thread::Restart;
use pmig_wire::thread::RestartKind;
use pmig_wire::thread::Thread;

pub use stream::records;
pub use unix::moves_in_socket;

/// What admission needs to know besides the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Context<'a> {
    /// The PIDs of the migrated processes in their own PID namespace, in ascending order.
    pub members: &'a [u32],
    /// Whether the processes are frozen. A survey of running processes may miss a newly forked child.
    pub is_frozen: bool,
    /// The namespaces that count as the host's own: those of its init process.
    pub host: Option<Namespaces>,
    /// Whether their PID and time namespaces were created by pmig, or can migrate with them.
    pub pids_move: bool,
    /// PID of pmig on this host, 0 if that does not matter.
    pub own_pid: u32,
}

/// The obstacle for each bit of [`Process::facts`].
pub static FACTS: &[(u64, &Obstacle)] = &[
    (facts::KERNEL_THREAD, &selection::KERNEL_THREAD),
    (facts::INIT, &selection::INIT),
    (facts::CHILDREN, &found::CHILDREN),
    (facts::TRACED, &found::TRACED),
    (facts::TRACER, &found::TRACER),
    (facts::SECCOMP_LISTENER, &found::SECCOMP_LISTENER),
    (facts::COMPAT, &found::COMPAT),
    (facts::MEMORY_SHARED, &found::MEMORY_SHARED),
    (facts::FILES_SHARED, &found::FILES_SHARED),
    (facts::FS_SHARED, &found::FS_SHARED),
    (facts::SIGHAND_SHARED, &found::SIGHAND_SHARED),
    (facts::VFORK_PARENT, &found::VFORK_PARENT),
    (facts::VFORK_CHILD, &found::VFORK_CHILD),
    (facts::IO_URING, &found::IO_URING),
    (facts::AIO, &found::AIO_BUSY),
    (facts::POSIX_TIMER, &found::POSIX_TIMER),
    (facts::EXITING, &selection::EXITING),
    (facts::IO_PORTS, &found::IO_PORTS),
    (facts::BREAKPOINT, &found::BREAKPOINT),
    (facts::SHADOW_STACK, &found::SHADOW_STACK),
    (facts::PERF_EVENTS, &found::PERF_EVENTS),
    (facts::SEM_UNDO, &found::SEM_UNDO),
    (facts::KEYRINGS, &found::KEYRINGS),
    (facts::LSM_LABEL, &found::LSM_LABEL),
    (facts::SCHED_SPECIAL, &found::SCHED_SPECIAL),
    (facts::UPROBES, &found::UPROBES),
    (facts::TERMINAL, &found::TERMINAL),
    (facts::USERFAULTFD, &found::USERFAULTFD),
    (facts::ODD_PARENT, &found::ODD_PARENT),
    (facts::UNKNOWN_MAPPING, &found::UNKNOWN_MAPPING),
    (facts::UNKNOWN_RESTART, &found::UNKNOWN_RESTART),
    (facts::IO_CONTEXT_SHARED, &found::IO_CONTEXT_SHARED),
];

/// The obstacle for each mapping flag that cannot be migrated.
pub static MAPPING_FLAGS: &[(u64, &Obstacle)] = &[
    (vma::DEVICE, &found::DEVICE_MEMORY),
    (vma::USERFAULTFD, &found::MAPPING_USERFAULTFD),
    (vma::SHADOW_STACK, &found::MAPPING_SHADOW_STACK),
    (vma::SYNC, &found::MAPPING_SYNC),
    (vma::UNKNOWN, &found::UNKNOWN_MAPPING),
    (vma::SYSV, &found::MAPPING_SYSV),
];

/// The mapping flags that are restored, or that follow from others.
pub const MOVABLE_MAPPING_FLAGS: u64 = vma::READ
    | vma::WRITE
    | vma::EXEC
    | vma::SHARED
    | vma::GROWSDOWN
    | vma::NORESERVE
    | vma::FILE
    | vma::SHARED_ANONYMOUS
    | vma::SPECIAL
    | vma::LOCKED
    | vma::LOCK_ON_FAULT
    | vma::DONTFORK
    | vma::DONTDUMP
    | vma::WIPEONFORK
    | vma::SEQUENTIAL
    | vma::RANDOM
    | vma::HUGEPAGE
    | vma::NOHUGEPAGE
    | vma::MERGEABLE
    | vma::DROPPABLE
    | vma::SEALED
    | vma::MAY_WRITE
    | vma::ACCOUNT
    | vma::MAYBE_GUARD
    | vma::HUGETLB
    | vma::POLICY
    | vma::PROTECTION_KEY
    | vma::RING
    | vma::AIO;

/// Path prefix of files from `memfd_create` (mm/memfd.c).
pub const MEMFD: &[u8] = b"/memfd:";

/// The open file flags that this version knows.
pub const KNOWN_FILE_FLAGS: u32 = open::READ
    | open::WRITE
    | open::APPEND
    | open::NONBLOCK
    | open::DIRECT
    | open::SYNC
    | open::DSYNC
    | open::NOATIME
    | open::PATH
    | open::DIRECTORY
    | open::NOFOLLOW
    | open::ASYNC
    | open::TMPFILE
    | open::UNLINKED
    | open::OWNER
    | open::LOCKED
    | open::NO_PATH
    | open::NOT_A_DESCRIPTOR
    | open::LINKABLE
    | open::NAMED_ELSEWHERE
    | open::CONTENT_SHARED
    | open::HUGE_PAGES
    | open::WRITE_LEASE
    | open::FOLLOWS
    | open::OTHER_PRIVILEGES;

/// Returns the obstacle for a kind of file, or `None` if the kind can be migrated.
pub const fn file_kind(kind: FileKind) -> Option<&'static Obstacle> {
    match kind {
        FileKind::Regular
        | FileKind::Directory
        | FileKind::Pipe
        | FileKind::Fifo
        | FileKind::Memfd
        | FileKind::MemoryDevice
        | FileKind::Terminal
        | FileKind::Socket
        | FileKind::Epoll
        | FileKind::Eventfd
        | FileKind::Signalfd
        | FileKind::Timerfd
        | FileKind::Pidfd
        | FileKind::Inotify
        | FileKind::Fanotify
        | FileKind::MessageQueue
        | FileKind::IoUring
        | FileKind::BpfMap
        | FileKind::Tun
        | FileKind::Relayed
        | FileKind::Kernel
        | FileKind::Path => None,
        FileKind::CharDevice => Some(&found::CHAR_DEVICE),
        FileKind::BlockDevice => Some(&found::BLOCK_DEVICE),
        FileKind::Userfaultfd => Some(&found::USERFAULTFD_FILE),
        FileKind::PerfEvent => Some(&found::PERF_EVENT_FILE),
        FileKind::Bpf => Some(&found::BPF),
        FileKind::Other => Some(&found::OTHER_FILE),
    }
}

/// Reports the obstacles in one `Process` record.
pub fn process(
    process: &Process,
    context: &Context<'_>,
    report: &mut impl FnMut(&'static Obstacle, Object),
) {
    let mut rest = process.facts.get() & !facts::AMX;
    if !context.is_frozen {
        // The child was just forked, and will be part of the tree by the freeze.
        rest &= !facts::CHILDREN;
    }
    for (bit, obstacle) in FACTS {
        if rest & bit == 0 {
            continue;
        }
        rest &= !bit;
        report(obstacle, Object::Process);
    }
    unknown_bits(rest, |bit| {
        report(&found::UNKNOWN_FACT, Object::Bit { bit })
    });

    if context.own_pid != 0 && process.host_pid.get() == context.own_pid {
        report(&selection::PMIG_ITSELF, Object::Process);
    }
    // An orphan's parent is its namespace's init on both hosts.
    let parent = process.parent_pid.get();
    if parent != 1 && context.members.binary_search(&parent).is_err() {
        report(&found::PARENT_CHANGES, Object::Process);
    }
    if process.outside & GROUP_OUTSIDE != 0 {
        report(&found::GROUP_CHANGES, Object::Process);
    }
    if process.outside & SESSION_OUTSIDE != 0 {
        report(&found::SESSION_CHANGES, Object::Process);
    }
}

/// Reports the obstacles in one `Namespaces` record.
pub fn namespaces(
    own: &Namespaces,
    context: &Context<'_>,
    report: &mut impl FnMut(&'static Obstacle, Object),
) {
    let children = own.pid_for_children != own.pid || own.time_for_children != own.time;
    if children {
        report(&found::CHILD_NAMESPACE, Object::Process);
    }
    let Some(host) = &context.host else {
        return;
    };
    // The columns: the process's namespace, the host's, and whether pmig creates this kind to preserve PIDs or clocks.
    let kinds = [
        (own.mnt, host.mnt, true, &found::MOUNT_NAMESPACE),
        (own.uts, host.uts, false, &found::UTS_NAMESPACE),
        (own.ipc, host.ipc, false, &found::IPC_NAMESPACE),
        (own.net, host.net, false, &found::NETWORK_NAMESPACE),
        (own.pid, host.pid, true, &found::PID_NAMESPACE),
        (own.user, host.user, false, &found::USER_NAMESPACE),
        (own.cgroup, host.cgroup, false, &found::CGROUP_NAMESPACE),
        (own.time, host.time, true, &found::TIME_NAMESPACE),
    ];
    for (number, expected, pmig_creates, obstacle) in kinds {
        if number != expected && !(pmig_creates && context.pids_move) {
            report(obstacle, Object::Process);
        }
    }
}

/// Reports the obstacles in one `Thread` record.
pub fn thread(thread: &Thread, report: &mut impl FnMut(&'static Obstacle, Object)) {
    if !crate::validate::policy_is_known(thread.policy.get()) {
        let tid = thread.tid.get();
        report(&found::SCHED_SPECIAL, Object::Thread { tid });
    }
}

/// Reports the obstacles in one `Restart` record.
pub fn restart(restart: &Restart, report: &mut impl FnMut(&'static Obstacle, Object)) {
    if RestartKind::from_wire(restart.kind.get()).is_none() {
        let tid = restart.tid.get();
        report(&found::UNKNOWN_RESTART, Object::Thread { tid });
    }
}

/// Reports the obstacles in one `Vma` record.
pub fn mapping(mapping: &Vma, report: &mut impl FnMut(&'static Obstacle, Object)) {
    let object = Object::Mapping {
        start: mapping.start.get(),
        end: mapping.end.get(),
    };
    let mut rest = mapping.flags.get() & !MOVABLE_MAPPING_FLAGS;
    for (bit, obstacle) in MAPPING_FLAGS {
        if rest & bit != 0 {
            rest &= !bit;
            report(obstacle, object);
        }
    }
    if rest != 0 {
        report(&found::UNKNOWN_MAPPING_FLAG, object);
    }
}

/// Reports the obstacles in one `File` record. `object` is how the process refers to the file.
///
/// A memfd without a file descriptor is judged by its mappings, in [`records`].
pub fn file(
    file: &File,
    path: &[u8],
    object: Object,
    report: &mut impl FnMut(&'static Obstacle, Object),
) {
    let flags = file.flags.get();
    let has = |bit: u32| flags & bit != 0;
    let kind = FileKind::from_wire(file.kind.get());
    match kind {
        None => report(&found::UNKNOWN_FILE_KIND, object),
        Some(FileKind::Memfd) if has(open::NOT_A_DESCRIPTOR) => {}
        Some(FileKind::Memfd) if !path.starts_with(MEMFD) => report(&found::MEMFD, object),
        // It can only be classified through a file descriptor.
        Some(FileKind::Kernel) if has(open::NOT_A_DESCRIPTOR) => {
            report(&found::KERNEL_FILE, object)
        }
        Some(kind) => {
            if let Some(obstacle) = file_kind(kind) {
                report(obstacle, object);
            }
        }
    }
    if flags & !KNOWN_FILE_FLAGS != 0 {
        report(&found::UNKNOWN_FILE_FLAG, object);
    }
    if has(open::OWNER) || has(open::ASYNC) {
        // The owner can only be captured completely if the file has a descriptor and is not shared outside the tree.
        if has(open::NOT_A_DESCRIPTOR) || file.outside.get() != 0 {
            report(&found::FILE_OWNER, object);
        }
        // A directory usually gets an owner only from `fcntl(F_NOTIFY)` (fs/notify/dnotify/dnotify.c).
        if kind == Some(FileKind::Directory) {
            report(&found::DIRECTORY_NOTIFY, object);
        }
    }
    // A lock that belongs to the open file can only migrate with all holders of that file.
    let is_shared = file.outside.get() != 0 || has(open::NOT_A_DESCRIPTOR);
    // Reading a ghost file's data means opening it, which breaks the lease.
    let breaks = has(open::WRITE_LEASE) && has(open::UNLINKED);
    if (has(open::LOCKED) && is_shared) || breaks {
        report(&found::FILE_LOCK, object);
    }
    // The rest applies to migratable kinds only; the others are already refused.
    let Some(kind) = kind else { return };
    if file_kind(kind).is_some() {
        return;
    }
    let named = matches!(
        kind,
        FileKind::Regular
            | FileKind::Directory
            | FileKind::Fifo
            | FileKind::MemoryDevice
            | FileKind::Path
    );
    // A file takes only one PSI trigger, so nothing more can be written to it.
    let can_write = has(open::WRITE) && !(file.special.get() != 0 && path.ends_with(b".pressure"));
    if has(open::OTHER_PRIVILEGES) && (can_write || checks_opener(path)) {
        report(&found::KERNEL_FILE_PRIVILEGES, object);
    }
    let can_be_ghost = matches!(
        kind,
        FileKind::Regular | FileKind::Directory | FileKind::Fifo
    );
    if can_be_ghost && has(open::UNLINKED) && !has(open::NAMED_ELSEWHERE) {
        // It is recreated as a ghost file.
        if has(open::CONTENT_SHARED) {
            report(&found::UNLINKED_SHARED, object);
        }
    } else if named && has(open::UNLINKED) {
        report(&found::UNLINKED, object);
    }
    // An unlinked hugetlbfs file cannot be opened by others.
    if kind == FileKind::Regular && has(open::HUGE_PAGES) && !has(open::UNLINKED) {
        report(&found::HUGETLB, object);
    }
    if named && has(open::NO_PATH) {
        report(&found::NO_PATH, object);
    }
    // A file without a descriptor is either mapped, which others may do as well, or a socket in flight.
    let is_own = matches!(kind, FileKind::Socket | FileKind::BpfMap);
    if file.outside.get() == 0 || (has(open::NOT_A_DESCRIPTOR) && !is_own) {
        return;
    }
    match kind {
        FileKind::Pipe => report(&found::PIPE_OUTSIDE, object),
        FileKind::Fifo => report(&found::FIFO_OUTSIDE, object),
        FileKind::Memfd => report(&found::MEMFD_SHARED, object),
        // Checked with the record of its address family.
        FileKind::Socket => {}
        FileKind::MessageQueue => report(&found::MQUEUE_OUTSIDE, object),
        FileKind::BpfMap => report(&found::BPF_OUTSIDE, object),
        // An append-only writer ignores the file position; a directory's position is specific to its file system.
        FileKind::Regular if !has(open::APPEND) || has(open::READ) => {
            report(&found::DESCRIPTION_SHARED, object);
        }
        FileKind::Kernel if !has(open::PATH) => report(&found::DESCRIPTION_SHARED, object),
        FileKind::Regular
        | FileKind::Kernel
        | FileKind::Directory
        | FileKind::Pidfd
        | FileKind::Path => {}
        FileKind::Epoll
        | FileKind::Eventfd
        | FileKind::Signalfd
        | FileKind::Timerfd
        | FileKind::Inotify
        | FileKind::Fanotify => {
            report(&found::EVENTS_SHARED, object);
        }
        FileKind::IoUring => report(&found::IO_URING_SHARED, object),
        FileKind::Tun => report(&found::TUN_DEVICE, object),
        _ => {}
    }
}

/// Returns whether what a pseudo file gives its reader depends on the credentials with which it was opened (`f_cred`).
pub fn checks_opener(path: &[u8]) -> bool {
    const NAMES: [&[u8]; 7] = [
        b"kallsyms",
        b"modules",
        b"iomem",
        b"ioports",
        b"pagemap",
        b"stack",
        b"config",
    ];
    path.rsplit(|byte| *byte == b'/')
        .next()
        .is_some_and(|name| NAMES.contains(&name))
}

/// Reports the obstacles in one `Pidfd` record. `object` is how the process refers to it.
pub fn pidfd(pidfd: &Pidfd, object: Object, report: &mut impl FnMut(&'static Obstacle, Object)) {
    let flags = pidfd.flags.get();
    if !matches!(
        Target::from_wire(pidfd.target.get()),
        Some(Target::Task | Target::Gone)
    ) {
        report(&found::PIDFD, object);
    }
    if flags & PIDFD_AUTOKILL != 0 {
        report(&found::PIDFD_KILLS, object);
    }
    if flags & PIDFD_CORE_DUMP != 0 {
        report(&found::PIDFD_CORE, object);
    }
}

/// Reports the obstacles in one `KernelFile` record.
pub fn kernel_file(one: &KernelFile, report: &mut impl FnMut(&'static Obstacle)) {
    match Subject::from_wire(one.subject.get()) {
        Some(Subject::Host | Subject::Task) => {}
        Some(Subject::Outside) => report(&found::KERNEL_FILE_OUTSIDE),
        None | Some(Subject::Other) => report(&found::KERNEL_FILE),
    }
    if one.flags.get() & KERNEL_FILE_HALF_READ != 0 {
        report(&found::KERNEL_FILE_HALF);
    }
}

/// Iterates over the records of one kind, each with the host PID of its process.
fn each_of<'a, T: Payload + 'a>(
    records: &Reader<'a>,
    kind: Kind,
) -> impl Iterator<Item = (u32, &'a T)> {
    records
        .clone()
        .filter_map(Result::ok)
        .scan(0, move |pid, item| {
            if let (Kind::Process, Ok((process, _))) = (item.kind, item.parse::<Process>()) {
                *pid = process.host_pid.get();
            }
            Some((*pid, item))
        })
        .filter(move |(_, item)| item.kind == kind)
        .filter_map(|(pid, item)| item.parse::<T>().ok().map(|(payload, _)| (pid, payload)))
}

/// Returns whether the open file `id` is in a process's fd table, and not only in a thread's unshared one.
fn is_in_process_table(records: &Reader<'_>, id: u32) -> bool {
    let mut is_unshared = false;
    records.clone().filter_map(Result::ok).any(|item| {
        match item.kind {
            Kind::Process => is_unshared = false,
            Kind::Apart => is_unshared = true,
            _ => {}
        }
        let names = |(one, _): (&Descriptor, _)| one.file.get() == id;
        !is_unshared && item.parse().is_ok_and(names)
    })
}

/// Returns a process that has the open file `id`, and the file as an object: its first file descriptor, if it has one.
fn named(records: &Reader<'_>, id: u32) -> (u32, Object) {
    each_of::<Descriptor>(records, Kind::Descriptor)
        .find(|(_, descriptor)| descriptor.file.get() == id)
        .map_or((0, Object::File { file: id }), |(pid, descriptor)| {
            let fd = descriptor.fd.get();
            (pid, Object::Descriptor { fd, file: id })
        })
}

/// Calls `each` with the number of every bit that is set.
fn unknown_bits(mut word: u64, mut each: impl FnMut(u32)) {
    while word != 0 {
        let bit = word.trailing_zeros();
        each(bit);
        word &= word.wrapping_sub(1);
    }
}
