// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for file descriptor tables. Their records are in the section of their process.

use crate::engine::prelude::*;
use crate::image::process::Image;
use pmig_core::obstacle::destination;
use pmig_sys::procfs::system;

pub(crate) struct FdtableResource;

impl Resource for FdtableResource {
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // `ProcessResource` checks the root directory.
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        // While file descriptors are installed, all files are also open at higher fds.
        let needed = check.needs.limit();
        let is_due = stage == CheckStage::Host && needed > check.surveyed_fd_limit;
        if is_due && system::sysctl("fs/nr_open").is_some_and(|limit| needed > limit) {
            let tables = tree.processes.iter().flat_map(Image::tables);
            let last = tables.filter_map(|table| table.descriptors.last());
            let last = last.map(|one| one.fd.get()).max().unwrap_or(0);
            check
                .report
                .add(&destination::DESCRIPTOR_LIMIT, last.to_string());
        }
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        let tables = tree.processes.iter().flat_map(Image::tables);
        let fds = tables
            .flat_map(|table| table.descriptors)
            .map(|one| one.fd.get());
        needs.last_fd = fds.fold(needs.last_fd, u32::max);
    }
}
