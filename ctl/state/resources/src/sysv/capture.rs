// SPDX-License-Identifier: GPL-2.0
//! Captures the System V IPC objects that belong to the tree, without attaching a segment, receiving a message or
//! changing a semaphore.
//!
//! A segment belongs to the processes that have it attached. For semaphore sets and message queues, the kernel knows
//! only the last user, the waiters, and the holders of `SEM_UNDO` adjustments. In a private IPC namespace, all objects
//! belong to the tree.

use crate::engine::resource::Leftover;
use crate::namespaces::capture::are_in_ipc_namespace;
use nix::time::clock_gettime;
use nix::time::ClockId;
use pmig_host::process_tree;
use pmig_host::view::namespace_of;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::sysv::is_attached;
use pmig_image::sysv::Semaphores;
use pmig_image::sysv::SysvMessage;
use pmig_image::thread::ThreadImage;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_sys::procfs::system;
use pmig_sys::procfs::tasks;
use pmig_sys::sysv;
use pmig_sys::sysv::Kind;
use pmig_sys::sysv::Permissions;
use pmig_wire::sysv::Ipc;
use pmig_wire::sysv::MessageQueue;
use pmig_wire::sysv::Semaphore;
use pmig_wire::sysv::SemaphoreSet;
use pmig_wire::sysv::SharedMemory;
use pmig_wire::sysv::MAX_SEMAPHORES;
use pmig_wire::sysv::OUTSIDE;
use pmig_wire::sysv::SEGMENT_DETACHED;
use pmig_wire::sysv::SEGMENT_DOOMED;
use pmig_wire::sysv::SEGMENT_LOCKED;
use pmig_wire::sysv::TOO_LARGE;
use pmig_wire::sysv::UNUSED;
use pmig_wire::thread::NOTE_PRSTATUS;
use std::collections::HashMap;
use std::collections::HashSet;
use std::path::Path;

/// `SHM_DEST` and `SHM_LOCKED` of include/uapi/linux/shm.h.
const SHM_DEST: u32 = 0o1000;
const SHM_LOCKED: u32 = 0o2000;
/// Initial buffer size for a message (`MSGMAX`).
const MSGMAX: usize = 8192;
/// Maximum total size of the messages that migrate with one queue, in bytes.
const MAX_QUEUE: u64 = 1 << 28;

/// Returns `None` for an object that has been removed since it was listed.
fn unless_removed<T>(id: u32, found: std::io::Result<T>) -> Result<Option<T>, CaptureError> {
    match found {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EIDRM)) => Ok(None),
        found => found
            .map(Some)
            .map_err(io(format!("inspect the System V IPC object {id}"))),
    }
}

/// Lists the IDs of all objects of a kind from `/proc/sysvipc`.
fn all(kind: Kind) -> Result<Vec<u32>, CaptureError> {
    let name = match kind {
        Kind::SharedMemory => "shm",
        Kind::Semaphores => "sem",
        Kind::Messages => "msg",
    };
    system::sysvipc_ids(name).map_err(io("list the System V IPC objects"))
}

/// The number of threads that are in a system call on each semaphore set and message queue.
#[derive(Default)]
struct Callers {
    sets: HashMap<u32, usize>,
    queues: HashMap<u32, usize>,
}

impl Callers {
    /// Counts the threads of the tree. For frozen threads, the registers give the system call.
    fn of(tree: &Tree) -> std::io::Result<Self> {
        let mut callers = Self::default();
        for image in &tree.processes {
            let mut frozen = image.threads.iter().filter_map(interrupted).peekable();
            match frozen.peek() {
                Some(_) => frozen.for_each(|(call, id)| callers.add(call, id)),
                None => callers.add_process(image.host_pid())?,
            }
        }
        Ok(callers)
    }

    /// Counts the threads of all other processes in IPC namespace `own`.
    fn others(own: u64, members: &Members) -> std::io::Result<Self> {
        let mut callers = Self::default();
        for pid in tasks::processes()? {
            let pid = pid?;
            if !members.has(pid) && namespace_of(pid, "ipc")? == Some(own) {
                callers.add_process(pid)?;
            }
        }
        Ok(callers)
    }

    fn add_process(&mut self, pid: u32) -> std::io::Result<()> {
        for tid in tasks::threads_unless_gone(pid)? {
            if let Some((call, [id, _])) = tasks::try_syscall(tid)? {
                self.add(call, id as u32);
            }
        }
        Ok(())
    }

    fn add(&mut self, call: i64, id: u32) {
        let of = match call {
            libc::SYS_semop | libc::SYS_semtimedop => &mut self.sets,
            libc::SYS_msgsnd | libc::SYS_msgrcv => &mut self.queues,
            _ => return,
        };
        *of.entry(id).or_default() += 1;
    }
}

/// Returns the interrupted system call of a frozen thread, and its first argument.
fn interrupted(thread: &ThreadImage) -> Option<(i64, u32)> {
    /// Word indices in `struct user_regs_struct` (arch/x86/include/asm/user_64.h).
    const RDI: usize = 14;
    const ORIG_RAX: usize = 15;
    let mut sets = thread.registers.iter();
    let general = sets.find(|set| set.registers.note.get() == NOTE_PRSTATUS)?;
    let word = |place: usize| {
        let bytes = general.bytes.get(place * 8..)?.first_chunk()?;
        Some(u64::from_le_bytes(*bytes))
    };
    Some((word(ORIG_RAX)? as i64, word(RDI)? as u32))
}

/// Maps the host PID of each process of the tree to its PID in the image.
struct Members(HashMap<u32, u32>);

impl Members {
    /// Returns the image PID for a host PID; 0 for a process outside the tree.
    fn own(&self, pid: u32) -> u32 {
        self.0.get(&pid).copied().unwrap_or(0)
    }

    fn has(&self, pid: u32) -> bool {
        self.0.contains_key(&pid)
    }

    /// Returns whether the process exists and is outside the tree.
    fn is_outside(&self, pid: u32) -> bool {
        let is_gone = || matches!(Path::new(&procfs::path::task(pid)).try_exists(), Ok(false));
        pid != 0 && !self.has(pid) && !is_gone()
    }
}

fn ipc(id: u32, from: &Permissions, changed: i64) -> Ipc {
    Ipc {
        id: id.into(),
        key: from.key.into(),
        mode: (from.mode & 0o777).into(),
        uid: from.uid.into(),
        gid: from.gid.into(),
        creator_uid: from.creator_uid.into(),
        creator_gid: from.creator_gid.into(),
        flags: 0.into(),
        changed: changed.into(),
    }
}

fn flag(ipc: &mut Ipc, flag: u32, is_set: bool) {
    if is_set {
        ipc.flags.set(ipc.flags.get() | flag);
    }
}

/// Returns a time just before the start of the oldest process, in seconds of `CLOCK_REALTIME`.
fn earliest_start(tree: &Tree) -> std::io::Result<i64> {
    const USER_HZ: u64 = 100;
    let booted = clock_gettime(ClockId::CLOCK_REALTIME)? - clock_gettime(ClockId::CLOCK_BOOTTIME)?;
    let ticks = tree
        .processes
        .iter()
        .filter_map(|image| process_tree::start_time(image.host_pid()))
        .min();
    Ok(booted.tv_sec() + (ticks.unwrap_or(0) / USER_HZ) as i64 - 1)
}

/// Captures the objects that belong to the tree. The module has already exported the `SEM_UNDO` adjustments, of the
/// tree and of other processes.
pub fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    let undos = std::mem::take(&mut tree.sysv.undos);
    let own = namespace_of(THREAD_SELF, "ipc").map_err(io("find the IPC namespace"))?;
    // Admission refuses processes in other IPC namespaces.
    let Some(own) = own.filter(|own| are_in_ipc_namespace(tree, *own)) else {
        return Ok(());
    };
    let is_alone = tree.ipc_namespace.is_some() && !tree.is_ipc_follower();
    let numbers = tree.processes.iter();
    let members = Members(numbers.map(|one| (one.host_pid(), one.pid())).collect());
    tree.sysv.segments = segments(tree, &members)?;
    let (sets, queues) = (all(Kind::Semaphores)?, all(Kind::Messages)?);
    if sets.is_empty() && queues.is_empty() {
        return Ok(());
    }
    let failed = || io("find the users of System V IPC objects");
    let callers = Callers::of(tree).map_err(failed())?;
    let mut others = None;
    let users = tree.processes.iter().flat_map(|image| &image.threads);
    let users = users.filter_map(|one| one.credentials.as_ref());
    let users: HashSet<u32> = users.map(|own| own.credentials.euid.get()).collect();
    // The kernel records no creator, but the processes cannot have created what is older than they are.
    let started = earliest_start(tree).map_err(io("read the clock"))?;
    let is_unused = |permissions: &Permissions, created: i64| {
        capture_mode == CaptureMode::Running
            && users.contains(&permissions.creator_uid)
            && created >= started
    };
    for id in sets {
        let Some(set) = unless_removed(id, sysv::set(id))? else {
            continue;
        };
        let Some(values) = unless_removed(id, sysv::semaphores(id, set.count))? else {
            continue;
        };
        let calls = callers.sets.get(&id).copied().unwrap_or(0);
        let waiting: usize = values.iter().map(|one| one.waiters).sum();
        let undone = || undos.iter().filter(|one| one.undo.set.get() == id);
        let is_used = is_alone
            || values.iter().any(|one| members.has(one.pid))
            || calls != 0
            || undone().any(|one| one.undo.tid.get() != 0);
        let is_new = values.iter().all(|one| one.pid == 0);
        let is_told = is_used || (is_new && is_unused(&set.permissions, set.changed));
        if !is_told {
            continue;
        }
        let mut ipc = ipc(id, &set.permissions, set.changed);
        // Frozen threads are not counted as waiters.
        let waits = match capture_mode {
            CaptureMode::Running => calls,
            CaptureMode::Frozen => 0,
        };
        let is_outside = values.iter().any(|one| members.is_outside(one.pid))
            || waiting > waits
            || undone().any(|one| one.undo.tid.get() == 0);
        flag(&mut ipc, OUTSIDE, is_used && is_outside && !is_alone);
        flag(&mut ipc, UNUSED, !is_used);
        flag(&mut ipc, TOO_LARGE, values.len() > MAX_SEMAPHORES);
        let one = |one: &sysv::Semaphore| Semaphore {
            value: u32::from(one.value).into(),
            pid: members.own(one.pid).into(),
        };
        tree.sysv.sets.push(Semaphores {
            set: SemaphoreSet {
                ipc,
                operated: set.operated.into(),
            },
            all: values.iter().take(MAX_SEMAPHORES).map(one).collect(),
        });
    }
    let moved: HashSet<u32> = tree
        .sysv
        .sets
        .iter()
        .map(|one| one.set.ipc.id.get())
        .collect();
    tree.sysv.undos = undos;
    tree.sysv
        .undos
        .retain(|one| one.undo.tid.get() != 0 && moved.contains(&one.undo.set.get()));
    for id in queues {
        let Some(queue) = unless_removed(id, sysv::queue(id))? else {
            continue;
        };
        let users = [queue.sender_pid, queue.receiver_pid];
        let is_used = is_alone
            || users.iter().any(|pid| members.has(*pid))
            || callers.queues.contains_key(&id);
        let is_new = users == [0, 0];
        let is_told = is_used || (is_new && is_unused(&queue.permissions, queue.changed));
        if !is_told {
            continue;
        }
        let mut ipc = ipc(id, &queue.permissions, queue.changed);
        let mut is_outside = false;
        if !is_alone && is_used {
            let others = match &mut others {
                Some(others) => others,
                none => none.insert(Callers::others(own, &members).map_err(failed())?),
            };
            is_outside =
                users.iter().any(|pid| members.is_outside(*pid)) || others.queues.contains_key(&id);
        }
        flag(&mut ipc, OUTSIDE, is_outside);
        flag(&mut ipc, UNUSED, !is_used);
        flag(&mut ipc, TOO_LARGE, queue.bytes > MAX_QUEUE);
        tree.sysv.queues.push(MessageQueue {
            ipc,
            most: queue.most.into(),
            sent: queue.sent.into(),
            received: queue.received.into(),
            sender_pid: members.own(queue.sender_pid).into(),
            receiver_pid: members.own(queue.receiver_pid).into(),
        });
        if is_used && queue.bytes <= MAX_QUEUE && capture_mode == CaptureMode::Frozen {
            messages(tree, id, &queue)?;
        }
    }
    Ok(())
}

/// Copies the messages of a queue without receiving them.
fn messages(tree: &mut Tree, id: u32, queue: &sysv::Queue) -> Result<(), CaptureError> {
    let all = usize::try_from(queue.bytes).unwrap_or(0);
    for index in 0..queue.count {
        let what = || format!("read message {index} of the queue {id}");
        let found = match sysv::message(id, index, all.min(MSGMAX)) {
            Err(error) if error.raw_os_error() == Some(libc::E2BIG) => {
                sysv::message(id, index, all)
            }
            found => found,
        };
        let found = found.map_err(io(what()))?;
        let (kind, bytes) = found.ok_or_else(|| CaptureError::Lost(what()))?;
        tree.sysv.messages.push(SysvMessage {
            queue: id,
            kind,
            bytes,
        });
    }
    Ok(())
}

/// Returns the segments that the processes have attached, and unattached ones that they created.
fn segments(tree: &Tree, members: &Members) -> Result<Vec<SharedMemory>, CaptureError> {
    let mut held: HashMap<u64, (u64, u32)> = HashMap::new();
    for image in &tree.processes {
        for one in image.vmas.iter().filter(|one| is_attached(one)) {
            let Some(of) = tree.file(one.file.get()).filter(|of| of.is_segment()) else {
                continue;
            };
            let key = of.segment_key().unwrap_or(0);
            held.entry(of.file.inode.get()).or_insert((0, key)).0 += 1;
        }
    }
    let mut found = Vec::new();
    for id in all(Kind::SharedMemory)? {
        let Some(segment) = unless_removed(id, sysv::segment(id))? else {
            continue;
        };
        let mut ipc = ipc(id, &segment.permissions, segment.changed);
        let mode = segment.permissions.mode;
        flag(&mut ipc, SEGMENT_DOOMED, mode & SHM_DEST != 0);
        flag(&mut ipc, SEGMENT_LOCKED, mode & SHM_LOCKED != 0);
        match held.get(&id.into()) {
            // The attached segment is one with the same ID in another IPC namespace.
            Some((count, _)) if segment.attachments < *count => continue,
            Some((count, key)) => {
                // A segment marked `SHM_DEST` has lost its key, but the name of its mappings still contains it.
                ipc.key.set(*key);
                flag(&mut ipc, OUTSIDE, segment.attachments > *count);
            }
            None if segment.attachments == 0
                && (tree.ipc_namespace.is_some() && !tree.is_ipc_follower()
                    || members.has(segment.creator_pid)) =>
            {
                flag(&mut ipc, SEGMENT_DETACHED, true);
            }
            None => continue,
        }
        found.push(SharedMemory {
            ipc,
            size: segment.size.into(),
            attached: segment.attached.into(),
            detached: segment.detached.into(),
            creator_pid: members.own(segment.creator_pid).into(),
            last_pid: members.own(segment.last_pid).into(),
        });
    }
    Ok(found)
}

/// The IDs of the objects that migrated processes leave on the source.
#[derive(Debug)]
pub(crate) struct Ids(Vec<(Kind, u32)>);

impl Ids {
    /// Collects those of a tree.
    pub(crate) fn of(tree: &Tree) -> Self {
        let sysv = &tree.sysv;
        let segments = sysv
            .segments
            .iter()
            .map(|one| (Kind::SharedMemory, one.ipc));
        let sets = sysv.sets.iter().map(|one| (Kind::Semaphores, one.set.ipc));
        let queues = sysv.queues.iter().map(|one| (Kind::Messages, one.ipc));
        let all = segments.chain(sets).chain(queues);
        let moved = all.filter(|(_, ipc)| ipc.flags.get() & (SEGMENT_DETACHED | UNUSED) == 0);
        Self(moved.map(|(kind, ipc)| (kind, ipc.id.get())).collect())
    }
}

impl Leftover for Ids {
    fn remove(&mut self) {
        for (kind, id) in self.0.drain(..) {
            if let Err(error) = sysv::remove(kind, id) {
                // A segment marked `SHM_DEST` has disappeared with its last user.
                tracing::debug!(?kind, id, %error, "cannot remove a System V IPC object");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::process::Image;
    use pmig_image::thread;
    use pmig_wire::thread::Registers;
    use zerocopy::FromZeros;

    #[test]
    fn calls_of_frozen_threads_are_known() {
        let mut words = [0u64; 27];
        words[14] = 5;
        words[15] = libc::SYS_semtimedop as u64;
        let mut registers = Registers::new_zeroed();
        registers.note.set(NOTE_PRSTATUS);
        let mut thread = ThreadImage {
            thread: FromZeros::new_zeroed(),
            registers: Vec::new(),
            restart: None,
            credentials: None,
            placement: None,
            deadline: None,
            dispatch: None,
            seccomp: None,
            label: None,
            trace: None,
            ended: None,
            usage: None,
        };
        assert_eq!(interrupted(&thread), None);
        thread.registers.push(thread::RegisterSet {
            registers,
            bytes: words.iter().flat_map(|word| word.to_le_bytes()).collect(),
        });
        assert_eq!(interrupted(&thread), Some((libc::SYS_semtimedop, 5)));
        let mut image = Image::empty(std::process::id());
        image.threads.push(thread);
        let callers = Callers::of(&Tree::from(image)).expect("counted");
        assert_eq!(callers.sets.get(&5), Some(&1));
        assert!(callers.queues.is_empty());
    }
}
