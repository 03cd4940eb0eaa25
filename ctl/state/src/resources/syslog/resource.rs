// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for connections to syslog and journald.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::parse;
use crate::codec::records::push;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::limits::MAX_FILES;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::Resource;
use crate::resources::syslog;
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

    fn authorize(&self, _: &User, _: &Tree, _: &mut Violations) {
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
