// SPDX-License-Identifier: GPL-2.0
//! Captures how the tree's mount namespace differs from the host's, as for services with `PrivateTmp=`.

use crate::cgroup;
use crate::homefs;
use crate::mounts;
use crate::mounts::dynamic_user;
use crate::mounts::overlay::Layers;
use crate::namespaces;
use pmig_files::host_path::host_path;
use pmig_host::namespaces::HostNamespaces;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_host::process::cgroup_directory;
use pmig_host::view;
use pmig_image::data;
use pmig_image::mounts::MountPoint;
use pmig_image::mounts::RAMFS;
use pmig_image::namespaces::BOOT_ID_PATH;
use pmig_image::nested_namespaces::numbers;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_runtime::container::image::Container;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::procfs::names;
use pmig_wire::mount::property;
use pmig_wire::mount::MountSource;
use pmig_wire::namespace::Boot;
use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// Path prefixes of systemd's per-service directories: the private temporary ones, and the one that propagates later
/// mounts (`systemctl bind`).
const PRIVATE: [&str; 3] = [
    "/tmp/systemd-private-",
    "/var/tmp/systemd-private-",
    "/run/systemd/propagate/",
];

const OPTIONS: [(&str, u32); 8] = [
    ("ro", property::READ_ONLY),
    ("nosuid", property::NO_SUID),
    ("nodev", property::NO_DEVICES),
    ("noexec", property::NO_EXECUTION),
    ("noatime", property::NO_ACCESS_TIMES),
    ("relatime", property::RELATIVE_ACCESS_TIMES),
    ("nodiratime", property::NO_DIRECTORY_TIMES),
    ("nosymfollow", property::NO_LINKS),
];

/// The tmpfs, procfs and devpts mount options that processes can observe.
const MEMORY_OPTIONS: [&str; 10] = [
    "size",
    "nr_blocks",
    "nr_inodes",
    "mode",
    "uid",
    "gid",
    "huge",
    "noswap",
    "inode32",
    "inode64",
];
const PROC_OPTIONS: [&str; 3] = ["hidepid", "subset", "gid"];
const TERMINAL_OPTIONS: [&str; 4] = ["gid", "mode", "ptmxmode", "max"];

/// Describes a bind mount of a pty, which only a container's engine can recreate.
pub(super) const TERMINAL: &str = "a terminal";

/// Records the mounts that differ from the host's. `container` is the container that the tree runs as.
pub(crate) fn describe(tree: &mut Tree, container: Option<&Container>) {
    tree.mounts.clear();
    tree.boot = None;

    let tid = tree.first().map_or(0, Image::host_tid);
    if !view::has_own_mount_namespace(tid) || !namespaces::capture::keeps_owner(tree, tid, "mnt") {
        return;
    }
    // A running process may exit meanwhile. Admission refuses a mount namespace without records.
    let both = (mountinfo::of("self"), mountinfo::of(&tid.to_string()));
    let (Ok(own), Ok(mut theirs)) = both else {
        return;
    };
    let (Ok(of_first), Ok(of_init)) = (cgroup_directory(tid), cgroup_directory(1)) else {
        return;
    };
    let boot_id = [procfs::path::root(tid).as_bytes(), BOOT_ID_PATH].concat();
    let boot_id = container.map(|_| fs::read(path_of(&boot_id)).unless_unreadable());
    let Ok(boot_id) = boot_id.transpose() else {
        return;
    };
    // A mount over the boot ID comes from an earlier migration.
    theirs.retain(|one| one.point != BOOT_ID_PATH);
    let (Ok(client), Ok(group)) = (
        homefs::capture::take_mounts(&mut theirs, &own)
            .inspect_err(|error| tracing::warn!(%error, "cannot tell which mounts are homefs's")),
        cgroup::capture::root(tree, tid),
    ) else {
        return;
    };
    tree.homefs.client = client;
    let inner = take_inner(tree, (tid, None), &mut theirs);
    let is_inside = namespaces::capture::has_own_pid_namespace(tid);
    let root = |all: &[MountInfo]| all.iter().find(|one| one.point == b"/").map(origin);
    if is_inside && root(&own) == root(&theirs) {
        // These come with a PID namespace, which pmig creates when needed.
        for (kind, point) in [("proc", &b"/proc"[..]), ("devpts", b"/dev/pts")] {
            let is_it = |one: &&MountInfo| one.kind == kind && one.point == point;
            let Some(host) = own.iter().find(is_it) else {
                continue;
            };
            let theirs_is = theirs.iter().find(is_it);
            let Some(device) = theirs_is.map(|one| one.device.clone()) else {
                continue;
            };
            // A procfs with its own options must be recorded, and so must bind mounts of its parts.
            if theirs_is.is_some_and(has_proc_options) {
                continue;
            }
            theirs.retain(|one| one.point != point);
            let parts = theirs.iter_mut().filter(|one| one.device == device);
            parts.for_each(|one| one.device.clone_from(&host.device));
            let place = theirs.partition_point(|one| one.point.as_slice() < point);
            theirs.insert(place, host.clone());
        }
    }
    tree.mounts = difference(&theirs, &own);
    dynamic_user::mark_id_mapped(tree, &theirs);
    for one in tree.mounts.iter_mut() {
        // Only this service uses the directory, and a copy would be left behind on the destination.
        if one.source == MountSource::Bind && is_private(&one.from) {
            one.source = MountSource::Memory;
            one.from.clear();
        }
    }
    if let Some(own) = container {
        let items = data::items(tree).to_vec();
        mounts::container::mark(&mut tree.mounts, own, &items);
    }
    // An engine would mount the destination's lower layers, whatever they hold, and delete the upper one here.
    if container.is_none_or(|own| own.image.engine.is_system() || own.image.engine.is_sandbox()) {
        for one in tree.mounts.iter_mut() {
            take_layers(one, tid, (&theirs, &own));
        }
    }
    // These mounts mask something, and their contents cannot be inspected later.
    let root = PathBuf::from(procfs::path::root(tid));
    let is_mask =
        |one: &&mut MountPoint| one.source == MountSource::Memory && view::is_covered(&one.path);
    for one in tree.mounts.iter_mut().filter(is_mask) {
        let inside = path_of(&one.path).strip_prefix("/");
        let inside = inside.map(|path| fs::read_dir(root.join(path)));
        if !inside.is_ok_and(|found| found.is_ok_and(|mut all| all.next().is_none())) {
            one.source = MountSource::Other;
            one.from = b"tmpfs with files".to_vec();
        }
    }
    if let Some(odd) = unsupported_root(tree, &theirs, &root) {
        let first = tree.mounts.first_mut().filter(|one| one.path == b"/");
        if let Some(root) = first {
            root.source = MountSource::Other;
            root.from = odd.into();
        }
    }
    // The tree's cgroup has another path on the destination.
    let group = group.unwrap_or(of_first);
    let is_root = group == of_init;
    let shows_group = |one: &&mut MountPoint| {
        let is_it = path_of(&one.from) == group;
        one.source == MountSource::Bind && is_it && !is_root
    };
    let is_its_own = tree.service().is_some() || tree.container.is_some();
    for one in tree.mounts.iter_mut().filter(shows_group) {
        // Write access would give control over all processes that migrate to that host.
        if !is_its_own && one.flags & property::READ_ONLY == 0 {
            one.source = MountSource::Other;
            one.from = b"a writable mount of the cgroup".to_vec();
            continue;
        }
        one.source = MountSource::Groups;
        one.from.clear();
    }
    let number = boot_id
        .flatten()
        .and_then(|text| text.first_chunk().copied());
    tree.boot = number.map(|number| Boot { number });
    // Only the mounts that come with a PID namespace or with homefs differed.
    // A read-only mount is listed even if the host has it alike.
    let is_as_on_host = |one: &MountPoint| {
        let mut all = own.iter().filter(|host| host.point == one.path);
        let propagation = property::SHARED | property::FOLLOWS;
        one.source == MountSource::Host && all.any(|host| flags(host) == one.flags & !propagation)
    };
    let is_of_pmig =
        || tree.homefs.client.is_some() || is_inside && namespaces::capture::is_pmig(tid);
    let is_unchanged = (is_inside && tree.mounts.len() == 1)
        || (tree.mounts.iter().all(is_as_on_host) && is_of_pmig());
    if is_unchanged && !tree.has_other_root() && inner.is_empty() {
        tree.mounts.clear();
        if tree.homefs.client.is_some() {
            count_as_hosts(tree);
        }
    }
    add_inner(&mut tree.mounts, inner);
}

/// Returns whether a thread is in a mount namespace that root has made for its session or batch job, as Slurm's
/// `job_container/tmpfs` and pam_namespace(8) do.
pub fn is_inherited(tid: u32) -> bool {
    let root = |task: &str| {
        fs::metadata(procfs::path::root(task))
            .map(|own| (own.dev(), own.ino()))
            .ok()
    };
    view::has_own_mount_namespace(tid)
        && namespaces::capture::is_of_host(tid, "mnt")
        && root(&tid.to_string()) == root("self")
}

/// Leaves such a namespace out of a user's checkpoint. He cannot recreate it, and restores in another.
pub(crate) fn leave_inherited(tree: &mut Tree) {
    let tid = tree.first().map_or(0, Image::host_tid);
    if tree.mounts.is_empty() || !tree.services.is_empty() || !is_inherited(tid) {
        return;
    }
    let is_scratch = |one: &MountPoint| {
        let is_own = matches!(one.source, MountSource::Bind | MountSource::Memory);
        is_own && [&b"/tmp"[..], b"/var/tmp", b"/dev/shm"].contains(&&one.path[..])
    };
    let scratch = std::mem::take(&mut tree.mounts)
        .into_iter()
        .filter(is_scratch);
    tree.copied.inherited_mounts = Some(scratch.map(|one| one.path).collect());
    count_as_hosts(tree);
}

/// Describes the first process's mount namespace as the host's, since admission refuses another one without records.
fn count_as_hosts(tree: &mut Tree) {
    let first = tree.first().map(|image| image.namespaces.mnt);
    let all = tree
        .processes
        .iter_mut()
        .map(|image| &mut image.namespaces.mnt);
    for own in all.filter(|own| Some(**own) == first) {
        own.set(HostNamespaces::own().mnt);
    }
}

/// Removes from `theirs`, the mounts of thread `tid`, each procfs of a nested PID namespace, and returns those. They
/// are mounted once that namespace exists. `numbers` identifies the thread's space, if it differs from the root
/// process's; a procfs stays in `theirs` if all processes of that space are in its PID namespace.
pub(crate) fn take_inner(
    tree: &Tree,
    (tid, numbers): (u32, Option<(u32, u32)>),
    theirs: &mut Vec<MountInfo>,
) -> Vec<MountPoint> {
    let mut found = Vec::new();
    if tree.inner_numbers.is_empty() {
        return found;
    }
    let is_all_theirs = |namespace: u32| {
        let images = tree.processes.iter().filter(|image| image.is_alive());
        let mut viewers = images.filter(|image| Some(self::numbers(image)) == numbers);
        numbers.is_some() && viewers.all(|image| image.namespaces.pid.get() == namespace)
    };
    // Of several mounts on one mount point, the last is visible.
    let mut seen = HashSet::new();
    let mut rest = Vec::new();
    for one in std::mem::take(theirs).into_iter().rev() {
        let is_seen = seen.insert(one.point.clone());
        let is_it = is_seen && one.kind == "proc" && one.root == b"/";
        let shown = || {
            let root = procfs::path::root(tid);
            let path = [root.as_bytes(), &one.point, b"/1/ns/pid"].concat();
            let namespace = fs::metadata(path_of(&path)).ok()?.ino() as u32;
            let init = tree.init_of(namespace);
            init.filter(|_| !is_all_theirs(namespace))
        };
        match is_it.then(shown).flatten() {
            None => rest.push(one),
            Some(init) => {
                let options = String::from_utf8(options(&one, &PROC_OPTIONS)).unwrap_or_default();
                found.push(MountPoint {
                    source: MountSource::Processes,
                    flags: flags(&one),
                    path: one.point,
                    from: format!("{init},{options}").into_bytes(),
                });
            }
        }
    }
    rest.reverse();
    *theirs = rest;
    found
}

/// Merges the mounts of [`take_inner`] back into `mounts`, parents first.
pub(crate) fn add_inner(mounts: &mut Vec<MountPoint>, inner: Vec<MountPoint>) {
    // Whatever is at the mount point will be covered anyway.
    let is_covered = |one: &MountPoint| {
        let mut all = inner.iter();
        one.source == MountSource::Nothing && all.any(|own| own.path == one.path)
    };
    mounts.retain(|one| !is_covered(one));
    for one in mounts.iter_mut() {
        let mut all = inner.iter();
        let is_in_it = all.any(|own| own.path != one.path && is_below(&one.path, &own.path));
        if is_in_it && !matches!(one.source, MountSource::Nothing | MountSource::Host) {
            one.source = MountSource::Other;
            one.from = b"in the procfs of a nested PID namespace".to_vec();
        }
    }
    mounts.extend(inner);
    mounts.sort_by(|one, other| one.path.cmp(&other.path));
}

/// Formats the `known` superblock options of a mount for mount(8).
fn options(one: &MountInfo, known: &[&str]) -> Vec<u8> {
    let is_known = |option: &&String| known.contains(&option.split('=').next().unwrap_or(""));
    let all = one.file_system_options.iter().filter(is_known);
    let all: Vec<&str> = all.map(String::as_str).collect();
    all.join(",").into_bytes()
}

/// Records an overlay by its layers if it belongs to the thread: it is its root directory, or the host has not mounted
/// it.
fn take_layers(one: &mut MountPoint, tid: u32, (theirs, own): (&[MountInfo], &[MountInfo])) {
    let is_it = |info: &&MountInfo| info.point == one.path && info.kind == "overlay";
    let Some(info) = theirs.iter().find(is_it) else {
        return;
    };
    let is_same = |other: &&MountInfo| other.device == info.device;
    let is_own = one.path == b"/" || own.iter().filter(is_same).count() == 0;
    if one.source != MountSource::Other || !is_own || theirs.iter().filter(is_same).count() != 1 {
        return;
    }
    // A layer in a private mount has a path that means something else on the host.
    let is_private = |layer: &String| {
        let layer = names::unescape(layer);
        let others = theirs.iter().filter(|other| other.id != info.id);
        let nearest = mountinfo::holder(others, &layer);
        one.path != b"/"
            && nearest.is_some_and(|near| host_path(near, own).as_ref() != Some(&near.point))
    };
    match Layers::of(tid, info) {
        Ok(layers) if layers.lower.iter().any(is_private) => {
            one.from = b"overlay: a layer is not a directory of the host".to_vec();
        }
        Ok(layers) => {
            one.source = MountSource::Overlay;
            one.from = names::unescape(&layers.lower.join(":"));
            if layers.upper.is_none() {
                one.flags |= property::READ_ONLY;
            }
        }
        Err(odd) => one.from = format!("overlay: {odd}").into_bytes(),
    }
}

/// Returns why the tree's own root directory is unsupported, if it is. `root` is the agent's path to it.
fn unsupported_root(tree: &Tree, theirs: &[MountInfo], root: &Path) -> Option<&'static str> {
    if !tree.has_other_root() {
        return None;
    }
    let image = tree.first()?;
    let own = tree.file(image.process.root_directory.get())?;
    let is_mounted = |kind: &str, point: &[u8]| {
        theirs
            .iter()
            .any(|one| one.kind == kind && one.point == point)
    };
    // The agent mounts the host's sysfs over whatever is there.
    let has_files = |name: &str| {
        let entries = fs::read_dir(root.join(name)).unless_unreadable();
        entries.map_or(true, |all| all.is_some_and(|mut all| all.next().is_some()))
    };
    if own.path != b"/" {
        Some("a chroot within another root mount")
    } else if !is_mounted("proc", b"/proc") {
        // With a PID namespace it would get a procfs.
        Some("a root directory without procfs")
    } else if !is_mounted("sysfs", b"/sys") && has_files("sys") {
        Some("a root directory with files in /sys")
    } else {
        None
    }
}

/// Marks private mounts as unsupported if a process outside the tree uses them too. `pids` are the processes of the
/// tree.
pub fn refuse_common(tree: &mut Tree, pids: &[u32]) {
    let is_memory = |one: &MountPoint| one.source.has_own_files();
    if !tree.mounts.iter().any(is_memory) {
        return;
    }
    let tid = tree.first().map_or(0, Image::host_tid);
    let reason = match namespaces::capture::stranger(tid, "mnt", pids) {
        Ok(None) => return,
        Ok(Some(pid)) => format!("process {pid}, which stays here, uses it too"),
        Err(error) => format!("cannot tell who else uses it: {error}"),
    };
    for one in tree.mounts.iter_mut().filter(|one| is_memory(one)) {
        one.source = MountSource::Other;
        one.from = reason.clone().into_bytes();
    }
}

fn has_proc_options(one: &MountInfo) -> bool {
    let name = |option: &String| option.split('=').next().unwrap_or("").to_owned();
    let mut options = one.file_system_options.iter().map(name);
    one.kind == "proc" && options.any(|name| PROC_OPTIONS.contains(&name.as_str()))
}

fn flags(one: &MountInfo) -> u32 {
    let has = |text: &str| one.options.iter().any(|option| option == text);
    let set = OPTIONS.iter().filter(|(text, _)| has(text));
    set.fold(0, |sum, (_, bit)| sum | bit)
}

/// Returns the device and root of a mount, which identify what is mounted regardless of where.
fn origin(one: &MountInfo) -> (String, Vec<u8>) {
    (one.device.clone(), one.root.clone())
}

/// Returns how the mounts `theirs` differ from `own`.
pub(crate) fn difference(theirs: &[MountInfo], own: &[MountInfo]) -> Vec<MountPoint> {
    let mut found: Vec<MountPoint> = Vec::new();
    if !theirs.iter().any(|one| one.point == b"/") {
        found.push(MountPoint {
            source: MountSource::Other,
            flags: 0,
            path: b"/".to_vec(),
            from: b"a root directory that is not mounted".to_vec(),
        });
    }
    let is_replaced = |found: &[MountPoint], point: &[u8]| {
        let mut others = found.iter().filter(|one| one.source != MountSource::Host);
        others.any(|one| is_below(point, &one.path))
    };
    let root_is_shared = theirs.first().is_some_and(|root| root.is_shared);
    let root_is_read_only = theirs.first().map_or(0, flags) & property::READ_ONLY;
    for one in theirs {
        let is_root = one.point == b"/";
        let host = own.iter().find(|host| {
            (&host.point, &host.device, &host.root) == (&one.point, &one.device, &one.root)
        });
        let host = host.filter(|_| !is_replaced(&found, &one.point));
        let (source, from) = match host {
            Some(host) => {
                let is_alike = flags(host) == flags(one) && one.is_shared == root_is_shared;
                // On a host without this mount, the path would get the read-only flag of the root.
                let is_read_only = flags(one) & property::READ_ONLY;
                if is_alike && is_read_only == root_is_read_only && !is_root {
                    continue;
                }
                (MountSource::Host, Vec::new())
            }
            None => source(one, own, theirs),
        };
        let shared = if one.is_shared { property::SHARED } else { 0 };
        let follows = if one.follows { property::FOLLOWS } else { 0 };
        found.push(MountPoint {
            source,
            flags: flags(one) | shared | follows,
            path: one.point.clone(),
            from,
        });
    }
    for host in own {
        let is_there = theirs.iter().any(|one| one.point == host.point);
        if !is_there && !is_replaced(&found, &host.point) {
            found.push(MountPoint {
                source: MountSource::Nothing,
                flags: 0,
                path: host.point.clone(),
                from: Vec::new(),
            });
        }
    }
    // Sorting by path puts parents first.
    found.sort_by(|one, other| one.path.cmp(&other.path));
    found
}

fn is_private(path: &[u8]) -> bool {
    let mut names = PRIVATE.iter();
    names.any(|own| path.starts_with(own.as_bytes()))
}

/// Returns the source from which another host can recreate a mount.
fn source(one: &MountInfo, own: &[MountInfo], theirs: &[MountInfo]) -> (MountSource, Vec<u8>) {
    // The mounts that exist by the time that it is mounted.
    let before = theirs.iter().filter(|other| other.point < one.point);
    let before: Vec<MountInfo> = before.cloned().collect();
    let options = |known: &[&str]| options(one, known);
    let is_of_host = own.first().is_some_and(|root| root.device == one.device);
    let odd = match one.kind.as_str() {
        // On the destination it would be somebody else's terminal.
        "devpts" if one.root != b"/" && (one.root != b"/ptmx" || host_path(one, own).is_none()) => {
            Some(TERMINAL)
        }
        // Unless `take_layers` can record it by its layers.
        "overlay" if !is_of_host => Some("overlay"),
        _ => None,
    };
    if let Some(odd) = odd {
        return (MountSource::Other, odd.into());
    }
    match (host_path(one, own), host_path(one, &before)) {
        (Some(path), _) if path.ends_with(b"//deleted") => {
            (MountSource::Other, b"a deleted directory".to_vec())
        }
        // systemd-nspawn provides these, and its container has a symlink at their usual path (`mount_setup()` of systemd).
        (Some(ref path), _) if let Some(node) = path.strip_prefix(b"/run/host/inaccessible/") => (
            MountSource::Bind,
            [b"/run/systemd/inaccessible/", node].concat(),
        ),
        (Some(path), _) => (MountSource::Bind, path),
        (None, Some(path)) => (MountSource::Own, path),
        (None, None) => match (one.kind.as_str(), one.root.as_slice()) {
            // A subdirectory of a tmpfs may have other users, unless it is the root directory or a private `/tmp`.
            ("tmpfs", root)
                if root == b"/" || one.point == b"/" || dynamic_user::is_private_tmp(one) =>
            {
                (MountSource::Memory, options(&MEMORY_OPTIONS))
            }
            ("ramfs", b"/") => (
                MountSource::Memory,
                [RAMFS.as_bytes(), &options(&["mode"])].concat(),
            ),
            ("proc", b"/") => (MountSource::Proc, options(&PROC_OPTIONS)),
            ("mqueue", b"/") => (MountSource::Queues, Vec::new()),
            ("sysfs", b"/") => (MountSource::Sys, Vec::new()),
            ("devpts", b"/") => (MountSource::Terminals, options(&TERMINAL_OPTIONS)),
            (kind, _) => (MountSource::Other, kind.as_bytes().to_vec()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(id: u64, device: &str, root: &str, point: &str, options: &str) -> MountInfo {
        MountInfo {
            id,
            parent: 1,
            device: device.to_owned(),
            root: root.into(),
            point: point.into(),
            options: options.split(',').map(str::to_owned).collect(),
            is_shared: true,
            follows: false,
            kind: "tmpfs".to_owned(),
            source: Vec::new(),
            file_system_options: vec![
                "rw".to_owned(),
                "size=4096k".to_owned(),
                "mode=755".to_owned(),
            ],
        }
    }

    /// Uses mounts like those that systemd creates for a service.
    #[test]
    fn service_mounts_are_recorded_relative_to_the_host() {
        let own = [
            mount(1, "8:1", "/", "/", "rw"),
            mount(2, "0:5", "/", "/dev", "rw"),
            mount(3, "0:6", "/", "/dev/pts", "rw"),
            mount(4, "0:7", "/", "/run", "rw"),
            mount(5, "0:8", "/", "/mnt", "rw"),
        ];
        let theirs = [
            mount(11, "8:1", "/", "/", "rw"),
            mount(12, "0:99", "/", "/dev", "ro"),
            mount(13, "0:6", "/", "/dev/pts", "rw"),
            mount(14, "0:7", "/", "/run", "ro,nosuid"),
            mount(15, "8:1", "/usr", "/usr", "ro"),
            mount(
                16,
                "8:1",
                "/tmp/systemd-private-1-x.service-2/tmp",
                "/tmp",
                "rw",
            ),
            mount(17, "0:7", "/systemd/inaccessible/dir", "/home", "ro"),
            mount(18, "0:99", "/shm", "/dev/shm", "ro"),
        ];
        let found = difference(&theirs, &own);
        let found: Vec<(&str, MountSource, &str, u32)> = found
            .iter()
            .map(|one| {
                let text = |bytes| std::str::from_utf8(bytes).expect("text");
                let flags = one.flags & !property::SHARED;
                (text(&one.path), one.source, text(&one.from), flags)
            })
            .collect();
        let read_only = property::READ_ONLY;
        assert_eq!(
            found,
            [
                ("/", MountSource::Host, "", 0),
                (
                    "/dev",
                    MountSource::Memory,
                    "size=4096k,mode=755",
                    read_only
                ),
                ("/dev/pts", MountSource::Bind, "/dev/pts", 0),
                ("/dev/shm", MountSource::Own, "/dev/shm", read_only),
                (
                    "/home",
                    MountSource::Bind,
                    "/run/systemd/inaccessible/dir",
                    read_only
                ),
                ("/mnt", MountSource::Nothing, "", 0),
                ("/run", MountSource::Host, "", read_only | property::NO_SUID),
                (
                    "/tmp",
                    MountSource::Bind,
                    "/tmp/systemd-private-1-x.service-2/tmp",
                    0
                ),
                ("/usr", MountSource::Bind, "/usr", read_only),
            ]
        );
    }

    #[test]
    fn a_different_root_is_recorded() {
        let own = [
            mount(1, "8:1", "/", "/", "rw"),
            mount(2, "0:5", "/", "/dev", "rw"),
        ];
        let theirs = [
            mount(2, "8:1", "/srv/system", "/", "rw"),
            mount(3, "0:5", "/", "/dev", "rw"),
        ];
        let found = difference(&theirs, &own);
        let found = found.iter().map(|one| (one.source, one.from.as_slice()));
        // Under another root, the host's /dev needs a bind mount.
        let expected = [
            (MountSource::Bind, &b"/srv/system"[..]),
            (MountSource::Bind, b"/dev"),
        ];
        assert_eq!(found.collect::<Vec<_>>(), expected);
        assert_eq!(difference(&own, &own).len(), 1);
        let inside = [mount(3, "8:1", "/srv/data", "/data", "rw")];
        assert_eq!(difference(&inside, &own)[0].source, MountSource::Other);
    }
}
