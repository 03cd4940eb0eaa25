// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for hugetlbfs files.

use crate::engine::prelude::*;
use crate::hugetlb;
use pmig_core::obstacle::destination;
use pmig_image::hugetlb::HugetlbImage;

pub(crate) struct HugetlbResource;

impl Resource for HugetlbResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::HugeFile],
            decode: |tree, _, record| hugetlb::codec::take(tree, record),
            sort: |tree| tree.huge_files.sort_by_key(HugetlbImage::id),
            encode: hugetlb::codec::encode,
            validate: hugetlb::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn stages(&self) -> &'static [Stage] {
        &[CheckHost(|tree, check| {
            if let Some(text) = hugetlb::check::missing(tree, check.mode) {
                check.report.add(&destination::HUGEPAGES_MISSING, text);
            }
        })]
    }
}
