// SPDX-License-Identifier: GPL-2.0
//! Validates the records of inotify instances and fanotify groups.

use pmig_image::error::ImageError;
use pmig_image::file::OpenFile;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::references::FileRecords;
use pmig_image::references::MAX_PATH_LENGTH;
use pmig_image::tree::Tree;
use pmig_wire::event::INOTIFY_MASK;
use pmig_wire::event::MARK_EVICTABLE;
use pmig_wire::event::MARK_IGNORE;
use pmig_wire::event::MARK_SURVIVES;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use std::collections::HashSet;

/// Checks that each record is valid and belongs to a file of its kind.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut records = FileRecords::default();
    for one in &tree.inotifies {
        records.add(tree, Kind::Inotify, one.file.get(), FileKind::Inotify)?;
    }
    for one in &tree.fanotifies {
        records.add(tree, Kind::Fanotify, one.file.get(), FileKind::Fanotify)?;
    }
    watches(tree)?;
    marks(tree)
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
