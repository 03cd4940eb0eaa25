// SPDX-License-Identifier: GPL-2.0
//! The directories that an engine deletes with a container.

use crate::container::json;
use crate::container::json::text;
use crate::container::volumes;
use pmig_host::set_aside::directory::Directory;
use pmig_host::set_aside::Candidate;
use pmig_sys::gone::UnlessGone;
use serde_json::Value;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// The role of a system container's files.
pub(crate) const ROOT_ROLE: &str = "root file system";
/// The name of the directory with a link to podman's log.
pub(crate) const LOG_LINKS: &str = "pmig-log";

/// A directory of a container.
#[derive(Debug)]
pub(crate) struct DataDirectory {
    pub(crate) path: PathBuf,
    /// See [`Candidate`].
    pub(crate) role: String,
    pub(crate) managed_ancestors: usize,
}

/// The files of a container.
#[derive(Debug, Default)]
pub(crate) struct Data {
    /// The container's name.
    pub(crate) name: String,
    pub(crate) directories: Vec<DataDirectory>,
    /// Whether the engine deletes them as soon as the container exits.
    pub(crate) is_ephemeral: bool,
    /// If the engine needs them for its cleanup after that exit: waits for it, given the container's ID.
    pub(crate) cleanup: Option<fn(&str) -> io::Result<()>>,
}

impl Data {
    /// Takes what Docker or podman says about the container `id`, unless that is gone, and about its volumes.
    pub(crate) fn layered(
        id: &str,
        container: Option<&Value>,
        upper: Option<PathBuf>,
        volumes: &[Value],
    ) -> Self {
        // `volumes/NAME/_data` and `overlay/ID/diff` or `snapshots/N/fs`
        let directory = |path: PathBuf, role| DataDirectory {
            path,
            role,
            managed_ancestors: 2,
        };
        let layer = upper.map(|path| directory(path, volumes::LAYER_ROLE.to_owned()));
        let volumes = volumes.iter().map(|volume| {
            directory(
                text(volume, "/Mountpoint").into(),
                volumes::role(text(volume, "/Name")),
            )
        });
        Self {
            name: container
                .map_or(id, |own| text(own, "/Name").trim_start_matches('/'))
                .to_owned(),
            directories: layer.into_iter().chain(volumes).collect(),
            cleanup: None,
            is_ephemeral: container.is_some_and(|own| json::is_set(own, "/HostConfig/AutoRemove")),
        }
    }

    /// Makes every start of a stopped container fail, by whatever name: no runtime can mount /proc on a file.
    pub(crate) fn block_start(&self, user: Option<u32>) -> io::Result<()> {
        for layer in self
            .directories
            .iter()
            .filter(|one| one.role == volumes::LAYER_ROLE)
        {
            if let Some(found) = layer.open(user)? {
                found.directory.occupy("proc").unless_gone()?;
            }
        }
        Ok(())
    }

    /// Takes the root file system `path` of a system container.
    pub(crate) fn system(name: &str, path: PathBuf, managed_ancestors: usize) -> Self {
        Self {
            name: name.to_owned(),
            directories: vec![DataDirectory {
                path,
                role: ROOT_ROLE.to_owned(),
                managed_ancestors,
            }],
            ..Self::default()
        }
    }
}

impl DataDirectory {
    /// Returns `None` if its parent is gone. The podman of a `user` may name any path, so that must be in his storage.
    pub(crate) fn open(&self, user: Option<u32>) -> io::Result<Option<Candidate>> {
        let Some(directory) = Directory::at(&self.path).unless_gone()? else {
            return Ok(None);
        };
        // The parent may belong to one of his subordinate IDs.
        let [parent, grandparent] = directory.ancestor_owners()?;
        let is_storage = parent != 0
            && ["_data", "diff", LOG_LINKS]
                .map(Path::new)
                .contains(&directory.name());
        if user.is_some_and(|uid| grandparent != uid || !is_storage) {
            return Err(io::Error::other("it is not in the storage of its user"));
        }
        Ok(Some(Candidate {
            directory,
            role: self.role.clone(),
            managed_ancestors: self.managed_ancestors,
            may_copy: user.is_none(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::lchown;

    #[test]
    fn a_blocked_layer_has_no_directory_for_proc_and_keeps_its_files() -> io::Result<()> {
        for directory in ["diff", "diff/proc"] {
            let top = tempfile::tempdir()?;
            let layer = top.path().join("diff");
            std::fs::create_dir_all(top.path().join(directory))?;
            std::fs::write(layer.join("file"), "kept")?;
            let data = Data::layered("id", None, Some(layer.clone()), &[]);
            data.block_start(None)
                .and_then(|()| data.block_start(None))?;
            assert!(layer.join("proc").is_file());
            assert_eq!(std::fs::read(layer.join("file"))?, b"kept");
        }
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn a_rootless_engine_cannot_name_the_volume_of_another_user() -> io::Result<()> {
        let volumes = tempfile::tempdir()?;
        std::fs::create_dir_all(volumes.path().join("data/_data"))?;
        std::os::unix::fs::symlink("data", volumes.path().join("link"))?;
        for name in ["", "data", "link"] {
            lchown(volumes.path().join(name), Some(7), None)?;
        }
        let open = |path, uid| {
            Data::system("", volumes.path().join(path), 2).directories[0].open(Some(uid))
        };
        assert!(open("data/_data", 7)?.is_some());
        let error = open("data/_data", 8).map(drop).expect_err("refused");
        assert!(
            error.to_string().contains("not in the storage of its user"),
            "{error}"
        );
        let error = open("link/_data", 7).map(drop).expect_err("refused");
        assert_eq!(error.raw_os_error(), Some(libc::ELOOP));
        Ok(())
    }
}
