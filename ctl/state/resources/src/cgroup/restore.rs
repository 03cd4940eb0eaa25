// SPDX-License-Identifier: GPL-2.0
//! Restores the cgroup subtree below the cgroup of a service or container.

use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_host::process::CGROUPS;
use pmig_host::unit_name;
use pmig_image::cgroup::CgroupImage;
use pmig_image::cgroup::CONTROLLERS;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use pmig_sys::xattr;
use std::collections::HashMap;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::unix::fs::chown;
use std::path::Path;
use std::path::PathBuf;

/// Returns whether `path` is in the tree's own cgroups, and so will exist once they are restored.
pub(crate) fn is_in_own_cgroups(tree: &Tree, path: &[u8]) -> bool {
    let path = path_of(path);
    let is_own = match (tree.service(), &tree.group_place) {
        (Some(service), _) => path
            .iter()
            .any(|part| part == unit_name::local(&service.name)),
        (None, Some(place)) => {
            path.starts_with(Path::new(CGROUPS).join(names::unescape_path(&place.path)))
        }
        (None, None) => tree.container.is_some(),
    };
    // systemd creates the cgroup of a service, so the image has no record of one without children.
    let is_created = if tree.groups.is_empty() {
        is_own && tree.service().is_some()
    } else {
        is_own || tree.cgroup_namespace.is_some()
    };
    is_created && path.starts_with(CGROUPS)
}

/// Returns what the source's `path` is called here, if it is in the cgroups of a system container, one of which is `own`.
/// LXC adds a suffix to the name of the top one if a crash has left that behind.
pub(crate) fn in_payload(path: &Path, own: &Path) -> Option<PathBuf> {
    fn top(path: &Path) -> Option<&Path> {
        let is_payload = |group: &&Path| {
            group.starts_with(CGROUPS)
                && group
                    .file_name()
                    .is_some_and(|name| name.as_encoded_bytes().starts_with(b"lxc.payload."))
        };
        path.ancestors().filter(is_payload).last()
    }
    Some(
        top(own)?
            .iter()
            .chain(path.strip_prefix(top(path)?).ok()?)
            .collect(),
    )
}

/// The cgroups that were created for a tree.
#[derive(Debug)]
pub(crate) struct CgroupSubtree {
    /// The root of the subtree.
    root: PathBuf,
    /// The cgroup of each process, by PID.
    homes: HashMap<u32, PathBuf>,
}

/// Moves a process into a cgroup.
fn enter(group: &Path, pid: &str) -> io::Result<()> {
    match fs::write(group.join("cgroup.procs"), pid) {
        // The process has exited.
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
        done => done,
    }
}

impl CgroupSubtree {
    /// Creates the tree's cgroups below `root`, which holds only vessels. Returns `None` if the tree has none.
    pub(crate) fn make(tree: &Tree, root: &Path) -> Result<Option<Self>, VesselError> {
        if tree.groups.is_empty() {
            return Ok(None);
        }
        let of = |group: &CgroupImage| root.join(names::unescape_path(&group.path));
        let homes = tree.groups.iter().flat_map(|group| {
            let each = group.processes.iter();
            each.map(move |pid| (*pid, of(group)))
        });
        let groups = Self {
            root: root.to_owned(),
            homes: homes.collect(),
        };
        let made = groups.prepare(tree);
        made.map_err(VesselError::agent("create cgroups"))?;
        Ok(Some(groups))
    }

    fn prepare(&self, tree: &Tree) -> io::Result<()> {
        for one in tree.groups.iter().skip(1) {
            let directory = self.root.join(names::unescape_path(&one.path));
            match fs::create_dir(&directory) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                made => made?,
            }
            delegate(&directory, one)?;
        }
        if tree.group_place.is_some() {
            let first = tree.groups.first();
            first.map_or(Ok(()), |one| delegate(&self.root, one))?;
        }
        // A cgroup that enables controllers for its children must have no processes itself.
        let first = tree.first().and_then(|image| self.homes.get(&image.pid()));
        if let Some(first) = first.filter(|first| **first != self.root) {
            let vessels = procfs::read_to_string(self.root.join("cgroup.procs"))?;
            vessels.lines().try_for_each(|pid| enter(first, pid))?;
        }
        for one in &tree.groups {
            let is_it = |(name, _): &&(String, String)| name == CONTROLLERS;
            let Some((name, wanted)) = one.settings.iter().find(is_it) else {
                continue;
            };
            let directory = self.root.join(names::unescape_path(&one.path));
            // The source may have enabled some controllers only for the sake of other cgroups.
            let here = procfs::read_to_string(directory.join("cgroup.controllers"))?;
            let is_here = |word: &&str| here.split_whitespace().any(|own| own == *word);
            let words = wanted.split_whitespace().filter(is_here);
            let words: String = words.map(|word| format!("+{word} ")).collect();
            if !words.is_empty() {
                fs::write(directory.join(name), words)?;
            }
        }
        Ok(())
    }

    /// Moves the process with host PID `pid` into its cgroup, which its children inherit.
    pub(crate) fn admit(&self, own_pid: u32, pid: u32) -> Result<(), VesselError> {
        let Some(home) = self.homes.get(&own_pid) else {
            return Ok(());
        };
        let entered = enter(home, &pid.to_string());
        entered.map_err(VesselError::agent(format!(
            "move a process into {}",
            home.display()
        )))
    }

    /// Applies limits and other settings once all processes exist. Returns a note for each that this host rejects.
    pub(crate) fn set(&self, tree: &Tree) -> Vec<String> {
        let mut notes = Vec::new();
        for one in &tree.groups {
            let directory = self.root.join(names::unescape_path(&one.path));
            for (name, value) in &one.settings {
                if let Err(error) = set(&directory, name, value) {
                    notes.push(format!("{name} of the cgroup {}: {error}", one.path));
                }
            }
        }
        notes
    }
}

fn set(directory: &Path, name: &str, value: &str) -> io::Result<()> {
    if name == CONTROLLERS {
        return Ok(());
    }
    if name.starts_with("user.") || name.starts_with("trusted.") {
        let group = File::open(directory)?;
        return xattr::set(group.as_fd(), &CString::new(name)?, value.as_bytes());
    }
    let file = directory.join(name);
    match procfs::read_to_string(&file)?.trim() == value {
        true => Ok(()),
        false => fs::write(&file, value),
    }
}

/// Delegates a cgroup to its owner.
fn delegate(directory: &Path, one: &CgroupImage) -> io::Result<()> {
    let (user, group) = (Some(one.owner.0), Some(one.owner.1));
    if one.owner == (0, 0) {
        return Ok(());
    }
    let given = procfs::read_to_string("/sys/kernel/cgroup/delegate")?;
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        if one.is_whole || given.lines().any(|own| name == own) {
            chown(directory.join(name), user, group)?;
        }
    }
    chown(directory, user, group)
}

/// Removes the tree's cgroups. The only process left in them may be the placeholder of a service.
pub fn remove(tree: &Tree, root: &Path) {
    for one in tree.groups.iter().rev() {
        let directory = root.join(names::unescape_path(&one.path));
        let controllers = directory.join(CONTROLLERS);
        let there = procfs::read_to_string(&controllers).unwrap_or_default();
        let words = there.split_whitespace().map(|word| format!("-{word} "));
        let _ = fs::write(&controllers, words.collect::<String>());
        if !one.path.is_empty() {
            let _ = fs::remove_dir(&directory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watched_cgroup_follows_the_name_of_the_payload() {
        let at = |path| Path::new(CGROUPS).join(path);
        let own = at("lxc.payload.web/init.scope");
        assert_eq!(
            in_payload(
                &at("lxc.payload.web-1/lxc.payload.inner/cgroup.events"),
                &own
            ),
            Some(at("lxc.payload.web/lxc.payload.inner/cgroup.events"))
        );
        assert_eq!(in_payload(Path::new("/srv/lxc.payload.web-1"), &own), None);
    }
}
