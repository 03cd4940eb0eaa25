// SPDX-License-Identifier: GPL-2.0
//! The identity of a shmem file.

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
