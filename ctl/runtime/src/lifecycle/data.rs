// SPDX-License-Identifier: GPL-2.0
//! A container's data: what is replicated, and what its engine deletes with it.

use crate::compose;
use crate::container::directories::ROOT_ROLE;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::image::Storage;
use crate::container::json;
use crate::container::json::text;
use crate::container::layer;
use crate::container::volumes;
use crate::engines::Dispatch;
use crate::incus::pools;
use crate::lxc::directory;
use pmig_core::obstacle::data::CHATTR_NEEDED;
use pmig_core::obstacle::destination::ROOT_ARCHIVED;
use pmig_core::obstacle::source::MOUNT_REPLACED;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_host::workload::DataItem;
use pmig_host::workload::Network;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_sys::gone::UnlessGone;
use pmig_sys::metadata;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::setns;
use pmig_sys::walk::Walk;
use serde_json::Value;
use std::fs;
use std::io;
use std::iter;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// The role of LXC's `rootfs`. It is not [`ROOT_ROLE`], under which its parent is set aside.
const ROOTFS_ROLE: &str = "rootfs";

/// Returns the root file system of a container, if that moves with it.
fn replicated_root(image: &ContainerImage) -> Option<PathBuf> {
    (image.engine.is_system() && image.storage == Storage::Copied && image.odd.is_none())
        .then(|| Path::new(&image.id).join(directory::ROOT))
}

/// Returns the note that tar copies the root file system, if the pools of this host's Incus need that.
pub fn archived_root(image: &ContainerImage) -> io::Result<Option<Found>> {
    let is_archived = image.engine == EngineKind::Incus
        && replicated_root(image).is_some()
        && !pools::are_plain()?;
    Ok(is_archived.then(|| Found::new(&ROOT_ARCHIVED, workload_name(image))))
}

/// Returns the risk that tar would drop protective chattr flags below `root`. It opens no file, which would break a lease.
fn flags_lost_by_tar(root: &Path) -> io::Result<Option<Found>> {
    let locking = (libc::STATX_ATTR_IMMUTABLE | libc::STATX_ATTR_APPEND) as u64;
    let mut walk = Walk::new(root, root.as_os_str().as_encoded_bytes())?;
    while let Some(entry) = walk.advance()? {
        let Some(status) = entry.status().unless_gone()? else {
            continue;
        };
        let path = path_of(&entry.path);
        if status.attributes & locking != 0 {
            return Ok(Some(Found::at(&CHATTR_NEEDED, path, "+i or +a")));
        }
        if status.kind() != libc::S_IFDIR {
            continue;
        }
        let opened = fs::File::options()
            .read(true)
            .custom_flags(libc::O_DIRECTORY)
            .open(path);
        if let Some(directory) = opened.unless_gone()? {
            let letters = metadata::letters(metadata::flags(directory)?, "DSj");
            if !letters.is_empty() {
                return Ok(Some(Found::at(&CHATTR_NEEDED, path, format!("+{letters}"))));
            }
            walk.enter(&entry).unless_gone()?;
        }
    }
    Ok(None)
}

/// Returns what [`archive_root`] would cost the `workload` of this host.
pub fn archive_risk(workload: &Workload) -> io::Result<Option<Found>> {
    let root = workload.items.iter().find(|item| item.reason == ROOT_ROLE);
    root.map_or(Ok(None), |root| {
        setns::outside(|| flags_lost_by_tar(&root.path))
    })
}

/// Leaves the root file system of an Incus container to tar, for a destination that takes no replica of it.
pub fn archive_root(workload: &mut Workload, found: &mut Vec<Found>) {
    let count = workload.items.len();
    workload.items.retain(|item| item.reason != ROOT_ROLE);
    if workload.items.len() != count {
        found.push(Found::new(&ROOT_ARCHIVED, &workload.name));
    }
}

fn has_replicas(image: &ContainerImage) -> bool {
    matches!(image.engine, EngineKind::Docker | EngineKind::Podman)
}

/// Returns the name of a container as a workload.
pub fn workload_name(image: &ContainerImage) -> String {
    // It has the project too.
    let directory = image
        .id
        .rsplit('/')
        .next()
        .filter(|_| image.engine == EngineKind::Incus);
    image.engine.workload_name(directory.unwrap_or(&image.name))
}

/// Returns what can be replicated of a container, and notes on what cannot. Other volumes go into the file manifest, and
/// other bind mounts are compared. With `None` it is no workload. A checkpoint, for which
/// `is_migration` is false, has only volumes, bind mounts and the root file system of LXC.
pub fn candidates(
    container: &Container,
    init: u32,
    is_migration: bool,
) -> io::Result<Option<(Vec<DataItem>, Vec<Found>)>> {
    let image = &container.image;
    let binds = match image.engine.is_system() && is_migration && image.odd.is_none() {
        true => setns::outside(|| system_binds(image, init))?,
        false => Vec::new(),
    };
    if let Some(path) = replicated_root(image) {
        let role = match image.engine {
            EngineKind::Lxc => ROOTFS_ROLE,
            _ if is_migration => ROOT_ROLE,
            _ => return Ok(None),
        };
        if let Some(note) = archived_root(image)? {
            let risk = setns::outside(|| flags_lost_by_tar(&path))?;
            return Ok(Some((binds, iter::once(note).chain(risk).collect())));
        }
        let root = DataItem {
            path,
            treatment: Treatment::Managed,
            reason: role.to_owned(),
            seen_at: vec!["/".into()],
            // lxc-start creates it on the destination, to pin the mount.
            excluded: vec![".lxc_keep".into()],
            ..DataItem::default()
        };
        return Ok(Some(([vec![root], binds].concat(), Vec::new())));
    }
    if image.odd.is_some()
        || image.engine.is_sandbox()
        || !(is_migration || image.siblings.is_empty())
    {
        return Ok(None);
    }
    if !has_replicas(image) {
        return Ok(is_migration.then_some((binds, Vec::new())));
    }
    setns::outside(|| {
        let inspected = image.engine.foreground()?.inspect(&image.id)?;
        let mounts = mountinfo::of(&init.to_string())?;
        let (mut items, mut notes) =
            mounted_items(sources(&inspected), &mountinfo::of("self")?, &mounts)?;
        if is_migration {
            layer::claim(&image.changes, &mounts, (&mut items, &mut notes))?;
            let (files, staying) = compose::belongings(image.engine, &inspected)?;
            items.extend(files);
            notes.extend(staying);
        }
        Ok(Some((items, notes)))
    })
}

/// Returns the bind mounts of a system container from outside its own directory. One that is not mounted is optional, or is compared.
fn system_binds(image: &ContainerImage, init: u32) -> io::Result<Vec<DataItem>> {
    let sources = image.engine.engine().bind_sources(image)?;
    let (mut items, _) = mounted_items(
        sources.iter().map(|path| (path.as_str(), None)),
        &mountinfo::of("self")?,
        &mountinfo::of(&init.to_string())?,
    )?;
    let own = fs::canonicalize(&image.id)?;
    items.retain(|item| !item.path.starts_with(&own));
    Ok(items)
}

/// Returns the host path of each volume and bind mount of an `inspected` container, with the name of a volume.
fn sources(inspected: &Value) -> impl Iterator<Item = (&str, Option<&str>)> {
    let volumes = json::mounts(inspected, "volume")
        .map(|mount| (text(mount, "/Source"), Some(text(mount, "/Name"))));
    volumes.chain(json::mounts(inspected, "bind").map(|mount| (text(mount, "/Source"), None)))
}

/// Also returns a note for each mount whose source is no longer where the engine would look for it.
fn mounted_items<'a>(
    sources: impl Iterator<Item = (&'a str, Option<&'a str>)>,
    host: &[MountInfo],
    container: &[MountInfo],
) -> io::Result<(Vec<DataItem>, Vec<Found>)> {
    let (mut items, mut notes) = (Vec::<DataItem>::new(), Vec::new());
    for (declared, volume) in sources {
        let is_shown = |path: &PathBuf| !volumes::showing(path, host, container).0.is_empty();
        let Some(source) = fs::canonicalize(declared).unless_gone()?.filter(is_shown) else {
            notes.push(Found::new(&MOUNT_REPLACED, declared));
            continue;
        };
        // Bind mounts are recursive. That of the root directory is a view of the host.
        let submounts = host
            .iter()
            .map(|mount| path_of(&mount.point))
            .filter(|point| source.parent().is_some() && point.starts_with(&source));
        for path in iter::once(source.as_path()).chain(submounts) {
            let (shown, _) = volumes::showing(path, host, container);
            if shown.is_empty() || items.iter().any(|item| item.path == path) {
                continue;
            }
            let is_writable = shown
                .iter()
                .any(|mount| mount.options.iter().any(|option| option == "rw"));
            let bind = format!("bind mount on {}", path_of(&shown[0].point).display());
            let (treatment, reason) = match volume {
                Some(name) => (Treatment::Managed, volumes::role(name)),
                _ if is_writable => (Treatment::Moved, bind),
                _ => (Treatment::Copied, bind),
            };
            items.push(DataItem {
                path: path.to_owned(),
                is_file: path.is_file(),
                treatment,
                reason,
                seen_at: shown
                    .iter()
                    .map(|mount| path_of(&mount.point).to_owned())
                    .collect(),
                ..DataItem::default()
            });
        }
    }
    Ok((items, notes))
}

/// Gives the managed items the paths at which this host's engine keeps volumes of their names. Docker will choose another
/// name for an anonymous one.
pub fn relocate(image: &ContainerImage, workload: &mut Workload) -> io::Result<()> {
    let is_managed = |item: &DataItem| item.treatment == Treatment::Managed;
    if !workload.items.iter().any(is_managed) {
        return Ok(());
    }
    if let Some(path) = replicated_root(image) {
        let parent = Path::new(&image.id)
            .parent()
            .ok_or(io::ErrorKind::InvalidFilename)?;
        let path = setns::outside(|| fs::canonicalize(parent))?
            .join(path.strip_prefix(parent).map_err(io::Error::other)?);
        let mut managed = workload.items.iter_mut().filter(|item| is_managed(item));
        let (Some(root), None) = (managed.next(), managed.next()) else {
            return Err(io::Error::other(
                "a container has only one root file system",
            ));
        };
        root.path = path;
        return Ok(());
    }
    if !has_replicas(image) {
        return Err(io::Error::other(
            "the volumes of this container cannot be replicated",
        ));
    }
    setns::outside(|| {
        let engine = image.engine.engine();
        let root = fs::canonicalize(engine.volume_root()?)?;
        for item in workload.items.iter_mut().filter(|item| is_managed(item)) {
            item.path = match layer::is_layer(item) {
                // The engine has yet to choose its path, so this one only names the file system.
                true => fs::canonicalize(engine.layer_root()?)?.join("pmig-layer"),
                false => volumes::directory(&root, volumes::name_in(&item.reason)?),
            };
        }
        Ok(())
    })
}

/// Returns whether `path` will lead into one of `items` once they are here. Until then a symlink in it may dangle.
pub(crate) fn will_provide(items: &[DataItem], path: &Path) -> bool {
    const MAX_SYMLINKS: usize = 40;
    let follow = |path: &PathBuf| {
        path.ancestors().find_map(|link| {
            let target = link.parent()?.join(fs::read_link(link).ok()?);
            Some(target.iter().chain(path.strip_prefix(link).ok()?).collect())
        })
    };
    iter::successors(Some(path.to_owned()), follow)
        .take(MAX_SYMLINKS)
        .any(|path| items.iter().any(|item| path.starts_with(&item.path)))
}

/// Describes the networks of a container that runs here.
pub fn networks(image: &ContainerImage) -> io::Result<Vec<Network>> {
    image
        .engine
        .engine()
        .networks()
        .map_or(Ok(Vec::new()), |networks| networks.of_container(&image.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mounts_of_the_user_are_data_with_their_submounts() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let at = |name: &str| top.path().join(name).display().to_string();
        for name in ["volume", "site/disk"] {
            fs::create_dir_all(at(name))?;
        }
        std::os::unix::fs::symlink("site", at("link"))?;
        let template = mountinfo::of("self")?.remove(0);
        let mount = |device: &str, root: &str, point: &str, option: &str| MountInfo {
            device: device.into(),
            root: root.into(),
            point: point.into(),
            options: vec![option.into()],
            ..template.clone()
        };
        let host = [
            mount("a", "/", "/", "rw"),
            mount("b", "/", &at("site/disk"), "rw"),
        ];
        let container = [
            mount("a", &at("site"), "/site", "ro"),
            mount("b", "/", "/site/disk", "rw"),
            mount("a", &at("volume"), "/x", "rw"),
            mount("a", &at("volume"), "/y", "ro"),
            mount("a", &at("hosts"), "/etc/hosts", "rw"),
        ];
        let volume = serde_json::json!({ "Type": "volume", "Name": "db", "Source": at("volume") });
        let inspected = serde_json::json!({ "Mounts": [volume, volume, { "Type": "bind", "Source": at("link") }] });
        let items = mounted_items(sources(&inspected), &host, &container)?.0;
        let found: Vec<_> = items
            .iter()
            .map(|item| {
                (
                    item.path.display().to_string(),
                    item.treatment,
                    item.seen_at.len(),
                )
            })
            .collect();
        assert_eq!(
            found,
            [
                (at("volume"), Treatment::Managed, 2),
                (at("site"), Treatment::Copied, 1),
                (at("site/disk"), Treatment::Moved, 1)
            ]
        );
        let (rest, notes) = mounted_items(sources(&inspected), &host, &container[1..])?;
        assert_eq!(rest, items[..1]);
        assert_eq!(
            (notes[0].obstacle.code, &notes[0].object),
            ("mount-replaced", &at("link"))
        );
        fs::remove_dir_all(at("site"))?;
        assert!(will_provide(&items, Path::new(&at("link/page"))));
        assert!(!will_provide(&items, Path::new(&at("site2"))));
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn an_append_only_file_is_a_risk_for_tar() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let file = root.path().join("log/audit");
        fs::create_dir(root.path().join("log"))?;
        fs::write(&file, "")?;
        assert_eq!(flags_lost_by_tar(root.path())?, None);
        let chattr = |change| {
            pmig_sys::command::run(&["chattr", change, &file.to_string_lossy()]).expect("changed")
        };
        chattr("+a");
        let risk = flags_lost_by_tar(root.path());
        chattr("-a");
        let risk = risk?.expect("a risk");
        assert_eq!(
            (risk.obstacle.code, risk.path()),
            ("chattr-needed", Some(&*file))
        );
        Ok(())
    }

    #[test]
    fn only_the_root_of_incus_is_left_to_tar_and_with_a_note() {
        for (role, kept, codes) in [
            (ROOT_ROLE, 0, vec!["root-archived"]),
            (ROOTFS_ROLE, 1, vec![]),
        ] {
            let (mut workload, mut found) = (Workload::default(), Vec::new());
            workload.items.push(DataItem {
                reason: role.into(),
                ..DataItem::default()
            });
            archive_root(&mut workload, &mut found);
            assert_eq!(workload.items.len(), kept);
            assert_eq!(
                Vec::from_iter(found.iter().map(|note| note.obstacle.code)),
                codes
            );
        }
    }
}
