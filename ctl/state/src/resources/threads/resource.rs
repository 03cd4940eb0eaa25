// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for threads. Only shared I/O contexts have records outside the section of a process.

use crate::engine::prelude::*;
use crate::image::limits::MAX_THREADS;
use crate::image::records::parse;
use crate::image::records::push;
use crate::resources::threads;

pub(crate) struct ThreadsResource;

impl Resource for ThreadsResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::IoContext],
            decode,
            encode: |tree, out| out.records(&tree.io_contexts),
            validate: threads::validate::io_contexts,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // `ProcessResource` checks credentials, priorities and seccomp filters.
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            threads::check::check(tree, check);
        }
    }
}

fn decode(tree: &mut Tree, _: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    push(
        &mut tree.io_contexts,
        record.kind,
        MAX_THREADS,
        *parse(record)?.0,
    )
}
