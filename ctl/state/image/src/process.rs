// SPDX-License-Identifier: GPL-2.0
//! The image of one process of a tree.

use crate::aio::AioImage;
use crate::fdtable::UnsharedThread;
use crate::mempolicy::NodePolicy;
use crate::thread::Filter;
use crate::thread::ThreadCredentials;
use crate::thread::ThreadImage;
use pmig_wire::cred::Credentials;
use pmig_wire::file::Descriptor;
use pmig_wire::file::FileLock;
use pmig_wire::mm::GuardRegion;
use pmig_wire::mm::Memory;
use pmig_wire::mm::ProtectionKeys;
use pmig_wire::mm::Vma;
use pmig_wire::pages::PageRange;
use pmig_wire::process::facts;
use pmig_wire::process::Clocks;
use pmig_wire::process::Limits;
use pmig_wire::process::Namespaces;
use pmig_wire::process::Process;
use pmig_wire::process::Sharing;
use pmig_wire::segment::Segment;
use pmig_wire::signal::Action;
use pmig_wire::signal::Pending;
use pmig_wire::thread::Thread;
use pmig_wire::timer::IntervalTimer;
use pmig_wire::timer::PosixTimer;
use pmig_wire::usage::ProcessUsage;
use std::collections::HashSet;
use std::ops::Range;
use zerocopy::FromZeros;

/// The state of one process, except its memory contents and the objects that are shared across the tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The process itself.
    pub process: Process,
    /// What it shares with earlier processes of the tree. Shared state is recorded there and is empty here.
    pub sharing: Sharing,
    /// Resource limits.
    pub limits: Limits,
    /// Its clocks.
    pub clocks: Clocks,
    /// Its namespaces.
    pub namespaces: Namespaces,
    /// The boundaries of its address space.
    pub memory: Memory,
    /// The auxiliary vector.
    pub auxv: Vec<u8>,
    /// Mappings in ascending order.
    pub vmas: Vec<Vma>,
    /// Guard regions in ascending order.
    pub guards: Vec<GuardRegion>,
    /// Protection keys; `None` if the CPU has none.
    pub keys: Option<ProtectionKeys>,
    /// NUMA policies: those of mappings in ascending order, then those of threads.
    pub policies: Vec<NodePolicy>,
    /// Set if it shares copy-on-write pages with its parent: all of [`crate::cow::in_common`] except these ranges.
    pub inherited: Option<Vec<PageRange>>,
    /// Pre-copied pages, in ascending order.
    pub sent_ahead: Vec<PageRange>,
    /// Pages left to post-copy, in ascending order.
    pub left_behind: Vec<PageRange>,
    /// AIO contexts.
    pub aio: Vec<AioImage>,
    /// x86 segment descriptors (LDT and TLS entries) that the program has set.
    pub segments: Vec<Segment>,
    /// File descriptors in ascending order.
    pub descriptors: Vec<Descriptor>,
    /// File locks that it holds.
    pub locks: Vec<FileLock>,
    /// Threads that do not share the process's `files_struct`, `fs_struct` or `SEM_UNDO` list.
    pub apart: Vec<UnsharedThread>,
    /// Threads, the leader first.
    pub threads: Vec<ThreadImage>,
    /// Seccomp filters of all threads, in ID order.
    pub filters: Vec<Filter>,
    /// Signal actions other than the default.
    pub actions: Vec<Action>,
    /// Pending signals, in queue order.
    pub pending: Vec<Pending>,
    /// Armed `setitimer` timers.
    pub interval_timers: Vec<IntervalTimer>,
    /// POSIX timers (`timer_create`).
    pub posix_timers: Vec<PosixTimer>,
    /// Its resource usage, excluding that of its live threads; `None` in a survey.
    pub usage: Option<ProcessUsage>,
}

impl Image {
    pub fn tids(&self) -> HashSet<u32> {
        self.threads.iter().map(ThreadImage::tid).collect()
    }

    /// Returns the fsuid and fsgid of the leader.
    pub fn file_user(&self) -> (u32, u32) {
        let leader = self.threads.first();
        let own = leader.and_then(|one| one.credentials.as_ref());
        own.map_or((0, 0), |own| {
            let own = &own.credentials;
            (own.fsuid.get(), own.fsgid.get())
        })
    }

    /// Creates a process with this PID and no mappings or files, for tests.
    pub fn empty(pid: u32) -> Self {
        let mut process = Process::new_zeroed();
        process.pid.set(pid);
        process.host_pid.set(pid);
        process.threads.set(1);
        process.group.set(pid);
        process.session.set(pid);
        process.exit_signal.set(libc::SIGCHLD as u32);
        process.umask.set(0o022);
        process.coredump_filter.set(0x33);
        process.dumpable = 1;
        let mut limits = Limits::new_zeroed();
        for limit in &mut limits.limits {
            limit.current.set(u64::MAX);
            limit.maximum.set(u64::MAX);
        }
        let mut thread = Thread::new_zeroed();
        thread.tid.set(pid);
        thread.host_tid.set(pid);
        let mut credentials = Credentials::new_zeroed();
        credentials.tid.set(pid);
        Self {
            process,
            sharing: Sharing::new_zeroed(),
            limits,
            clocks: Clocks::new_zeroed(),
            namespaces: Namespaces::new_zeroed(),
            memory: Memory::new_zeroed(),
            auxv: Vec::new(),
            vmas: Vec::new(),
            guards: Vec::new(),
            keys: None,
            policies: Vec::new(),
            inherited: None,
            sent_ahead: Vec::new(),
            left_behind: Vec::new(),
            aio: Vec::new(),
            segments: Vec::new(),
            descriptors: Vec::new(),
            locks: Vec::new(),
            apart: Vec::new(),
            threads: vec![ThreadImage {
                thread,
                registers: Vec::new(),
                restart: None,
                credentials: Some(ThreadCredentials {
                    credentials,
                    groups: Vec::new(),
                }),
                placement: None,
                deadline: None,
                dispatch: None,
                seccomp: None,
                label: None,
                usage: None,
                trace: None,
                ended: None,
            }],
            filters: Vec::new(),
            actions: Vec::new(),
            pending: Vec::new(),
            interval_timers: Vec::new(),
            posix_timers: Vec::new(),
            usage: None,
        }
    }

    /// Returns the PID.
    pub fn pid(&self) -> u32 {
        self.process.pid.get()
    }

    /// Returns the PID on the host where it was captured.
    pub fn host_pid(&self) -> u32 {
        self.process.host_pid.get()
    }

    /// Returns the first thread that has not exited, which holds the process-wide state.
    pub fn first_alive(&self) -> Option<&ThreadImage> {
        self.threads.iter().find(|one| one.ended.is_none())
    }

    /// Returns the host TID of [`Self::first_alive`]. procfs shows memory, files and namespaces only for a live thread.
    pub fn host_tid(&self) -> u32 {
        self.first_alive()
            .map_or(self.host_pid(), |one| one.thread.host_tid.get())
    }

    /// Returns whether the process has memory and files; kernel threads and exiting processes have none.
    pub fn is_alive(&self) -> bool {
        self.process.facts.get() & (facts::KERNEL_THREAD | facts::EXITING) == 0
    }

    /// Returns the credentials of a thread: its own, or else the leader's.
    pub fn credentials_of<'a>(&'a self, thread: &'a ThreadImage) -> Option<&'a ThreadCredentials> {
        thread
            .credentials
            .as_ref()
            .or_else(|| self.threads.first()?.credentials.as_ref())
    }

    /// Returns the NUMA policy of thread `tid`, or of the mapping at `start` if `tid` is 0.
    pub fn policy(&self, tid: u32, start: u64) -> Option<&NodePolicy> {
        let index = self
            .policies
            .binary_search_by_key(&(tid, start), NodePolicy::key)
            .ok()?;
        self.policies.get(index)
    }

    /// Returns the mapping that contains `address`.
    pub fn mapping_at(&self, address: u64) -> Option<&Vma> {
        let index = self.vmas.partition_point(|one| one.end.get() <= address);
        self.vmas
            .get(index)
            .filter(|one| one.start.get() <= address)
    }

    /// Returns the address range of a mapping.
    pub fn range(vma: &Vma) -> Range<u64> {
        vma.start.get()..vma.end.get()
    }
}
