// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for connections to syslog and journald.

use crate::engine::prelude::*;
use crate::image::limits::MAX_FILES;
use crate::image::records::parse;
use crate::image::records::push;
use crate::resources::syslog;

pub(crate) struct SyslogResource;

impl Resource for SyslogResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::LogSocket],
            decode: |tree, _, record| {
                push(&mut tree.logs, record.kind, MAX_FILES, *parse(record)?.0)
            },
            encode: |tree, out| out.records(&tree.logs),
            validate: syslog::codec::validate,
            ..Codec::NONE
        }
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
