// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for eventfd, signalfd, timerfd and epoll.

use crate::authz::demands::Violations;
use crate::authz::demands::ALARMS;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::parse;
use crate::codec::records::push;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::file::OpenFile;
use crate::image::limits::MAX_EPOLL_ENTRIES;
use crate::image::limits::MAX_FILES;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Resource;
use crate::resources::events;
use crate::resources::events::busy_poll;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FileRestorer;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct EventsResource;

impl Resource for EventsResource {
    fn kinds(&self) -> &'static [Kind] {
        &[
            Kind::Eventfd,
            Kind::Signalfd,
            Kind::Timerfd,
            Kind::EpollPolling,
            Kind::EpollEntry,
        ]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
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

    fn sort(&self, tree: &mut Tree) {
        tree.eventfds.sort_by_key(|one| one.file.get());
        tree.signalfds.sort_by_key(|one| one.file.get());
        tree.timerfds.sort_by_key(|one| one.file.get());
        tree.epoll_polling.sort_by_key(|one| one.file.get());
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        out.records(&tree.eventfds);
        out.records(&tree.signalfds);
        out.records(&tree.timerfds);
        out.records(&tree.epoll_polling);
        out.records(&tree.epoll_entries);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        events::validate::events(tree)
    }

    fn require_complete(&self, tree: &Tree) -> Result<(), ImageError> {
        events::validate::complete_events(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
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

    fn open_file(&self, restorer: &FileRestorer<'_>, of: &OpenFile) -> Result<(), VesselError> {
        events::restore::make(restorer, of)
    }
}
