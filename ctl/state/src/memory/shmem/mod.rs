// SPDX-License-Identifier: GPL-2.0
//! Pre-copy of shmem files: shared anonymous memory, System V segments, memfds and deleted tmpfs files.
//!
//! The module tracks writes to the file, whoever makes them, so a round needs no freeze. The destination creates the
//! object from the survey and fills it. At the freeze the source sends the dirty pages and the holes. An object that has
//! changed in another way, or a deleted file, is created again and gets a local copy.

pub mod receive;
pub mod send;
pub mod tracking;

use crate::image::file::OpenFile;
use pmig_checkpoint::format::Object;
use serde::Deserialize;
use serde::Serialize;

/// Identifies a shmem file on the source. See [`OpenFile::object`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Inode {
    pub(crate) device: u64,
    pub(crate) number: u64,
    pub(crate) is_segment: bool,
}

impl Inode {
    pub(crate) fn of(file: &OpenFile) -> Self {
        let (_, device, number, is_segment) = file.object();
        Self {
            device,
            number,
            is_segment,
        }
    }
}

impl From<Inode> for Object {
    fn from(inode: Inode) -> Self {
        Self::ghost(inode.device, inode.number, inode.is_segment)
    }
}
