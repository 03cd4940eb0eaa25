// SPDX-License-Identifier: GPL-2.0
//! Captures the tree's cgroups: those below the cgroup of a service or container, which the manager inside expects to
//! find again, and those created for the tree alone, with their limits.

use crate::namespaces::capture::is_below;
use crate::namespaces::capture::is_keeper;
use crate::namespaces::capture::own_cgroup;
use pmig_host::process::cgroup_directory;
use pmig_host::process::is_removed;
use pmig_host::process::CGROUPS;
use pmig_host::unit_name;
use pmig_image::cgroup::is_setting;
use pmig_image::cgroup::is_top_cgroup_setting;
use pmig_image::cgroup::CgroupImage;
use pmig_image::cgroup::CgroupLocation;
use pmig_image::cgroup::CREATED_XATTR;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_runtime::systemd::scope::is_for_arrival;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use pmig_sys::xattr;
use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// Maximum size of an extended attribute value that migrates, in bytes.
const MAX_XATTR_VALUE: usize = 1024;

/// Returns the directory of the top cgroup of the service or container that thread `tid` belongs to.
pub(crate) fn root(tree: &Tree, tid: u32) -> io::Result<Option<PathBuf>> {
    let own = cgroup_directory(tid)?;
    if let Some(container) = &tree.container {
        if container.engine.is_sandbox() {
            return Ok(None);
        }
        // A container that shares the host's cgroup namespace sees its ID.
        let inside = own_cgroup(tid).unless_unreadable()?;
        let Some(inside) =
            inside.filter(|path| container.engine.is_system() || !path.contains(&container.id))
        else {
            return Ok(None);
        };
        let depth = Path::new(inside.trim_start_matches('/')).iter().count();
        return Ok(own.ancestors().nth(depth).map(Path::to_owned));
    }
    let mut around = own.ancestors();
    let found = tree
        .service()
        .and_then(|service| around.find(|path| path.ends_with(unit_name::local(&service.name))));
    Ok(found.map(Path::to_owned))
}

/// Returns the location of the deepest cgroup that contains all processes.
fn place(homes: &[(PathBuf, u32)]) -> Option<CgroupLocation> {
    let homes = homes.iter().map(|(directory, _)| directory.clone());
    let common = |one: PathBuf, other: PathBuf| {
        let mut around = one.ancestors();
        let found = around.find(|path| other.starts_with(path));
        found.map(Path::to_owned).unwrap_or_default()
    };
    let root = homes.reduce(common).filter(|root| !is_for_arrival(root))?;
    let path = root.strip_prefix(CGROUPS).ok()?;
    CgroupLocation::of(&names::escape(path.as_os_str().as_bytes()))
}

/// Returns whether a process outside the tree is in one of the cgroups at or below `root`.
fn is_shared(tree: &Tree, root: &Path, groups: &[CgroupImage]) -> io::Result<bool> {
    let own: Vec<u32> = tree.processes.iter().map(Image::host_pid).collect();
    for one in groups {
        let directory = root.join(names::unescape_path(&one.path));
        let all = match procfs::read_to_string(directory.join("cgroup.procs")) {
            Err(error) if is_removed(&error) || is_inapplicable(&error) => continue,
            all => all?,
        };
        let mut all = all.lines().filter_map(|line| line.parse().ok());
        if all.any(|pid| !is_below(pid, &own) && !is_keeper(pid)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Captures the tree's cgroups, if it has any.
pub(crate) fn describe(tree: &mut Tree) -> io::Result<()> {
    tree.groups.clear();
    let is_managed = !tree.services.is_empty() || tree.container.is_some();
    let home = |image: &Image| Ok((cgroup_directory(image.host_tid())?, image.pid()));
    let homes: Vec<_> = tree.processes.iter().map(home).collect::<io::Result<_>>()?;
    tree.group_place = (!is_managed).then(|| place(&homes)).flatten();
    let root = match &tree.group_place {
        Some(place) => Some(Path::new(CGROUPS).join(names::unescape_path(&place.path))),
        None => root(tree, tree.first().map_or(0, Image::host_tid))?,
    };
    let Some(root) = root else { return Ok(()) };
    let is_made = tree.group_place.is_some();
    match all(tree, &root, &homes) {
        Ok(found) if is_made && is_shared(tree, &root, &found)? => tree.group_place = None,
        Ok(found) if is_made || found.len() > 1 || found.iter().any(|one| one.is_odd) => {
            tree.groups = found;
        }
        Ok(_) => {}
        // No cgroup v2 hierarchy is mounted. Admission refuses a cgroup namespace that shows cgroups.
        Err(error) if is_removed(&error) => tree.group_place = None,
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Returns the directories of the cgroups that pmig created for the departing processes, parents first.
pub(crate) fn left_behind(tree: &Tree) -> Vec<PathBuf> {
    let Some(place) = &tree.group_place else {
        return Vec::new();
    };
    let root = Path::new(CGROUPS).join(names::unescape_path(&place.path));
    let is_made = |directory: &&Path| {
        let path = CString::new(directory.as_os_str().as_bytes()).unwrap_or_default();
        matches!(xattr::value(&path, CREATED_XATTR), Ok(Some(_)))
    };
    if !is_made(&root.as_path()) {
        return Vec::new();
    }
    let around = root.ancestors().skip(1).take_while(is_made);
    let mut all: Vec<PathBuf> = around.map(Path::to_owned).collect();
    all.reverse();
    all.extend(
        tree.groups
            .iter()
            .map(|one| root.join(names::unescape_path(&one.path))),
    );
    all
}

/// Captures all cgroups at or below `root`, parents first. `homes` has the cgroup and the PID of each process.
fn all(tree: &Tree, root: &Path, homes: &[(PathBuf, u32)]) -> io::Result<Vec<CgroupImage>> {
    let mut found = Vec::new();
    let mut rest = vec![root.to_owned()];
    while let Some(directory) = rest.pop() {
        let is_managed = directory == root && tree.group_place.is_none();
        let (mut one, below) = match group(&directory, is_managed) {
            // The cgroup has been removed meanwhile.
            Err(error) if is_removed(&error) && directory != root => continue,
            one => one?,
        };
        let path = directory.strip_prefix(root).unwrap_or(root);
        one.path = names::escape(path.as_os_str().as_bytes());
        let members = homes.iter().filter(|(home, _)| *home == directory);
        one.processes = members.map(|(_, pid)| *pid).collect();
        found.push(one);
        rest.extend(below);
    }
    Ok(found)
}

/// Returns whether an error means that an interface file has nothing to read in this kind of cgroup.
fn is_inapplicable(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP))
}

/// Reads the settings of a cgroup and lists its children. If `is_managed`, its limits are skipped: the service manager
/// or container runtime sets them.
fn group(directory: &Path, is_managed: bool) -> io::Result<(CgroupImage, Vec<PathBuf>)> {
    let (own, file) = (directory.metadata()?, directory.join("cgroup.type"));
    let kind = procfs::read_to_string(&file)?;
    let (files, below): (Vec<_>, Vec<_>) = fs::read_dir(directory)?
        .collect::<io::Result<Vec<_>>>()?
        .into_iter()
        .partition(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let is_meant = |name: &str| is_setting(name) && (!is_managed || is_top_cgroup_setting(name));
    let mut settings = attributes(directory)?;
    for entry in files {
        match setting(&entry.path(), &is_meant) {
            Err(error) if is_removed(&error) || is_inapplicable(&error) => {}
            found => settings.extend(found?),
        }
    }
    settings.sort();
    let image = CgroupImage {
        path: String::new(),
        processes: Vec::new(),
        owner: (own.uid(), own.gid()),
        is_whole: file.metadata()?.uid() == own.uid(),
        is_odd: kind.trim() != "domain",
        settings,
    };
    Ok((image, below.into_iter().map(|entry| entry.path()).collect()))
}

fn setting(path: &Path, is_meant: &dyn Fn(&str) -> bool) -> io::Result<Option<(String, String)>> {
    let name = path.file_name().and_then(|name| name.to_str());
    let Some(name) = name.filter(|name| is_meant(name)) else {
        return Ok(None);
    };
    if path.metadata()?.mode() & 0o600 != 0o600 {
        return Ok(None);
    }
    let text = procfs::read_to_string(path)?;
    // Multi-line files list devices of this host.
    let is_one = text.trim().lines().count() <= 1;
    Ok(is_one.then(|| (name.to_owned(), text.trim().to_owned())))
}

/// Reads the extended attributes that hold one line of text, as systemd sets them.
fn attributes(directory: &Path) -> io::Result<Vec<(String, String)>> {
    let mut found = Vec::new();
    for (name, value) in xattr::all(directory, |name| {
        std::str::from_utf8(name).is_ok_and(is_setting)
    })? {
        let value = String::from_utf8(value).ok();
        let is_line =
            |value: &String| value.len() <= MAX_XATTR_VALUE && !value.contains(char::is_control);
        if let Some(value) = value.filter(is_line) {
            found.push((String::from_utf8_lossy(&name).into_owned(), value));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_have_one_line_and_can_be_written() {
        let directory = pmig_fixtures::directory();
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            fs::write(&path, text).expect("written");
            setting(&path, &is_setting).expect("read")
        };
        let expected = Some(("pids.max".to_owned(), "5".to_owned()));
        assert_eq!(file("pids.max", "5\n"), expected);
        assert_eq!(file("rdma.max", "a 1\nb 2\n"), None);
        assert_eq!(file("memory.reclaim", ""), None);
    }

    #[test]
    fn a_limit_that_cannot_be_read_is_an_error() {
        let directory = pmig_fixtures::directory();
        let path = directory.path().join("memory.max");
        fs::create_dir(&path).expect("created");
        assert!(setting(&path, &is_setting).is_err());
    }
}
