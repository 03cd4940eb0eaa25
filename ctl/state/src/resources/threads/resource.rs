// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for threads. Only shared I/O contexts have records outside the section of a process.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::codec::records::parse;
use crate::codec::records::push;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::limits::MAX_THREADS;
use crate::image::tree::Tree;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::Resource;
use crate::resources::threads;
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

    fn authorize(&self, _: &User, _: &Tree, _: &mut Violations) {
        // `ProcessResource` checks credentials, priorities and seccomp filters.
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            threads::check::check(tree, check);
        }
    }
}
