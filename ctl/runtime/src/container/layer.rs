// SPDX-License-Identifier: GPL-2.0
//! Replicates a large writable layer of root's Docker or podman.
//!
//! The engine mounts the overlay before the freeze, and its upper directory must not change beneath it
//! (Documentation/filesystems/overlayfs.rst). So the container is created on an empty layer. After the last round, the replica
//! takes that layer's path, and a new overlay with the engine's options replaces the old one.
//!
//! No file of the root mount can be opened before then, and so nothing is prebuilt from it. A small layer is therefore left
//! to the file manifest, as for checkpoints.

use crate::container::replicas;
use crate::container::volumes::LAYER_ROLE;
use nix::mount::umount2;
use nix::mount::MntFlags;
use nix::mount::MsFlags;
use nix::sched::setns;
use nix::sched::CloneFlags;
use nix::unistd::fchdir;
use nix::unistd::pivot_root;
use pmig_core::obstacle::source::LAYER_WALKED;
use pmig_host::found::Found;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_host::set_aside::directory::Directory;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_sys::gone::UnlessGone;
use pmig_sys::mount;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::values;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::procfs::names;
use pmig_sys::walk::Walk;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// A layer is small up to these amounts.
const MAX_SMALL_ENTRIES: usize = 200;
const MAX_SMALL_BYTES: u64 = 64 << 20;
/// mount(2) truncates longer options.
const MAX_OPTIONS: usize = 4095;
/// With these, a layer has extended attributes that only a mount with the same feature, or the same lower inodes, can follow.
const FEATURES: [&str; 3] = ["index", "metacopy", "redirect_dir"];
const FLAGS: [(&str, MsFlags); 5] = [
    ("nosuid", MsFlags::MS_NOSUID),
    ("nodev", MsFlags::MS_NODEV),
    ("noexec", MsFlags::MS_NOEXEC),
    ("noatime", MsFlags::MS_NOATIME),
    ("nodiratime", MsFlags::MS_NODIRATIME),
];

/// Returns whether `item` is a writable layer.
pub fn is_layer(item: &DataItem) -> bool {
    item.treatment == Treatment::Managed && item.reason == LAYER_ROLE
}

/// The root mount of a container, if it can be mounted again.
#[derive(Debug)]
pub(crate) struct Overlay {
    mount: MountInfo,
    upper: PathBuf,
    work: PathBuf,
}

impl Overlay {
    /// Takes the mounts of a container. The error says why it cannot be mounted again.
    pub(crate) fn of(mounts: &[MountInfo]) -> Result<Self, &'static str> {
        let root = mounts.iter().find(|mount| mount.point == b"/");
        let mount = root
            .filter(|root| root.kind == "overlay" && root.root == b"/")
            .ok_or("its root is not an overlay")?;
        if mount.is_shared || mount.options.iter().any(|option| option == "ro") {
            return Err("its root mount is shared or read-only");
        }
        let only = |name| values(mount, name).next().ok_or("it has no upper layer");
        let (upper, work) = (only("upperdir")?, only("workdir")?);
        let mut paths = values(mount, "lowerdir")
            .chain(values(mount, "lowerdir+"))
            .flat_map(|list| list.split(':'))
            .chain([upper, work]);
        if !paths.all(|path| path.starts_with('/') && !path.contains('\\'))
            || mount.file_system_options.join(",").len() > MAX_OPTIONS
        {
            return Err("its image has too many layers, or their paths need escapes");
        }
        Ok(Self {
            mount: mount.clone(),
            upper: names::unescape_path(upper),
            work: names::unescape_path(work),
        })
    }

    /// mountinfo omits an option that has the module's default.
    fn has_feature(&self, name: &str) -> io::Result<bool> {
        Ok(match values(&self.mount, name).next() {
            Some(value) => value == "on",
            None => fs::read(format!("/sys/module/overlay/parameters/{name}"))?.starts_with(b"Y"),
        })
    }

    /// Makes `replica` the upper directory, at the engine's mount point. Returns that. The caller is in the host's namespaces.
    fn mount_again(&self, replica: &Path, workspace: &Path) -> io::Result<CString> {
        let is_engines = |host: &MountInfo| host.device == self.mount.device && host.root == b"/";
        let host = mountinfo::of("self")?.into_iter().find(is_engines);
        let host = host.ok_or_else(|| io::Error::other("the engine has not mounted it"))?;
        let point = path_of(&host.point);
        umount2(point, MntFlags::MNT_DETACH)?;
        // The old overlay lives until the vessel has left it. The engine deletes these with the container.
        for directory in [&self.upper, &self.work] {
            fs::rename(directory, directory.with_extension("pmig-unused"))?;
        }
        DirBuilder::new().mode(0o700).create(&self.work)?;
        replicas::will_place(workspace, replica, &self.upper)?;
        if !Directory::at(replica)?.rename(&Directory::at(&self.upper)?)? {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        let flags = FLAGS
            .into_iter()
            .filter(|(name, _)| host.options.iter().any(|option| option == name));
        let options = names::unescape(&self.mount.file_system_options.join(","));
        nix::mount::mount(
            Some("overlay"),
            point,
            Some("overlay"),
            flags.map(|(_, flag)| flag).collect(),
            Some(&options[..]),
        )?;
        Ok(CString::new(host.point)?)
    }
}

fn is_small(layer: &Path) -> io::Result<bool> {
    let (mut walk, mut entries, mut bytes) = (Walk::new(&layer.join(""), b"")?, 0, 0);
    while let Some(entry) = walk.advance()? {
        if !entry.path.is_empty() {
            entries += 1;
            bytes += entry
                .status()
                .unless_gone()?
                .map_or(0, |status| status.allocated);
        }
        if entries > MAX_SMALL_ENTRIES || bytes > MAX_SMALL_BYTES {
            return Ok(false);
        }
        walk.enter(&entry)?;
    }
    Ok(true)
}

/// Adds the directory `upper` of the container with these `mounts` to `items` unless it is small, or else a note that says why not.
pub(crate) fn claim(
    upper: &Path,
    mounts: &[MountInfo],
    (items, notes): (&mut Vec<DataItem>, &mut Vec<Found>),
) -> io::Result<()> {
    if is_small(upper)? {
        return Ok(());
    }
    let overlay = match Overlay::of(mounts) {
        Ok(overlay) => overlay,
        Err(cause) => {
            notes.push(Found::new(&LAYER_WALKED, cause));
            return Ok(());
        }
    };
    for name in FEATURES {
        if overlay.has_feature(name)? {
            notes.push(Found::new(
                &LAYER_WALKED,
                format!("its overlay has {name}=on"),
            ));
            return Ok(());
        }
    }
    items.push(DataItem {
        path: overlay.upper,
        treatment: Treatment::Managed,
        reason: LAYER_ROLE.to_owned(),
        seen_at: vec!["/".into()],
        ..DataItem::default()
    });
    Ok(())
}

/// Makes `replica` the writable layer of the created container with this `init`. The calling thread is in a copy of its mount
/// namespace, which gets the new root too.
///
/// Returns the old root, to be closed after the pause: the end of an overlay syncs its upper file system (`ovl_sync_fs()`).
pub(crate) fn place(replica: &Path, init: u32, workspace: &Path) -> io::Result<File> {
    let old = File::open(procfs::path::root(init))?;
    let mounts = mountinfo::of(&init.to_string())?;
    let overlay = Overlay::of(&mounts).map_err(io::Error::other)?;
    let open = |task: &str| pmig_sys::setns::file(task, CloneFlags::CLONE_NEWNS);
    let namespaces = [open(&init.to_string())?, open("thread-self")?];
    let roots = pmig_sys::setns::outside(|| {
        let point = overlay.mount_again(replica, workspace)?;
        Ok([mount::copy(&point, false)?, mount::copy(&point, false)?])
    })?;
    let points = || {
        let all = mounts.iter().map(|mount| &mount.point[..]);
        all.filter(|point| *point != b"/")
    };
    let is_outermost =
        |point: &&[u8]| points().all(|other| other == *point || !is_below(point, other));
    let children = BTreeSet::from_iter(points().filter(is_outermost));
    let propagation = match overlay.mount.follows {
        true => libc::MS_SLAVE,
        false => libc::MS_PRIVATE,
    };
    for (namespace, root) in namespaces.iter().zip(&roots) {
        pmig_sys::setns::aside(|| {
            setns(namespace, CloneFlags::CLONE_NEWNS)?;
            pivot(root, propagation, &children)
        })?;
    }
    Ok(old)
}

/// Makes the detached mount `root` the root of the calling thread's namespace. The mounts at `children` are moved, and not
/// copied, since files on them are open.
fn pivot(root: &OwnedFd, propagation: u64, children: &BTreeSet<&[u8]>) -> io::Result<()> {
    let open = |point: &&[u8]| {
        let mut options = File::options();
        options
            .read(true)
            .custom_flags(libc::O_PATH | libc::O_NOFOLLOW);
        options.open(path_of(point))
    };
    let handles = children.iter().map(open).collect::<io::Result<Vec<_>>>()?;
    mount::attach(root.as_fd(), c"/")?;
    fchdir(root)?;
    mount::set_attributes(c".", 0, 0, propagation)?;
    // This stacks the old root on the new one, where only umount(2) finds it.
    pivot_root(".", ".")?;
    for (point, handle) in children.iter().zip(handles) {
        let (name, path) = (CString::new(*point)?, path_of(point));
        ensure_mount_point(path, &handle)
            .and_then(|()| mount::attach(handle.as_fd(), &name))
            .map_err(|error| {
                io::Error::other(format!("the mount on {}: {error}", path.display()))
            })?;
    }
    Ok(umount2(".", MntFlags::MNT_DETACH)?)
}

/// This host's engine may have a `mount` that the source's lacked.
fn ensure_mount_point(path: &Path, mount: &File) -> io::Result<()> {
    if path.symlink_metadata().unless_gone()?.is_some() {
        return Ok(());
    }
    if mount.metadata()?.is_dir() {
        return fs::create_dir_all(path);
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::create_new(path).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sched::unshare;
    use pmig_host::workload::Workload;
    use std::process::Command;

    fn overlay_with(options: &str) -> io::Result<Vec<MountInfo>> {
        Ok(vec![MountInfo {
            point: b"/".to_vec(),
            root: b"/".to_vec(),
            kind: "overlay".into(),
            options: vec!["rw".into()],
            is_shared: false,
            file_system_options: options.split(',').map(str::to_owned).collect(),
            ..mountinfo::of("self")?.remove(0)
        }])
    }

    #[test]
    fn a_large_layer_is_replicated_or_has_a_note() -> io::Result<()> {
        let layer = tempfile::tempdir()?;
        let claimed = |options: &str| {
            let (mut workload, mut notes) = (Workload::default(), Vec::new());
            let options = format!("{options},upperdir=/u,workdir=/w,index=off,redirect_dir=off");
            claim(
                layer.path(),
                &overlay_with(&options)?,
                (&mut workload.items, &mut notes),
            )?;
            io::Result::Ok((workload, notes))
        };
        let plain = "lowerdir=/a:/b,metacopy=off";
        assert_eq!(claimed(plain)?, Default::default());
        for number in 0..=MAX_SMALL_ENTRIES {
            fs::write(layer.path().join(number.to_string()), "")?;
        }
        for (options, cause) in [
            ("lowerdir=/a,metacopy=on", "metacopy=on"),
            ("lowerdir=3:4", "too many layers"),
        ] {
            let (workload, notes) = claimed(options)?;
            assert!(workload.items.is_empty() && notes[0].object.contains(cause));
        }
        let (workload, notes) = claimed(plain)?;
        assert!(notes.is_empty() && is_layer(&workload.items[0]));
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn a_new_root_keeps_the_mounts_and_their_open_files() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        pmig_sys::setns::aside(|| {
            unshare(CloneFlags::CLONE_NEWNS)?;
            mount::set_tree_attributes(c"/", 0, libc::MS_PRIVATE)?;
            let script = "mkdir old new; for root in old new; do mount -t tmpfs none $root; mkdir $root/data; printf $root >$root/name; done
                mount -t tmpfs none old/data; mkdir old/data/inner; mount -t tmpfs none old/data/inner; printf kept >old/data/inner/file
                mkdir old/only; touch old/only/here; mount --bind old/name old/only/here";
            let mut shell = Command::new("sh");
            assert!(shell
                .args(["-ec", script])
                .current_dir(top.path())
                .status()?
                .success());
            std::env::set_current_dir(top.path())?;
            let new = mount::copy(c"new", false)?;
            std::env::set_current_dir("old")?;
            pivot_root(".", ".")?;
            umount2(".", MntFlags::MNT_DETACH)?;
            let open = File::open("/data/inner")?;
            pivot(
                &new,
                libc::MS_PRIVATE,
                &[&b"/data"[..], b"/only/here"].into(),
            )?;
            assert_eq!(fs::read("/name")?, b"new");
            assert_eq!(fs::read("/data/inner/file")?, b"kept");
            assert_eq!(fs::read("/only/here")?, b"old");
            fchdir(open)?;
            assert_eq!(std::env::current_dir()?, Path::new("/data/inner"));
            Ok(())
        })
    }
}
