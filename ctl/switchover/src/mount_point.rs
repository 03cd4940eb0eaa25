// SPDX-License-Identifier: GPL-2.0
//! Stands in for the rename of a mount point: moves its entries to and from a directory in its own [`HOLDER`].
//!
//! That directory has another name while it is incomplete. So after [`resume`], each move has happened wholly or not at all.

use crate::disk;
use nix::errno::Errno;
use nix::fcntl::renameat2;
use nix::fcntl::RenameFlags;
use pmig_host::paths::path_of;
use pmig_host::set_aside::HOLDER;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const FILLING: &str = "filling";
const EMPTYING: &str = "emptying";

/// Returns the mount whose root is the directory `item`, unless an engine places that.
pub(crate) fn mount_at<'a>(mounts: &'a [MountInfo], item: &DataItem) -> Option<&'a MountInfo> {
    mounts
        .iter()
        .rfind(|mount| path_of(&mount.point) == item.path)
        .filter(|_| !item.is_file && item.treatment != Treatment::Managed)
}

/// Returns why the entries of `mount` cannot be set aside.
pub(crate) fn obstruction(mount: &MountInfo, mounts: &[MountInfo]) -> io::Result<Option<String>> {
    let (root, holder) = (path_of(&mount.root), path_of(&mount.point).join(HOLDER));
    // The other path may be an item too.
    let alias = mounts.iter().find(|other| {
        let other_root = path_of(&other.root);
        other.device == mount.device
            && other.point != mount.point
            && (root.starts_with(other_root) || other_root.starts_with(root))
    });
    if let Some(alias) = alias {
        return Ok(Some(format!(
            "it is a mount point, and the mount at {} has the same files",
            path_of(&alias.point).display()
        )));
    }
    Ok(disk::status(&holder)?
        .filter(|status| !status.is_dir() || status.uid() != 0 || status.mode() & 0o777 != 0o700)
        .map(|_| format!("{} must be root's, with mode 700", holder.display())))
}

/// Moves what `point` has to the new directory `aside`.
pub(crate) fn vacate(point: &Path, aside: &Path) -> io::Result<()> {
    disk::create(&aside.with_extension(FILLING), 0o700)?;
    resume(point, aside)
}

/// Makes the directory `aside` the contents of the vacant `point`.
pub(crate) fn occupy(point: &Path, aside: &Path) -> io::Result<()> {
    // After a crash, fsck or systemd-tmpfiles may have created directories.
    for name in names(point)? {
        disk::remove_empty(&point.join(name))?;
    }
    disk::rename(aside, &aside.with_extension(EMPTYING))?;
    resume(point, aside)
}

/// Completes a move between `point` and `aside`, if one has begun.
pub(crate) fn resume(point: &Path, aside: &Path) -> io::Result<()> {
    // The bare directory would look as if nothing were left to do.
    if !mountinfo::of("self")?
        .iter()
        .any(|mount| path_of(&mount.point) == point)
    {
        return Err(io::Error::other(format!(
            "{} is not mounted",
            point.display()
        )));
    }
    let [filling, emptying] = [FILLING, EMPTYING].map(|state| aside.with_extension(state));
    if disk::exists(&filling)? {
        move_entries(point, &filling)?;
        disk::rename(&filling, aside)?;
    } else if disk::exists(&emptying)? {
        move_entries(&emptying, point)?;
        disk::remove_empty(&emptying)?;
    }
    Ok(())
}

fn names(directory: &Path) -> io::Result<Vec<OsString>> {
    let entries = fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.file_name()));
    let mut names = entries.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name != HOLDER);
    Ok(names)
}

fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    let (old, new) = (disk::open_directory(from)?, disk::open_directory(to)?);
    pmig_replica::copy_attributes(&old, &new)?;
    for name in names(from)? {
        disk::crash_point()?;
        let (source, target) = (from.join(&name), to.join(&name));
        match renameat2(
            &old,
            name.as_os_str(),
            &new,
            name.as_os_str(),
            RenameFlags::RENAME_NOREPLACE,
        ) {
            Ok(()) => {}
            // The one in the mount point has been created since a crash.
            Err(Errno::EEXIST) if to.starts_with(from) => disk::remove_empty(&source)?,
            Err(Errno::EEXIST) => {
                disk::remove_empty(&target)?;
                disk::rename(&source, &target)?;
            }
            Err(errno) => {
                return Err(io::Error::other(format!(
                    "cannot move {}: {}",
                    source.display(),
                    errno.desc()
                )));
            }
        }
    }
    new.sync_all()?;
    old.sync_all()
}
