// SPDX-License-Identifier: GPL-2.0
//! Validates a decoded tree, and checks that a captured one is complete.

use crate::filesync;
use crate::image::error::ImageError;
use crate::image::file::OpenFile;
use crate::image::process::Image;
use crate::image::tree::Tree;
use crate::resources::aio;
use crate::resources::apparmor;
use crate::resources::bpf;
use crate::resources::cgroup;
use crate::resources::events;
use crate::resources::fdtable;
use crate::resources::fdtable::image::FdTableView;
use crate::resources::files;
use crate::resources::fown;
use crate::resources::ghost_files;
use crate::resources::hugetlb;
use crate::resources::inet;
use crate::resources::io_uring;
use crate::resources::landlock;
use crate::resources::membership;
use crate::resources::mempolicy;
use crate::resources::mm;
use crate::resources::mounts;
use crate::resources::mqueue;
use crate::resources::namespaces;
use crate::resources::nested_namespaces;
use crate::resources::netlink;
use crate::resources::netns;
use crate::resources::packet;
use crate::resources::pidns;
use crate::resources::process;
use crate::resources::socket_states;
use crate::resources::syslog;
use crate::resources::sysv;
use crate::resources::threads;
use crate::resources::tty;
use crate::resources::tun;
use crate::resources::unix;
use crate::runtime::podman;
use crate::runtime::systemd;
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
pub(crate) const MAX_PATH_LENGTH: usize = 4095;
/// Exclusive upper bound of fds (`sysctl_nr_open_max`).
pub(crate) const FD_END: u32 = 1 << 30;

pub(crate) fn invalid<T>(kind: Kind, object: u64, reason: &'static str) -> Result<T, ImageError> {
    Err(ImageError::Invalid {
        kind,
        object,
        reason,
    })
}

pub(crate) fn resolve(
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
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    files(tree)?;
    ghost_files::image::validate(tree)?;
    filesync::image::validate(tree)?;
    files::image::validate(tree)?;
    events::validate::events(tree)?;
    fown::validate::owners(tree)?;
    tty::validate::terminals(tree)?;
    unix::image::validate(tree)?;
    socket_states::image::validate(tree)?;
    syslog::image::validate(tree)?;
    systemd::image::validate(tree)?;
    podman::image::validate(tree)?;
    cgroup::image::validate(tree)?;
    netns::image::validate(tree)?;
    tun::image::validate(tree)?;
    namespaces::image::validate(tree)?;
    mounts::image::validate(tree)?;
    pidns::image::validate(tree)?;
    nested_namespaces::image::validate(tree)?;
    hugetlb::image::validate(tree)?;
    inet::image::validate(tree)?;
    netlink::image::validate(tree)?;
    packet::image::validate(tree)?;
    mempolicy::image::validate(tree)?;
    io_uring::image::validate(tree)?;
    sysv::image::validate(tree)?;
    mqueue::image::validate(tree)?;
    bpf::image::validate(tree)?;
    apparmor::image::validate(tree)?;
    landlock::image::validate(tree)?;
    membership::image::validate(tree)?;
    for (place, image) in tree.processes.iter().enumerate() {
        mm::validate::left_behind(tree, place, image)?;
        process::validate::process(tree, image)?;
        mm::validate::memory(tree, image)?;
        mm::validate::guards(image)?;
        mm::validate::keys(image)?;
        mm::validate::policies(image)?;
        mm::validate::inherited(tree, image)?;
        mm::validate::sent_ahead(image)?;
        aio::image::validate(image)?;
        for table in image.tables() {
            descriptors(tree, &table)?;
            locks(tree, &table)?;
        }
        threads::validate::threads(image)?;
        threads::validate::segments(image)?;
        threads::validate::filters(image)?;
        threads::validate::signals(image)?;
        threads::validate::timers(image)?;
        threads::validate::usage(image)?;
        threads::validate::tracers(tree, image)?;
    }
    threads::validate::io_contexts(tree)?;
    fdtable::validate::apart(tree)?;
    process::validate::kin(tree)
}

pub(crate) fn unresolved<T>(
    kind: Kind,
    object: u32,
    target: Kind,
    reference: u32,
) -> Result<T, ImageError> {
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

fn descriptors(tree: &Tree, table: &FdTableView<'_>) -> Result<(), ImageError> {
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

fn locks(tree: &Tree, table: &FdTableView<'_>) -> Result<(), ImageError> {
    table.locks.iter().try_for_each(|one| lock(tree, one))
}

pub(crate) fn lock(tree: &Tree, lock: &FileLock) -> Result<(), ImageError> {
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
pub(crate) fn require_complete(tree: &Tree) -> Result<(), ImageError> {
    ghost_files::image::complete(tree)?;
    events::validate::complete_events(tree)?;
    fown::validate::complete(tree)?;
    tty::validate::complete_terminals(tree)?;
    complete_locks(tree)?;
    unix::image::complete(tree)?;
    io_uring::image::complete(tree)?;
    sysv::image::complete(tree)?;
    mqueue::image::complete(tree)?;
    bpf::image::complete(tree)?;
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
    mm::validate::complete_policies(image)?;
    aio::image::complete(image)?;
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
