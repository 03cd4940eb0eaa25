// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for NUMA policies.

use crate::engine::demands::Demands;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::Resource;
use crate::image::error::ImageError;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::mempolicy;
use crate::user::User;
use pmig_core::obstacle::destination;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct MempolicyResource;

impl Resource for MempolicyResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::FilePolicy]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        mempolicy::codec::take(tree, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        mempolicy::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        mempolicy::codec::validate(tree)
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            let of_files = mempolicy::restore::missing_of_files(tree);
            let of_processes = tree
                .processes
                .iter()
                .filter_map(mempolicy::restore::missing);
            for text in of_files.into_iter().chain(of_processes) {
                check.report.add(&destination::NUMA_NODE_MISSING, text);
            }
        }
    }
}
