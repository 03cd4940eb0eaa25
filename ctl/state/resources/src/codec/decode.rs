// SPDX-License-Identifier: GPL-2.0
//! Decodes a record stream into a tree. References between records are checked afterwards, in `validate`.

use crate::aio;
use crate::registry;
use crate::registry::RESOURCES;
use pmig_image::aio::AioImage;
use pmig_image::error::ImageError;
use pmig_image::fdtable::UnsharedThread;
use pmig_image::limits::MAX_FILES;
use pmig_image::limits::MAX_GUARDS;
use pmig_image::limits::MAX_LOCKS;
use pmig_image::limits::MAX_PENDING;
use pmig_image::limits::MAX_PROCESSES;
use pmig_image::limits::MAX_RANGES;
use pmig_image::limits::MAX_SEGMENTS;
use pmig_image::limits::MAX_THREADS;
use pmig_image::limits::MAX_TIMERS;
use pmig_image::limits::MAX_VMAS;
use pmig_image::mempolicy::NodePolicy;
use pmig_image::process::Image;
use pmig_image::records::once;
use pmig_image::records::parse;
use pmig_image::records::push;
use pmig_image::records::push_record;
use pmig_image::records::ByteCounts;
use pmig_image::thread::Filter;
use pmig_image::thread::RegisterSet;
use pmig_image::thread::ThreadCredentials;
use pmig_image::thread::ThreadImage;
use pmig_image::thread::ThreadPlacement;
use pmig_image::tree::Tree;
use pmig_wire::apparmor::ThreadLabel;
use pmig_wire::cred::Credentials;
use pmig_wire::file::Descriptor;
use pmig_wire::file::FileLock;
use pmig_wire::mempolicy::MemoryPolicy;
use pmig_wire::mm::GuardRegion;
use pmig_wire::mm::Inherited;
use pmig_wire::mm::LeftBehind;
use pmig_wire::mm::Memory;
use pmig_wire::mm::ProtectionKeys;
use pmig_wire::mm::SentAhead;
use pmig_wire::mm::Vma;
use pmig_wire::pages::PageRange;
use pmig_wire::process::Clocks;
use pmig_wire::process::Limits;
use pmig_wire::process::Namespaces;
use pmig_wire::process::Process;
use pmig_wire::process::Sharing;
use pmig_wire::ptrace::Trace;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;
use pmig_wire::seccomp::Instruction;
use pmig_wire::seccomp::Seccomp;
use pmig_wire::seccomp::SeccompFilter;
use pmig_wire::seccomp::MAX_FILTERS;
use pmig_wire::segment::Segment;
use pmig_wire::signal::Action;
use pmig_wire::signal::Pending;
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
    unshared: Vec<UnsharedThread>,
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
    counts: ByteCounts,
}

/// Decodes all records in `bytes`.
pub(crate) fn decode(bytes: &[u8]) -> Result<Tree, ImageError> {
    let mut draft = Draft::default();
    for record in Reader::new(bytes) {
        draft.take(&record.map_err(ImageError::Decode)?)?;
    }
    draft.finish()
}

impl Draft {
    fn take(&mut self, record: &Record<'_>) -> Result<(), ImageError> {
        let kind = record.kind;
        if let Some(resource) = registry::owner(kind) {
            return (resource.codec().decode)(&mut self.tree, &mut self.counts, record);
        }
        match kind {
            Kind::Process => {
                self.end_section()?;
                self.section.process = Some(*parse(record)?.0);
                Ok(())
            }
            Kind::Zombie => push_record(&mut self.tree.zombies, MAX_PROCESSES, record),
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
        for resource in RESOURCES {
            (resource.codec().sort)(&mut tree);
        }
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
            Kind::Vma => push_record(&mut self.vmas, MAX_VMAS, record),
            Kind::GuardRegion => push_record(&mut self.guards, MAX_GUARDS, record),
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
                aio::codec::take(&mut self.aio, &mut self.aio_bytes, record)
            }
            Kind::Segment => push_record(&mut self.segments, MAX_SEGMENTS, record),
            Kind::Inherited | Kind::SentAhead | Kind::LeftBehind => self.take_ranges(record),
            Kind::Descriptor => {
                let own = self.unshared.last_mut().map(|one| &mut one.descriptors);
                let table = own.unwrap_or(&mut self.descriptors);
                push_record(table, MAX_FILES, record)
            }
            Kind::FileLock => {
                let own = self.unshared.last_mut().map(|one| &mut one.locks);
                let table = own.unwrap_or(&mut self.locks);
                push_record(table, MAX_LOCKS, record)
            }
            Kind::Apart => {
                let own = UnsharedThread {
                    apart: *parse::<Apart>(record)?.0,
                    descriptors: Vec::new(),
                    locks: Vec::new(),
                };
                push(&mut self.unshared, kind, MAX_THREADS, own)
            }
            Kind::Thread => self.take_thread(*parse(record)?.0),
            Kind::ProcessUsage => once(&mut self.usage, kind, *parse(record)?.0),
            Kind::SeccompFilter => self.take_filter(record),
            Kind::SignalAction => push_record(&mut self.actions, 64, record),
            Kind::PendingSignal => push_record(&mut self.pending, MAX_PENDING, record),
            Kind::IntervalTimer => push_record(&mut self.interval_timers, 3, record),
            Kind::PosixTimer => push_record(&mut self.posix_timers, MAX_TIMERS, record),
            _ => self.take_of_thread(record),
        }
    }

    /// Takes a record that names its thread.
    fn take_of_thread(&mut self, record: &Record<'_>) -> Result<(), ImageError> {
        let kind = record.kind;
        match kind {
            Kind::Registers => self.take_registers(record),
            Kind::Credentials => self.take_credentials(record),
            Kind::Restart => {
                let (own, _) = parse::<Restart>(record)?;
                self.set(kind, own.tid.get(), *own, |thread| &mut thread.restart)
            }
            Kind::Deadline => {
                let (own, _) = parse::<Deadline>(record)?;
                self.set(kind, own.tid.get(), *own, |thread| &mut thread.deadline)
            }
            Kind::Ended => {
                let (own, _) = parse::<Ended>(record)?;
                self.set(kind, own.tid.get(), *own, |thread| &mut thread.ended)
            }
            Kind::ThreadUsage => {
                let (own, _) = parse::<ThreadUsage>(record)?;
                self.set(kind, own.tid.get(), *own, |thread| &mut thread.usage)
            }
            Kind::Trace => {
                let (own, _) = parse::<Trace>(record)?;
                self.set(kind, own.tid.get(), *own, |thread| &mut thread.trace)
            }
            Kind::Seccomp => {
                let (own, _) = parse::<Seccomp>(record)?;
                self.set(kind, own.tid.get(), *own, |thread| &mut thread.seccomp)
            }
            Kind::ThreadLabel => {
                let (own, _) = parse::<ThreadLabel>(record)?;
                self.set(kind, own.tid.get(), *own, |thread| &mut thread.label)
            }
            Kind::Placement => {
                let (placement, cpus) = parse::<Placement>(record)?;
                let own = ThreadPlacement {
                    placement: *placement,
                    cpus: cpus.to_vec(),
                };
                self.set(kind, placement.tid.get(), own, |thread| {
                    &mut thread.placement
                })
            }
            Kind::SyscallDispatch => {
                let (own, _) = parse::<SyscallDispatch>(record)?;
                once(&mut self.thread(kind, own.tid.get())?.dispatch, kind, *own)
            }
            _ => Err(ImageError::Unconsumed(kind)),
        }
    }

    /// Stores a record that each thread has at most once.
    fn set<T>(
        &mut self,
        kind: Kind,
        tid: u32,
        value: T,
        field: fn(&mut ThreadImage) -> &mut Option<T>,
    ) -> Result<(), ImageError> {
        match field(self.thread(kind, tid)?).replace(value) {
            None => Ok(()),
            Some(_) => Err(ImageError::Duplicate(kind, tid.into())),
        }
    }

    fn take_ranges(&mut self, record: &Record<'_>) -> Result<(), ImageError> {
        let kind = record.kind;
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

    fn take_registers(&mut self, record: &Record<'_>) -> Result<(), ImageError> {
        let kind = record.kind;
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

    fn take_filter(&mut self, record: &Record<'_>) -> Result<(), ImageError> {
        let kind = record.kind;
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
        let (groups, rest) = tail.as_chunks::<4>();
        if !rest.is_empty() || groups.len() > pmig_wire::cred::MAX_GROUPS {
            return Err(ImageError::Invalid {
                kind: Kind::Credentials,
                object: tid.into(),
                reason: "the supplementary group list is too long or malformed",
            });
        }
        let groups = groups
            .iter()
            .map(|group| u32::from_le_bytes(*group))
            .collect();
        let own = ThreadCredentials {
            credentials: *credentials,
            groups,
        };
        self.set(Kind::Credentials, tid, own, |thread| {
            &mut thread.credentials
        })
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
        for one in &mut self.unshared {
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
        image.apart = self.unshared;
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

/// Returns whether the decoder itself consumes records of `kind`, as the core of a process.
#[cfg(test)]
pub(crate) fn is_of_process(kind: Kind) -> bool {
    let payload = Sharing::new_zeroed();
    let mut buffer = pmig_image::records::Buffer::default();
    buffer.record(&payload, &[]);
    let record = Reader::new(&buffer.0).next().expect("a record");
    let mut record = record.expect("a good record");
    record.kind = kind;
    matches!(kind, Kind::Process | Kind::Zombie)
        || Section::default().take(&record) != Err(ImageError::Unconsumed(kind))
}
