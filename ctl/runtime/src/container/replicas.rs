// SPDX-License-Identifier: GPL-2.0
//! Makes the replicas of volumes the volumes of a new container.
//!
//! An engine fills a new volume from the image and changes its owner. So the runtime wrapper replaces it at the last moment,
//! just before the OCI runtime mounts it.

use crate::container::volumes;
use crate::container::volumes::LAYER_ROLE;
use pmig_host::set_aside::directory::Directory;
use pmig_sys::gone::UnlessGone;
use std::fs;

use std::io;
use std::path::Path;
use std::path::PathBuf;

/// The file in the workspace that pairs each staging directory with its volume.
const RENAMES: &str = "replicas.json";
/// Its name once the wrapper has begun.
const PLACED: &str = "placed.json";

/// The writable layer is placed in the freeze.
fn without_layer(staged: &[(String, PathBuf)]) -> impl Iterator<Item = &(String, PathBuf)> {
    staged.iter().filter(|(role, _)| role != LAYER_ROLE)
}

/// Tells the wrapper in `workspace` what to place. `locate` maps a volume's name on the source to its directory here, which
/// must be created for this container.
pub(crate) fn announce(
    workspace: &Path,
    staged: &[(String, PathBuf)],
    locate: impl Fn(&str) -> Option<PathBuf>,
) -> io::Result<()> {
    let mut renames = Vec::new();
    for (role, replica) in without_layer(staged) {
        let volume = locate(volumes::name_in(role)?)
            .ok_or_else(|| io::Error::other(format!("the container has no {role} here")))?;
        renames.push((replica, volume));
    }
    fs::write(workspace.join(RENAMES), serde_json::to_vec(&renames)?)
}

/// Does what was announced in `workspace`, at most once.
pub fn place(workspace: &Path) -> io::Result<()> {
    let list = workspace.join(RENAMES);
    let Some(renames) = fs::read(&list).unless_gone()? else {
        return Ok(());
    };
    fs::rename(list, workspace.join(PLACED))?;
    for (replica, volume) in serde_json::from_slice::<Vec<(PathBuf, PathBuf)>>(&renames)? {
        fs::remove_dir_all(&volume)?;
        if !Directory::at(&replica)?.rename(&Directory::at(&volume)?)? {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
    }
    Ok(())
}

/// Records for [`withdraw`] that the caller is about to rename `replica` to `target`.
pub(crate) fn will_place(workspace: &Path, replica: &Path, target: &Path) -> io::Result<()> {
    let list = workspace.join(PLACED);
    let mut renames: Vec<(PathBuf, PathBuf)> = match fs::read(&list).unless_gone()? {
        Some(renames) => serde_json::from_slice(&renames)?,
        None => Vec::new(),
    };
    renames.push((replica.to_owned(), target.to_owned()));
    fs::write(list, serde_json::to_vec(&renames)?)
}

/// Undoes [`place`] before the engine removes the volumes, so that the next attempt sends only what has changed.
pub(crate) fn withdraw(workspace: &Path) -> io::Result<()> {
    let list = workspace.join(PLACED);
    let Some(renames) = fs::read(&list).unless_gone()? else {
        return Ok(());
    };
    fs::remove_file(list)?;
    let renames: Vec<(PathBuf, PathBuf)> = serde_json::from_slice(&renames)?;
    renames
        .iter()
        .try_for_each(|(replica, volume)| move_back(volume, replica))
}

/// Moves a `volume` back to where its `replica` was staged, if that has been placed.
pub fn move_back(volume: &Path, replica: &Path) -> io::Result<()> {
    pmig_sys::setns::outside(|| {
        let is_placed = !replica.try_exists()? && volume.try_exists()?;
        if is_placed && !Directory::at(volume)?.rename(&Directory::at(replica)?)? {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        Ok(())
    })
}

/// Fails if the container was created without one of its replicas.
pub(crate) fn require_placed(staged: &[(String, PathBuf)]) -> io::Result<()> {
    for (role, replica) in without_layer(staged) {
        if replica.try_exists()? {
            return Err(io::Error::other(format!(
                "the container was created without its {role}"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    #[ignore = "needs root"]
    fn a_root_file_system_returns_to_where_it_was_staged() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let (replica, root) = (top.path().join("staged"), top.path().join("rootfs"));
        fs::create_dir_all(replica.join("etc"))?;
        will_place(top.path(), &replica, &root)?;
        fs::rename(&replica, &root)?;
        withdraw(top.path())?;
        assert!(replica.join("etc").exists() && !root.exists());
        Ok(())
    }

    #[test]
    fn the_replica_itself_replaces_what_the_engine_has_copied_up() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let (replica, volume) = (
            top.path().join("staged"),
            volumes::directory(top.path(), "db"),
        );
        fs::create_dir_all(replica.join("own"))?;
        fs::create_dir_all(volume.join("of-image"))?;
        let inode = fs::metadata(&replica)?.ino();
        let staged = [(volumes::role("db"), replica)];
        let error = announce(top.path(), &staged, |_| None).expect_err("refused");
        assert!(error.to_string().contains("has no volume db"), "{error}");
        announce(top.path(), &staged, |name| {
            Some(volumes::directory(top.path(), name))
        })?;
        let error = require_placed(&staged).expect_err("refused");
        assert!(
            error.to_string().contains("without its volume db"),
            "{error}"
        );
        for _ in 0..2 {
            place(top.path())?;
            assert_eq!(fs::metadata(&volume)?.ino(), inode);
            assert!(volume.join("own").exists() && !volume.join("of-image").exists());
        }
        require_placed(&staged)
    }
}
