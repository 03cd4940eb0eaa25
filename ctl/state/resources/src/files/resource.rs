// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for open files, and those among them that are opened by path.

use crate::engine::prelude::*;
use crate::file_rules;
use crate::files;
use crate::files::former_names;
use crate::files::hard_links;
use crate::files::ownership;
use pmig_files::build_ids;
use pmig_image::file::OpenFile;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::parse;
use pmig_image::records::push;
use pmig_image::references::invalid;
use pmig_image::references::MAX_PATH_LENGTH;
use pmig_wire::file::File;

pub(crate) struct FilesResource;

impl Resource for FilesResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::File,
                Kind::DetachedLock,
                Kind::FormerName,
                Kind::KernelText,
            ],
            decode,
            sort: |tree| tree.files.sort_by_key(OpenFile::id),
            encode,
            validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // `authz::file_access` checks the paths. A former name is linked with the user's permissions, or not at all.
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[
            FileKind::Regular,
            FileKind::Directory,
            FileKind::MemoryDevice,
            FileKind::Path,
        ]
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.fds += tree.files.len();
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureFileList(|tree, capture| {
                if capture.mode == CaptureMode::Running {
                    files::capture::find_names(tree)?;
                }
                files::capture::name_temporary(tree);
                files::capture::part_positions(tree);
                hard_links::describe(tree).map(|()| files::capture::mark_silly_renamed(tree))
            }),
            CaptureFileMetadata(|tree, _| build_ids::describe(tree)),
            CaptureFileMetadata(|tree, _| ownership::describe(tree)),
            CheckPaths(files::check::check),
            OpenObjects(|restorer| file_rules::create::logs(restorer.tree)),
            OpenObjects(open_by_path),
            OpenObjects(former_names::reopen),
        ]
    }
}

fn open_by_path(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    let mut named = restorer.needed.clone();
    named.retain(|of| {
        FilesResource.file_kinds().contains(&of.kind())
            && restorer.kept(of.id()).is_none()
            && !restorer.tree.installed.is_selected(of.id())
    });
    files::restore::open(restorer, &named)
}

/// Checks that file IDs are unique, and kinds and paths valid.
fn validate_files(tree: &Tree) -> Result<(), ImageError> {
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
    Ok(())
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    match kind {
        Kind::File => {
            let (file, path) = parse::<File>(record)?;
            let open = OpenFile {
                file: *file,
                path: path.to_vec(),
            };
            push(&mut tree.files, kind, MAX_FILES, open)
        }
        _ => files::codec::take(tree, counts.of(Kind::KernelText), record),
    }
}

fn encode(tree: &Tree, out: &mut Buffer) {
    for open in &tree.files {
        out.record(&open.file, &open.path);
    }
    files::codec::encode(tree, out);
}

fn validate(tree: &Tree) -> Result<(), ImageError> {
    validate_files(tree)?;
    files::codec::validate(tree)
}
