// SPDX-License-Identifier: GPL-2.0
//! Validates the records of eventfds, signalfds, timerfds and epoll instances.

use pmig_image::error::ImageError;
use pmig_image::references::invalid;
use pmig_image::references::require_records;
use pmig_image::references::resolve;
use pmig_image::references::FileRecords;
use pmig_image::references::FD_END;
use pmig_image::tree::Tree;
use pmig_wire::event::EVENTFD_SEMAPHORE;
use pmig_wire::event::TIMERFD_ABSOLUTE;
use pmig_wire::event::TIMERFD_CANCEL_ON_SET;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use std::collections::HashSet;

/// Checks that each record belongs to a file of its kind, and that no file has two.
pub(crate) fn events(tree: &Tree) -> Result<(), ImageError> {
    let mut records = FileRecords::default();
    let mut belongs = |kind, id, to| records.add(tree, kind, id, to);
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
    polling(tree)?;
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

/// Checks that each of these files has its record, and each epoll entry its target.
pub(crate) fn complete_events(tree: &Tree) -> Result<(), ImageError> {
    require_records(
        tree,
        FileKind::Eventfd,
        Kind::Eventfd,
        tree.eventfds.iter().map(|one| one.file.get()),
    )?;
    require_records(
        tree,
        FileKind::Signalfd,
        Kind::Signalfd,
        tree.signalfds.iter().map(|one| one.file.get()),
    )?;
    require_records(
        tree,
        FileKind::Timerfd,
        Kind::Timerfd,
        tree.timerfds.iter().map(|one| one.file.get()),
    )?;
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
