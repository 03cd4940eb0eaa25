// SPDX-License-Identifier: GPL-2.0
//! Restores System V IPC objects. The restore helper creates them with their original IDs, and the processes attach
//! segments and rebuild `SEM_UNDO` state. The module restores owners, PIDs and times.

use crate::engine::fdstore::FileRestorer;
use crate::ghost_files::nodes::huge_flags;
use crate::ghost_files::precopied_shmem::PrecopiedShmem;
use nix::sched::CloneFlags;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::Object;
use pmig_host::error::VesselError;
use pmig_host::report::Finding;
use pmig_host::report::Report;
use pmig_image::file::OpenFile;
use pmig_image::hugetlb::HugetlbImage;
use pmig_image::process::Image;
use pmig_image::sysv::is_attached;
use pmig_image::sysv::Semaphores;
use pmig_image::sysv::Undo;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_sys::procfs::path::SELF;
use pmig_sys::procfs::system;
use pmig_sys::setns;
use pmig_sys::sysv;
use pmig_sys::sysv::Kind;
use pmig_vessels::advice;
use pmig_vessels::cleanup_list::CleanupList;
use pmig_vessels::cleanup_list::HostObject;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Call;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::sysv::Ipc;
use pmig_wire::sysv::MessageQueue;
use pmig_wire::sysv::SharedMemory;
use pmig_wire::sysv::SEGMENT_DOOMED;
use pmig_wire::sysv::SEGMENT_LOCKED;
use pmig_wire::PAGE_SIZE;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::fs;
use std::fs::File;
use std::io;

/// `IPC_CREAT | IPC_EXCL` of include/uapi/linux/ipc.h.
const CREATE_EXCLUSIVE: u32 = 0o1000 | 0o2000;
const IPC_SET: u32 = libc::IPC_SET as u32;
const SHM_LOCK: u32 = libc::SHM_LOCK as u32;
/// Flags of `shmat` and `shmget`.
const SHM_RDONLY: u32 = libc::SHM_RDONLY as u32;
const SHM_HUGETLB: u32 = libc::SHM_HUGETLB as u32;
const SHM_NORESERVE: u32 = libc::SHM_NORESERVE as u32;
const SEM_UNDO: i16 = libc::SEM_UNDO as i16;
/// Semaphores changed by one `semop`. Each takes at most two operations, and the limit is 500 (`SEMOPM`).
const SEMAPHORES_PER_CALL: usize = 128;
/// Bytes of messages sent by one list.
const BATCH: usize = 64 * 1024;

fn number(name: &str) -> Option<u64> {
    system::sysctl(&format!("kernel/{name}"))
}

/// Returns the kernel's short name for a kind of object.
fn name(kind: Kind) -> &'static str {
    match kind {
        Kind::SharedMemory => "shm",
        Kind::Semaphores => "sem",
        Kind::Messages => "msg",
    }
}

/// Describes an object for messages.
fn object(kind: Kind, id: u32) -> String {
    let what = match kind {
        Kind::SharedMemory => "shared memory",
        Kind::Semaphores => "semaphore set",
        Kind::Messages => "message queue",
    };
    Object::Ipc { what, id }.to_string()
}

/// Returns all objects of the tree.
fn objects(tree: &Tree) -> impl Iterator<Item = (Kind, Ipc)> + '_ {
    let segments = tree.sysv.segments.iter();
    let segments = segments.map(|one| (Kind::SharedMemory, one.ipc));
    let sets = tree.sysv.sets.iter();
    let sets = sets.map(|one| (Kind::Semaphores, one.set.ipc));
    let queues = tree.sysv.queues.iter();
    let queues = queues.map(|one| (Kind::Messages, one.ipc));
    segments.chain(sets).chain(queues)
}

/// Checks that the IDs and keys are free, and that the objects are within this host's limits.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    for (kind, ipc) in objects(tree) {
        let (id, key) = (ipc.id.get(), ipc.key.get());
        if sysv::is_taken(kind, id) || (key != 0 && sysv::has_key(kind, key)) {
            report.add(&destination::SYSV_TAKEN, object(kind, id));
        }
    }
    let mut limit = |kind, id: u32, name: &str, needed: u64| {
        if let Some(most) = number(name).filter(|most| needed > *most) {
            let object = object(kind, id);
            let text = format!("{object} needs {needed}, kernel.{name} is {most}");
            report.add(&destination::SYSV_LIMIT, text);
        }
    };
    for one in &tree.sysv.segments {
        let id = one.ipc.id.get();
        limit(Kind::SharedMemory, id, "shmmax", one.size.get());
    }
    for one in &tree.sysv.sets {
        // The first number of kernel.sem is SEMMSL.
        let count = one.all.len() as u64;
        limit(Kind::Semaphores, one.set.ipc.id.get(), "sem", count);
    }
    for one in &tree.sysv.messages {
        let size = one.bytes.len() as u64;
        limit(Kind::Messages, one.queue, "msgmax", size);
    }
}

/// An object that was created on this host.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CreatedObject {
    kind: Kind,
    id: u32,
}

impl HostObject for CreatedObject {
    fn list() -> &'static str {
        "sysv-"
    }

    fn remove(&self) {
        if let Err(error) = sysv::remove(self.kind, self.id) {
            tracing::debug!(made = ?self, %error, "a System V object is already gone");
        }
    }
}

/// Creates all objects. Semaphores have the value 0 until [`settle`].
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    let sysv = &restorer.tree.sysv;
    for one in &sysv.segments {
        segment(restorer, one)?;
    }
    for one in &sysv.sets {
        let (ipc, count) = (&one.set.ipc, one.all.len());
        create(restorer, Kind::Semaphores, ipc, |list, mode| {
            let arguments = args![ipc.key.get(), count, mode];
            list.attempt("create semaphores", libc::SYS_semget, arguments)
        })?;
    }
    for one in &sysv.queues {
        create(restorer, Kind::Messages, &one.ipc, |list, mode| {
            let arguments = args![one.ipc.key.get(), mode];
            list.attempt("create a message queue", libc::SYS_msgget, arguments)
        })?;
        messages(restorer, one)?;
    }
    Ok(())
}

/// Creates an object with the system call that `get` appends.
fn create(
    restorer: &FileRestorer<'_>,
    kind: Kind,
    ipc: &Ipc,
    get: impl FnOnce(&mut List, u32) -> Call,
) -> Result<(), VesselError> {
    let helper = restorer.restore_helper;
    create_by(helper, kind, ipc, get, |made| {
        match restorer.tree.ipc_namespace {
            None => restorer.created.borrow_mut().add(helper.pid(), made),
            // A private IPC namespace disappears with the vessels.
            Some(_) => Ok(()),
        }
    })
}

/// Like [`create`], and passes the new object to `note`.
fn create_by(
    restore_helper: &Vessel,
    kind: Kind,
    ipc: &Ipc,
    get: impl FnOnce(&mut List, u32) -> Call,
    note: impl FnOnce(CreatedObject) -> Result<(), VesselError>,
) -> Result<(), VesselError> {
    let id = ipc.id.get();
    request_id(restore_helper, kind, id)
        .map_err(VesselError::agent("request a System V IPC ID"))?;
    let mut list = List::new();
    let made = get(&mut list, CREATE_EXCLUSIVE | ipc.mode.get());
    let result = restore_helper.run(&list)?.of(made);
    let Ok(found) = u32::try_from(result) else {
        return Err(VesselError::call(
            format!("create {}", object(kind, id)),
            result,
        ));
    };
    note(CreatedObject { kind, id: found })?;
    match found == id {
        true => Ok(()),
        // Another process took the ID first.
        false => Err(VesselError::call(
            format!("create {}", object(kind, id)),
            -i64::from(libc::EEXIST),
        )),
    }
}

/// Chooses the ID of the next object in the IPC namespace of the restore helper. That cannot do it itself in a container,
/// whose `/proc/sys` is read-only.
fn request_id(restore_helper: &Vessel, kind: Kind, id: u32) -> io::Result<()> {
    let namespace = setns::file(&restore_helper.pid().to_string(), CloneFlags::CLONE_NEWIPC)?;
    setns::aside(|| {
        nix::sched::setns(namespace, CloneFlags::CLONE_NEWIPC)?;
        fs::write(
            procfs::path::sysctl(&format!("kernel/{}_next_id", name(kind))),
            id.to_string(),
        )
    })
}

fn shmget(segment: &SharedMemory, flags: u32) -> impl FnOnce(&mut List, u32) -> Call + '_ {
    move |list, mode| {
        let arguments = args![segment.ipc.key.get(), segment.size.get(), mode | flags];
        list.attempt("create shared memory", libc::SYS_shmget, arguments)
    }
}

/// Creates a segment of the host's IPC namespace for pre-copy, and opens it.
pub(crate) fn early_segment(
    restore_helper: &Vessel,
    segment: &SharedMemory,
    created: &mut CleanupList,
) -> Result<File, VesselError> {
    let id = segment.ipc.id.get();
    // It has a list of its own, whose number is no PID.
    let note = |made| created.add(1 << 31 | id, made);
    create_by(
        restore_helper,
        Kind::SharedMemory,
        &segment.ipc,
        shmget(segment, 0),
        note,
    )?;
    let start =
        restore_helper.call("attach shared memory", libc::SYS_shmat, args![id, 0, 0])? as u64;
    restore_helper.take_mapped(start..start + segment.size.get().next_multiple_of(PAGE_SIZE))
}

/// Returns whether `finding` says that the segment `id` exists already.
pub(crate) fn says_taken(finding: &Finding, id: u32) -> bool {
    finding.code == destination::SYSV_TAKEN.code && finding.object == object(Kind::SharedMemory, id)
}

/// Creates a segment and opens it for filling. It stays attached to the restore helper until that exits.
fn segment(restorer: &FileRestorer<'_>, one: &SharedMemory) -> Result<(), VesselError> {
    let (id, size) = (one.ipc.id.get(), one.size.get());
    let is_it = |of: &&OpenFile| of.segment_id() == Some(id);
    let files: Vec<&OpenFile> = restorer.tree.files.iter().filter(is_it).collect();
    let huge = files.iter().find_map(|of| restorer.tree.huge_file(of.id()));
    let page = huge.map_or(PAGE_SIZE, HugetlbImage::page_size);
    let whole = size.next_multiple_of(page);
    // A segment that lacks reserved pages was created with `SHM_NORESERVE`.
    let has_all = huge.is_none_or(|huge| huge.file.pages.get() >= whole / page);
    let reserve = if has_all { 0 } else { SHM_NORESERVE };
    let is_precopied = files.first().is_some_and(|of| {
        let mut all = restorer.states.get_mut::<PrecopiedShmem>();
        all.claim(of, &mut restorer.created.borrow_mut()).is_some()
    });
    if !is_precopied {
        create(
            restorer,
            Kind::SharedMemory,
            &one.ipc,
            shmget(one, huge_flags(huge, SHM_HUGETLB) | reserve),
        )?;
    }
    let mut list = List::new();
    let what = "attach shared memory";
    let attached = list.call(what, libc::SYS_shmat, args![id, 0, 0]);
    if one.ipc.flags.get() & SEGMENT_LOCKED != 0 {
        let what = "lock shared memory";
        list.call(what, libc::SYS_shmctl, args![id, SHM_LOCK, 0]);
    }
    let start = restorer.restore_helper.run(&list)?.of(attached) as u64;
    let end = start.saturating_add(whole);
    let mut list = List::new();
    let path = list.path(procfs::path::map_files(SELF, start..end).as_bytes());
    let how = libc::O_RDWR | libc::O_CLOEXEC;
    let arguments = args![libc::AT_FDCWD, path, how, 0];
    let opened = list.call("open shared memory", libc::SYS_openat, arguments);
    let number = restorer.lift(&mut list, opened);
    let number = restorer.restore_helper.run(&list)?.of(number) as u32;
    for of in files {
        restorer.keep(of.id(), number);
        restorer
            .states
            .get_mut::<Segments>()
            .0
            .insert(of.id(), (id, whole));
    }
    Ok(())
}

/// Sends the queued messages.
fn messages(restorer: &FileRestorer<'_>, queue: &MessageQueue) -> Result<(), VesselError> {
    let id = queue.ipc.id.get();
    let own = restorer.tree.sysv.messages.iter();
    let own: Vec<_> = own.filter(|one| one.queue == id).collect();
    let bytes: u64 = own.iter().map(|one| one.bytes.len() as u64).sum();
    let resize = |most: u64| {
        let mut list = List::new();
        // `struct msqid64_ds`: owner and mode in `struct ipc64_perm`, `msg_qbytes` at its eleventh word.
        let mut words = [0u64; 15];
        words[2] = u64::from(queue.ipc.mode.get()) << 32;
        words[11] = most;
        let place = list.words(&words);
        let what = "set the size of a message queue";
        list.call(what, libc::SYS_msgctl, args![id, IPC_SET, place]);
        restorer.restore_helper.run(&list).map(|_| ())
    };
    // Empty messages count against `msg_qbytes` too.
    resize(queue.most.get().max(bytes).max(own.len() as u64))?;
    let mut list = List::new();
    for one in own {
        let mut text = one.kind.to_le_bytes().to_vec();
        text.extend_from_slice(&one.bytes);
        let place = list.data(&text);
        let arguments = args![id, place, one.bytes.len(), libc::IPC_NOWAIT];
        list.call("send a message", libc::SYS_msgsnd, arguments);
        if list.size() >= BATCH {
            restorer.restore_helper.run(&std::mem::take(&mut list))?;
        }
    }
    restorer.restore_helper.run(&list)?;
    resize(queue.most.get())
}

/// Attaches all segments of a process. Their addresses must be unmapped.
pub(crate) fn attach(
    vessel: &Vessel,
    image: &Image,
    segments: &Segments,
) -> Result<(), VesselError> {
    let mut attachments: BTreeMap<u32, Vec<&Vma>> = BTreeMap::new();
    for one in image.vmas.iter().filter(|one| is_attached(one)) {
        attachments.entry(one.file.get()).or_default().push(one);
    }
    for (file, parts) in attachments {
        let found = segments.0.get(&file).copied();
        let missing = VesselError::Incomplete(pmig_wire::record::Kind::SharedMemory);
        let (id, size) = found.ok_or(missing)?;
        attach_one(vessel, &parts, id, size)?;
    }
    Ok(())
}

fn length(one: &Vma) -> u64 {
    one.end.get().saturating_sub(one.start.get())
}

/// Restores one attachment of a segment. The program may have unmapped, moved or duplicated parts of it; `shmdt` still
/// finds them by their common open file.
fn attach_one(vessel: &Vessel, parts: &[&Vma], id: u32, size: u64) -> Result<(), VesselError> {
    let is_writable = |one: &&Vma| one.flags.get() & vma::MAY_WRITE != 0;
    let how = match parts.iter().any(is_writable) {
        true => 0,
        false => SHM_RDONLY,
    };
    let what = format!("attach {}", object(Kind::SharedMemory, id));
    let mut list = List::new();
    match parts {
        [one] if one.offset.get() == 0 && length(one) == size => {
            let start = one.start.get();
            let arguments = args![id, start, how];
            list.expect(what, libc::SYS_shmat, arguments, start);
        }
        _ => {
            // Reserve the addresses of the parts, so that `shmat` picks others.
            let keep = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
            let keep = keep | libc::MAP_FIXED_NOREPLACE;
            for one in parts {
                let start = one.start.get();
                let arguments = args![start, length(one), libc::PROT_NONE, keep, -1, 0];
                list.expect(what.clone(), libc::SYS_mmap, arguments, start);
            }
            let attached = list.call(what.clone(), libc::SYS_shmat, args![id, 0, how]);
            let place = vessel.run(&std::mem::take(&mut list))?.of(attached) as u64;
            let double = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
            for one in parts {
                let (start, from) = (one.start.get(), place.saturating_add(one.offset.get()));
                // An old size of 0 duplicates the mapping. hugetlb mappings can only be moved, so no program has a part
                // twice.
                let size = if one.page_shift == 0 { 0 } else { length(one) };
                let arguments = args![from, size, length(one), double, start];
                list.expect(what.clone(), libc::SYS_mremap, arguments, start);
            }
            list.call(what, libc::SYS_munmap, args![place, size]);
        }
    }
    for one in parts {
        let mut prot = 0;
        for (flag, bit) in [
            (vma::READ, libc::PROT_READ),
            (vma::WRITE, libc::PROT_WRITE),
            (vma::EXEC, libc::PROT_EXEC),
        ] {
            if one.flags.get() & flag != 0 {
                prot |= bit;
            }
        }
        let arguments = args![one.start.get(), length(one), prot];
        list.call("protect shared memory", libc::SYS_mprotect, arguments);
        advice::advise(&mut list, one);
    }
    vessel.run(&list)?;
    Ok(())
}

/// Runs `semop`. Each operation is `sem_num`, `sem_op` and `sem_flg`.
fn operate(vessel: &Vessel, set: u32, operations: &[(usize, i16, i16)]) -> Result<(), VesselError> {
    let mut list = List::new();
    for part in operations.chunks(2 * SEMAPHORES_PER_CALL) {
        let words = part.iter().flat_map(|(index, change, flags)| {
            let index = u16::try_from(*index).unwrap_or(u16::MAX) as i16;
            [index, *change, *flags]
        });
        let bytes: Vec<u8> = words.flat_map(i16::to_le_bytes).collect();
        let place = list.data(&bytes);
        let arguments = args![set, place, part.len()];
        list.call("set semaphores", libc::SYS_semop, arguments);
    }
    vessel.run(&list)?;
    Ok(())
}

/// Restores `SEM_UNDO` adjustments in the vessel's executing thread, and so in all tasks that share its undo list. All
/// semaphores are 0 before and after.
fn undo(vessel: &Vessel, one: &Undo) -> Result<(), VesselError> {
    let mut operations = Vec::new();
    for (index, adjustment) in one.adjustments.iter().enumerate() {
        let mut rest = i32::from(*adjustment);
        while rest != 0 {
            let step = rest.clamp(-32767, 32767);
            rest -= step;
            let size = step.unsigned_abs() as i16;
            // At exit, the kernel reverses the operation that had `SEM_UNDO`.
            let (up, down) = match step > 0 {
                true => (0, SEM_UNDO),
                false => (SEM_UNDO, 0),
            };
            operations.push((index, size, up));
            operations.push((index, -size, down));
        }
    }
    operate(vessel, one.undo.set.get(), &operations)
}

fn values(restore_helper: &Vessel, one: &Semaphores) -> Result<(), VesselError> {
    let all = one.all.iter().enumerate();
    let all = all.map(|(index, semaphore)| (index, semaphore.value.get() as i16, 0));
    let operations: Vec<_> = all.filter(|(_, value, _)| *value != 0).collect();
    operate(restore_helper, one.set.ipc.id.get(), &operations)
}

/// Sets the semaphore values, and removes the segments that were marked for destruction. All processes must exist and
/// have attached them.
pub(crate) fn settle<'a>(
    restore_helper: &Vessel,
    tree: &Tree,
    node: impl Fn(usize) -> Result<&'a Vessel, VesselError>,
) -> Result<(), VesselError> {
    for one in &tree.sysv.undos {
        let tid = one.undo.tid.get();
        let place = tree.place_of_thread(tid);
        let place = place.ok_or(VesselError::Incomplete(pmig_wire::record::Kind::Thread))?;
        undo(&node(place)?.through(tid)?, one)?;
    }
    for one in &tree.sysv.sets {
        values(restore_helper, one)?;
    }
    let is_doomed = |one: &&SharedMemory| one.ipc.flags.get() & SEGMENT_DOOMED != 0;
    for one in tree.sysv.segments.iter().filter(is_doomed) {
        let id = one.ipc.id.get();
        let what = format!("remove {}", object(Kind::SharedMemory, id));
        sysv::remove(Kind::SharedMemory, id).map_err(VesselError::agent(what))?;
    }
    Ok(())
}

/// The ID and page-aligned size of each segment to attach, by open file ID.
#[derive(Default)]
pub(crate) struct Segments(HashMap<u32, (u32, u64)>);

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_fixtures::golden::assert_released;

    #[test]
    fn the_released_cleanup_list_is_read() {
        let objects = [
            (Kind::SharedMemory, 11),
            (Kind::Semaphores, 12),
            (Kind::Messages, 13),
        ];
        assert_released(&objects.map(|(kind, id)| CreatedObject { kind, id }));
    }
}
