// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for private copies.

use crate::engine::demands::Demands;
use crate::engine::fdstore::FileRestorer;
use crate::engine::resource::Capture;
use crate::engine::resource::CaptureStage;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::OpenStage;
use crate::engine::resource::Resource;
use crate::error::CaptureError;
use crate::image::error::ImageError;
use crate::image::limits::MAX_FILES;
use crate::image::records::parse;
use crate::image::records::push;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::references::invalid;
use crate::image::references::resolve;
use crate::image::tree::Tree;
use crate::resources::private_copies::capture;
use crate::resources::private_copies::restore;
use crate::user::User;
use pmig_core::obstacle::destination::PRIVATE_COPY;
use pmig_host::error::VesselError;
use pmig_wire::copy::INSTALLED_DELETED;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::collections::BTreeSet;

/// How many files the note names.
const NAMED: usize = 5;

pub(crate) struct PrivateCopiesResource;

impl Resource for PrivateCopiesResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Installed]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        push(
            &mut tree.installed.marked,
            record.kind,
            MAX_FILES,
            *parse(record)?.0,
        )
    }

    fn sort(&self, tree: &mut Tree) {
        tree.installed.marked.sort_by_key(|one| one.file.get());
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        out.records(&tree.installed.marked);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        for one in &tree.installed.marked {
            let id = one.file.get();
            let of = resolve(tree, Kind::Installed, id.into(), id)?;
            if !of.can_be_offered() || of.is_writable() || one.flags.get() & !INSTALLED_DELETED != 0
            {
                return invalid(
                    Kind::Installed,
                    id.into(),
                    "such a file has no private copy",
                );
            }
        }
        Ok(())
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // The copies belong to the user, and no path leads to them.
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        _: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::FileList => capture::mark_deleted(tree),
            CaptureStage::FileMetadata => capture::mark_named(tree),
            _ => {}
        }
        Ok(())
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage != CheckStage::Host || tree.installed.selected.is_empty() {
            return;
        }
        let selected = tree.installed.selected.keys();
        let paths: BTreeSet<_> = selected
            .filter_map(|id| Some(tree.file(*id)?.display()))
            .collect();
        let mut text = paths
            .iter()
            .take(NAMED)
            .cloned()
            .collect::<Vec<_>>()
            .join(", ");
        if paths.len() > NAMED {
            text += &format!(" and {} more", paths.len() - NAMED);
        }
        check.report.add(&PRIVATE_COPY, text);
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Objects => restore::open(restorer),
            _ => Ok(()),
        }
    }
}
