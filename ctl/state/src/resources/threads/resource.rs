// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for threads. Only shared I/O contexts have records outside the section of a process.

use crate::engine::demands::Demands;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::Resource;
use crate::image::error::ImageError;
use crate::image::limits::MAX_THREADS;
use crate::image::records::parse;
use crate::image::records::push;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::threads;
use crate::user::User;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct ThreadsResource;

impl Resource for ThreadsResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::IoContext]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        push(
            &mut tree.io_contexts,
            record.kind,
            MAX_THREADS,
            *parse(record)?.0,
        )
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        out.records(&tree.io_contexts);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        threads::validate::io_contexts(tree)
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
