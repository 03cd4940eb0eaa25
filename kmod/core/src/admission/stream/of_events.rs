// SPDX-License-Identifier: GPL-2.0
//! Admission of the records of io_uring, inotify, fanotify and epoll.

use crate::admission::named;
use crate::admission::rings::ring;
use crate::admission::rings::slot_moves;
use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use pmig_wire::event::EpollEntry;
use pmig_wire::event::Fanotify;
use pmig_wire::event::FanotifyMark;
use pmig_wire::event::Inotify;
use pmig_wire::event::InotifyWatch;
use pmig_wire::event::FANOTIFY_FLAGS;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingPoller;
use pmig_wire::io_uring::RingSlot;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;

/// Reports the obstacles of io_uring, inotify, fanotify and epoll instances.
pub(super) fn of_event_source(
    item: &Record<'_>,
    records: &Reader<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    match item.kind {
        Kind::Ring => {
            let (one, _) = item.parse::<Ring>()?;
            let (pid, object) = named(records, one.file.get());
            ring(one, records, &mut |obstacle| all(pid, obstacle, object));
        }
        Kind::RingPoller => {
            let (one, _) = item.parse::<RingPoller>()?;
            if one.file.get() == 0 {
                all(one.thread.get(), &found::IO_URING, Object::Process);
            }
        }
        Kind::RingSlot => {
            let (one, _) = item.parse::<RingSlot>()?;
            if !slot_moves(one, records) {
                let (pid, object) = named(records, one.file.get());
                all(pid, &found::IO_URING_REGISTERED, object);
            }
        }
        Kind::Inotify => {
            let (one, _) = item.parse::<Inotify>()?;
            let owner = named(records, one.file.get());
            watcher(owner, one.waiting.get(), all);
        }
        Kind::Fanotify => {
            let (one, _) = item.parse::<Fanotify>()?;
            let owner = named(records, one.file.get());
            watcher(owner, one.waiting.get(), all);
            if one.flags.get() & !FANOTIFY_FLAGS != 0 {
                all(owner.0, &found::FANOTIFY, owner.1);
            }
        }
        Kind::FanotifyMark => {
            let (mark, path) = item.parse::<FanotifyMark>()?;
            if path.is_empty() {
                let (pid, object) = named(records, mark.file.get());
                all(pid, &found::FANOTIFY, object);
            }
        }
        Kind::InotifyWatch => {
            let (watch, path) = item.parse::<InotifyWatch>()?;
            if path.is_empty() {
                let (pid, object) = named(records, watch.file.get());
                all(pid, &found::INOTIFY, object);
            }
        }
        Kind::EpollEntry => {
            let (entry, _) = item.parse::<EpollEntry>()?;
            if entry.target.get() == 0 {
                let (pid, object) = named(records, entry.file.get());
                all(pid, &found::EPOLL_TARGET, object);
            }
        }
        _ => {}
    }
    Ok(())
}

/// Reports the obstacles of an inotify or fanotify instance with `waiting` bytes of unread events.
fn watcher(
    (pid, object): (u32, Object),
    waiting: u32,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) {
    all(pid, &found::INOTIFY_LEAVES, object);
    if waiting != 0 {
        all(pid, &found::INOTIFY_WAITING, object);
    }
}
