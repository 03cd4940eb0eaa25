// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for file locks. Their records are in the section of their process.

use crate::engine::prelude::*;
use crate::locks;
use pmig_image::file::OpenFile;
use pmig_image::process::Image;
use pmig_wire::file::open;
use std::collections::HashSet;

pub(crate) struct LocksResource;

impl Resource for LocksResource {
    fn codec(&self) -> Codec {
        Codec {
            require_complete: complete_locks,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // `ProcessResource` checks leases. Other locks need no privileges.
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEnvironment(|tree, capture| locks::capture::describe(tree, capture.mode)),
            AdmitTree(|tree, _, found| found.extend(locks::scope::obstacles(tree))),
        ]
    }
}

/// Checks that each open file flagged as locked has a lock record, its own or that of another open file of the inode.
fn complete_locks(tree: &Tree) -> Result<(), ImageError> {
    let inode = |of: &OpenFile| (of.file.device.get(), of.file.inode.get());
    let tables = tree.processes.iter().flat_map(Image::tables);
    let locks = tables.flat_map(|table| table.locks);
    let described: HashSet<(u64, u64)> = locks
        .filter_map(|lock| tree.file(lock.file.get()))
        .map(inode)
        .collect();
    let is_held = |of: &&OpenFile| of.has(open::LOCKED);
    match tree
        .files
        .iter()
        .filter(is_held)
        .all(|of| described.contains(&inode(of)))
    {
        true => Ok(()),
        false => Err(ImageError::Missing(Kind::FileLock)),
    }
}
