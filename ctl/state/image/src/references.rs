// SPDX-License-Identifier: GPL-2.0
//! Helpers for validators: errors, and references from records to open files.

use crate::error::ImageError;
use crate::file::OpenFile;
use crate::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use std::collections::HashSet;

/// Maximum path length without the terminating NUL, which `PATH_MAX` counts.
pub const MAX_PATH_LENGTH: usize = 4095;

/// Exclusive upper bound of fds (`sysctl_nr_open_max`).
pub const FD_END: u32 = 1 << 30;

pub fn invalid<T>(kind: Kind, object: u64, reason: &'static str) -> Result<T, ImageError> {
    Err(ImageError::Invalid {
        kind,
        object,
        reason,
    })
}

pub fn resolve(tree: &Tree, kind: Kind, object: u64, id: u32) -> Result<&OpenFile, ImageError> {
    tree.file(id).ok_or(ImageError::Unresolved {
        kind,
        object,
        target: Kind::File,
        reference: id.into(),
    })
}

pub fn unresolved<T>(
    kind: Kind,
    object: u32,
    target: Kind,
    reference: u32,
) -> Result<T, ImageError> {
    Err(ImageError::Unresolved {
        kind,
        object: object.into(),
        target,
        reference: reference.into(),
    })
}

/// The open files for which a record has been seen.
#[derive(Default)]
pub struct FileRecords(HashSet<u32>);

impl FileRecords {
    /// Checks that a record belongs to an open file of the kind `to`, and that it is the only one.
    pub fn add(
        &mut self,
        tree: &Tree,
        kind: Kind,
        id: u32,
        to: FileKind,
    ) -> Result<(), ImageError> {
        if resolve(tree, kind, id.into(), id)?.kind() != to {
            return invalid(kind, id.into(), "wrong file type");
        }
        match self.0.insert(id) {
            true => Ok(()),
            false => Err(ImageError::Duplicate(kind, id.into())),
        }
    }
}

/// Checks that each open file of the kind `of` is among those that have a `kind` record, whose IDs are `described`.
pub fn require_records(
    tree: &Tree,
    of: FileKind,
    kind: Kind,
    described: impl Iterator<Item = u32>,
) -> Result<(), ImageError> {
    let described: HashSet<u32> = described.collect();
    let mut files = tree.files.iter().filter(|file| file.kind() == of);
    match files.all(|file| described.contains(&file.id())) {
        true => Ok(()),
        false => Err(ImageError::Missing(kind)),
    }
}
