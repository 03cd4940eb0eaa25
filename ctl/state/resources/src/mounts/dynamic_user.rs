// SPDX-License-Identifier: GPL-2.0
//! The mounts of a service with `DynamicUser=yes`, as systemd 257 makes them (src/core/namespace.c).

use crate::namespaces::users;
use pmig_host::paths::path_of;
use pmig_image::data;
use pmig_image::tree::Tree;
use pmig_sys::mount::set_id_map;
use pmig_sys::namespace;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_wire::mount::property::ID_MAPPED;
use pmig_wire::mount::MountSource;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;

/// Owns the files of an ID-mapped directory on disk.
const NOBODY: u32 = 65534;

/// Returns whether a tmpfs that the host has not mounted is one of the two halves of `PrivateTmp=disconnected`.
pub(super) fn is_private_tmp(mount: &MountInfo) -> bool {
    matches!(
        (&mount.root[..], &mount.point[..]),
        (b"/tmp", b"/tmp") | (b"/var-tmp", b"/var/tmp")
    )
}

/// Marks the ID-mapped directories of a service, whose mounts are `theirs`.
pub(super) fn mark_id_mapped(tree: &mut Tree, theirs: &[MountInfo]) {
    if tree.services.is_empty() || tree.container.is_some() {
        return;
    }
    let is_supported = data::root_workload(tree).is_some();
    let is_mapped = |info: &&MountInfo| info.options.iter().any(|option| option == "idmapped");
    let mapped: Vec<_> = theirs
        .iter()
        .filter(is_mapped)
        .map(|info| &info.point)
        .collect();
    for mount in &mut tree.mounts {
        // Any other map is that of the host's own mount, which a bind mount inherits.
        let is_nobodys =
            || fs::metadata(path_of(&mount.from)).map_or(true, |found| found.uid() == NOBODY);
        if mount.source != MountSource::Bind || !mapped.contains(&&mount.path) || !is_nobodys() {
            continue;
        }
        if is_supported {
            mount.flags |= ID_MAPPED;
        } else {
            mount.source = MountSource::Other;
            mount.from = b"an ID-mapped directory whose data stays".to_vec();
        }
    }
}

/// Maps nobody to the user of the service in a detached mount, if its `flags` say so.
pub(super) fn map_ids(tree: &Tree, flags: u32, mount: OwnedFd) -> io::Result<OwnedFd> {
    if flags & ID_MAPPED == 0 {
        return Ok(mount);
    }
    let user = tree
        .processes
        .iter()
        .map(|image| image.file_user())
        .find(|(uid, _)| *uid != 0);
    // Only root migrates a workload.
    let (uid, gid) = data::root_workload(tree)
        .and(user)
        .ok_or_else(|| io::Error::other("it is ID-mapped, but not for the user of a service"))?;
    let mut creator = users::start(namespace::unshare_user)?;
    let map = |name, id| {
        fs::write(
            procfs::path::of(creator.id(), name),
            format!("{NOBODY} {id} 1\n0 0 1\n"),
        )
    };
    let namespace = map("uid_map", uid)
        .and_then(|()| map("gid_map", gid))
        .and_then(|()| File::open(procfs::path::ns(creator.id(), "user")));
    creator.wait()?;
    set_id_map(mount.as_fd(), namespace?.as_fd())?;
    Ok(mount)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_host::workload::Workload;
    use std::ffi::CString;
    use std::os::unix::fs::chown;

    #[test]
    #[ignore = "needs root"]
    fn the_files_of_nobody_belong_to_the_dynamic_user() -> io::Result<()> {
        let state = tempfile::tempdir_in("/dev/shm")?;
        chown(state.path(), Some(NOBODY), Some(NOBODY))?;
        let mut tree = pmig_fixtures::image(5);
        let own = tree.processes[0].threads[0]
            .credentials
            .as_mut()
            .expect("credentials");
        own.credentials.fsuid.set(61200);
        own.credentials.fsgid.set(61201);
        tree.workload = Some(Workload::default());
        let path = CString::new(state.path().as_os_str().as_encoded_bytes())?;
        let mount = map_ids(&tree, ID_MAPPED, pmig_sys::mount::copy(&path, false)?)?;
        let seen = File::from(mount).metadata()?;
        assert_eq!((seen.uid(), seen.gid()), (61200, 61201));
        Ok(())
    }
}
