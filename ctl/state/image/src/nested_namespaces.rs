// SPDX-License-Identifier: GPL-2.0
//! Image records of mount and UTS namespaces that differ from those of the root process. A "space" is one such pair.

use crate::mounts::MountPoint;
use crate::mounts::Node;
use crate::namespaces::UtsImage;
use crate::process::Image;

/// A pair of mount and UTS namespaces, described relative to those of the root process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubNamespaceImage {
    /// The inode numbers of the mount and UTS namespaces, which identify the member processes.
    pub numbers: (u32, u32),
    /// The mounts that differ from those of the root process; empty if none do.
    pub mounts: Vec<MountPoint>,
    /// The inodes in those mounts whose files migrate with the tree.
    pub nodes: Vec<Node>,
    /// The hostname and domain name, if they differ.
    pub host_names: Option<UtsImage>,
    /// Open files whose path here differs from that for the root process, by ascending file ID.
    pub paths: Vec<(u32, Vec<u8>)>,
}

impl SubNamespaceImage {
    /// Creates a space with no differences for these namespaces.
    pub fn new(numbers: (u32, u32)) -> Self {
        Self {
            numbers,
            mounts: Vec::new(),
            nodes: Vec::new(),
            host_names: None,
            paths: Vec::new(),
        }
    }
}

/// Returns the inode numbers of the mount and UTS namespaces of a process.
pub fn numbers(image: &Image) -> (u32, u32) {
    (image.namespaces.mnt.get(), image.namespaces.uts.get())
}
