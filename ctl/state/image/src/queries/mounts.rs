// SPDX-License-Identifier: GPL-2.0
//! What a tree tells about its mounts and nested mount namespaces.

use crate::file::OpenFile;
use crate::mounts::MountPoint;
use crate::nested_namespaces::numbers;
use crate::nested_namespaces::SubNamespaceImage;
use crate::process::Image;
use crate::tree::Tree;
use pmig_host::paths::is_below;
use pmig_wire::mount::MountSource;

impl Tree {
    /// Returns whether the tree's root directory differs from the host's.
    pub fn has_other_root(&self) -> bool {
        let root = self.mounts.first();
        root.is_some_and(|root| root.source != MountSource::Host)
    }

    /// Returns whether `path` is in a mount that is private to the tree, whose files must be sent.
    pub fn is_private(&self, path: &[u8]) -> bool {
        self.source_at(path).is_some_and(MountSource::has_own_files)
    }

    /// Returns whether the processes are a service or a container, whose files move with them.
    pub fn is_managed(&self) -> bool {
        !self.services.is_empty() || self.container.is_some()
    }

    /// Returns whether `path` is in a private mount that overlays files of the destination: lower layers, or a
    /// container image.
    pub fn is_layered(&self, path: &[u8]) -> bool {
        self.source_at(path) == Some(MountSource::Overlay)
            || self.container.is_some() && self.is_private(path)
    }

    /// Returns whether `path` names the same file for the processes and for the host.
    pub fn is_hosts(&self, path: &[u8]) -> bool {
        let around = self.mounts.iter().filter(|one| is_below(path, &one.path));
        let nearest = around.max_by_key(|one| one.path.len());
        nearest.is_none_or(|one| {
            one.source == MountSource::Host
                || one.source == MountSource::Bind && one.from == one.path
        })
    }

    /// Returns whether `path` is in no other mount than that of the root directory.
    pub fn is_in_root_mount(&self, path: &[u8]) -> bool {
        !self
            .mounts
            .iter()
            .skip(1)
            .any(|one| is_below(path, &one.path))
    }

    pub fn source_at(&self, path: &[u8]) -> Option<MountSource> {
        let around = self.mounts.iter().filter(|one| is_below(path, &one.path));
        Some(around.max_by_key(|one| one.path.len())?.source)
    }

    /// Returns whether `path` belongs to `mount`: it is the mount point, or `mount` is the nearest mount above it.
    pub fn has_node(&self, mount: &MountPoint, path: &[u8]) -> bool {
        let is_around = |one: &&MountPoint| one.path != path && is_below(path, &one.path);
        let nearest = self.mounts.iter().filter(is_around);
        let nearest = nearest.max_by_key(|one| one.path.len());
        path == mount.path || nearest.is_some_and(|one| one.path == mount.path)
    }

    /// Returns the index of a process's space; `None` if it has the namespaces of the root process.
    pub fn space_of(&self, image: &Image) -> Option<usize> {
        let own = numbers(image);
        self.spaces.iter().position(|space| space.numbers == own)
    }

    /// Returns the path of an open file in the mount namespace of a process.
    pub fn path_for<'a>(&'a self, image: &Image, of: &'a OpenFile) -> &'a [u8] {
        let space = self
            .space_of(image)
            .and_then(|place| self.spaces.get(place));
        let mut paths = space.iter().flat_map(|space| &space.paths);
        let own = paths.find(|(id, _)| *id == of.id());
        own.map_or(&of.path, |(_, path)| path)
    }
}

impl SubNamespaceImage {
    /// Returns the mounts as a tree of their own, whose "host" is the mount namespace of the root process.
    pub fn as_tree(&self) -> Tree {
        Tree {
            mounts: self.mounts.clone(),
            nodes: self.nodes.clone(),
            ..Tree::default()
        }
    }
}
