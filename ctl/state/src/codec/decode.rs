// SPDX-License-Identifier: GPL-2.0
//! Decodes a record stream into a tree. References between records are checked afterwards, in `validate`.

use crate::filesync;
use crate::image::error::ImageError;
use crate::image::file::OpenFile;
use crate::image::limits::MAX_EPOLL_ENTRIES;
use crate::image::limits::MAX_FILES;
use crate::image::limits::MAX_GUARDS;
use crate::image::limits::MAX_LOCKS;
use crate::image::limits::MAX_PENDING;
use crate::image::limits::MAX_PIPE_BYTES;
use crate::image::limits::MAX_PROCESSES;
use crate::image::limits::MAX_RANGES;
use crate::image::limits::MAX_SEGMENTS;
use crate::image::limits::MAX_TERMINALS;
use crate::image::limits::MAX_TERMINAL_BYTES;
use crate::image::limits::MAX_THREADS;
use crate::image::limits::MAX_TIMERS;
use crate::image::limits::MAX_VMAS;
use crate::image::limits::MAX_WATCHES;
use crate::image::process::Image;
use crate::image::thread::Filter;
use crate::image::thread::RegisterSet;
use crate::image::thread::ThreadCredentials;
use crate::image::thread::ThreadImage;
use crate::image::thread::ThreadPlacement;
use crate::image::tree::Tree;
use crate::image::FifoBytes;
use crate::image::Mark;
use crate::image::PipeBytes;
use crate::image::TerminalBytes;
use crate::image::Watch;
use crate::resources::aio;
use crate::resources::aio::image::AioImage;
use crate::resources::apparmor;
use crate::resources::bpf;
use crate::resources::cgroup;
use crate::resources::fdtable::image::UnsharedThread;
use crate::resources::files;
use crate::resources::hugetlb;
use crate::resources::inet;
use crate::resources::io_uring;
use crate::resources::landlock;
use crate::resources::membership;
use crate::resources::mempolicy;
use crate::resources::mempolicy::image::NodePolicy;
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
use pmig_wire::cred::Credentials;
use pmig_wire::event::FanotifyMark;
use pmig_wire::event::InotifyWatch;
use pmig_wire::file::Descriptor;
use pmig_wire::file::File;
use pmig_wire::file::FileLock;
use pmig_wire::file::PipeData;
use pmig_wire::label::ThreadLabel;
use pmig_wire::mm::GuardRegion;
use pmig_wire::mm::Inherited;
use pmig_wire::mm::LeftBehind;
use pmig_wire::mm::Memory;
use pmig_wire::mm::ProtectionKeys;
use pmig_wire::mm::SentAhead;
use pmig_wire::mm::Vma;
use pmig_wire::pages::PageRange;
use pmig_wire::policy::MemoryPolicy;
use pmig_wire::process::Clocks;
use pmig_wire::process::Limits;
use pmig_wire::process::Namespaces;
use pmig_wire::process::Process;
use pmig_wire::process::Sharing;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Payload;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;
use pmig_wire::seccomp::Instruction;
use pmig_wire::seccomp::Seccomp;
use pmig_wire::seccomp::SeccompFilter;
use pmig_wire::seccomp::MAX_FILTERS;
use pmig_wire::segment::Segment;
use pmig_wire::signal::Action;
use pmig_wire::signal::Pending;
use pmig_wire::terminal::TerminalData;
use pmig_wire::thread::Apart;
use pmig_wire::thread::Deadline;
use pmig_wire::thread::Ended;
use pmig_wire::thread::Placement;
use pmig_wire::thread::Registers;
use pmig_wire::thread::Restart;
use pmig_wire::thread::SyscallDispatch;
use pmig_wire::thread::Thread;
use pmig_wire::timer::IntervalTimer;
use pmig_wire::timer::PosixTimer;
use pmig_wire::trace::Trace;
use pmig_wire::usage::ProcessUsage;
use pmig_wire::usage::ThreadUsage;
use std::collections::HashMap;
use zerocopy::FromBytes;
use zerocopy::FromZeros;

/// The records of the process that is being decoded.
#[derive(Default)]
struct Section {
    process: Option<Process>,
    sharing: Option<Sharing>,
    limits: Option<Limits>,
    clocks: Option<Clocks>,
    namespaces: Option<Namespaces>,
    memory: Option<(Memory, Vec<u8>)>,
    vmas: Vec<Vma>,
    inherited: Option<Vec<PageRange>>,
    sent_ahead: Vec<PageRange>,
    left_behind: Vec<PageRange>,
    guards: Vec<GuardRegion>,
    keys: Option<ProtectionKeys>,
    policies: Vec<NodePolicy>,
    aio: Vec<AioImage>,
    aio_bytes: usize,
    segments: Vec<Segment>,
    descriptors: Vec<Descriptor>,
    locks: Vec<FileLock>,
    apart: Vec<UnsharedThread>,
    threads: Vec<ThreadImage>,
    thread_index: HashMap<u32, usize>,
    filters: Vec<Filter>,
    actions: Vec<Action>,
    pending: Vec<Pending>,
    interval_timers: Vec<IntervalTimer>,
    posix_timers: Vec<PosixTimer>,
    usage: Option<ProcessUsage>,
}

/// Decoder state: the partial tree, and the byte counts that are limited.
#[derive(Default)]
struct Draft {
    tree: Tree,
    section: Section,
    pipe_bytes: usize,
    terminal_bytes: usize,
    socket_bytes: usize,
    attribute_bytes: usize,
    text_bytes: usize,
    sysv_bytes: usize,
    mqueue_bytes: usize,
    ring_bytes: usize,
    inet_bytes: usize,
}

/// Decodes all records in `bytes`.
pub(crate) fn decode(bytes: &[u8]) -> Result<Tree, ImageError> {
    let mut draft = Draft::default();
    for record in Reader::new(bytes) {
        draft.take(&record.map_err(ImageError::Decode)?)?;
    }
    draft.finish()
}

fn parse<'a, T: Payload>(record: &Record<'a>) -> Result<(&'a T, &'a [u8]), ImageError> {
    record.parse().map_err(ImageError::Decode)
}

fn once<T>(place: &mut Option<T>, kind: Kind, value: T) -> Result<(), ImageError> {
    match place.replace(value) {
        None => Ok(()),
        Some(_) => Err(ImageError::Duplicate(kind, 0)),
    }
}

fn push<T>(list: &mut Vec<T>, kind: Kind, most: usize, value: T) -> Result<(), ImageError> {
    if list.len() >= most {
        return Err(ImageError::TooMany(kind));
    }
    list.push(value);
    Ok(())
}

impl Draft {
    fn take(&mut self, record: &Record<'_>) -> Result<(), ImageError> {
        let kind = record.kind;
        let tree = &mut self.tree;
        match kind {
            Kind::Process => {
                self.end_section()?;
                self.section.process = Some(*parse(record)?.0);
                Ok(())
            }
            Kind::Zombie => push(&mut tree.zombies, kind, MAX_PROCESSES, *parse(record)?.0),
            Kind::InnerNumbers => pidns::image::take(tree, record),
            Kind::File => {
                let (file, path) = parse::<File>(record)?;
                let open = OpenFile {
                    file: *file,
                    path: path.to_vec(),
                };
                push(&mut tree.files, kind, MAX_FILES, open)
            }
            Kind::PipeData => {
                let (data, bytes) = parse::<PipeData>(record)?;
                self.pipe_bytes = self.pipe_bytes.saturating_add(bytes.len());
                if bytes.is_empty() || self.pipe_bytes > MAX_PIPE_BYTES {
                    return Err(ImageError::TooMany(kind));
                }
                tree.pipe_data.push(PipeBytes {
                    inode: data.inode.get(),
                    bytes: bytes.to_vec(),
                });
                Ok(())
            }
            Kind::Contents => push(&mut tree.contents, kind, MAX_FILES, *parse(record)?.0),
            Kind::Build | Kind::Access | Kind::Attribute | Kind::Directory | Kind::Remnant => {
                filesync::image::take(tree, &mut self.attribute_bytes, record)
            }
            Kind::DetachedLock | Kind::FormerName | Kind::KernelText => {
                files::image::take(tree, &mut self.text_bytes, record)
            }
            Kind::FifoData => {
                let (data, bytes) = parse::<FifoData>(record)?;
                self.pipe_bytes = self.pipe_bytes.saturating_add(bytes.len());
                if bytes.is_empty() || self.pipe_bytes > MAX_PIPE_BYTES {
                    return Err(ImageError::TooMany(kind));
                }
                tree.fifo_data.push(FifoBytes {
                    file: data.file.get(),
                    bytes: bytes.to_vec(),
                });
                Ok(())
            }
            Kind::UnixSocket => unix::image::take_socket(tree, record),
            Kind::UnixFile => unix::image::take_file(tree, record),
            Kind::UnixPlace | Kind::UnixPending | Kind::InetShutdown => {
                socket_states::image::take(tree, record)
            }
            Kind::LogSocket => push(&mut tree.logs, kind, MAX_FILES, *parse(record)?.0),
            Kind::UnixMessage => unix::image::take_message(tree, &mut self.socket_bytes, record),
            Kind::Eventfd => push(&mut tree.eventfds, kind, MAX_FILES, *parse(record)?.0),
            Kind::Signalfd => push(&mut tree.signalfds, kind, MAX_FILES, *parse(record)?.0),
            Kind::Timerfd => push(&mut tree.timerfds, kind, MAX_FILES, *parse(record)?.0),
            Kind::FileOwner => push(&mut tree.owners, kind, MAX_FILES, *parse(record)?.0),
            Kind::Pidfd => push(&mut tree.pidfds, kind, MAX_FILES, *parse(record)?.0),
            Kind::KernelFile => push(&mut tree.kernel_files, kind, MAX_FILES, *parse(record)?.0),
            Kind::EpollPolling => push(&mut tree.epoll_polling, kind, MAX_FILES, *parse(record)?.0),
            Kind::Inotify => push(&mut tree.inotifies, kind, MAX_FILES, *parse(record)?.0),
            Kind::InotifyWatch => {
                let (watch, path) = parse::<InotifyWatch>(record)?;
                let one = Watch {
                    watch: *watch,
                    path: path.to_vec(),
                };
                push(&mut tree.watches, kind, MAX_WATCHES, one)
            }
            Kind::Fanotify => push(&mut tree.fanotifies, kind, MAX_FILES, *parse(record)?.0),
            Kind::FanotifyMark => {
                let (mark, path) = parse::<FanotifyMark>(record)?;
                let one = Mark {
                    mark: *mark,
                    path: path.to_vec(),
                };
                push(&mut tree.marks, kind, MAX_WATCHES, one)
            }
            Kind::SharedMemory
            | Kind::SemaphoreSet
            | Kind::SemaphoreUndo
            | Kind::MessageQueue
            | Kind::QueuedMessage => {
                sysv::image::take(&mut tree.sysv, &mut self.sysv_bytes, record)
            }
            Kind::Mqueue | Kind::MqueueMessage | Kind::MqueueNotification => {
                mqueue::image::take(&mut tree.mqueues, &mut self.mqueue_bytes, record)
            }
            Kind::BpfMap | Kind::BpfData => bpf::image::take(&mut tree.bpf_maps, record),
            Kind::Label | Kind::FileLabel | Kind::Profile => {
                apparmor::image::take(&mut tree.labels, record)
            }
            Kind::LandlockDomain
            | Kind::LandlockRule
            | Kind::LandlockThread
            | Kind::LandlockFile => landlock::image::take(&mut tree.landlock, record),
            Kind::Login | Kind::CgroupV1 | Kind::Autogroup => {
                membership::image::take(&mut tree.memberships, record)
            }
            Kind::Mount | Kind::MountNode => mounts::image::take(tree, record),
            Kind::Space | Kind::SpacePath => nested_namespaces::image::take(tree, record),
            Kind::HostNames | Kind::UserNamespace | Kind::OwnNamespace | Kind::Boot => {
                namespaces::image::take(tree, record)
            }
            Kind::Tun => tun::image::take(tree, record),
            // The records of a network namespace precede those of TUN devices.
            Kind::NetworkDevice | Kind::NetworkSetup if !tree.tuns.is_empty() => {
                tun::image::take(tree, record)
            }
            Kind::NetworkDevice | Kind::NetworkSetup => netns::image::take(tree, record),
            Kind::Service => systemd::image::take(tree, record),
            Kind::Container => podman::image::take(tree, record),
            Kind::ControlGroup | Kind::OwnGroup => cgroup::image::take(tree, record),
            Kind::HugeFile => hugetlb::image::take(tree, record),
            Kind::FilePolicy => mempolicy::image::take(tree, record),
            Kind::IoContext => push(&mut tree.io_contexts, kind, MAX_THREADS, *parse(record)?.0),
            // Options belong to the last socket; IP sockets are encoded first, packet sockets last.
            Kind::SocketOption if !tree.packet_sockets.is_empty() => {
                packet::image::take(tree, &mut self.inet_bytes, record)
            }
            Kind::PacketSocket | Kind::PacketMembership => {
                packet::image::take(tree, &mut self.inet_bytes, record)
            }
            Kind::SocketOption if !tree.netlink_sockets.is_empty() => {
                netlink::image::take(tree, &mut self.inet_bytes, record)
            }
            Kind::NetlinkSocket => netlink::image::take(tree, &mut self.inet_bytes, record),
            Kind::InetSocket
            | Kind::TcpConnection
            | Kind::TcpData
            | Kind::SocketOption
            | Kind::Datagram
            | Kind::Group
            | Kind::MovedAddress
            | Kind::Translation => inet::image::take(tree, &mut self.inet_bytes, record),
            Kind::Ring
            | Kind::RingSlot
            | Kind::RingGroup
            | Kind::RingPoller
            | Kind::RingMemory
            | Kind::RingCredentials
            | Kind::RingHandle
            | Kind::RingData => io_uring::image::take(tree, &mut self.ring_bytes, record),
            Kind::EpollEntry => push(
                &mut tree.epoll_entries,
                kind,
                MAX_EPOLL_ENTRIES,
                *parse(record)?.0,
            ),
            Kind::TerminalFile => {
                push(&mut tree.terminal_files, kind, MAX_FILES, *parse(record)?.0)
            }
            Kind::Terminal => push(&mut tree.terminals, kind, MAX_TERMINALS, *parse(record)?.0),
            Kind::ControllingTerminal => push(
                &mut tree.controlling_terminals,
                kind,
                MAX_PROCESSES,
                *parse(record)?.0,
            ),
            Kind::TerminalData => {
                let (data, bytes) = parse::<TerminalData>(record)?;
                // An empty line counts against the limit too.
                let cost = bytes.len().saturating_add(1);
                self.terminal_bytes = self.terminal_bytes.saturating_add(cost);
                let most = tree.terminals.len().saturating_mul(MAX_TERMINAL_BYTES);
                if self.terminal_bytes > most {
                    return Err(ImageError::TooMany(kind));
                }
                tree.terminal_data.push(TerminalBytes {
                    data: *data,
                    bytes: bytes.to_vec(),
                });
                Ok(())
            }
            _ if self.section.process.is_none() => Err(ImageError::Missing(Kind::Process)),
            _ => self.section.take(record),
        }
    }

    fn end_section(&mut self) -> Result<(), ImageError> {
        let section = std::mem::take(&mut self.section);
        match section.process {
            None => Ok(()),
            Some(process) => {
                let image = section.finish(process)?;
                push(
                    &mut self.tree.processes,
                    Kind::Process,
                    MAX_PROCESSES,
                    image,
                )
            }
        }
    }

    fn finish(mut self) -> Result<Tree, ImageError> {
        self.end_section()?;
        let mut tree = self.tree;
        if tree.processes.is_empty() {
            return Err(ImageError::Missing(Kind::Process));
        }
        tree.files.sort_by_key(OpenFile::id);
        tree.contents.sort_by_key(|one| one.file.get());
        tree.builds.sort_by_key(|one| one.build.file.get());
        tree.access.sort_by_key(|one| one.file.get());
        tree.attributes.sort_by_key(|one| one.file);
        tree.eventfds.sort_by_key(|one| one.file.get());
        tree.signalfds.sort_by_key(|one| one.file.get());
        tree.timerfds.sort_by_key(|one| one.file.get());
        tree.huge_files
            .sort_by_key(hugetlb::image::HugetlbImage::id);
        tree.inet_sockets
            .sort_by_key(inet::image::InetSocketImage::id);
        tree.netlink_sockets
            .sort_by_key(netlink::image::NetlinkSocketImage::id);
        tree.packet_sockets
            .sort_by_key(packet::image::PacketSocketImage::id);
        tree.unix_sockets
            .sort_by_key(unix::image::UnixSocketImage::id);
        tree.pidfds.sort_by_key(|one| one.file.get());
        tree.kernel_files.sort_by_key(|one| one.file.get());
        tree.owners.sort_by_key(|one| one.file.get());
        tree.epoll_polling.sort_by_key(|one| one.file.get());
        tree.inotifies.sort_by_key(|one| one.file.get());
        Ok(tree)
    }
}

impl Section {
    fn take(&mut self, record: &Record<'_>) -> Result<(), ImageError> {
        let kind = record.kind;
        match kind {
            Kind::Sharing => once(&mut self.sharing, kind, *parse(record)?.0),
            Kind::Limits => once(&mut self.limits, kind, *parse(record)?.0),
            Kind::Clocks => once(&mut self.clocks, kind, *parse(record)?.0),
            Kind::Namespaces => once(&mut self.namespaces, kind, *parse(record)?.0),
            Kind::Memory => {
                let (memory, auxv) = parse::<Memory>(record)?;
                once(&mut self.memory, kind, (*memory, auxv.to_vec()))
            }
            Kind::Vma => push(&mut self.vmas, kind, MAX_VMAS, *parse(record)?.0),
            Kind::GuardRegion => push(&mut self.guards, kind, MAX_GUARDS, *parse(record)?.0),
            Kind::ProtectionKeys => once(&mut self.keys, kind, *parse(record)?.0),
            Kind::MemoryPolicy => {
                let (policy, nodes) = parse::<MemoryPolicy>(record)?;
                let own = NodePolicy {
                    policy: *policy,
                    nodes: nodes.to_vec(),
                };
                push(&mut self.policies, kind, MAX_VMAS, own)
            }
            Kind::AioContext | Kind::AioEvents => {
                aio::image::take(&mut self.aio, &mut self.aio_bytes, record)
            }
            Kind::Segment => push(&mut self.segments, kind, MAX_SEGMENTS, *parse(record)?.0),
            Kind::Inherited | Kind::SentAhead | Kind::LeftBehind => {
                let (tail, all) = match kind {
                    Kind::Inherited => (
                        parse::<Inherited>(record)?.1,
                        self.inherited.get_or_insert_default(),
                    ),
                    Kind::SentAhead => (parse::<SentAhead>(record)?.1, &mut self.sent_ahead),
                    _ => (parse::<LeftBehind>(record)?.1, &mut self.left_behind),
                };
                let ranges = <[PageRange]>::ref_from_bytes(tail)
                    .map_err(|_| ImageError::Decode(DecodeError::Size(kind as u16)))?;
                if all.len().saturating_add(ranges.len()) > MAX_RANGES {
                    return Err(ImageError::TooMany(kind));
                }
                all.extend_from_slice(ranges);
                Ok(())
            }
            Kind::Descriptor => {
                let own = self.apart.last_mut().map(|one| &mut one.descriptors);
                let table = own.unwrap_or(&mut self.descriptors);
                push(table, kind, MAX_FILES, *parse(record)?.0)
            }
            Kind::FileLock => {
                let own = self.apart.last_mut().map(|one| &mut one.locks);
                let table = own.unwrap_or(&mut self.locks);
                push(table, kind, MAX_LOCKS, *parse(record)?.0)
            }
            Kind::Apart => {
                let own = UnsharedThread {
                    apart: *parse::<Apart>(record)?.0,
                    descriptors: Vec::new(),
                    locks: Vec::new(),
                };
                push(&mut self.apart, kind, MAX_THREADS, own)
            }
            Kind::Thread => self.take_thread(*parse(record)?.0),
            Kind::Registers => {
                let (registers, bytes) = parse::<Registers>(record)?;
                let thread = self.thread(kind, registers.tid.get())?;
                let note = registers.note;
                if thread
                    .registers
                    .iter()
                    .any(|set| set.registers.note == note)
                {
                    return Err(ImageError::Duplicate(kind, registers.tid.get().into()));
                }
                thread.registers.push(RegisterSet {
                    registers: *registers,
                    bytes: bytes.to_vec(),
                });
                Ok(())
            }
            Kind::Restart => {
                let (restart, _) = parse::<Restart>(record)?;
                let tid = restart.tid.get();
                match self.thread(kind, tid)?.restart.replace(*restart) {
                    None => Ok(()),
                    Some(_) => Err(ImageError::Duplicate(kind, tid.into())),
                }
            }
            Kind::Placement => {
                let (placement, cpus) = parse::<Placement>(record)?;
                let tid = placement.tid.get();
                let own = ThreadPlacement {
                    placement: *placement,
                    cpus: cpus.to_vec(),
                };
                match self.thread(kind, tid)?.placement.replace(own) {
                    None => Ok(()),
                    Some(_) => Err(ImageError::Duplicate(kind, tid.into())),
                }
            }
            Kind::Deadline => {
                let (deadline, _) = parse::<Deadline>(record)?;
                let tid = deadline.tid.get();
                match self.thread(kind, tid)?.deadline.replace(*deadline) {
                    None => Ok(()),
                    Some(_) => Err(ImageError::Duplicate(kind, tid.into())),
                }
            }
            Kind::Ended => {
                let (ended, _) = parse::<Ended>(record)?;
                let tid = ended.tid.get();
                match self.thread(kind, tid)?.ended.replace(*ended) {
                    None => Ok(()),
                    Some(_) => Err(ImageError::Duplicate(kind, tid.into())),
                }
            }
            Kind::SyscallDispatch => {
                let (own, _) = parse::<SyscallDispatch>(record)?;
                once(&mut self.thread(kind, own.tid.get())?.dispatch, kind, *own)
            }
            Kind::ThreadUsage => {
                let (usage, _) = parse::<ThreadUsage>(record)?;
                let tid = usage.tid.get();
                match self.thread(kind, tid)?.usage.replace(*usage) {
                    None => Ok(()),
                    Some(_) => Err(ImageError::Duplicate(kind, tid.into())),
                }
            }
            Kind::Trace => {
                let (trace, _) = parse::<Trace>(record)?;
                let tid = trace.tid.get();
                match self.thread(kind, tid)?.trace.replace(*trace) {
                    None => Ok(()),
                    Some(_) => Err(ImageError::Duplicate(kind, tid.into())),
                }
            }
            Kind::ProcessUsage => once(&mut self.usage, kind, *parse(record)?.0),
            Kind::Credentials => self.take_credentials(record),
            Kind::SeccompFilter => {
                let (filter, program) = parse::<SeccompFilter>(record)?;
                let program =
                    <[Instruction]>::ref_from_bytes(program).map_err(|_| ImageError::Invalid {
                        kind,
                        object: filter.id.get().into(),
                        reason: "the program is not a list of instructions",
                    })?;
                let own = Filter {
                    filter: *filter,
                    program: program.to_vec(),
                };
                push(&mut self.filters, kind, MAX_FILTERS, own)
            }
            Kind::Seccomp => {
                let (seccomp, _) = parse::<Seccomp>(record)?;
                let tid = seccomp.tid.get();
                match self.thread(kind, tid)?.seccomp.replace(*seccomp) {
                    None => Ok(()),
                    Some(_) => Err(ImageError::Duplicate(kind, tid.into())),
                }
            }
            Kind::ThreadLabel => {
                let (label, _) = parse::<ThreadLabel>(record)?;
                let tid = label.tid.get();
                match self.thread(kind, tid)?.label.replace(*label) {
                    None => Ok(()),
                    Some(_) => Err(ImageError::Duplicate(kind, tid.into())),
                }
            }
            Kind::SignalAction => push(&mut self.actions, kind, 64, *parse(record)?.0),
            Kind::PendingSignal => push(
                &mut self.pending,
                kind,
                MAX_PENDING,
                *parse::<Pending>(record)?.0,
            ),
            Kind::IntervalTimer => push(&mut self.interval_timers, kind, 3, *parse(record)?.0),
            Kind::PosixTimer => push(&mut self.posix_timers, kind, MAX_TIMERS, *parse(record)?.0),
            _ => Err(ImageError::Unconsumed(kind)),
        }
    }

    fn take_thread(&mut self, thread: Thread) -> Result<(), ImageError> {
        let tid = thread.tid.get();
        if self.thread_index.insert(tid, self.threads.len()).is_some() {
            return Err(ImageError::Duplicate(Kind::Thread, tid.into()));
        }
        let image = ThreadImage {
            thread,
            registers: Vec::new(),
            restart: None,
            credentials: None,
            placement: None,
            deadline: None,
            dispatch: None,
            seccomp: None,
            label: None,
            usage: None,
            trace: None,
            ended: None,
        };
        push(&mut self.threads, Kind::Thread, MAX_THREADS, image)
    }

    fn take_credentials(&mut self, record: &Record<'_>) -> Result<(), ImageError> {
        let (credentials, tail) = parse::<Credentials>(record)?;
        let tid = credentials.tid.get();
        let groups = tail.chunks_exact(4);
        if !groups.remainder().is_empty() || groups.len() > pmig_wire::cred::MAX_GROUPS {
            return Err(ImageError::Invalid {
                kind: Kind::Credentials,
                object: tid.into(),
                reason: "the supplementary group list is too long or malformed",
            });
        }
        let groups = groups
            .filter_map(|group| group.first_chunk::<4>())
            .map(|group| u32::from_le_bytes(*group))
            .collect();
        let own = ThreadCredentials {
            credentials: *credentials,
            groups,
        };
        match self
            .thread(Kind::Credentials, tid)?
            .credentials
            .replace(own)
        {
            None => Ok(()),
            Some(_) => Err(ImageError::Duplicate(Kind::Credentials, tid.into())),
        }
    }

    fn thread(&mut self, kind: Kind, tid: u32) -> Result<&mut ThreadImage, ImageError> {
        self.thread_index
            .get(&tid)
            .and_then(|index| self.threads.get_mut(*index))
            .ok_or(ImageError::Unresolved {
                kind,
                object: tid.into(),
                target: Kind::Thread,
                reference: tid.into(),
            })
    }

    fn finish(mut self, process: Process) -> Result<Image, ImageError> {
        let mut image = Image::empty(process.pid.get());
        image.process = process;
        let alive = image.is_alive();
        fn require<T>(kind: Kind, value: Option<T>, alive: bool, none: T) -> Result<T, ImageError> {
            match value {
                Some(value) => Ok(value),
                None if alive => Err(ImageError::Missing(kind)),
                None => Ok(none),
            }
        }
        image.sharing = require(Kind::Sharing, self.sharing, alive, Sharing::new_zeroed())?;
        image.limits = require(Kind::Limits, self.limits, alive, Limits::new_zeroed())?;
        image.clocks = require(Kind::Clocks, self.clocks, alive, Clocks::new_zeroed())?;
        image.namespaces = require(
            Kind::Namespaces,
            self.namespaces,
            alive,
            Namespaces::new_zeroed(),
        )?;
        let has_memory = alive && image.sharing.memory.get() == 0;
        let none = (Memory::new_zeroed(), Vec::new());
        (image.memory, image.auxv) = require(Kind::Memory, self.memory, has_memory, none)?;
        self.descriptors
            .sort_by_key(|descriptor| descriptor.fd.get());
        for one in &mut self.apart {
            one.descriptors
                .sort_by_key(|descriptor| descriptor.fd.get());
        }
        self.policies.sort_by_key(NodePolicy::key);
        image.vmas = self.vmas;
        image.inherited = self.inherited;
        image.sent_ahead = self.sent_ahead;
        image.left_behind = self.left_behind;
        image.guards = self.guards;
        image.keys = self.keys;
        image.policies = self.policies;
        image.aio = self.aio;
        image.segments = self.segments;
        image.descriptors = self.descriptors;
        image.locks = self.locks;
        image.apart = self.apart;
        image.threads = self.threads;
        image.filters = self.filters;
        image.actions = self.actions;
        image.pending = self.pending;
        image.interval_timers = self.interval_timers;
        image.posix_timers = self.posix_timers;
        image.usage = self.usage;
        Ok(image)
    }
}
