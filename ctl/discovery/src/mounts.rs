// SPDX-License-Identifier: GPL-2.0
//! Translates paths between mount namespaces.

use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// The visible mounts of a namespace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mounts(pub(crate) Vec<MountInfo>);

impl Mounts {
    pub(crate) fn of(task: &str) -> io::Result<Self> {
        mountinfo::of(task).map(Self)
    }

    /// Returns the mount that `path` is on.
    pub(crate) fn holder(&self, path: &Path) -> Option<&MountInfo> {
        Some(mountinfo::locate(&self.0, path)?.0)
    }

    /// Returns the device of `path`, and its path within that file system.
    pub(crate) fn locate(&self, path: &Path) -> Option<(&str, PathBuf)> {
        mountinfo::locate(&self.0, path).map(|(mount, inner)| (mount.device.as_str(), inner))
    }

    /// Returns the paths at which `other` shows this namespace's `path`.
    pub(crate) fn translate(&self, path: &Path, other: &Self) -> Vec<PathBuf> {
        let Some((device, inner)) = self.locate(path) else {
            return Vec::new();
        };
        let shown = |mount: &MountInfo| {
            let rest = inner.strip_prefix(mount.root()).ok()?.components();
            let path = PathBuf::from_iter(mount.point().components().chain(rest));
            (other.holder(&path) == Some(mount)).then_some(path)
        };
        other
            .0
            .iter()
            .filter(|mount| mount.device == device)
            .filter_map(shown)
            .collect()
    }

    /// Like [`Self::translate`], with the mount points of those parts of `path` that are not `excluded`.
    pub(crate) fn seen_at(&self, path: &Path, excluded: &[PathBuf], other: &Self) -> Vec<PathBuf> {
        let mut paths = self.translate(path, other);
        if let Some((device, inner)) = self.locate(path) {
            for mount in other.0.iter().filter(|mount| mount.device == device) {
                let part = mount.root().strip_prefix(&inner);
                if part.is_ok_and(|part| !excluded.iter().any(|left| part.starts_with(left))) {
                    paths.push(mount.point().into());
                }
            }
        }
        paths
    }
}
