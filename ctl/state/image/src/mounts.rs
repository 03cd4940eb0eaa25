// SPDX-License-Identifier: GPL-2.0
//! Image records of the mounts in which the tree's mount namespace differs from the host's.

use pmig_wire::mount::MountNode;
use pmig_wire::mount::MountSource;
use pmig_wire::mount::NODE_GONE;
use std::ffi::CString;

/// Device nodes that a peer may request, as (major, minor): whiteout, null, zero, full, random, urandom, tty, ptmx.
/// Opening them grants no privilege.
const DEVICES: [(u32, u32); 8] = [
    (0, 0),
    (1, 3),
    (1, 5),
    (1, 7),
    (1, 8),
    (1, 9),
    (5, 0),
    (5, 2),
];

/// Precedes the options of a [`MountSource::Memory`] mount that is a ramfs, as for systemd's credentials.
pub const RAMFS: &str = "ramfs,";

/// A mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountPoint {
    /// What is mounted.
    pub source: MountSource,
    /// [`pmig_wire::mount::property`] bits.
    pub flags: u32,
    /// The mount point.
    pub path: Vec<u8>,
    /// Source path or mount options, depending on `source`.
    pub from: Vec<u8>,
}

/// An inode in a mount whose files migrate with the tree, such as a private tmpfs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The fixed part.
    pub node: MountNode,
    /// Its path.
    pub path: Vec<u8>,
    /// Its target, if it is a symbolic or hard link.
    pub target: Vec<u8>,
}

impl Node {
    /// Returns whether it is another name of a file in a container's writable layer.
    pub fn is_hard_link(&self) -> bool {
        self.node.mode.get() & libc::S_IFMT == libc::S_IFREG && !self.target.is_empty()
    }
}

/// Returns whether a device has no state and exposes no secrets.
pub fn is_harmless_device(special: u64) -> bool {
    DEVICES.contains(&(libc::major(special), libc::minor(special)))
}

/// Returns whether a node is a whiteout, which hides an entry of a lower layer.
pub fn is_whiteout(node: &MountNode) -> bool {
    node.flags.get() & NODE_GONE != 0
}

impl MountPoint {
    /// Returns the host paths that it exposes: the bind source, or the overlay layers.
    pub fn host_paths(&self) -> Vec<&[u8]> {
        match self.source {
            MountSource::Bind => vec![&self.from],
            MountSource::Overlay => self.from.split(|byte| *byte == b':').collect(),
            _ => Vec::new(),
        }
    }

    /// For a [`MountSource::Processes`] procfs, returns the PID of its PID namespace's init and its mount options.
    pub fn shown_init(&self) -> Option<(u32, &str)> {
        let (init, options) = std::str::from_utf8(&self.from).ok()?.split_once(',')?;
        let is_it = self.source == MountSource::Processes;
        is_it.then_some((init.parse().ok()?, options))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Xattr {
    pub path: Vec<u8>,
    pub name: CString,
    pub value: Vec<u8>,
}
