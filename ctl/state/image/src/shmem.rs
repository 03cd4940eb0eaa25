// SPDX-License-Identifier: GPL-2.0
//! The identity of a shmem file.

use crate::file::OpenFile;
use pmig_checkpoint::format::Object;
use serde::Deserialize;
use serde::Serialize;

/// Identifies a shmem file on the source. See [`OpenFile::object`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Inode {
    pub device: u64,
    pub number: u64,
    pub is_segment: bool,
}

impl Inode {
    pub fn of(file: &OpenFile) -> Self {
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
