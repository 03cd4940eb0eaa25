// SPDX-License-Identifier: GPL-2.0
//! Validates eventfds, signalfds, timerfds, pidfds, epoll, inotify, fanotify and pseudo-files.

use crate::codec::validate::invalid;
use crate::codec::validate::resolve;
use crate::codec::validate::unresolved;
use crate::codec::validate::FD_END;
use crate::codec::validate::MAX_PATH_LENGTH;
use crate::image::error::ImageError;
use crate::image::file::OpenFile;
use crate::image::tree::Tree;
use crate::resources::tun::image::TunImage;
use pmig_wire::event::EVENTFD_SEMAPHORE;
use pmig_wire::event::INOTIFY_MASK;
use pmig_wire::event::MARK_EVICTABLE;
use pmig_wire::event::MARK_IGNORE;
use pmig_wire::event::MARK_SURVIVES;
use pmig_wire::event::TIMERFD_ABSOLUTE;
use pmig_wire::event::TIMERFD_CANCEL_ON_SET;
use pmig_wire::file::FileKind;
use pmig_wire::kernel_file::KernelFile;
use pmig_wire::kernel_file::Subject;
use pmig_wire::kernel_file::KERNEL_FILE_AT_END;
use pmig_wire::kernel_file::KERNEL_FILE_HALF_READ;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::Target;
use pmig_wire::pidfd::PIDFD_AUTOKILL;
use pmig_wire::pidfd::PIDFD_CORE_DUMP;
use pmig_wire::pidfd::PIDFD_THREAD;
use pmig_wire::record::Kind;
use std::collections::HashSet;

/// Checks that each record belongs to a file of its kind, and that no file has two.
pub(crate) fn events(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    let mut belongs = |kind: Kind, id: u32, to: FileKind| {
        if resolve(tree, kind, id.into(), id)?.kind() != to {
            return invalid(kind, id.into(), "wrong file type");
        }
        if seen.insert(id) {
            Ok(())
        } else {
            Err(ImageError::Duplicate(kind, id.into()))
        }
    };
    for one in &tree.eventfds {
        belongs(Kind::Eventfd, one.file.get(), FileKind::Eventfd)?;
        if one.flags.get() & !EVENTFD_SEMAPHORE != 0 {
            return invalid(Kind::Eventfd, one.file.get().into(), "unknown flags");
        }
    }
    for one in &tree.signalfds {
        belongs(Kind::Signalfd, one.file.get(), FileKind::Signalfd)?;
    }
    for one in &tree.timerfds {
        let id = u64::from(one.file.get());
        belongs(Kind::Timerfd, one.file.get(), FileKind::Timerfd)?;
        if one.flags.get() & !(TIMERFD_ABSOLUTE | TIMERFD_CANCEL_ON_SET) != 0 {
            return invalid(Kind::Timerfd, id, "unknown flags");
        }
        if one.expiry_clock().is_none() {
            return invalid(Kind::Timerfd, id, "unsupported timer clock");
        }
        if one.expires.get() < 0 || one.interval.get() > i64::MAX as u64 {
            return invalid(Kind::Timerfd, id, "the time is out of range");
        }
    }
    for one in &tree.pidfds {
        belongs(Kind::Pidfd, one.file.get(), FileKind::Pidfd)?;
        pidfd(tree, one)?;
    }
    for one in &tree.kernel_files {
        belongs(Kind::KernelFile, one.file.get(), FileKind::Kernel)?;
        kernel_file(tree, one)?;
    }
    for one in &tree.inotifies {
        belongs(Kind::Inotify, one.file.get(), FileKind::Inotify)?;
    }
    for one in &tree.fanotifies {
        belongs(Kind::Fanotify, one.file.get(), FileKind::Fanotify)?;
    }
    polling(tree)?;
    watches(tree)?;
    marks(tree)?;
    let mut seen = HashSet::new();
    for entry in &tree.epoll_entries {
        let (id, target, fd) = (entry.file.get(), entry.target.get(), entry.fd.get());
        if resolve(tree, Kind::EpollEntry, id.into(), id)?.kind() != FileKind::Epoll {
            return invalid(Kind::EpollEntry, id.into(), "wrong file type");
        }
        if fd >= FD_END {
            return invalid(Kind::EpollEntry, fd.into(), "fd out of range");
        }
        if target != 0 {
            resolve(tree, Kind::EpollEntry, id.into(), target)?;
            if !seen.insert((id, target, fd)) {
                return Err(ImageError::Duplicate(Kind::EpollEntry, fd.into()));
            }
        }
    }
    Ok(())
}

/// Checks the busy poll parameters: in range, and at most one record per epoll instance.
fn polling(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for one in &tree.epoll_polling {
        let id = one.file.get();
        if resolve(tree, Kind::EpollPolling, id.into(), id)?.kind() != FileKind::Epoll {
            return invalid(Kind::EpollPolling, id.into(), "wrong file type");
        }
        if !seen.insert(id) {
            return Err(ImageError::Duplicate(Kind::EpollPolling, id.into()));
        }
        if one.microseconds.get() > i32::MAX as u32 || one.prefer > 1 {
            return invalid(
                Kind::EpollPolling,
                id.into(),
                "invalid busy poll parameters",
            );
        }
    }
    Ok(())
}

/// Checks that watch descriptors and watched paths are valid, and unique within their inotify instance.
fn watches(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    let mut paths = HashSet::new();
    for one in &tree.watches {
        let (id, number) = (one.watch.file.get(), one.watch.number.get());
        let wrong = |reason| invalid(Kind::InotifyWatch, number.into(), reason);
        if resolve(tree, Kind::InotifyWatch, number.into(), id)?.kind() != FileKind::Inotify {
            return wrong("wrong file type");
        }
        if number == 0 || number > i32::MAX as u32 {
            return wrong("ID out of range");
        }
        if one.path.len() > MAX_PATH_LENGTH || one.path.contains(&0) {
            return wrong("the path is too long or contains a zero byte");
        }
        if one.watch.mask.get() & !INOTIFY_MASK != 0 {
            return wrong("invalid event mask");
        }
        let is_new = seen.insert((id, number))
            && (one.path.is_empty() || paths.insert((id, one.path.as_slice())));
        if !is_new {
            return Err(ImageError::Duplicate(Kind::InotifyWatch, number.into()));
        }
    }
    let next =
        |of: &&OpenFile| of.kind() == FileKind::Inotify && of.file.special.get() > i32::MAX as u64;
    match tree.files.iter().find(next) {
        Some(of) => invalid(
            Kind::File,
            of.id().into(),
            "the next watch descriptor is out of range",
        ),
        None => Ok(()),
    }
}

/// Checks that marks are valid, and that a fanotify group marks each path once.
fn marks(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for one in &tree.marks {
        let id = one.mark.file.get();
        let wrong = |reason| invalid(Kind::FanotifyMark, id.into(), reason);
        if resolve(tree, Kind::FanotifyMark, id.into(), id)?.kind() != FileKind::Fanotify {
            return wrong("wrong file type");
        }
        if one.path.len() > MAX_PATH_LENGTH || one.path.contains(&0) {
            return wrong("the path is too long or contains a zero byte");
        }
        if one.mark.flags.get() & !(MARK_SURVIVES | MARK_EVICTABLE | MARK_IGNORE) != 0 {
            return wrong("unknown flags");
        }
        if !one.path.is_empty() && !seen.insert((id, one.path.as_slice())) {
            return Err(ImageError::Duplicate(Kind::FanotifyMark, id.into()));
        }
    }
    Ok(())
}

/// Checks a pidfd: a live target must be in the tree, and a reaped one needs a valid exit status.
fn pidfd(tree: &Tree, one: &Pidfd) -> Result<(), ImageError> {
    let id = one.file.get();
    let wrong = |reason| invalid(Kind::Pidfd, id.into(), reason);
    if one.flags.get() & !(PIDFD_THREAD | PIDFD_AUTOKILL | PIDFD_CORE_DUMP) != 0 {
        return wrong("unknown flags");
    }
    let number = one.number.get();
    match Target::from_wire(one.target.get()) {
        None => wrong("unknown pidfd target"),
        Some(Target::Task) => {
            let is_process = tree.place_of(number).is_some()
                || tree.zombies.iter().any(|zombie| zombie.pid.get() == number);
            let is_thread =
                one.flags.get() & PIDFD_THREAD != 0 && tree.numbers().any(|found| found == number);
            match is_process || is_thread {
                true => Ok(()),
                false => unresolved(Kind::Pidfd, id, Kind::Thread, number),
            }
        }
        Some(Target::Gone) if one.end().is_none() => wrong("invalid exit status"),
        Some(Target::Gone | Target::Outside) => Ok(()),
    }
}

/// Checks a pseudo-file: if it describes a task, that task must be in the tree.
fn kernel_file(tree: &Tree, one: &KernelFile) -> Result<(), ImageError> {
    let id = one.file.get();
    let wrong = |reason| invalid(Kind::KernelFile, id.into(), reason);
    if one.flags.get() & !(KERNEL_FILE_AT_END | KERNEL_FILE_HALF_READ) != 0 {
        return wrong("unknown flags");
    }
    let number = one.number.get();
    match Subject::from_wire(one.subject.get()) {
        None => wrong("unknown pseudo-file subject"),
        Some(Subject::Task) if !tree.numbers().any(|found| found == number) => {
            unresolved(Kind::KernelFile, id, Kind::Thread, number)
        }
        Some(_) => Ok(()),
    }
}

/// Checks that each of these files has its record, and each epoll entry its target.
pub(crate) fn complete_events(tree: &Tree) -> Result<(), ImageError> {
    let mut described: HashSet<u32> = HashSet::new();
    described.extend(tree.eventfds.iter().map(|one| one.file.get()));
    described.extend(tree.signalfds.iter().map(|one| one.file.get()));
    described.extend(tree.timerfds.iter().map(|one| one.file.get()));
    described.extend(tree.inotifies.iter().map(|one| one.file.get()));
    described.extend(tree.fanotifies.iter().map(|one| one.file.get()));
    described.extend(tree.pidfds.iter().map(|one| one.file.get()));
    described.extend(tree.kernel_files.iter().map(|one| one.file.get()));
    described.extend(tree.tuns.iter().map(TunImage::id));
    for open in &tree.files {
        let kind = match open.kind() {
            FileKind::Eventfd => Kind::Eventfd,
            FileKind::Signalfd => Kind::Signalfd,
            FileKind::Timerfd => Kind::Timerfd,
            FileKind::Pidfd => Kind::Pidfd,
            FileKind::Inotify => Kind::Inotify,
            FileKind::Fanotify => Kind::Fanotify,
            FileKind::Kernel => Kind::KernelFile,
            FileKind::Tun => Kind::Tun,
            _ => continue,
        };
        if !described.contains(&open.id()) {
            return Err(ImageError::Missing(kind));
        }
    }
    match tree
        .epoll_entries
        .iter()
        .find(|entry| entry.target.get() == 0)
    {
        Some(entry) => invalid(
            Kind::EpollEntry,
            entry.fd.get().into(),
            "its target is not a file of the tree",
        ),
        None => Ok(()),
    }
}
