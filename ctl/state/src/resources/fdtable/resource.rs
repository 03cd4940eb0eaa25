// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for file descriptor tables. Their records are in the section of their process.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::image::process::Image;
use crate::image::tree::Tree;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::Resource;

use crate::restorer::fd_limit;
use pmig_core::obstacle::destination;

pub(crate) struct FdtableResource;

impl Resource for FdtableResource {
    fn authorize(&self, _: &User, _: &Tree, _: &mut Violations) {
        // `ProcessResource` checks the root directory.
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage != CheckStage::Host {
            return;
        }
        if let Some(limit) = check.limit(tree, "fs/nr_open", fd_limit::limit) {
            // While file descriptors are installed, all files are also open at higher fds.
            if fd_limit::limit(tree) > limit {
                let tables = tree.processes.iter().flat_map(Image::tables);
                let last = tables.filter_map(|table| table.descriptors.last());
                let last = last.map(|one| one.fd.get()).max().unwrap_or(0);
                check
                    .report
                    .add(&destination::DESCRIPTOR_LIMIT, last.to_string());
            }
        }
    }
}
