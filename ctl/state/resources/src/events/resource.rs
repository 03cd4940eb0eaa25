// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for eventfd, signalfd, timerfd and epoll.

use crate::engine::demands::ALARMS;
use crate::engine::prelude::*;
use crate::events;
use crate::events::busy_poll;
use pmig_image::limits::MAX_EPOLL_ENTRIES;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::push_record;

pub(crate) struct EventsResource;

impl Resource for EventsResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::Eventfd,
                Kind::Signalfd,
                Kind::Timerfd,
                Kind::EpollPolling,
                Kind::EpollEntry,
            ],
            decode,
            sort,
            encode,
            validate: events::validate::events,
            require_complete: events::validate::complete_events,
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.add_if(
            "a network namespace or device",
            !tree.epoll_polling.is_empty(),
        );
        let mut clocks = tree.timerfds.iter().map(|one| one.clock.get());
        found.add_if(
            "an alarm",
            clocks.any(|clock| ALARMS.contains(&clock.into())),
        );
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[
            FileKind::Eventfd,
            FileKind::Signalfd,
            FileKind::Timerfd,
            FileKind::Epoll,
        ]
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        // An epoll entry may be keyed by an fd that has since been closed or reused.
        let fds = tree.epoll_entries.iter().map(|entry| entry.fd.get());
        needs.last_fd = fds.fold(needs.last_fd, u32::max);
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureOpenFiles(|tree, capture| events::capture::describe(tree, capture.mode)),
            CaptureOpenFiles(|tree, capture| busy_poll::describe(tree, capture.mode)),
            OpenObjects(|restorer| restorer.create_each(Self.file_kinds(), events::restore::make)),
            RestoreUninstalled(events::restore::fill_epoll_sets),
        ]
    }
}

fn decode(tree: &mut Tree, _: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    match kind {
        Kind::Eventfd => push_record(&mut tree.eventfds, MAX_FILES, record),
        Kind::Signalfd => push_record(&mut tree.signalfds, MAX_FILES, record),
        Kind::Timerfd => push_record(&mut tree.timerfds, MAX_FILES, record),
        Kind::EpollPolling => push_record(&mut tree.epoll_polling, MAX_FILES, record),
        Kind::EpollEntry => push_record(&mut tree.epoll_entries, MAX_EPOLL_ENTRIES, record),
        _ => Err(ImageError::Unconsumed(kind)),
    }
}

fn sort(tree: &mut Tree) {
    tree.eventfds.sort_by_key(|one| one.file.get());
    tree.signalfds.sort_by_key(|one| one.file.get());
    tree.timerfds.sort_by_key(|one| one.file.get());
    tree.epoll_polling.sort_by_key(|one| one.file.get());
}

fn encode(tree: &Tree, out: &mut Buffer) {
    out.records(&tree.eventfds);
    out.records(&tree.signalfds);
    out.records(&tree.timerfds);
    out.records(&tree.epoll_polling);
    out.records(&tree.epoll_entries);
}
