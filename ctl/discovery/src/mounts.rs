// SPDX-License-Identifier: GPL-2.0
//! Translates paths between mount namespaces.

use pmig_host::paths::path_of;
use pmig_sys::procfs::mountinfo;
use std::io;
use std::path::Path;
use std::path::PathBuf;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    pub(crate) device: String,
    pub(crate) root: PathBuf,
    pub(crate) point: PathBuf,
    pub(crate) kind: String,
    pub(crate) is_writable: bool,
}

/// The visible mounts of a namespace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mounts(pub(crate) Vec<Mount>);

fn rebase(path: &Path, from: &Path, to: &Path) -> Option<PathBuf> {
    Some(
        to.components()
            .chain(path.strip_prefix(from).ok()?.components())
            .collect(),
    )
}

impl Mounts {
    pub(crate) fn of(task: &str) -> io::Result<Self> {
        let mounts = mountinfo::of(task)?.into_iter().map(|mount| Mount {
            root: path_of(&mount.root).into(),
            point: path_of(&mount.point).into(),
            is_writable: mount.options.iter().any(|option| option == "rw"),
            device: mount.device,
            kind: mount.kind,
        });
        Ok(Self(mounts.collect()))
    }

    /// Returns the mount that `path` is on.
    pub(crate) fn holder(&self, path: &Path) -> Option<&Mount> {
        let above = self.0.iter().filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.as_os_str().len())
    }

    /// Returns the device of `path`, and its path within that file system.
    pub(crate) fn locate(&self, path: &Path) -> Option<(&str, PathBuf)> {
        let mount = self.holder(path)?;
        Some((&mount.device, rebase(path, &mount.point, &mount.root)?))
    }

    /// Returns the paths at which `other` shows this namespace's `path`.
    pub(crate) fn translate(&self, path: &Path, other: &Self) -> Vec<PathBuf> {
        let Some((device, inner)) = self.locate(path) else {
            return Vec::new();
        };
        let shown = |mount: &Mount| {
            rebase(&inner, &mount.root, &mount.point)
                .filter(|path| other.holder(path) == Some(mount))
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
                let part = mount.root.strip_prefix(&inner);
                if part.is_ok_and(|part| !excluded.iter().any(|left| part.starts_with(left))) {
                    paths.push(mount.point.clone());
                }
            }
        }
        paths
    }
}
