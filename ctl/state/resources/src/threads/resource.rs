// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for threads. Only shared I/O contexts have records outside the section of a process.

use crate::engine::prelude::*;
use crate::threads;
use pmig_image::limits::MAX_THREADS;
use pmig_image::records::push_record;

pub(crate) struct ThreadsResource;

impl Resource for ThreadsResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::IoContext],
            decode: |tree, _, record| push_record(&mut tree.io_contexts, MAX_THREADS, record),
            encode: |tree, out| out.records(&tree.io_contexts),
            validate: threads::validate::io_contexts,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // `ProcessResource` checks credentials, priorities and seccomp filters.
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            AdmitTree(|tree, mode, found| {
                if mode == CaptureMode::Running {
                    found.extend(threads::keyrings::risks(tree));
                }
            }),
            CheckHost(threads::check::check),
        ]
    }
}
