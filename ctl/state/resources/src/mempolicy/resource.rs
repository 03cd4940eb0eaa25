// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for NUMA policies.

use crate::engine::prelude::*;
use crate::mempolicy;
use pmig_core::obstacle::destination;
use pmig_image::bitmap;

pub(crate) struct MempolicyResource;

impl Resource for MempolicyResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::FilePolicy],
            decode: |tree, _, record| mempolicy::codec::take(tree, record),
            encode: mempolicy::codec::encode,
            validate: mempolicy::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn stages(&self) -> &'static [Stage] {
        &[CheckHost(|tree, check| {
            let of_files = mempolicy::restore::missing_of_files(tree);
            let processes = tree.processes.iter();
            let of_processes = processes.filter_map(mempolicy::restore::missing);
            for text in of_files.into_iter().chain(of_processes) {
                check.report.add(&destination::NUMA_NODE_MISSING, text);
            }
            let own = tree.processes.iter().flat_map(|image| &image.policies);
            let mut all = own.chain(tree.file_policies.iter().map(|range| &range.own));
            if let Some(own) = all.find(|own| mempolicy::restore::is_made_static(own)) {
                let nodes = bitmap::list_of(&own.nodes);
                check
                    .report
                    .add(&destination::NUMA_FEWER, format!("nodes {nodes}"));
            }
        })]
    }
}
