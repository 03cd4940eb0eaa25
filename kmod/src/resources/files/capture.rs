// SPDX-License-Identifier: GPL-2.0

//! Captures open files: their file descriptors, their attributes, and whether other processes hold them.

use crate::kx::aio;
use crate::kx::bpf::MapRef;
use crate::kx::file;
use crate::kx::file::Attributes;
use crate::kx::file::DirectoryRef;
use crate::kx::file::FileRef;
use crate::kx::hugetlb::HugeFileRef;
use crate::kx::lock;
use crate::kx::mm::Mm;
use crate::kx::mqueue::QueueRef;
use crate::kx::prelude::*;
use crate::kx::ring;
use crate::kx::task::Task;
use crate::kx::time;
use crate::resources::records::Records;
use kernel::bindings;
use kernel::rbtree::RBTree;
use pmig_core::admission::MEMFD;
use pmig_wire::file::open;
use pmig_wire::file::Descriptor;
use pmig_wire::file::DetachedLock;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::file::DESCRIPTOR_CLOEXEC;
use pmig_wire::file::MEMFD_WRITER;
use pmig_wire::mm::vma;
use pmig_wire::vdso;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy::FromZeros;

/// The ID of the first working or root directory. Open files count from 1.
const FIRST_DIRECTORY: u32 = 0x8000_0000;

/// `TMPFS_MAGIC` (include/uapi/linux/magic.h).
const TMPFS: u64 = 0x0102_1994;

/// `FMODE_WRITER` (include/linux/fs.h).
const FMODE_WRITER: u32 = 1 << 16;

/// Maximum path length in a record, in bytes.
const MAX_PATH: usize = 4096;

/// An open file that was found.
struct Known {
    file: FileRef,
    /// How many file descriptors and mappings of the processes hold it.
    held: usize,
    is_descriptor: bool,
    /// How many references the system calls of processes with a file descriptor of it may hold.
    calls: usize,
    /// The last process whose system calls were counted.
    counted: usize,
    /// The index of the first process that has a file descriptor of it.
    holder: usize,
}

impl Known {
    /// Returns the references that no file descriptor or mapping of the processes explains. System calls of running
    /// processes hold some.
    fn excess(&self) -> usize {
        // One reference is the collection's own.
        let others = self.file.references().saturating_sub(self.held);
        others.saturating_sub(1)
    }

    /// Returns whether other processes hold this terminal too. A `poll` on it holds two references (n_tty_poll() of
    /// drivers/tty/n_tty.c), and possibly one of its own.
    fn is_shared_terminal(&self) -> bool {
        self.excess() > self.calls.saturating_mul(3)
    }
}

/// A working or root directory.
struct Directory {
    directory: DirectoryRef,
    id: u32,
}

/// Collects the open files of some processes.
pub(crate) struct Files {
    /// The first live thread of each process. The last one is being captured.
    tasks: KVVec<Task>,
    /// One thread for each unshared file descriptor table.
    apart: KVVec<Task>,
    /// How many references the system calls of the last process may hold.
    calls: usize,
    known: KVVec<Known>,
    ids: RBTree<usize, u32>,
    /// How many open files of each pipe, and of each memory file, are known.
    objects: RBTree<usize, u32>,
    /// How many open files of each inode are known that count for [`FileRef::openers`].
    openers: RBTree<usize, u32>,
    directories: KVVec<Directory>,
}

/// Pseudo file systems, whose contents the kernel generates on read (include/uapi/linux/magic.h).
const KERNEL_FILE_SYSTEMS: [u64; 10] = [
    0x9fa0,      // proc
    0x6265_6572, // sysfs
    0x6367_7270, // cgroup2
    0x6462_6720, // debugfs
    0x7472_6163, // tracefs
    0xcafe_4a11, // bpf
    0x7363_6673, // securityfs
    0x6e73_6673, // nsfs
    0xde5e_81e4, // efivarfs
    0xf97c_ff8c, // selinuxfs
];
const MQUEUE: u64 = 0x1980_0202;
const PIDFS: u64 = 0x5049_4446;
const PIPEFS: u64 = 0x5049_5045;
/// `memfd_secret`, which only the process itself can read.
const SECRETMEM: u64 = 0x5345_434d;
/// tmpfs and hugetlbfs.
const MEMORY_FILE_SYSTEMS: [u64; 2] = [0x0102_1994, 0x9584_58f6];

/// Anonymous inode kinds, by name.
const ANONYMOUS: [(&[u8], FileKind); 12] = [
    (b"anon_inode:[eventpoll]", FileKind::Epoll),
    (b"anon_inode:[eventfd]", FileKind::Eventfd),
    (b"anon_inode:[signalfd]", FileKind::Signalfd),
    (b"anon_inode:[timerfd]", FileKind::Timerfd),
    (b"anon_inode:inotify", FileKind::Inotify),
    (b"anon_inode:[fanotify]", FileKind::Fanotify),
    (b"anon_inode:[userfaultfd]", FileKind::Userfaultfd),
    (b"anon_inode:[io_uring]", FileKind::IoUring),
    (b"anon_inode:[pidfd]", FileKind::Pidfd),
    (b"anon_inode:[perf_event]", FileKind::PerfEvent),
    (b"anon_inode:bpf-map", FileKind::BpfMap),
    (b"anon_inode:bpf", FileKind::Bpf),
];

/// Character devices of the memory driver that have no state (drivers/char/mem.c): null, zero, full, random, urandom.
const MEMORY_MAJOR: u64 = 1;
const STATELESS_MINORS: [u64; 5] = [3, 5, 7, 8, 9];

/// From include/uapi/linux/major.h and include/linux/miscdevice.h.
const MISC_MAJOR: u64 = 10;
const TUN_MINOR: u64 = 200;

fn character_device(special: u64) -> FileKind {
    let major = (special >> 8) & 0xfff;
    let minor = (special & 0xff) | ((special >> 12) & 0xfff00);
    match major {
        MEMORY_MAJOR if STATELESS_MINORS.contains(&minor) => FileKind::MemoryDevice,
        MISC_MAJOR if minor == TUN_MINOR => FileKind::Tun,
        // tty, console, virtual consoles, ptmx, pseudo terminals, serial lines (Documentation/admin-guide/devices.txt).
        4 | 5 | 136..=143 | 204 => FileKind::Terminal,
        _ => FileKind::CharDevice,
    }
}

/// The file names of shared anonymous memory with ordinary and huge pages (mm/shmem.c, include/linux/hugetlb.h).
const ANONYMOUS_MEMORY: [&[u8]; 2] = [b"/dev/zero", b"/anon_hugepage"];

/// Returns whether an unlinked tmpfs or hugetlbfs file has a kernel-generated name, and so was never linked
/// (mm/memfd.c, ipc/shm.c).
fn is_nameless(name: &[u8]) -> bool {
    ANONYMOUS_MEMORY.contains(&name) || name.starts_with(b"/memfd:") || name.starts_with(b"/SYSV")
}

fn kind_of(attributes: &Attributes, name: &[u8], unlinked: bool, flags: u32) -> FileKind {
    if flags & bindings::O_PATH != 0 {
        // Neither a file without a path nor one on a pseudo file system can be reopened.
        let is_nowhere = !name.is_empty() && !name.starts_with(b"/");
        let is_pseudo =
            attributes.magic == MQUEUE || KERNEL_FILE_SYSTEMS.contains(&attributes.magic);
        // A deleted file or directory is recreated, together with its other open files.
        let is_deleted = unlinked && attributes.links == 0 && !is_nameless(name);
        return match attributes.mode & bindings::S_IFMT {
            _ if is_nowhere || is_pseudo => FileKind::Kernel,
            bindings::S_IFREG if is_deleted => FileKind::Regular,
            bindings::S_IFDIR if is_deleted => FileKind::Directory,
            _ => FileKind::Path,
        };
    }
    if attributes.magic == PIDFS {
        return FileKind::Pidfd;
    }
    for (prefix, kind) in ANONYMOUS {
        if name.starts_with(prefix) {
            return kind;
        }
    }
    if attributes.magic == MQUEUE {
        return FileKind::MessageQueue;
    }
    if KERNEL_FILE_SYSTEMS.contains(&attributes.magic) {
        return FileKind::Kernel;
    }
    if attributes.magic == SECRETMEM {
        return FileKind::Other;
    }
    match attributes.mode & bindings::S_IFMT {
        bindings::S_IFREG
            if MEMORY_FILE_SYSTEMS.contains(&attributes.magic) && unlinked && is_nameless(name) =>
        {
            FileKind::Memfd
        }
        bindings::S_IFREG => FileKind::Regular,
        bindings::S_IFDIR => FileKind::Directory,
        bindings::S_IFIFO if attributes.magic == PIPEFS => FileKind::Pipe,
        bindings::S_IFIFO => FileKind::Fifo,
        bindings::S_IFCHR => character_device(attributes.special),
        bindings::S_IFBLK => FileKind::BlockDevice,
        bindings::S_IFSOCK => FileKind::Socket,
        _ => FileKind::Other,
    }
}

fn flags_of(file: &FileRef) -> u32 {
    const SAME: [(u32, u32); 9] = [
        (bindings::O_APPEND, open::APPEND),
        (bindings::O_NONBLOCK, open::NONBLOCK),
        (bindings::O_DIRECT, open::DIRECT),
        (bindings::O_DSYNC, open::DSYNC),
        (bindings::O_NOATIME, open::NOATIME),
        (bindings::O_PATH, open::PATH),
        (bindings::O_DIRECTORY, open::DIRECTORY),
        (bindings::O_NOFOLLOW, open::NOFOLLOW),
        (bindings::FASYNC, open::ASYNC),
    ];
    let flags = file.open_flags();
    let mut wire = 0;
    for (kernel, ours) in SAME {
        if flags & kernel != 0 {
            wire |= ours;
        }
    }
    // O_SYNC and O_TMPFILE are more than one bit.
    if flags & bindings::O_SYNC == bindings::O_SYNC {
        wire |= open::SYNC;
    }
    if flags & bindings::O_TMPFILE == bindings::O_TMPFILE {
        wire |= open::TMPFILE;
    }
    let mode = file.mode();
    if mode & 1 != 0 {
        wire |= open::READ;
    }
    if mode & 2 != 0 {
        wire |= open::WRITE;
    }
    if file.has_owner() {
        wire |= open::OWNER;
    }
    wire
}

/// Returns the flags of an unlinked file. `outside` counts other holders of this open file, and `inside` the processes'
/// open files of the same dentry.
fn unlinked_flags(known: &Known, attributes: &Attributes, outside: usize, inside: u32) -> u32 {
    let mut flags = 0;
    if known.file.is_linkable() {
        flags |= open::LINKABLE;
    }
    if attributes.links != 0 {
        flags |= open::NAMED_ELSEWHERE;
    }
    // A file that nobody writes, such as a replaced library, may be shared with other readers.
    let is_shared = outside != 0 || known.file.opened() > inside;
    if is_shared && known.file.has_writers() {
        flags |= open::CONTENT_SHARED;
    }
    flags
}

fn fill(record: &mut File, attributes: &Attributes) {
    record.mode = U32::new(attributes.mode);
    record.device = U64::new(attributes.device);
    record.inode = U64::new(attributes.inode);
    record.size = U64::new(attributes.size);
    record.mtime_seconds = I64::new(attributes.mtime_seconds);
    record.mtime_nanoseconds = U32::new(attributes.mtime_nanoseconds);
    record.special = U64::new(attributes.special);
}

fn empty_record(id: u32) -> File {
    let mut record = File::new_zeroed();
    record.id = U32::new(id);
    record
}

/// Returns the record of a file whose attributes cannot be read: a FUSE server may answer only its own user
/// (`fuse_allow_current_process()`, fs/fuse/dir.c).
fn hidden_record(id: u32) -> File {
    let mut record = empty_record(id);
    record.kind = U16::new(FileKind::Other as u16);
    record
}

impl Files {
    /// An empty collection.
    pub(crate) fn new() -> Self {
        Self {
            tasks: KVVec::new(),
            apart: KVVec::new(),
            calls: 0,
            known: KVVec::new(),
            ids: RBTree::new(),
            objects: RBTree::new(),
            openers: RBTree::new(),
            directories: KVVec::new(),
        }
    }

    /// Moves on to the process whose first live thread is `first`.
    pub(crate) fn enter(&mut self, first: &Task, is_frozen: bool) -> Result {
        self.calls = match is_frozen {
            true => 0,
            false => first.calls_with_files(),
        };
        Ok(self.tasks.push(first.clone(), GFP_KERNEL)?)
    }

    /// Adds an open file and returns its ID, which is its index in `known` plus one.
    fn add(&mut self, file: FileRef, held: usize, is_descriptor: bool) -> Result<u32> {
        let key = file.key();
        let place = self.tasks.len().saturating_sub(1);
        let (calls, process) = match is_descriptor {
            true => (self.calls, self.tasks.len()),
            false => (0, 0),
        };
        if let Some(id) = self.ids.get(&key).copied() {
            if let Some(known) = self.entry(id) {
                known.held = known.held.saturating_add(held);
                if !known.is_descriptor {
                    known.holder = place;
                }
                known.is_descriptor |= is_descriptor;
                if known.counted != process {
                    known.calls = known.calls.saturating_add(calls);
                    known.counted = process;
                }
            }
            return Ok(id);
        }
        let id = u32::try_from(self.known.len())
            .unwrap_or(u32::MAX)
            .saturating_add(1);
        self.ids.try_create_and_insert(key, id, GFP_KERNEL)?;
        let object = file.object();
        let seen = self.objects.get(&object).copied().unwrap_or(0);
        self.objects
            .try_create_and_insert(object, seen.saturating_add(1), GFP_KERNEL)?;
        if file.open_flags() & bindings::O_PATH == 0 {
            let seen = self.openers.get(&file.inode()).copied().unwrap_or(0);
            self.openers
                .try_create_and_insert(file.inode(), seen.saturating_add(1), GFP_KERNEL)?;
        }
        self.known.push(
            Known {
                file,
                held,
                is_descriptor,
                calls,
                counted: process,
                holder: place,
            },
            GFP_KERNEL,
        )?;
        Ok(id)
    }

    /// Adds a file that is in flight in a socket or registered with an io_uring. Returns its ID.
    pub(crate) fn held_by_kernel(&mut self, file: FileRef) -> Result<u32> {
        self.add(file, 1, false)
    }

    /// Returns whether a process has a file descriptor of the open file with this ID.
    pub(crate) fn has_descriptor(&self, id: u32) -> bool {
        let known = (id as usize)
            .checked_sub(1)
            .and_then(|at| self.known.get(at));
        known.is_some_and(|known| known.is_descriptor)
    }

    /// Returns the open file with this ID.
    pub(crate) fn file(&self, id: u32) -> Option<&FileRef> {
        let known = self.known.get((id as usize).checked_sub(1)?)?;
        Some(&known.file)
    }

    /// Returns the ID of the open file at this address, or 0 if it is not known.
    pub(crate) fn id_at(&self, key: usize) -> u32 {
        self.ids.get(&key).copied().unwrap_or(0)
    }

    /// Most passes over the files skip nearly all, and so would not reschedule by themselves.
    fn each(&self) -> impl Iterator<Item = &Known> {
        self.known.iter().inspect(|_| time::cond_resched())
    }

    /// Returns all known open files with their IDs.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u32, &FileRef)> {
        (1..).zip(self.each().map(|known| &known.file))
    }

    /// Returns one of the captured processes.
    pub(crate) fn any_task(&self) -> Option<&Task> {
        self.tasks.first()
    }

    fn entry(&mut self, id: u32) -> Option<&mut Known> {
        self.known.get_mut((id as usize).checked_sub(1)?)
    }

    /// Adds the file of a mapping. Returns its ID and the VMA flags that it implies.
    pub(crate) fn mapped(&mut self, file: FileRef) -> Result<(u32, u64)> {
        let mut buffer = [0; 64];
        let flags = match file.name(&mut buffer) {
            Ok((name, true)) if ANONYMOUS_MEMORY.contains(&name) => vma::SHARED_ANONYMOUS,
            Ok((name, true)) if name.starts_with(b"/SYSV") => vma::SYSV,
            Ok((ring::NAME, _)) => vma::RING,
            #[cfg(CONFIG_AIO)]
            Ok((aio::NAME, _)) if file.attributes()?.magic == aio::MAGIC => {
                return Ok((0, vma::AIO))
            }
            _ => 0,
        };
        Ok((self.add(file, 1, false)?, flags))
    }

    /// Captures the unshared file descriptor table of a thread.
    pub(crate) fn own_descriptors(&mut self, records: &mut Records, thread: &Task) -> Result {
        self.apart.push(thread.clone(), GFP_KERNEL)?;
        self.descriptors(records, thread)
    }

    /// Captures all file descriptors of `task`, and adds their files.
    pub(crate) fn descriptors(&mut self, records: &mut Records, task: &Task) -> Result {
        let mut fd = 0;
        while let Some(file) = FileRef::next_of(task, &mut fd) {
            let flags = if file::close_on_exec(task, fd) {
                DESCRIPTOR_CLOEXEC
            } else {
                0
            };
            let id = self.add(file, 1, true)?;
            records.add(&Descriptor {
                fd: U32::new(fd),
                file: U32::new(id),
                flags: U32::new(flags),
            })?;
            fd = fd.saturating_add(1);
        }
        Ok(())
    }

    /// Counts the current process's system calls against the file descriptors of `task`, whose table is captured with
    /// another task.
    pub(crate) fn calls_of_sharer(&mut self, task: &Task) -> Result {
        let mut fd = 0;
        while let Some(file) = FileRef::next_of(task, &mut fd) {
            self.add(file, 0, true)?;
            fd = fd.saturating_add(1);
        }
        Ok(())
    }

    /// Adds the executable and returns its ID.
    pub(crate) fn executable(&mut self, mm: &Mm) -> Result<u32> {
        match mm.executable() {
            Some(file) => self.add(file, 1, false),
            None => Ok(0),
        }
    }

    fn add_directory(&mut self, directory: Option<DirectoryRef>) -> Result<u32> {
        let Some(directory) = directory else {
            return Ok(0);
        };
        let id = FIRST_DIRECTORY.saturating_add(u32::try_from(self.directories.len()).unwrap_or(0));
        self.directories
            .push(Directory { directory, id }, GFP_KERNEL)?;
        Ok(id)
    }

    /// Adds the working directory of a thread and returns its ID.
    pub(crate) fn working_directory(&mut self, thread: &Task) -> Result<u32> {
        self.add_directory(DirectoryRef::working(thread))
    }

    /// Adds the root directory of a thread and returns its ID.
    pub(crate) fn root_directory(&mut self, thread: &Task) -> Result<u32> {
        self.add_directory(DirectoryRef::root(thread))
    }

    /// Returns the references to an open file that the processes do not hold themselves.
    fn outside(&self, known: &Known) -> usize {
        // How often to retry for a moment in which no AIO request has just started or completed.
        const MAX_RETRIES: u32 = 50;
        let mut retries = 0u32;
        let mut excess = known.excess();
        while excess > known.calls && retries < MAX_RETRIES {
            // Each request holds a reference to its file.
            let requests = self.tasks.iter().filter_map(aio::requests);
            let Some(requests) = requests.reduce(usize::saturating_add) else {
                return excess;
            };
            excess = known.excess().saturating_sub(requests);
            retries = retries.saturating_add(1);
        }
        if excess <= known.calls {
            0
        } else {
            excess
        }
    }

    /// Returns the first live thread of each process.
    pub(crate) fn firsts(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter()
    }

    /// Returns the open files that have a file descriptor, with their IDs and [`Known::is_shared_terminal`].
    pub(crate) fn with_descriptors(&self) -> impl Iterator<Item = (u32, &FileRef, bool)> {
        let all = self.each().zip(1..);
        all.filter(|(known, _)| known.is_descriptor)
            .map(|(known, id)| (id, &known.file, known.is_shared_terminal()))
    }

    /// Returns whether a tmpfs file is open in other processes, through any name, while it is open for writing.
    fn is_written_with_others(&self, file: &FileRef) -> bool {
        let own = self.openers.get(&file.inode()).copied().unwrap_or(0);
        file.openers() > own && file.has_writers()
    }

    /// Captures the locks of an open file that has no file descriptor. Returns false if they cannot move: it has a lease, or
    /// other processes hold the open file and so its locks.
    fn detached_locks(&self, records: &mut Records, id: u32, known: &Known) -> Result<bool> {
        let Some(locks) = lock::of_open_file(&known.file)? else {
            return Ok(false);
        };
        if !locks.is_empty() && self.outside(known) != 0 {
            return Ok(false);
        }
        for mut lock in locks {
            lock.file.set(id);
            records.add(&DetachedLock { lock })?;
        }
        Ok(true)
    }

    fn describe_file(
        &self,
        records: &mut Records,
        id: u32,
        known: &Known,
        buffer: &mut [u8],
    ) -> Result {
        let Ok(attributes) = known.file.attributes() else {
            return records.add(&hidden_record(id));
        };
        let mut record = empty_record(id);
        fill(&mut record, &attributes);
        let mut flags = flags_of(&known.file);
        let (name, unlinked) = match known.file.name(buffer) {
            Ok(name) => name,
            Err(_) => {
                flags |= open::NO_PATH;
                (&[][..], false)
            }
        };
        let mut kind = kind_of(&attributes, name, unlinked, known.file.open_flags());
        if kind == FileKind::Regular && known.is_descriptor && known.file.is_internal() {
            // Secret memory, and other files that no path can reach.
            kind = FileKind::Other;
        }
        let queue = |task| QueueRef::of(&known.file, task);
        if kind == FileKind::MessageQueue && self.tasks.first().and_then(queue).is_none() {
            // Opened by path through a mqueue mount, a directory of that mount, or a queue of another IPC namespace.
            kind = FileKind::Kernel;
        }
        let is_named =
            !matches!(kind, FileKind::Pipe | FileKind::Socket) && !name.starts_with(b"anon_inode:");
        if unlinked && is_named {
            flags |= open::UNLINKED;
        }
        if !known.is_descriptor {
            flags |= open::NOT_A_DESCRIPTOR;
        }
        if HugeFileRef::of(&known.file).is_some() {
            flags |= open::HUGE_PAGES;
        }
        let holds = |task: &Task| known.file.has_locks(task);
        let is_held = || self.tasks.iter().any(holds) || self.apart.iter().any(holds);
        let is_detached =
            !known.is_descriptor && matches!(kind, FileKind::Regular | FileKind::Memfd);
        let is_locked = match is_detached {
            true => !self.detached_locks(records, id, known)?,
            false => known.file.may_have_locks() && is_held(),
        };
        if is_locked {
            flags |= open::LOCKED;
            if known.file.has_write_lease() {
                flags |= open::WRITE_LEASE;
            }
        }
        let holder = self.tasks.get(known.holder);
        if kind == FileKind::Kernel && !holder.is_some_and(|task| known.file.is_openers(task)) {
            flags |= open::OTHER_PRIVILEGES;
        }
        let mut outside = self.outside(known);
        let inside = self.objects.get(&known.file.object()).copied().unwrap_or(0);
        if let Some(pipe) = known.file.pipe() {
            record.special = U64::new(pipe.capacity);
            outside = outside.saturating_add(pipe.files.saturating_sub(inside) as usize);
        } else if let Some(map) = MapRef::of(&known.file) {
            // BPF programs and pins also hold references, without an open file.
            record.special = U64::new(map.id().into());
            let references = map.references();
            outside = outside.saturating_add(references.saturating_sub(inside as usize));
        } else if kind == FileKind::Terminal && !known.is_shared_terminal() {
            outside = 0;
        } else if kind == FileKind::Inotify {
            record.special = U64::new(known.file.inotify_next());
        } else if kind == FileKind::Kernel {
            record.special = U64::new(known.file.pressure_trigger());
        } else if kind == FileKind::Memfd {
            if name.starts_with(MEMFD) && known.file.mode() & FMODE_WRITER != 0 {
                record.special = U64::new(MEMFD_WRITER);
            }
            // Other processes may have reopened it through procfs.
            outside = outside.saturating_add(known.file.opened().saturating_sub(inside) as usize);
            // Forked processes share a retired vDSO, which never changes.
            let is_vdso = |own: &[u8]| own.starts_with(vdso::RETIRED.as_bytes());
            if !known.is_descriptor && name.strip_prefix(MEMFD).is_some_and(is_vdso) {
                outside = 0;
            }
        } else if kind == FileKind::MessageQueue {
            // Its name holds a reference too, and so do `mq_open` calls of running processes.
            let calls = u32::try_from(known.calls).unwrap_or(u32::MAX);
            let own = inside.saturating_add(u32::from(!unlinked));
            let own = own.saturating_add(calls);
            outside = outside.saturating_add(known.file.opened().saturating_sub(own) as usize);
        } else if kind == FileKind::Regular && unlinked {
            flags |= unlinked_flags(known, &attributes, outside, inside);
            if attributes.magic == TMPFS && self.is_written_with_others(&known.file) {
                flags |= open::CONTENT_SHARED;
            }
        } else if kind == FileKind::Regular && attributes.magic == TMPFS {
            // tmpfs holds a reference to each dentry itself. A copy would lack the other hard links.
            let is_shared = known.file.opened() > inside.saturating_add(1) || attributes.links > 1;
            if (is_shared && known.file.has_writers()) || self.is_written_with_others(&known.file) {
                flags |= open::CONTENT_SHARED;
            }
        }
        record.kind = U16::new(kind as u16);
        record.flags = U32::new(flags);
        record.position = U64::new(known.file.position());
        record.outside = U32::new(u32::try_from(outside).unwrap_or(u32::MAX));
        let tail = if is_named { name } else { &[] };
        records.add_with_tail(&record, tail)
    }

    /// Captures all files that were added.
    pub(crate) fn finish(&mut self, records: &mut Records) -> Result {
        let mut buffer = KVec::from_elem(0u8, MAX_PATH, GFP_KERNEL)?;
        for (index, known) in self.known.iter().enumerate() {
            let id = u32::try_from(index).unwrap_or(u32::MAX).saturating_add(1);
            self.describe_file(records, id, known, &mut buffer)?;
        }
        for entry in self.directories.iter() {
            let Ok(attributes) = entry.directory.attributes() else {
                records.add(&hidden_record(entry.id))?;
                continue;
            };
            let mut record = empty_record(entry.id);
            fill(&mut record, &attributes);
            let mut flags = open::NOT_A_DESCRIPTOR | open::READ;
            let name = match entry.directory.name(&mut buffer) {
                Ok((name, unlinked)) => {
                    if unlinked {
                        flags |= open::UNLINKED;
                    }
                    name
                }
                Err(_) => {
                    flags |= open::NO_PATH;
                    &[]
                }
            };
            record.kind = U16::new(FileKind::Directory as u16);
            record.flags = U32::new(flags);
            records.add_with_tail(&record, name)?;
        }
        Ok(())
    }
}
