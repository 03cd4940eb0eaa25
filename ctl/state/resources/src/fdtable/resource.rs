// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for file descriptor tables. Their records are in the section of their process.

use crate::engine::prelude::*;
use pmig_core::obstacle::destination;
use pmig_image::process::Image;
use pmig_sys::procfs::system;

pub(crate) struct FdtableResource;

impl Resource for FdtableResource {
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // `ProcessResource` checks the root directory.
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.last_fd = needs.last_fd.max(last_fd(tree));
    }

    fn stages(&self) -> &'static [Stage] {
        &[CheckHost(check_limit)]
    }
}

fn check_limit(tree: &Tree, check: &mut Check<'_>) {
    // While file descriptors are installed, all files are also open at higher fds.
    let needed = check.needs.limit();
    let is_due = needed > check.surveyed_fd_limit;
    if is_due && system::sysctl("fs/nr_open").is_some_and(|limit| needed > limit) {
        let last = last_fd(tree).to_string();
        check.report.add(&destination::DESCRIPTOR_LIMIT, last);
    }
}

fn last_fd(tree: &Tree) -> u32 {
    let tables = tree.processes.iter().flat_map(Image::tables);
    let all = tables.flat_map(|table| table.descriptors);
    all.map(|one| one.fd.get()).max().unwrap_or(0)
}
