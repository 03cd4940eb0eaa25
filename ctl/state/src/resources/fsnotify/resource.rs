// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for inotify and fanotify.

use crate::engine::demands::Demands;
use crate::engine::fdstore::FileRestorer;
use crate::engine::resource::Capture;
use crate::engine::resource::CaptureStage;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::OpenStage;
use crate::engine::resource::Resource;
use crate::engine::resource::Restore;
use crate::engine::resource::RestoreStage;
use crate::error::CaptureError;
use crate::image::error::ImageError;
use crate::image::fsnotify::Mark;
use crate::image::fsnotify::Watch;
use crate::image::limits::MAX_FILES;
use crate::image::limits::MAX_WATCHES;
use crate::image::records::parse;
use crate::image::records::push;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::references::require_records;
use crate::image::tree::Tree;
use crate::resources::events;
use crate::resources::fsnotify;
use crate::resources::fsnotify::fanotify;
use crate::resources::fsnotify::inotify;
use crate::user::User;
use pmig_host::error::VesselError;
use pmig_wire::event::FanotifyMark;
use pmig_wire::event::InotifyWatch;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct FsnotifyResource;

impl Resource for FsnotifyResource {
    fn kinds(&self) -> &'static [Kind] {
        &[
            Kind::Inotify,
            Kind::InotifyWatch,
            Kind::Fanotify,
            Kind::FanotifyMark,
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
            Kind::Inotify => push(&mut tree.inotifies, kind, MAX_FILES, *parse(record)?.0),
            Kind::InotifyWatch => {
                let (watch, path) = parse::<InotifyWatch>(record)?;
                let one = Watch {
                    watch: *watch,
                    path: path.to_vec(),
                };
                push(&mut tree.watches, kind, MAX_WATCHES, one)
            }
            Kind::Fanotify => push(&mut tree.fanotifies, kind, MAX_FILES, *parse(record)?.0),
            Kind::FanotifyMark => {
                let (mark, path) = parse::<FanotifyMark>(record)?;
                let one = Mark {
                    mark: *mark,
                    path: path.to_vec(),
                };
                push(&mut tree.marks, kind, MAX_WATCHES, one)
            }
            _ => Err(ImageError::Unconsumed(kind)),
        }
    }

    fn sort(&self, tree: &mut Tree) {
        tree.inotifies.sort_by_key(|one| one.file.get());
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        out.records(&tree.inotifies);
        for one in &tree.watches {
            out.record(&one.watch, &one.path);
        }
        out.records(&tree.fanotifies);
        for one in &tree.marks {
            out.record(&one.mark, &one.path);
        }
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        fsnotify::validate::validate(tree)
    }

    fn require_complete(&self, tree: &Tree) -> Result<(), ImageError> {
        require_records(
            tree,
            FileKind::Inotify,
            Kind::Inotify,
            tree.inotifies.iter().map(|one| one.file.get()),
        )?;
        require_records(
            tree,
            FileKind::Fanotify,
            Kind::Fanotify,
            tree.fanotifies.iter().map(|one| one.file.get()),
        )
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.add_if("a fanotify group", !tree.fanotifies.is_empty());
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::OpenFiles => {
                inotify::describe(tree, &mut capture.states.get_mut(), capture.mode)?;
                fanotify::describe(tree, &mut capture.states.get_mut(), capture.mode)
            }
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            fsnotify::restore::check(tree, &mut check.report);
            fsnotify::restore::check_copies(tree, &check.plan, &mut check.report);
        }
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Inotify, FileKind::Fanotify]
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Objects => restorer.create_each(self.file_kinds(), events::restore::make),
            _ => Ok(()),
        }
    }

    fn restore(
        &self,
        stage: RestoreStage<'_>,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            RestoreStage::Watches => fsnotify::restore::watch(tree, |index| restore.vessel(index)),
            _ => Ok(()),
        }
    }
}
