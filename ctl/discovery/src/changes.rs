// SPDX-License-Identifier: GPL-2.0
//! Reports the paths that other processes change anywhere on the local file systems.

use crate::host::Host;
use crate::layout::may_hold_data;
use nix::libc;
use pmig_host::paths::path_of;
use pmig_sys::file;
use pmig_sys::file_changes;
use pmig_sys::procfs;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::path::PathBuf;

const ENTRY_EVENTS: u64 = libc::FAN_CREATE | libc::FAN_DELETE | libc::FAN_MOVE | libc::FAN_ONDIR;
const EVENTS: u64 = ENTRY_EVENTS | libc::FAN_MODIFY | libc::FAN_CLOSE_WRITE;

/// A fanotify group with a mark on each file system. It holds no mount, and needs no thread, since its queue is bounded.
pub(crate) struct Changes {
    group: OwnedFd,
    /// The mount points of each `f_fsid`.
    marked: BTreeMap<u64, Vec<PathBuf>>,
}

impl Changes {
    pub(crate) fn watch(host: &Host) -> io::Result<Self> {
        let mut changes = Self {
            group: file_changes::fanotify_group(libc::FAN_NONBLOCK | libc::FAN_REPORT_DFID_NAME)?,
            marked: BTreeMap::new(),
        };
        for point in mount_points(host)? {
            if let Ok(id) = changes.mark(&host.reach(point)) {
                changes.marked.entry(id).or_default().push(point.into());
            }
        }
        Ok(changes)
    }

    fn mark(&self, point: &Path) -> io::Result<u64> {
        let path = CString::new(point.as_os_str().as_encoded_bytes())?;
        let how = libc::FAN_MARK_ADD | libc::FAN_MARK_FILESYSTEM | libc::FAN_MARK_ONLYDIR;
        file::fanotify_mark(self.group.as_fd(), &path, how, EVENTS as u32)?;
        Ok(rustix::fs::statvfs(point)?.f_fsid)
    }

    /// Returns the paths at or below which anything may have changed since the last call.
    pub(crate) fn take(&self, host: &Host) -> io::Result<BTreeSet<PathBuf>> {
        let mut names = BTreeMap::<(u64, Vec<u8>), BTreeSet<PathBuf>>::new();
        let own_pid = std::process::id();
        let is_complete = file_changes::drain_events(self.group.as_fd(), |event| {
            for file in event.files().filter(|_| event.pid != own_pid) {
                let directory = names.entry((file.file_system, file.handle.to_vec()));
                directory.or_default().insert(path_of(file.name).into());
            }
        })?;
        if !is_complete {
            return Ok(BTreeSet::from(["/".into()]));
        }
        // A new mount has no mark, and a btrfs subvolume cannot have one.
        let mut paths = BTreeSet::from_iter(mount_points(host)?.into_iter().map(PathBuf::from));
        paths.retain(|point| !self.marked.values().flatten().any(|marked| marked == point));
        for ((id, handle), names) in names {
            for point in self.marked.get(&id).into_iter().flatten() {
                match locate(host, point, &handle) {
                    Ok(Some(parent)) => paths.extend(names.iter().map(|name| parent.join(name))),
                    Ok(None) => {}
                    // The mount may be gone, or the path too long. The search of all of it tells.
                    Err(_) => _ = paths.insert(point.clone()),
                }
            }
        }
        Ok(paths)
    }
}

/// Returns those of the local file systems on which a service may write data.
fn mount_points(host: &Host) -> io::Result<Vec<&Path>> {
    let mut points = Vec::new();
    for mount in host.mounts.0.iter().filter(|mount| mount.is_writable()) {
        // That also passes over the file systems of the network and of the kernel.
        if may_hold_data(mount.point()) && host.resolve(mount.point())?.is_some() {
            points.push(mount.point());
        }
    }
    Ok(points)
}

/// Returns the path of the directory with the `struct file_handle`, unless it is deleted or not within the mount at `point`.
fn locate(host: &Host, point: &Path, handle: &[u8]) -> io::Result<Option<PathBuf>> {
    let ([_, _, _, _, kind @ ..], bytes) = handle
        .split_first_chunk::<8>()
        .ok_or(io::ErrorKind::InvalidData)?;
    let (root, mount) = (host.reach(point), File::open(host.reach(point))?);
    let directory = match file::open_by_handle(mount.as_fd(), i32::from_ne_bytes(*kind), bytes) {
        Err(error) if error.kind() == io::ErrorKind::StaleNetworkFileHandle => return Ok(None),
        directory => directory?,
    };
    let path = fs::read_link(procfs::path::own_fd(directory.as_raw_fd()))?;
    Ok(path.strip_prefix(root).ok().map(|rest| point.join(rest)))
}
