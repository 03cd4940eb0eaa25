// SPDX-License-Identifier: GPL-2.0
//! Admission of a whole record stream.

use super::aio;
use super::file;
use super::inet::inet_socket;
use super::kernel_file;
use super::log::is_log;
use super::log::is_output;
use super::mapping;
use super::named;
use super::namespaces;
use super::netlink::netlink_socket;
use super::packet::packet_socket;
use super::pidfd;
use super::process;
use super::restart;
use super::rings::is_ring;
use super::rings::ring;
use super::rings::slot_moves;
use super::shared::bpf_map;
use super::shared::is_mapped_memfd;
use super::shared::is_offered;
use super::shared::is_segment;
use super::shared::mapped_memfd;
use super::shared::mqueue;
use super::shared::notification_moves;
use super::shared::system_v;
use super::sockets::Family;
use super::sockets::Sockets;
use super::terminals::is_end_of_pair;
use super::terminals::master_of;
use super::terminals::terminal;
use super::terminals::terminal_moves;
use super::thread;
use super::unix::moves_in_flight;
use super::unix::sender_is_migrated;
use super::unix::unix_socket;
use super::unknown_bits;
use super::Context;
use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use crate::trace;
use core::ptr;
use pmig_wire::aio::AioContext;
use pmig_wire::aio::AIO_BUSY;
use pmig_wire::bpf::BpfMap;
use pmig_wire::event::EpollEntry;
use pmig_wire::event::Fanotify;
use pmig_wire::event::FanotifyMark;
use pmig_wire::event::Inotify;
use pmig_wire::event::InotifyWatch;
use pmig_wire::event::FANOTIFY_FLAGS;
use pmig_wire::file::DetachedLock;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use pmig_wire::filesync::Attribute;
use pmig_wire::filesync::ATTRIBUTE_TOO_LONG;
use pmig_wire::fown::FileOwner;
use pmig_wire::fown::Owner;
use pmig_wire::fown::OWNER_SEVERAL;
use pmig_wire::inet::InetSocket;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingPoller;
use pmig_wire::io_uring::RingSlot;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::mm::setting;
use pmig_wire::mm::vma;
use pmig_wire::mm::Memory;
use pmig_wire::mm::Vma;
use pmig_wire::mount::Space;
use pmig_wire::mqueue::Mqueue;
use pmig_wire::mqueue::MqueueNotification;
use pmig_wire::namespace::NamespaceKind;
use pmig_wire::namespace::OwnNamespace;
use pmig_wire::netlink_socket::NetlinkSocket;
use pmig_wire::packet::PacketSocket;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::process::facts;
use pmig_wire::process::InnerNumbers;
use pmig_wire::process::Namespaces;
use pmig_wire::process::Process;
use pmig_wire::process::Sharing;
use pmig_wire::ptrace::Trace;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;
use pmig_wire::syslog::LogSocket;
use pmig_wire::sysv::MessageQueue;
use pmig_wire::sysv::SemaphoreSet;
use pmig_wire::sysv::SharedMemory;
use pmig_wire::tty::Terminal;
use pmig_wire::tun::Tun;
use pmig_wire::tun::TUN_EVERYWHERE;
use pmig_wire::tun::TUN_INSIDE;
use pmig_wire::tun::TUN_STAYS;
use pmig_wire::unix::UnixMessage;
use pmig_wire::unix::UnixSocket;

/// Reports all obstacles in a survey or capture, each with the host PID of its process.
///
/// A record that cannot be decoded is an obstacle too, and ends the scan.
pub fn records(
    records: &Reader<'_>,
    context: &Context<'_>,
    report: &mut impl FnMut(u32, &'static Obstacle, Object),
) {
    let mut seen = Seen::default();
    let mut sockets = Sockets::of(records);
    for item in records.clone() {
        let outcome = item.and_then(|item| {
            if item.kind == Kind::Process && seen.process {
                seen.finish(report);
            }
            seen.note(&item);
            let owner = (seen.host_pid, seen.first);
            record(&item, records, &mut sockets, owner, context, report)
        });
        if outcome.is_err() {
            report(seen.host_pid, &found::UNKNOWN_RECORD, Object::Process);
            return;
        }
    }
    seen.finish(report);
}

/// Tracks the mandatory records of a process. A task without an address space has only its `Process` record.
#[derive(Default)]
struct Seen {
    /// The process that the records belong to.
    host_pid: u32,
    /// The namespaces of the first process.
    first: Option<Namespaces>,
    process: bool,
    no_memory: bool,
    namespaces: bool,
    memory: bool,
    thread: bool,
}

impl Seen {
    fn note(&mut self, item: &Record<'_>) {
        match item.kind {
            Kind::Process => {
                self.process = true;
                let Ok((process, _)) = item.parse::<Process>() else {
                    return;
                };
                let gone = facts::KERNEL_THREAD | facts::EXITING;
                self.no_memory = process.facts.get() & gone != 0;
                self.host_pid = process.host_pid.get();
            }
            Kind::Namespaces => {
                self.namespaces = true;
                if let (None, Ok((own, _))) = (self.first, item.parse()) {
                    self.first = Some(*own);
                }
            }
            Kind::Sharing => {
                let shares = |sharing: &Sharing| sharing.memory.get() != 0;
                self.memory |= item.parse().is_ok_and(|(sharing, _)| shares(sharing));
            }
            Kind::Memory => self.memory = true,
            Kind::Thread => self.thread = true,
            _ => {}
        }
    }

    /// Ends the records of a process, and reports if any are missing.
    fn finish(&mut self, report: &mut impl FnMut(u32, &'static Obstacle, Object)) {
        let is_complete =
            self.process && (self.no_memory || (self.namespaces && self.memory && self.thread));
        if !is_complete {
            report(self.host_pid, &found::NO_CAPTURE, Object::Process);
        }
        *self = Self {
            first: self.first,
            ..Self::default()
        };
    }
}

/// Returns whether the agent has described the namespace that `obstacle` is about.
fn is_described(records: &Reader<'_>, obstacle: &Obstacle) -> bool {
    let shows = |one: Record<'_>| match one.kind {
        Kind::Mount => Some(&found::MOUNT_NAMESPACE),
        Kind::HostNames => Some(&found::UTS_NAMESPACE),
        Kind::UserNamespace => Some(&found::USER_NAMESPACE),
        Kind::OwnNamespace => {
            let (own, _) = one.parse::<OwnNamespace>().ok()?;
            match NamespaceKind::from_wire(own.kind.get())? {
                NamespaceKind::Ipc => Some(&found::IPC_NAMESPACE),
                NamespaceKind::Network => Some(&found::NETWORK_NAMESPACE),
                NamespaceKind::Cgroup => Some(&found::CGROUP_NAMESPACE),
            }
        }
        _ => None,
    };
    // Records after a `Space` apply only to some of the processes.
    let common = records.clone().flatten();
    let common = common.take_while(|one| one.kind != Kind::Space);
    let mut all = common.filter_map(shows);
    all.any(|one| ptr::eq(one, obstacle))
}

/// Returns whether the agent has described this mount and UTS namespace pair.
fn has_space_record(records: &Reader<'_>, own: &Namespaces) -> bool {
    let is_it = |one: Record<'_>| {
        let space = one.parse::<Space>();
        space.is_ok_and(|(space, _)| (space.mnt, space.uts) == (own.mnt, own.uts))
    };
    let all = records.clone().flatten();
    all.filter(|one| one.kind == Kind::Space).any(is_it)
}

/// Returns whether a nested PID namespace has its init in the stream, and so can be recreated.
fn has_init(records: &Reader<'_>, namespace: u32) -> bool {
    let is_init = |one: Record<'_>| {
        let inner = one.parse::<InnerNumbers>().ok();
        let inner = inner.and_then(|(_, tail)| InnerNumbers::list(tail)?.last());
        inner.is_some_and(|own| (own.namespace.get(), own.number.get()) == (namespace, 1))
    };
    records.clone().flatten().any(is_init)
}

/// Reports the obstacles of an inotify or fanotify instance with `waiting` bytes of unread events.
fn watcher(
    (pid, object): (u32, Object),
    waiting: u32,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) {
    all(pid, &found::INOTIFY_LEAVES, object);
    if waiting != 0 {
        all(pid, &found::INOTIFY_WAITING, object);
    }
}

/// Reports the obstacles in one record of the process `pid`. `first` are the namespaces of the first process.
pub(super) fn record(
    item: &Record<'_>,
    records: &Reader<'_>,
    sockets: &mut Sockets<'_>,
    (pid, first): (u32, Option<Namespaces>),
    context: &Context<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    match item.kind {
        Kind::Namespaces => of_namespaces(item, records, (pid, first), context, all),
        Kind::File => of_open_file(item, records, sockets, all),
        // Each ignores the kinds of the others.
        _ => {
            of_process(item, records, pid, context, all)?;
            of_shared_object(item, records, all)?;
            of_socket(item, records, pid, context, all)?;
            of_event_source(item, records, all)?;
            of_file_state(item, records, context, all)
        }
    }
}

/// Reports the namespaces that cannot be recreated. `first` are those of the first process.
fn of_namespaces(
    item: &Record<'_>,
    records: &Reader<'_>,
    (pid, first): (u32, Option<Namespaces>),
    context: &Context<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    let mut report = |obstacle, object| all(pid, obstacle, object);
    let own: &Namespaces = item.parse()?.0;
    let first = first.unwrap_or(*own);
    // Only namespaces that all processes share are described.
    let common = [
        (own.mnt == first.mnt, &found::MOUNT_NAMESPACE),
        (own.uts == first.uts, &found::UTS_NAMESPACE),
        (own.ipc == first.ipc, &found::IPC_NAMESPACE),
        (own.net == first.net, &found::NETWORK_NAMESPACE),
        (own.user == first.user, &found::USER_NAMESPACE),
        (own.cgroup == first.cgroup, &found::CGROUP_NAMESPACE),
    ];
    let mut shown = *own;
    if own.pid != first.pid && has_init(records, own.pid.get()) {
        shown.pid = first.pid;
    }
    let children = own.pid_for_children;
    if children == own.pid || has_init(records, children.get()) {
        shown.pid_for_children = shown.pid;
    }
    namespaces(&shown, context, &mut |obstacle, object| {
        let mut kinds = common.iter();
        match kinds.find(|(_, own)| ptr::eq(obstacle, *own)) {
            Some((is_same, _)) if !is_same || is_described(records, obstacle) => {}
            _ => report(obstacle, object),
        }
    });
    for (_, obstacle) in common.iter().filter(|(is_same, _)| !is_same) {
        let may_differ = [&found::MOUNT_NAMESPACE, &found::UTS_NAMESPACE];
        let may_differ = may_differ.iter().any(|one| ptr::eq(*one, *obstacle));
        if !may_differ || !has_space_record(records, own) {
            report(obstacle, Object::Process);
        }
    }
    if shown.pid != first.pid {
        report(&found::PID_NAMESPACE, Object::Process);
    }
    if own.time != first.time {
        report(&found::TIME_NAMESPACE, Object::Process);
    }
    Ok(())
}

/// Reports the obstacles of an open file as such.
fn of_open_file(
    item: &Record<'_>,
    records: &Reader<'_>,
    sockets: &mut Sockets<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    let (entry, path) = item.parse::<File>()?;
    let id = entry.id.get();
    // The records are only searched for a descriptor once something is to be reported.
    file(
        entry,
        path,
        Object::File { file: id },
        &mut |obstacle, _| {
            // An offered file is copied, and a container gets new output pipes on the destination.
            let is_moved = ptr::eq(obstacle, &found::HUGETLB) && is_offered(records, entry)
                || ptr::eq(obstacle, &found::PIPE_OUTSIDE) && is_output(records, entry);
            if !is_moved {
                let (pid, object) = named(records, id);
                all(pid, obstacle, object);
            }
        },
    );
    if entry.kind.get() == FileKind::Terminal as u16 && !is_end_of_pair(records, id) {
        let (pid, object) = named(records, id);
        all(pid, &found::TERMINAL_FILE, object);
    }
    if entry.kind.get() == FileKind::Socket as u16 {
        let is_shared = entry.outside.get() != 0;
        let obstacle = match (sockets.family(id), is_shared) {
            (Some(_), false) => None,
            // Processes that stay keep their own connection to the log.
            (Some(Family::Unix), true) if is_log(records, id) => None,
            (Some(Family::Unix), true) => Some(&found::UNIX_PEER_OUTSIDE),
            (Some(Family::Inet | Family::Netlink | Family::Packet), true) => {
                Some(&found::SOCKET_SHARED)
            }
            (None, _) => Some(&found::SOCKET),
        };
        if let Some(obstacle) = obstacle {
            let (pid, object) = named(records, id);
            all(pid, obstacle, object);
        }
    }
    if entry.kind.get() == FileKind::IoUring as u16 && !is_ring(records, id) {
        let (pid, object) = named(records, id);
        all(pid, &found::IO_URING_FILE, object);
    }
    if is_mapped_memfd(entry) {
        mapped_memfd(records, entry, path, all);
    }
    Ok(())
}

/// Reports the obstacles of the process `pid`, its threads and its address space.
fn of_process(
    item: &Record<'_>,
    records: &Reader<'_>,
    pid: u32,
    context: &Context<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    let mut report = |obstacle, object| all(pid, obstacle, object);
    match item.kind {
        Kind::Process => {
            let own: &Process = item.parse()?.0;
            process(own, context, &mut |obstacle, object| {
                // The module sets this fact for every process with a controlling terminal.
                if !ptr::eq(obstacle, &found::TERMINAL) || !terminal_moves(records, own.pid.get()) {
                    all(pid, obstacle, object);
                }
            });
        }
        Kind::Memory => {
            let (memory, _) = item.parse::<Memory>()?;
            unknown_bits((memory.settings.get() & !setting::ALL).into(), |bit| {
                report(&found::UNKNOWN_FACT, Object::Bit { bit });
            });
        }
        Kind::Vma => {
            let own: &Vma = item.parse()?.0;
            mapping(own, &mut |obstacle, object| {
                // The agent describes the segments that can be migrated.
                if !ptr::eq(obstacle, &found::MAPPING_SYSV) || !is_segment(records, own.file.get())
                {
                    all(pid, obstacle, object);
                }
            });
            if own.flags.get() & vma::AIO != 0 && !aio::has_context(own, pid, records) {
                all(pid, &found::AIO, Object::Process);
            }
        }
        Kind::AioContext => {
            let (one, _) = item.parse::<AioContext>()?;
            if one.state.get() & AIO_BUSY != 0 {
                report(&found::AIO_BUSY, Object::Process);
            }
            if !aio::has_ring(one, pid, records) {
                report(&found::AIO, Object::Process);
            }
        }
        Kind::Thread => thread(item.parse()?.0, &mut report),
        Kind::Restart => restart(item.parse()?.0, &mut report),
        Kind::Trace => {
            let (one, _) = item.parse::<Trace>()?;
            let object = Object::Thread { tid: one.tid.get() };
            trace::obstacles(one, context.is_frozen, object, &mut |obstacle, object| {
                all(pid, obstacle, object);
            });
        }
        _ => {}
    }
    Ok(())
}

/// Reports the obstacles of IPC objects and BPF maps.
fn of_shared_object(
    item: &Record<'_>,
    records: &Reader<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    match item.kind {
        Kind::SharedMemory => {
            let (one, _) = item.parse::<SharedMemory>()?;
            system_v(&one.ipc, "shared memory", &mut |obstacle, object| {
                all(0, obstacle, object);
            });
        }
        Kind::SemaphoreSet => {
            let (one, _) = item.parse::<SemaphoreSet>()?;
            system_v(&one.ipc, "semaphore set", &mut |obstacle, object| {
                all(0, obstacle, object);
            });
        }
        Kind::MessageQueue => {
            let (one, _) = item.parse::<MessageQueue>()?;
            system_v(&one.ipc, "message queue", &mut |obstacle, object| {
                all(0, obstacle, object);
            });
        }
        Kind::Mqueue => {
            let (one, _) = item.parse::<Mqueue>()?;
            mqueue(one, &mut |obstacle| {
                let (pid, object) = named(records, one.file.get());
                all(pid, obstacle, object);
            });
        }
        Kind::BpfMap => {
            let (one, _) = item.parse::<BpfMap>()?;
            bpf_map(one, &mut |obstacle| {
                let (pid, object) = named(records, one.file.get());
                all(pid, obstacle, object);
            });
        }
        Kind::MqueueNotification => {
            let (one, _) = item.parse::<MqueueNotification>()?;
            if !notification_moves(one) {
                let (pid, object) = named(records, one.file.get());
                all(pid, &found::MQUEUE_NOTIFY, object);
            }
        }
        _ => {}
    }
    Ok(())
}

/// Reports the obstacles of sockets, their queues, and TUN devices.
fn of_socket(
    item: &Record<'_>,
    records: &Reader<'_>,
    pid: u32,
    context: &Context<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    match item.kind {
        Kind::UnixSocket => {
            let (socket, _) = item.parse::<UnixSocket>()?;
            unix_socket(socket, context, &mut |obstacle| {
                let id = socket.file.get();
                if !ptr::eq(obstacle, &found::UNIX_PEER_OUTSIDE) || !is_log(records, id) {
                    let (pid, object) = named(records, id);
                    all(pid, obstacle, object);
                }
            });
        }
        Kind::LogSocket => {
            let (own, _) = item.parse::<LogSocket>()?;
            let (pid, object) = named(records, own.file.get());
            all(pid, &found::LOG_CHANGES, object);
        }
        Kind::InetSocket => {
            let (socket, _) = item.parse::<InetSocket>()?;
            inet_socket(socket, &mut |obstacle| {
                let owner = match socket.listener.get() {
                    0 => socket.socket.get(),
                    listener => listener,
                };
                let (pid, object) = named(records, owner);
                all(pid, obstacle, object);
            });
        }
        Kind::NetlinkSocket => {
            let (socket, _) = item.parse::<NetlinkSocket>()?;
            netlink_socket(socket, &mut |obstacle| {
                let (pid, object) = named(records, socket.socket.get());
                all(pid, obstacle, object);
            });
        }
        Kind::Tun => {
            let (one, _) = item.parse::<Tun>()?;
            let (pid, object) = named(records, one.file.get());
            if one.flags.get() & TUN_EVERYWHERE != 0 {
                all(pid, &found::TUN_ROUTE, object);
            }
            if one.flags.get() & !(TUN_STAYS | TUN_EVERYWHERE | TUN_INSIDE) != 0 {
                all(pid, &found::TUN_DEVICE, object);
            } else if one.mode.get() != 0 && one.flags.get() & TUN_STAYS == 0 {
                all(pid, &found::TUN_LEAVES, object);
            }
        }
        Kind::PacketSocket => {
            let (socket, _) = item.parse::<PacketSocket>()?;
            packet_socket(socket, &mut |obstacle| {
                let (pid, object) = named(records, socket.socket.get());
                all(pid, obstacle, object);
            });
        }
        Kind::UnixMessage => {
            let (waiting, tail) = item.parse::<UnixMessage>()?;
            let id = waiting.file.get();
            if !sender_is_migrated(waiting, context) {
                let (pid, object) = named(records, id);
                all(pid, &found::UNIX_SENDER, object);
            }
            let count = waiting.rights.get() as usize;
            let rights = tail.chunks_exact(4).take(count);
            for right in rights.filter_map(|right| right.first_chunk::<4>()) {
                let file = u32::from_le_bytes(*right);
                if !moves_in_flight(records, file) {
                    all(pid, &found::UNIX_IN_FLIGHT, Object::File { file });
                }
            }
        }
        _ => {}
    }
    Ok(())
}

/// Reports the obstacles of io_uring, inotify, fanotify and epoll instances.
fn of_event_source(
    item: &Record<'_>,
    records: &Reader<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    match item.kind {
        Kind::Ring => {
            let (one, _) = item.parse::<Ring>()?;
            let (pid, object) = named(records, one.file.get());
            ring(one, records, &mut |obstacle| all(pid, obstacle, object));
        }
        Kind::RingPoller => {
            let (one, _) = item.parse::<RingPoller>()?;
            if one.file.get() == 0 {
                all(one.thread.get(), &found::IO_URING, Object::Process);
            }
        }
        Kind::RingSlot => {
            let (one, _) = item.parse::<RingSlot>()?;
            if !slot_moves(one, records) {
                let (pid, object) = named(records, one.file.get());
                all(pid, &found::IO_URING_REGISTERED, object);
            }
        }
        Kind::Inotify => {
            let (one, _) = item.parse::<Inotify>()?;
            let owner = named(records, one.file.get());
            watcher(owner, one.waiting.get(), all);
        }
        Kind::Fanotify => {
            let (one, _) = item.parse::<Fanotify>()?;
            let owner = named(records, one.file.get());
            watcher(owner, one.waiting.get(), all);
            if one.flags.get() & !FANOTIFY_FLAGS != 0 {
                all(owner.0, &found::FANOTIFY, owner.1);
            }
        }
        Kind::FanotifyMark => {
            let (mark, path) = item.parse::<FanotifyMark>()?;
            if path.is_empty() {
                let (pid, object) = named(records, mark.file.get());
                all(pid, &found::FANOTIFY, object);
            }
        }
        Kind::InotifyWatch => {
            let (watch, path) = item.parse::<InotifyWatch>()?;
            if path.is_empty() {
                let (pid, object) = named(records, watch.file.get());
                all(pid, &found::INOTIFY, object);
            }
        }
        Kind::EpollEntry => {
            let (entry, _) = item.parse::<EpollEntry>()?;
            if entry.target.get() == 0 {
                let (pid, object) = named(records, entry.file.get());
                all(pid, &found::EPOLL_TARGET, object);
            }
        }
        _ => {}
    }
    Ok(())
}

/// Reports the obstacles of the other state behind open files.
fn of_file_state(
    item: &Record<'_>,
    records: &Reader<'_>,
    context: &Context<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    match item.kind {
        Kind::FileLock => {
            let (lock, _) = item.parse::<FileLock>()?;
            let obstacle = match LockKind::from_wire(lock.kind.get()) {
                Some(
                    LockKind::Process | LockKind::Whole | LockKind::OpenFile | LockKind::Lease,
                ) => &found::FILE_LOCK_LEAVES,
                None | Some(LockKind::Other) => &found::FILE_LOCK,
            };
            let (pid, object) = named(records, lock.file.get());
            all(pid, obstacle, object);
        }
        Kind::DetachedLock => {
            let (one, _) = item.parse::<DetachedLock>()?;
            let (pid, object) = named(records, one.lock.file.get());
            all(pid, &found::FILE_LOCK_LEAVES, object);
        }
        Kind::Terminal => {
            let (own, _) = item.parse::<Terminal>()?;
            let (pid, object) = named(records, master_of(records, own.pair.get()));
            terminal(own, records, context, &mut |obstacle| {
                all(pid, obstacle, object);
            });
        }
        Kind::FileOwner => {
            let (one, _) = item.parse::<FileOwner>()?;
            let is_known = matches!(
                Owner::from_wire(one.owner.get()),
                Some(Owner::Nobody | Owner::Thread | Owner::Process | Owner::Group)
            );
            // Only a signal chosen by `F_SETSIG` reports the fd.
            let is_ambiguous = one.flags.get() & OWNER_SEVERAL != 0 && one.signal.get() != 0;
            if !is_known || is_ambiguous {
                let (pid, object) = named(records, one.file.get());
                all(pid, &found::FILE_OWNER, object);
            }
        }
        Kind::Pidfd => {
            let (one, _) = item.parse::<Pidfd>()?;
            let file = one.file.get();
            pidfd(one, Object::File { file }, &mut |obstacle, _| {
                let (pid, object) = named(records, file);
                all(pid, obstacle, object);
            });
        }
        Kind::KernelFile => {
            let (one, _) = item.parse::<KernelFile>()?;
            kernel_file(one, &mut |obstacle| {
                let (pid, object) = named(records, one.file.get());
                all(pid, obstacle, object);
            });
        }
        Kind::Attribute => {
            let (one, _) = item.parse::<Attribute>()?;
            if one.flags.get() & ATTRIBUTE_TOO_LONG != 0 {
                let (pid, object) = named(records, one.file.get());
                all(pid, &found::ATTRIBUTE_TOO_LONG, object);
            }
        }
        _ => {}
    }
    Ok(())
}
