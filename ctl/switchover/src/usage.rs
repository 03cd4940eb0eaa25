// SPDX-License-Identifier: GPL-2.0
//! Finds who on this host uses a data item.

use crate::records::Workloads;
use pmig_host::paths::path_of;
use pmig_host::view;
use pmig_host::workload::DataItem;
use pmig_host::workload::Workload;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

pub(crate) fn overlap(first: &DataItem, second: &DataItem) -> bool {
    first.covers(&second.path) || second.covers(&first.path)
}

/// Returns the mount that has `path`, or would have it.
pub(crate) fn mount_of<'a>(mounts: &'a [MountInfo], path: &Path) -> io::Result<&'a MountInfo> {
    mountinfo::locate(mounts, path)
        .map(|(mount, _)| mount)
        .ok_or_else(|| io::Error::other(format!("no mount has {}", path.display())))
}

/// Returns the host's paths of what a process has open or mapped within `items`.
fn open_paths(pid: u32, items: &[&DataItem]) -> io::Result<Vec<PathBuf>> {
    let task = PathBuf::from(procfs::path::task(pid));
    let maps = procfs::maps::read(pid)?;
    let is_mapped = items
        .iter()
        .any(|item| maps.contains(&*item.path.to_string_lossy()));
    let mut links = vec![task.join("cwd"), task.join("root")];
    for directory in ["fd"].into_iter().chain(is_mapped.then_some("map_files")) {
        for link in fs::read_dir(task.join(directory))? {
            links.push(link?.path());
        }
    }
    let inode = |path: &Path| {
        fs::metadata(path)
            .map(|status| (status.dev(), status.ino()))
            .unless_unreadable()
    };
    let mut paths = Vec::new();
    for link in links {
        let Some(path) = fs::read_link(&link).unless_unreadable()? else {
            continue;
        };
        // In a container, the same path is another file.
        if items.iter().any(|item| item.covers(&path)) && inode(&link)? == inode(&path)? {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Returns whether a process has `path` open for writing without `O_APPEND`, and so would overwrite what another appends.
pub(crate) fn is_written_in_place(path: &Path) -> io::Result<bool> {
    let overwrites = |pid: u32| {
        for fd in procfs::tasks::fds(pid)? {
            let fd = fd?;
            if fs::read_link(procfs::path::fd(pid, fd))
                .unless_gone()?
                .as_deref()
                != Some(path)
            {
                continue;
            }
            let Some(info) = procfs::read_to_string(procfs::path::fdinfo(pid, fd)).unless_gone()?
            else {
                continue;
            };
            let flags = procfs::field(&info, "flags:").ok_or(io::ErrorKind::InvalidData)?;
            let flags = i32::from_str_radix(flags, 8).map_err(io::Error::other)?;
            if flags & libc::O_ACCMODE != libc::O_RDONLY && flags & libc::O_APPEND == 0 {
                return Ok(true);
            }
        }
        io::Result::Ok(false)
    };
    for pid in procfs::tasks::processes()? {
        if overwrites(pid?).unless_unreadable()? == Some(true) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Compares mounts across namespaces.
fn is_same(first: &MountInfo, second: &MountInfo) -> bool {
    first.device == second.device && first.root == second.root && first.point == second.point
}

/// Returns a process or bind mount that uses it, by the path of each item that has one.
pub(crate) fn users(items: &[&DataItem]) -> io::Result<HashMap<PathBuf, String>> {
    let (mut users, mut namespaces) = (HashMap::new(), HashSet::new());
    if items.is_empty() {
        return Ok(users);
    }
    let host_mounts = mountinfo::of("self")?;
    for pid in procfs::tasks::processes()? {
        let pid = pid?;
        let paths = match pid == std::process::id() {
            true => None,
            false => open_paths(pid, items).unless_unreadable()?,
        };
        let mounts = match namespaces.insert(view::namespace_of(pid, "mnt")?) {
            true => mountinfo::of(&pid.to_string()).unless_unreadable()?,
            false => None,
        };
        let host_root = mount_of(&host_mounts, Path::new("/"))?;
        let has_host_root = mounts
            .iter()
            .flatten()
            .any(|mount| is_same(mount, host_root));
        for item in items {
            let home = mount_of(&host_mounts, &item.path)?;
            let binds_it = |mount: &MountInfo| {
                let rest = path_of(&mount.root).strip_prefix(path_of(&home.root));
                // An item may be a mount point, which the host and its sandboxed services all have.
                mount.device == home.device
                    && !(has_host_root && is_same(mount, home))
                    && rest.is_ok_and(|rest| item.covers(&path_of(&home.point).join(rest)))
            };
            if paths.iter().flatten().any(|path| item.covers(path)) {
                users.insert(
                    item.path.clone(),
                    format!("open in {}", procfs::tasks::describe(pid)),
                );
            } else if mounts.iter().flatten().any(binds_it) {
                users.insert(
                    item.path.clone(),
                    format!("mounted for {}", procfs::tasks::describe(pid)),
                );
            }
        }
    }
    Ok(users)
}

impl Workloads {
    /// Returns the workloads besides `own` and its group that have arrived here, or are migrating.
    pub(crate) fn neighbours(&self, own: &Workload) -> io::Result<Vec<Workload>> {
        let present = self
            .residences()?
            .into_iter()
            .filter(|residence| residence.absence.is_none());
        let migrating = self
            .switchovers()?
            .into_iter()
            .map(|switchover| switchover.workload);
        Ok(present
            .map(|residence| residence.workload)
            .chain(migrating)
            .filter(|other| {
                other.name != own.name && own.group.iter().all(|member| member.name != other.name)
            })
            .collect())
    }
}

/// Returns the one of `workloads` that relies on a part of `item`.
pub(crate) fn claimant<'a>(workloads: &'a [Workload], item: &DataItem) -> Option<&'a Workload> {
    workloads
        .iter()
        .find(|workload| workload.items.iter().any(|other| overlap(item, other)))
}
