// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for connections to syslog and journald.

use crate::engine::demands::Demands;
use crate::engine::resource::Capture;
use crate::engine::resource::CaptureStage;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::Resource;
use crate::error::CaptureError;
use crate::image::error::ImageError;
use crate::image::limits::MAX_FILES;
use crate::image::records::parse;
use crate::image::records::push;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::syslog;
use crate::user::User;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct SyslogResource;

impl Resource for SyslogResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::LogSocket]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        push(&mut tree.logs, record.kind, MAX_FILES, *parse(record)?.0)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        out.records(&tree.logs);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        syslog::codec::validate(tree)
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        _: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        if stage == CaptureStage::OpenFiles {
            syslog::capture::describe(tree);
        }
        Ok(())
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Paths {
            syslog::restore::check(tree, &mut check.report);
        }
    }
}
