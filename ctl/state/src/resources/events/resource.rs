// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for eventfd, signalfd, timerfd and epoll.

use crate::engine::demands::ALARMS;
use crate::engine::late_files;
use crate::engine::prelude::*;
use crate::image::limits::MAX_EPOLL_ENTRIES;
use crate::image::limits::MAX_FILES;
use crate::image::records::parse;
use crate::image::records::push;
use crate::resources::events;
use crate::resources::events::busy_poll;
use crate::resources::events::restore::EpollSets;
use crate::vessels::vessel::Vessel;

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

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::OpenFiles => {
                events::capture::describe(tree, capture.mode)?;
                busy_poll::describe(tree, capture.mode)
            }
            _ => Ok(()),
        }
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[
            FileKind::Eventfd,
            FileKind::Signalfd,
            FileKind::Timerfd,
            FileKind::Epoll,
        ]
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Objects => restorer.create_each(self.file_kinds(), events::restore::make),
            _ => Ok(()),
        }
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        // An epoll entry may be keyed by an fd that has since been closed or reused.
        let fds = tree.epoll_entries.iter().map(|entry| entry.fd.get());
        needs.last_fd = fds.fold(needs.last_fd, u32::max);
    }

    fn restore(
        &self,
        stage: RestoreStage<'_>,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        if matches!(stage, RestoreStage::Queues) {
            *restore.store.states.get_mut() = EpollSets::of(tree);
        }
        Ok(())
    }

    fn restore_process(
        &self,
        stage: ProcessStage<'_>,
        vessel: &Vessel,
        _: &Tree,
        index: usize,
    ) -> Result<(), VesselError> {
        let ProcessStage::FdTable { tid, helper, store } = stage else {
            return Ok(());
        };
        let all = store.states.get::<EpollSets>();
        let sets = all.first_in(index, tid);
        if sets.is_empty() {
            return Ok(());
        }
        let watched = sets
            .iter()
            .flat_map(|set| &set.entries)
            .map(|entry| entry.target.get());
        late_files::fetch(vessel, helper, watched, store)?;
        events::restore::watch(vessel, sets, store)
    }
}

fn decode(tree: &mut Tree, _: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    match kind {
        Kind::Eventfd => push(&mut tree.eventfds, kind, MAX_FILES, *parse(record)?.0),
        Kind::Signalfd => push(&mut tree.signalfds, kind, MAX_FILES, *parse(record)?.0),
        Kind::Timerfd => push(&mut tree.timerfds, kind, MAX_FILES, *parse(record)?.0),
        Kind::EpollPolling => push(&mut tree.epoll_polling, kind, MAX_FILES, *parse(record)?.0),
        Kind::EpollEntry => push(
            &mut tree.epoll_entries,
            kind,
            MAX_EPOLL_ENTRIES,
            *parse(record)?.0,
        ),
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
