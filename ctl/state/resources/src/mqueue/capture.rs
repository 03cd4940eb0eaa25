// SPDX-License-Identifier: GPL-2.0
//! Removes the POSIX message queues that migrated processes leave on the source.

use crate::engine::resource::Leftover;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::mqueue;
use std::collections::BTreeSet;
use std::ffi::CString;

/// Names and inode numbers of message queues on this host.
#[derive(Debug)]
pub(crate) struct Names(Vec<(CString, u64)>);

impl Names {
    /// Collects the queues that a tree has open.
    pub(crate) fn of(tree: &Tree) -> Self {
        let names: BTreeSet<&[u8]> = tree.files.iter().filter_map(OpenFile::queue_name).collect();
        let look = |name: &[u8]| {
            let name = CString::new(name).ok()?;
            // The image's inode number may be that of another host, so look it up here.
            let inode = mqueue::inode(&name).ok()??;
            Some((name, inode))
        };
        Self(names.into_iter().filter_map(look).collect())
    }
}

impl Leftover for Names {
    fn remove(&mut self) {
        for (name, inode) in self.0.drain(..) {
            if let Err(error) = mqueue::unlink(&name, inode) {
                tracing::debug!(?name, %error, "cannot unlink a message queue");
            }
        }
    }
}
