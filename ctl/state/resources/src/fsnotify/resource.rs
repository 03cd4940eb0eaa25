// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for inotify and fanotify.

use crate::engine::obstacles::withdraw;
use crate::engine::prelude::*;
use crate::events;
use crate::fsnotify;
use crate::fsnotify::fanotify;
use crate::fsnotify::inotify;
use pmig_core::obstacle::source;
use pmig_image::fsnotify::deleted_file;
use pmig_image::fsnotify::Mark;
use pmig_image::fsnotify::Watch;
use pmig_image::homefs::is_shm;
use pmig_image::homefs::is_system;
use pmig_image::limits::MAX_FILES;
use pmig_image::limits::MAX_WATCHES;
use pmig_image::records::parse;
use pmig_image::records::push;
use pmig_image::records::push_record;
use pmig_image::references::require_records;
use pmig_wire::event::FanotifyMark;
use pmig_wire::event::InotifyWatch;

pub(crate) struct FsnotifyResource;

impl Resource for FsnotifyResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::Inotify,
                Kind::InotifyWatch,
                Kind::Fanotify,
                Kind::FanotifyMark,
            ],
            decode,
            sort: |tree| tree.inotifies.sort_by_key(|one| one.file.get()),
            encode,
            validate: fsnotify::validate::validate,
            require_complete,
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.add_if("a fanotify group", !tree.fanotifies.is_empty());
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Inotify, FileKind::Fanotify]
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEventQueues(|tree, capture| {
                inotify::count_early(tree, &mut capture.states.get_mut(), capture.mode)
            }),
            CaptureOpenFiles(|tree, capture| {
                let early = capture.states.take();
                inotify::describe(tree, &mut capture.states.get_mut(), &early, capture.mode)?;
                fanotify::describe(tree, &mut capture.states.get_mut(), capture.mode)
            }),
            AdmitTree(|tree, _, found| {
                if !watches_shared_files(tree) {
                    withdraw(found, &[&source::INOTIFY_LEAVES]);
                }
            }),
            CheckHost(|tree, check| {
                fsnotify::restore::check(tree, &mut check.report);
                fsnotify::restore::check_copies(tree, &check.plan, &mut check.report);
            }),
            OpenObjects(|restorer| restorer.create_each(Self.file_kinds(), events::restore::make)),
            RestoreWatches(|tree, restore| {
                fsnotify::restore::watch(tree, |index| restore.vessel(index))
            }),
        ]
    }
}

/// Returns whether processes that stay could go on changing a watched file. The operating system becomes the destination's,
/// and copies are the processes' own.
fn watches_shared_files(tree: &Tree) -> bool {
    let watches = tree.watches.iter().map(|watch| &watch.path);
    let mut paths = watches.chain(tree.marks.iter().map(|mark| &mark.path));
    let is_own = |path: &[u8]| {
        is_system(path) && !is_shm(path)
            || tree.is_private(path)
            || tree.copied.contains(path)
            || deleted_file(path).is_some()
    };
    // The watches of a visitor already see only its own changes.
    !tree.is_managed() && !tree.homefs.is_away() && paths.any(|path| !is_own(path))
}

fn decode(tree: &mut Tree, _: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    match kind {
        Kind::Inotify => push_record(&mut tree.inotifies, MAX_FILES, record),
        Kind::InotifyWatch => {
            let (watch, path) = parse::<InotifyWatch>(record)?;
            let one = Watch {
                watch: *watch,
                path: path.to_vec(),
            };
            push(&mut tree.watches, kind, MAX_WATCHES, one)
        }
        Kind::Fanotify => push_record(&mut tree.fanotifies, MAX_FILES, record),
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

fn encode(tree: &Tree, out: &mut Buffer) {
    out.records(&tree.inotifies);
    for one in &tree.watches {
        out.record(&one.watch, &one.path);
    }
    out.records(&tree.fanotifies);
    for one in &tree.marks {
        out.record(&one.mark, &one.path);
    }
}

fn require_complete(tree: &Tree) -> Result<(), ImageError> {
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
