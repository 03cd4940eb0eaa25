// SPDX-License-Identifier: GPL-2.0
//! The bind mounts of a container whose files are in its checkpoint. They are saved like volumes, and restored only into an
//! empty directory. That must exist, since a missing one may lack its file system.

use pmig_core::obstacle::destination::DATA_MIXED;
use pmig_host::found::Found;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_image::mounts::MountPoint;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_wire::mount::property;
use pmig_wire::mount::MountSource;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

pub(crate) fn is_saved(mount: &MountPoint) -> bool {
    mount.flags & property::SAVED_BIND != 0
}

fn saved(tree: &Tree) -> impl Iterator<Item = &MountPoint> {
    tree.mounts.iter().filter(|mount| is_saved(mount))
}

/// Returns their mount points.
pub fn points(tree: &Tree) -> Vec<Vec<u8>> {
    saved(tree).map(|mount| mount.path.clone()).collect()
}

/// Has the capture of `tree` take the files of the bind mounts at `points`.
pub fn mark(tree: &mut Tree, points: &[Vec<u8>]) {
    for mount in &mut tree.mounts {
        if mount.source == MountSource::Bind && points.contains(&mount.path) {
            mount.source = MountSource::Memory;
            mount.flags |= property::SAVED_BIND;
        }
    }
}

/// Returns an entry of `directory` that is neither one of the mount `points` nor a directory that leads to one.
fn foreign_entry(directory: &Path, points: &[PathBuf]) -> io::Result<Option<PathBuf>> {
    for entry in fs::read_dir(directory).unless_gone()?.into_iter().flatten() {
        let entry = entry?;
        let path = entry.path();
        let found = match points.iter().find(|point| point.starts_with(&path)) {
            Some(point) if *point == path => None,
            Some(_) if entry.file_type()?.is_dir() => foreign_entry(&path, points)?,
            _ => Some(path),
        };
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Refuses each of their directories that has files on this host.
pub fn mixtures(tree: &Tree) -> io::Result<Vec<Found>> {
    let mut found = Vec::new();
    for mount in saved(tree) {
        let directory = path_of(&mount.from);
        let inner = tree.mounts.iter().filter_map(|other| {
            let rest = path_of(&other.path).strip_prefix(path_of(&mount.path));
            Some(directory.join(rest.ok()?))
        });
        if let Some(entry) = foreign_entry(directory, &Vec::from_iter(inner))? {
            let object = format!("{} ({})", directory.display(), entry.display());
            found.push(Found::new(&DATA_MIXED, object));
        }
    }
    Ok(found)
}

/// Like [`mixtures`], for what the engine has mounted. The calling thread must see the container's mount `points`.
pub(super) fn require_empty(mount: &MountPoint, points: &HashSet<Vec<u8>>) -> io::Result<()> {
    let inner = points.iter().filter(|point| is_below(point, &mount.path));
    let inner = Vec::from_iter(inner.map(|point| path_of(point).to_owned()));
    match foreign_entry(path_of(&mount.path), &inner)? {
        Some(entry) => Err(io::Error::other(format!(
            "the saved files would be mixed with {}",
            entry.display()
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;

    #[test]
    fn the_records_of_0_10_0_open() {
        let mut expected = Tree::from(pmig_image::process::Image::empty(1));
        let mount = |source, path: &str, from: &str| MountPoint {
            source,
            flags: 0,
            path: path.into(),
            from: from.into(),
        };
        expected.mounts = vec![
            mount(MountSource::Memory, "/", ""),
            mount(MountSource::Bind, "/data", "/srv/site"),
        ];
        expected.container = Some(pmig_runtime::container::image::ContainerImage {
            id: "0f".repeat(32),
            image: "1e".repeat(32),
            name: "web".into(),
            restart: "no".into(),
            ..Default::default()
        });
        mark(&mut expected, &[b"/data".to_vec()]);
        let golden = "tests/golden/saved-bind-0.10.0.records";
        if std::env::var_os("UPDATE").is_some() && !Path::new(golden).exists() {
            fs::write(golden, expected.to_records()).expect("a new file");
        }
        let tree = Tree::from_records(&fs::read(golden).expect("its records")).expect("a tree");
        assert_eq!(points(&tree), [b"/data"]);
        assert_eq!(tree.mounts[1].from, b"/srv/site");
    }

    #[test]
    fn saved_files_are_never_mixed_with_the_hosts() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let directory = top.path().join("site");
        let bind = |path: &str| MountPoint {
            source: MountSource::Bind,
            flags: 0,
            path: path.into(),
            from: directory.as_os_str().as_encoded_bytes().to_vec(),
        };
        let mut tree = Tree {
            mounts: ["/", "/data", "/data/way/inner"].map(bind).to_vec(),
            ..Tree::default()
        };
        mark(&mut tree, &[b"/data".to_vec()]);
        assert_eq!(points(&tree), [b"/data"]);
        assert!(tree.is_private(b"/data/file") && !tree.is_private(b"/data/way/inner/file"));
        assert_eq!(mixtures(&tree)?, []);
        fs::create_dir_all(directory.join("way/inner"))?;
        assert_eq!(mixtures(&tree)?, []);
        fs::write(directory.join("way/own"), "")?;
        assert!(mixtures(&tree)?[0].object.ends_with("/site/way/own)"));
        Ok(())
    }
}
