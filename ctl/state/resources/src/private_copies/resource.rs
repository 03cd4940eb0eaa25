// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for private copies.

use crate::engine::prelude::*;
use crate::private_copies::capture;
use crate::private_copies::restore;
use pmig_core::obstacle::destination::PRIVATE_COPY;
use pmig_host::found::Found;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::push_record;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_proto::Subject;
use pmig_wire::filesync::INSTALLED_DELETED;
use std::collections::BTreeSet;

/// How many files the note names.
const NAMED: usize = 5;

pub(crate) struct PrivateCopiesResource;

impl Resource for PrivateCopiesResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Installed],
            decode: |tree, _, record| push_record(&mut tree.installed.marked, MAX_FILES, record),
            sort: |tree| tree.installed.marked.sort_by_key(|one| one.file.get()),
            encode: |tree, out| out.records(&tree.installed.marked),
            validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // The copies belong to the user, and no path leads to them.
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureFileList(|tree, _| {
                capture::name_detached(tree);
                capture::mark_deleted(tree);
                Ok(())
            }),
            CaptureFileMetadata(|tree, _| {
                capture::mark_named(tree);
                Ok(())
            }),
            CheckHost(note),
            OpenObjects(restore::open),
        ]
    }
}

fn note(tree: &Tree, check: &mut Check<'_>) {
    if tree.installed.selected.is_empty() {
        return;
    }
    let selected = tree.installed.selected.keys();
    let paths: BTreeSet<_> = selected
        .filter_map(|id| Some(tree.file(*id)?.display()))
        .collect();
    let mut text = Vec::from_iter(paths.iter().take(NAMED).cloned()).join(", ");
    if paths.len() > NAMED {
        text += &format!(" and {} more", paths.len() - NAMED);
    }
    let first = paths.first().map(|path| Subject::Path(path.clone().into()));
    check
        .report
        .push(Found::new(&PRIVATE_COPY, text).about(first));
}

fn validate(tree: &Tree) -> Result<(), ImageError> {
    for one in &tree.installed.marked {
        let id = one.file.get();
        let of = resolve(tree, Kind::Installed, id.into(), id)?;
        if !of.can_be_offered() || of.is_writable() || one.flags.get() & !INSTALLED_DELETED != 0 {
            return invalid(
                Kind::Installed,
                id.into(),
                "such a file has no private copy",
            );
        }
    }
    Ok(())
}
