// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for hugetlbfs files.

use crate::engine::demands::Demands;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::Resource;
use crate::image::error::ImageError;
use crate::image::hugetlb::HugetlbImage;
use crate::image::records::Buffer;
use crate::image::records::ByteCounts;
use crate::image::tree::Tree;
use crate::resources::hugetlb;
use crate::user::User;
use pmig_core::obstacle::destination;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct HugetlbResource;

impl Resource for HugetlbResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::HugeFile]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        hugetlb::codec::take(tree, record)
    }

    fn sort(&self, tree: &mut Tree) {
        tree.huge_files.sort_by_key(HugetlbImage::id);
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        hugetlb::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        hugetlb::codec::validate(tree)
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            if let Some(text) = hugetlb::check::missing(tree, check.mode) {
                check.report.add(&destination::HUGEPAGES_MISSING, text);
            }
        }
    }
}
