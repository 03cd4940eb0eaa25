// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for connections to syslog and journald.

use crate::engine::prelude::*;
use crate::syslog;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::push_record;

pub(crate) struct SyslogResource;

impl Resource for SyslogResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::LogSocket],
            decode: |tree, _, record| push_record(&mut tree.logs, MAX_FILES, record),
            encode: |tree, out| out.records(&tree.logs),
            validate: syslog::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureOpenFiles(|tree, _| {
                syslog::capture::describe(tree);
                Ok(())
            }),
            CheckPaths(|tree, check| syslog::restore::check(tree, &mut check.report)),
        ]
    }
}
