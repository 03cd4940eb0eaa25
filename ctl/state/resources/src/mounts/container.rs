// SPDX-License-Identifier: GPL-2.0
//! The mounts of a container. Its engine creates them on the destination, except for those that a system container has
//! made itself.

use crate::mounts::capture::TERMINAL;
use crate::mounts::nodes::make_nodes;
use crate::mounts::restore::at;
use crate::mounts::restore::attach;
use crate::mounts::restore::c_path;
use crate::mounts::restore::create_for;
use crate::mounts::restore::set_properties;
use crate::mounts::saved_binds;
use crate::namespaces::users;
use nix::dir::Dir;
use nix::fcntl::OFlag;
use nix::fcntl::AT_FDCWD;
use nix::mount::mount as mount_new;
use nix::mount::umount2;
use nix::mount::MntFlags;
use nix::mount::MsFlags;
use nix::sched::setns;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use nix::sys::stat::Mode;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_files::nodes::make_node;
use pmig_files::nodes::remove_all;
use pmig_host::error::VesselError;
use pmig_host::found::Found;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_host::paths::split;
use pmig_host::view::is_covered;
use pmig_host::view::Namespace;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_image::data;
use pmig_image::file::OpenFile;
use pmig_image::mounts::MountPoint;
use pmig_image::namespaces::BOOT_ID_PATH;
use pmig_image::tree::Tree;
use pmig_runtime::container::image::Container;
use pmig_runtime::container::image::Storage;
use pmig_runtime::container::layer::is_layer;
use pmig_sys::credentials;
use pmig_sys::file;
use pmig_sys::mount;
use pmig_sys::procfs::mountinfo;
use pmig_wire::file::open;
use pmig_wire::mount::property;
use pmig_wire::mount::MountSource;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

/// Returns whether `point` is the mount point of a managed item.
fn is_managed(items: &[DataItem], point: &[u8]) -> bool {
    items.iter().any(|item| {
        item.treatment == Treatment::Managed
            && item.seen_at.iter().any(|path| path == path_of(point))
    })
}

/// Marks the mounts whose files are in the image, and those whose source is in the container. A volume among the replicated
/// `items` remains a bind mount.
pub(super) fn mark(mounts: &mut Vec<MountPoint>, container: &Container, items: &[DataItem]) {
    if container.image.engine.is_sandbox() {
        // bwrap binds even the host's root directory.
        mounts.retain(|one| one.source != MountSource::Nothing);
        for one in mounts
            .iter_mut()
            .filter(|one| one.source == MountSource::Host)
        {
            (one.source, one.from) = (MountSource::Bind, one.path.clone());
        }
        return;
    }
    let (image, root) = (
        &container.image,
        mounts
            .first()
            .map(|root| root.from.clone())
            .unwrap_or_default(),
    );
    let points: Vec<Vec<u8>> = mounts.iter().skip(1).map(|one| one.path.clone()).collect();
    // The freeze finds only the changes that the root mount shows, and the source deletes the whole directory.
    let is_copied = image.storage == Storage::Copied;
    let directory = split(&root)
        .map(|(directory, _)| directory)
        .filter(|_| is_copied);
    let hidden = || {
        (
            MountSource::Other,
            b"a part of the container's directory that its root mount does not show".to_vec(),
        )
    };
    let is_volume_lost = container
        .volumes
        .iter()
        .any(|point| !points.contains(point));
    let layer = items.iter().find(|item| is_layer(item));
    let mut copied_volumes = HashSet::new();
    for one in mounts {
        let is_copied_volume = container.volumes.contains(&one.path)
            && !is_managed(items, &one.path)
            && image.storage != Storage::Kept;
        let is_its = |one: &MountPoint| {
            image.shares_ipc || String::from_utf8_lossy(&one.from).contains(&image.id)
        };
        let migrates = match image.storage {
            Storage::Layers => {
                one.path == b"/" || is_copied_volume || one.path == b"/dev/shm" && is_its(one)
            }
            Storage::Kept if !image.engine.is_system() => one.path == b"/dev/shm" && is_its(one),
            storage => one.path == b"/" && storage == Storage::Copied && !is_managed(items, b"/"),
        };
        let is_within_root = image.engine.is_system()
            && one.source == MountSource::Bind
            && one.path != b"/"
            && root != b"/"
            && is_below(&one.from, &root);
        if one.path == b"/" && is_volume_lost {
            (one.source, one.from) = (
                MountSource::Other,
                b"a volume has left its mount point meanwhile".to_vec(),
            );
        } else if let Some(layer) = layer.filter(|_| one.path == b"/") {
            let upper = layer.path.as_os_str().as_encoded_bytes();
            (one.source, one.from) = (MountSource::Bind, upper.to_vec());
        } else if one.path == b"/" && image.storage == Storage::Kept && !image.engine.is_system() {
            (one.source, one.from) = (
                MountSource::Bind,
                image.changes.as_os_str().as_encoded_bytes().to_vec(),
            );
        } else if one.path == b"/dev/shm" && image.shares_ipc && image.is_follower {
            (one.source, one.from) = (MountSource::Bind, one.path.clone());
        } else if is_copied_volume && !copied_volumes.insert(one.from.clone()) {
            (one.source, one.from) = (MountSource::Other, b"a second mount of a volume".to_vec());
        } else if migrates {
            (one.source, one.from) = (MountSource::Memory, Vec::new());
        } else if one.source == MountSource::Other && one.from == TERMINAL.as_bytes() {
            (one.source, one.from) = (MountSource::Own, one.path.clone());
        } else if is_within_root {
            let rest = one.from.split_off(root.len());
            (one.source, one.from) =
                match is_copied && points.iter().any(|point| is_below(&rest, point)) {
                    true => hidden(),
                    false => (
                        MountSource::Own,
                        if rest.is_empty() { b"/".to_vec() } else { rest },
                    ),
                };
        } else if one.source == MountSource::Bind
            && one.flags & property::READ_ONLY == 0
            && one.path != b"/"
            && directory.is_some_and(|own| is_below(&one.from, own))
        {
            (one.source, one.from) = hidden();
        }
    }
}

/// Returns the files in the volumes and the writable layer of a frozen container that its file manifest lacks.
pub(super) fn uncopied_files(tree: &Tree) -> Vec<Found> {
    if tree.container.is_none() {
        return Vec::new();
    }
    let offered: HashSet<_> = tree
        .offered()
        .iter()
        .map(|offer| offer.first.object())
        .collect();
    // Each file of the writable layer has a whiteout. The others in the root mount are the image's.
    let changed: HashSet<_> = tree.nodes.iter().map(|node| &node.path).collect();
    let is_lost = |file: &&OpenFile| {
        file.can_be_offered()
            && !offered.contains(&file.object())
            && tree.is_private(&file.path)
            && (file.has(open::FOLLOWS)
                || changed.contains(&file.path)
                || !tree.is_in_root_mount(&file.path))
    };
    tree.files
        .iter()
        .filter(is_lost)
        .map(|file| Found::new(&source::VOLUME_NOT_COPIED, file.display()))
        .collect()
}

/// Fails unless the container's mounts show its replicas. A symlink may have led the engine elsewhere, or a later round has
/// replaced what it has mounted. The calling thread must see those mounts.
pub(super) fn require_replicas(tree: &Tree) -> Result<(), VesselError> {
    let is_replica = |mount: &&MountPoint| {
        tree.container.is_some()
            && mount.source == MountSource::Bind
            && !is_covered(&mount.path)
            && data::is_replicated(tree, &mount.path)
            && !data::is_in_place(tree)
    };
    let check = |mount: &MountPoint| {
        let seen = file::status_of_path(&c_path(&mount.path), false)?;
        let is_right = if is_managed(data::items(tree), &mount.path) {
            seen.is_mount()
        } else {
            let replica =
                pmig_sys::setns::outside(|| file::status_of_path(&c_path(&mount.from), true))?;
            (seen.device, seen.inode) == (replica.device, replica.inode)
        };
        is_right
            .then_some(())
            .ok_or_else(|| io::Error::other("it does not show the files that were copied for it"))
    };
    tree.mounts
        .iter()
        .filter(is_replica)
        .try_for_each(|mount| check(mount).map_err(at(mount)))
        .map_err(VesselError::agent("verify the mounts of the container"))
}

/// Returns the devices that a system container has and this host lacks. Its engine would leave them out.
pub fn missing_devices(tree: &Tree) -> impl Iterator<Item = Found> + '_ {
    let all = tree
        .mounts
        .iter()
        .filter(|one| tree.system_container().is_some() && one.source == MountSource::Bind);
    let devices = all
        .filter(|one| is_below(&one.from, b"/dev"))
        .map(|one| path_of(&one.from));
    devices
        .filter(|path| !path.exists())
        .map(|path| Found::new(&destination::MOUNT_MISSING, path.display()))
}

/// Returns a detached read-only mount of a tmpfs file that contains `text`. The calling thread must be disposable.
fn file_with(text: &[u8]) -> io::Result<OwnedFd> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none = None::<&str>;
    mount_new(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    // Any directory will do: the namespace is private.
    let options = Some("size=4k,nr_inodes=2");
    mount_new(none, "/proc", Some("tmpfs"), MsFlags::empty(), options)?;
    std::fs::write("/proc/file", [text, b"\n"].concat())?;
    mount::set_attributes(c"/proc", libc::MOUNT_ATTR_RDONLY, 0, 0)?;
    mount::copy(c"/proc/file", false)
}

/// Removes what the engine has copied from the image into `path`, which is `name` in `parent`. The mount `points` stay.
fn clear(
    parent: BorrowedFd<'_>,
    name: &[u8],
    path: &[u8],
    points: &HashSet<Vec<u8>>,
) -> io::Result<()> {
    let how = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let mut directory = Dir::openat(parent, name, how, Mode::empty())?;
    for entry in directory.iter().collect::<Result<Vec<_>, _>>()? {
        let name = entry.file_name().to_bytes();
        let path = [path, b"/", name].concat();
        if matches!(name, b"." | b"..") || points.contains(&path) {
            continue;
        }
        if points.iter().any(|point| is_below(point, &path)) {
            clear(directory.as_fd(), name, &path, points)?;
        } else {
            remove_all(directory.as_fd(), name)?;
        }
    }
    Ok(())
}

/// Restores the tree's mounts and their files in the mount namespace of the placeholder `pid`. `others` are its other
/// namespaces.
pub(crate) fn take_over(
    tree: &Tree,
    pid: u32,
    others: &[Namespace],
) -> Result<OwnedFd, VesselError> {
    let file = |kind| pmig_sys::setns::file(&pid.to_string(), kind);
    let made = pmig_sys::setns::aside(|| {
        let (namespace, pids) = (
            file(CloneFlags::CLONE_NEWNS)?,
            file(CloneFlags::CLONE_NEWPID)?,
        );
        users::require_owner(tree, namespace.as_fd())?;
        let existing: HashSet<Vec<u8>> = mountinfo::of(&pid.to_string())?
            .into_iter()
            .map(|one| one.point)
            .collect();
        // The first call needs the host's procfs.
        tree.confined(|| Ok(()))?;
        let boot = tree
            .boot
            .as_ref()
            .map(|boot| pmig_sys::setns::outside(|| file_with(&boot.number)));
        others
            .iter()
            .try_for_each(|(kind, other)| setns(other, *kind))?;
        setns(&namespace, CloneFlags::CLONE_NEWNS)?;
        if let Some(boot) = boot {
            // LXC has its own there, whose file is about to be replaced.
            if existing.contains(BOOT_ID_PATH) {
                umount2(BOOT_ID_PATH, MntFlags::MNT_DETACH)?;
            }
            mount::attach(boot?.as_fd(), &c_path(BOOT_ID_PATH))?;
        }
        match tree.system_container() {
            Some(_) => complete(
                tree,
                &existing,
                (&pids, users::owner_of(namespace.as_fd())?.as_ref()),
            )?,
            None => refill(tree, &existing)?,
        }
        Ok(namespace.into())
    });
    made.map_err(VesselError::agent("take over the mounts of a container"))
}

/// Replaces the contents of the mounts, which must be among the `existing` mount points.
fn refill(tree: &Tree, existing: &HashSet<Vec<u8>>) -> io::Result<()> {
    // The root has the image's files, and `/dev` this host's devices.
    let whole = tree.mounts.iter().filter(|mount| {
        mount.source == MountSource::Memory
            && !matches!(&mount.path[..], b"/" | b"/dev")
            && !is_covered(&mount.path)
    });
    // A symlink may have led the engine elsewhere, and the files would miss their volume.
    if let Some(mount) = whole.clone().find(|mount| !existing.contains(&mount.path)) {
        return Err(at(mount)(io::Error::other(
            "the engine has not mounted it here",
        )));
    }
    let is_closed = |one: &&MountPoint| {
        let is_here = one.source == MountSource::Memory && !is_covered(&one.path);
        is_here && one.flags & property::READ_ONLY != 0
    };
    let closed: Vec<CString> = tree
        .mounts
        .iter()
        .filter(is_closed)
        .map(|one| c_path(&one.path))
        .collect();
    for path in &closed {
        mount::set_attributes(path, 0, libc::MOUNT_ATTR_RDONLY, 0)?;
    }
    for mount in whole {
        tree.confined(|| match saved_binds::is_saved(mount) {
            true => saved_binds::require_empty(mount, existing),
            false => clear(AT_FDCWD, &mount.path, &mount.path, existing),
        })
        .map_err(at(mount))?;
    }
    make_nodes(tree, |_| false)?;
    closed
        .iter()
        .try_for_each(|path| mount::set_attributes(path, libc::MOUNT_ATTR_RDONLY, 0, 0))
}

/// Creates the mounts that are not among the `existing` mount points, with their nodes. See [`create_for`] for
/// `namespaces`.
fn complete(
    tree: &Tree,
    existing: &HashSet<Vec<u8>>,
    namespaces: (&File, Option<&File>),
) -> io::Result<()> {
    let _root = credentials::assume(tree.shifted_root().as_ref())?;
    let mut all = Vec::new();
    for one in &tree.mounts {
        let is_new = !existing.contains(&one.path);
        match one.source {
            MountSource::Processes => continue,
            // Engines bind what the host has of sysfs, such as efivars.
            MountSource::Bind if is_new && is_below(&one.path, b"/sys") => continue,
            MountSource::Bind | MountSource::Groups | MountSource::Overlay if is_new => {
                return Err(at(one)(io::Error::other(
                    "the engine has not mounted it here",
                )));
            }
            _ if is_new => create_for(one, namespaces)
                .and_then(|new| attach(one, new))
                .map_err(at(one))?,
            _ => {}
        }
        all.push((one, is_new));
        if one.source.has_own_files() {
            let nodes = tree
                .nodes
                .iter()
                .filter(|node| tree.has_node(one, &node.path));
            let mut nodes =
                nodes.filter(|node| node.path == one.path || !existing.contains(&node.path));
            nodes.try_for_each(make_node).map_err(at(one))?;
        }
    }
    for (one, is_new) in all {
        let propagation = if one.flags & property::SHARED != 0 {
            MsFlags::MS_SHARED.bits()
        } else {
            0
        };
        let read_only = if one.flags & property::READ_ONLY != 0 {
            libc::MOUNT_ATTR_RDONLY
        } else {
            0
        };
        let set = match is_new {
            true => set_properties(one, propagation),
            // Its other flags are this host's, and locked.
            false => mount::set_attributes(&c_path(&one.path), read_only, 0, propagation),
        };
        set.map_err(at(one))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mounts::contents::contents;
    use pmig_files::manifest;
    use pmig_image::capture_mode::CaptureMode;
    use pmig_proto::CopyMode;
    use pmig_runtime::container::image::ContainerImage;
    use pmig_runtime::container::image::EngineKind;

    #[test]
    fn a_volume_is_replicated_or_copied_or_refused() {
        let container = Container {
            image: ContainerImage::default(),
            monitor: 0,
            volumes: vec![b"/x".to_vec(), b"/y".to_vec()],
            log: None,
        };
        let sources = |items: &[DataItem]| {
            let mount = |path: &str| MountPoint {
                source: MountSource::Bind,
                flags: 0,
                path: path.into(),
                from: b"/volumes/db/_data".to_vec(),
            };
            let mut mounts = ["/", "/x", "/y"].map(mount).to_vec();
            mark(&mut mounts, &container, items);
            [mounts[1].source, mounts[2].source]
        };
        let item = DataItem {
            treatment: Treatment::Managed,
            seen_at: vec!["/x".into(), "/y".into()],
            ..DataItem::default()
        };
        assert_eq!(sources(&[item]), [MountSource::Bind; 2]);
        assert_eq!(sources(&[]), [MountSource::Memory, MountSource::Other]);
    }

    #[test]
    fn a_file_of_a_volume_must_be_in_the_manifest() {
        let volume = tempfile::tempdir().expect("a directory");
        std::fs::write(volume.path().join("closed"), "data").expect("written");
        let mount = |source, path: &[u8]| MountPoint {
            source,
            flags: 0,
            path: path.to_vec(),
            from: Vec::new(),
        };
        let point = volume.path().as_os_str().as_encoded_bytes();
        let mut tree = Tree {
            mounts: vec![
                mount(MountSource::Host, b"/"),
                mount(MountSource::Memory, point),
            ],
            container: Some(ContainerImage::default()),
            ..Tree::default()
        };
        contents(&mut tree, CaptureMode::Frozen).expect("walked");
        assert_eq!(uncopied_files(&tree)[0].obstacle.code, "volume-not-copied");
        manifest::describe(&mut tree, CopyMode::Memory, CaptureMode::Frozen).expect("described");
        assert!(uncopied_files(&tree).is_empty());
    }

    #[test]
    fn a_bind_mount_whose_changes_the_freeze_would_miss_is_refused() {
        let all = [
            ("/", "/lxc/web/rootfs", MountSource::Memory),
            ("/alias", "/lxc/web/rootfs/srv", MountSource::Own),
            ("/beside", "/lxc/web/data", MountSource::Other),
            ("/host", "/lxc/web2", MountSource::Bind),
            ("/var/self", "/lxc/web/rootfs/var/self", MountSource::Other),
        ];
        let mut mounts = all
            .map(|(path, from, _)| MountPoint {
                source: MountSource::Bind,
                flags: 0,
                path: path.into(),
                from: from.into(),
            })
            .to_vec();
        let image = ContainerImage {
            engine: EngineKind::Lxc,
            storage: Storage::Copied,
            ..ContainerImage::default()
        };
        mark(
            &mut mounts,
            &Container {
                image,
                monitor: 0,
                volumes: Vec::new(),
                log: None,
            },
            &[],
        );
        assert_eq!(mounts[1].from, b"/srv");
        let sources: Vec<_> = mounts.iter().map(|one| one.source).collect();
        assert_eq!(sources, all.map(|(.., source)| source));
    }
}
