// SPDX-License-Identifier: GPL-2.0
//! Validates a decoded tree, and checks that a captured one is complete.

mod apart;
mod events;
mod memory;
mod owners;
mod processes;
mod terminals;
mod threads;

use super::contents;
use super::copies;
use super::Image;
use super::ImageError;
use super::OpenFile;
use super::Table;
use super::Tree;
use pmig_core::validate::SCHED_DEADLINE;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use pmig_wire::record::Kind;
use pmig_wire::thread::NOTE_PRSTATUS;
use pmig_wire::thread::NOTE_XSTATE;
use pmig_wire::thread::PINNED;
use std::collections::HashSet;

/// Maximum path length without the terminating NUL, which `PATH_MAX` counts.
const MAX_PATH_LENGTH: usize = 4095;
/// Exclusive upper bound of fds (`sysctl_nr_open_max`).
const FD_END: u32 = 1 << 30;

pub(super) fn invalid<T>(kind: Kind, object: u64, reason: &'static str) -> Result<T, ImageError> {
    Err(ImageError::Invalid {
        kind,
        object,
        reason,
    })
}

pub(super) fn resolve(
    tree: &Tree,
    kind: Kind,
    object: u64,
    id: u32,
) -> Result<&OpenFile, ImageError> {
    tree.file(id).ok_or(ImageError::Unresolved {
        kind,
        object,
        target: Kind::File,
        reference: id.into(),
    })
}

/// Validates a freshly decoded tree.
pub(super) fn validate(tree: &Tree) -> Result<(), ImageError> {
    files(tree)?;
    contents::validate(tree)?;
    copies::validate(tree)?;
    super::file_states::validate(tree)?;
    events::events(tree)?;
    owners::owners(tree)?;
    terminals::terminals(tree)?;
    super::unix::validate(tree)?;
    super::socket_states::validate(tree)?;
    super::logs::validate(tree)?;
    super::services::validate(tree)?;
    super::containers::validate(tree)?;
    super::groups::validate(tree)?;
    super::network::validate(tree)?;
    super::tun::validate(tree)?;
    super::namespaces::validate(tree)?;
    super::mounts::validate(tree)?;
    super::numbers::validate(tree)?;
    super::spaces::validate(tree)?;
    super::hugetlb::validate(tree)?;
    super::inet::validate(tree)?;
    super::netlink::validate(tree)?;
    super::packet::validate(tree)?;
    super::policy::validate(tree)?;
    super::rings::validate(tree)?;
    super::sysv::validate(tree)?;
    super::mqueue::validate(tree)?;
    super::bpf::validate(tree)?;
    super::labels::validate(tree)?;
    super::landlock::validate(tree)?;
    super::membership::validate(tree)?;
    for (place, image) in tree.processes.iter().enumerate() {
        memory::left_behind(tree, place, image)?;
        processes::process(tree, image)?;
        memory::memory(tree, image)?;
        memory::guards(image)?;
        memory::keys(image)?;
        memory::policies(image)?;
        memory::inherited(tree, image)?;
        memory::sent_ahead(image)?;
        super::aio::validate(image)?;
        for table in image.tables() {
            descriptors(tree, &table)?;
            locks(tree, &table)?;
        }
        threads::threads(image)?;
        threads::segments(image)?;
        threads::filters(image)?;
        threads::signals(image)?;
        threads::timers(image)?;
        threads::usage(image)?;
        threads::tracers(tree, image)?;
    }
    threads::io_contexts(tree)?;
    apart::apart(tree)?;
    processes::kin(tree)
}

fn unresolved<T>(kind: Kind, object: u32, target: Kind, reference: u32) -> Result<T, ImageError> {
    Err(ImageError::Unresolved {
        kind,
        object: object.into(),
        target,
        reference: reference.into(),
    })
}

fn files(tree: &Tree) -> Result<(), ImageError> {
    let mut last = 0;
    for open in &tree.files {
        let id = u64::from(open.id());
        if open.id() == 0 {
            return invalid(Kind::File, id, "file ID 0 is reserved");
        }
        if open.id() == last {
            return Err(ImageError::Duplicate(Kind::File, id));
        }
        last = open.id();
        if FileKind::from_wire(open.file.kind.get()).is_none() {
            return invalid(Kind::File, id, "unknown kind");
        }
        if open.path.len() > MAX_PATH_LENGTH || open.path.contains(&0) {
            return invalid(
                Kind::File,
                id,
                "the path is too long or contains a zero byte",
            );
        }
        if open.file.mtime_nanoseconds.get() >= 1_000_000_000 {
            return invalid(Kind::File, id, "nanoseconds out of range");
        }
    }
    let pipes: HashSet<u64> = tree
        .files
        .iter()
        .filter(|open| open.kind() == FileKind::Pipe)
        .map(|open| open.file.inode.get())
        .collect();
    for data in &tree.pipe_data {
        if !pipes.contains(&data.inode) {
            return Err(ImageError::Unresolved {
                kind: Kind::PipeData,
                object: data.inode,
                target: Kind::File,
                reference: data.inode,
            });
        }
    }
    Ok(())
}

fn descriptors(tree: &Tree, table: &Table<'_>) -> Result<(), ImageError> {
    let mut last = None;
    for descriptor in table.descriptors {
        let fd = descriptor.fd.get();
        if fd >= FD_END {
            return invalid(Kind::Descriptor, fd.into(), "fd out of range");
        }
        if last == Some(fd) {
            return Err(ImageError::Duplicate(Kind::Descriptor, fd.into()));
        }
        last = Some(fd);
        if descriptor.flags.get() & !pmig_wire::file::DESCRIPTOR_CLOEXEC != 0 {
            return invalid(Kind::Descriptor, fd.into(), "unknown flags");
        }
        resolve(tree, Kind::Descriptor, fd.into(), descriptor.file.get())?;
    }
    Ok(())
}

fn locks(tree: &Tree, table: &Table<'_>) -> Result<(), ImageError> {
    table.locks.iter().try_for_each(|one| lock(tree, one))
}

pub(super) fn lock(tree: &Tree, lock: &FileLock) -> Result<(), ImageError> {
    let id = lock.file.get();
    resolve(tree, Kind::FileLock, id.into(), id)?;
    if LockKind::from_wire(lock.kind.get()).is_none() || lock.exclusive.get() > 1 {
        return invalid(Kind::FileLock, id.into(), "unknown lock type");
    }
    let (start, last) = (lock.start.get(), lock.last.get());
    let is_offset = |offset: u64| i64::try_from(offset).is_ok();
    if start > last || !is_offset(start) || !(last == u64::MAX || is_offset(last)) {
        return invalid(Kind::FileLock, id.into(), "invalid lock range");
    }
    Ok(())
}

/// Checks that a captured tree has everything needed to resume its threads.
pub(super) fn require_complete(tree: &Tree) -> Result<(), ImageError> {
    contents::complete(tree)?;
    events::complete_events(tree)?;
    owners::complete(tree)?;
    terminals::complete_terminals(tree)?;
    complete_locks(tree)?;
    super::unix::complete(tree)?;
    super::rings::complete(tree)?;
    super::sysv::complete(tree)?;
    super::mqueue::complete(tree)?;
    super::bpf::complete(tree)?;
    tree.processes.iter().try_for_each(complete_process)
}

fn complete_process(image: &Image) -> Result<(), ImageError> {
    if !image.is_alive() {
        return invalid(
            Kind::Process,
            image.pid().into(),
            "the process has no memory of its own",
        );
    }
    if image.process.threads.get() as usize != image.threads.len() {
        return invalid(
            Kind::Process,
            image.pid().into(),
            "the thread count does not match",
        );
    }
    memory::complete_policies(image)?;
    super::aio::complete(image)?;
    for one in &image.threads {
        let has = |note: u32| {
            let mut sets = one.registers.iter();
            sets.any(|set| set.registers.note.get() == note)
        };
        let runs = one.ended.is_none();
        if runs && ![NOTE_PRSTATUS, NOTE_XSTATE].into_iter().all(has) {
            return Err(ImageError::Missing(Kind::Registers));
        }
        if runs && one.restart.is_none() {
            return Err(ImageError::Missing(Kind::Restart));
        }
        if one.usage.is_none() {
            return Err(ImageError::Missing(Kind::ThreadUsage));
        }
        if one.thread.policy.get() == SCHED_DEADLINE && one.deadline.is_none() {
            return Err(ImageError::Missing(Kind::Deadline));
        }
        let is_pinned = one.thread.flags.get() & PINNED != 0;
        if is_pinned && one.placement.as_ref().is_none_or(|own| own.cpus.is_empty()) {
            return Err(ImageError::Missing(Kind::Placement));
        }
    }
    Ok(())
}

/// Checks that each open file flagged as locked has a lock record, its own or that of another open file of the inode.
fn complete_locks(tree: &Tree) -> Result<(), ImageError> {
    let inode = |of: &OpenFile| (of.file.device.get(), of.file.inode.get());
    let tables = tree.processes.iter().flat_map(Image::tables);
    let locks = tables.flat_map(|table| table.locks);
    let described: HashSet<(u64, u64)> = locks
        .filter_map(|lock| tree.file(lock.file.get()))
        .map(inode)
        .collect();
    let is_held = |of: &&OpenFile| of.has(open::LOCKED);
    match tree
        .files
        .iter()
        .filter(is_held)
        .all(|of| described.contains(&inode(of)))
    {
        true => Ok(()),
        false => Err(ImageError::Missing(Kind::FileLock)),
    }
}
