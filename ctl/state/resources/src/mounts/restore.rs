// SPDX-License-Identifier: GPL-2.0
//! Recreates the mount namespaces of a tree from this host's file systems.

use crate::mounts::dynamic_user;
use crate::mounts::overlay;
use crate::namespaces::users;
use nix::mount::mount as mount_new;
use nix::mount::umount2;
use nix::mount::MntFlags;
use nix::mount::MsFlags;
use nix::sched::setns;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use nix::unistd::chdir;
use nix::unistd::chroot;
use nix::unistd::fchdir;
use nix::unistd::pivot_root;
use pmig_core::obstacle::destination;
use pmig_files::nodes::make_node;
use pmig_host::error::VesselError;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_host::process_tree::first_alive;
use pmig_host::report::Finding;
use pmig_host::report::Report;
use pmig_host::symlinks;
use pmig_host::view::is_covered;
use pmig_host::view::Namespace;
use pmig_image::mounts::MountPoint;
use pmig_image::mounts::RAMFS;
use pmig_image::tree::Tree;
use pmig_sys::credentials;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::mount;
use pmig_sys::mount::FileSystem;
use pmig_sys::procfs;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_wire::mount::property;
use pmig_wire::mount::MountSource;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

/// Maps mount properties to `MOUNT_ATTR_*` flags.
const ATTRIBUTES: [(u32, u64); 7] = [
    (property::READ_ONLY, libc::MOUNT_ATTR_RDONLY),
    (property::NO_SUID, libc::MOUNT_ATTR_NOSUID),
    (property::NO_DEVICES, libc::MOUNT_ATTR_NODEV),
    (property::NO_EXECUTION, libc::MOUNT_ATTR_NOEXEC),
    (property::NO_ACCESS_TIMES, libc::MOUNT_ATTR_NOATIME),
    (property::NO_DIRECTORY_TIMES, libc::MOUNT_ATTR_NODIRATIME),
    (property::NO_LINKS, libc::MOUNT_ATTR_NOSYMFOLLOW),
];

/// Mount flags of procfs, sysfs and mqueue.
const PSEUDO_FS_FLAGS: MsFlags = MsFlags::MS_NOSUID
    .union(MsFlags::MS_NODEV)
    .union(MsFlags::MS_NOEXEC);

pub(super) fn c_path(bytes: &[u8]) -> CString {
    CString::new(bytes).unwrap_or_default()
}

/// Returns the host path of a mount point, if it is a file or directory of this host.
fn place(tree: &Tree, one: &MountPoint) -> Option<Vec<u8>> {
    // A mount that masks part of procfs or sysfs is not needed if that part is missing.
    if matches!(one.source, MountSource::Host | MountSource::Nothing) || is_covered(&one.path) {
        return None;
    }
    let around = |other: &&MountPoint| other.path != one.path && is_below(&one.path, &other.path);
    let nearest = tree.mounts.iter().filter(around);
    let nearest = nearest.max_by_key(|other| other.path.len());
    match nearest {
        None => Some(one.path.clone()),
        Some(other) if other.source == MountSource::Host => Some(one.path.clone()),
        Some(other) if other.source == MountSource::Bind => {
            let inside = path_of(&one.path).strip_prefix(path_of(&other.path)).ok()?;
            let path = path_of(&other.from).join(inside);
            Some(path.into_os_string().into_vec())
        }
        Some(_) => None,
    }
}

/// Returns whether a mount of boot files has only come along with a directory that was made read-only, as `/boot/efi` does under
/// `ProtectSystem=`, and this host has no such path. It is then left out; any other may hold data.
fn is_absent_submount(tree: &Tree, mount: &MountPoint) -> bool {
    let protects = |mount: &MountPoint| {
        mount.source == MountSource::Bind
            && mount.from == mount.path
            && mount.flags & property::READ_ONLY != 0
    };
    let is_around = |other: &MountPoint| {
        protects(other) && other.path != mount.path && is_below(&mount.path, &other.path)
    };
    let boot_files = ["/boot", "/efi", "/usr/lib/modules"];
    protects(mount)
        && boot_files
            .iter()
            .any(|top| path_of(&mount.path).starts_with(top))
        && !tree.has_other_root()
        && tree.mounts.iter().any(is_around)
        && matches!(path_of(&mount.from).try_exists(), Ok(false))
}

/// Reports mount sources and mount points that this host lacks.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    let mounts = || {
        tree.mounts
            .iter()
            .filter(|mount| !is_absent_submount(tree, mount))
    };
    let shown = mounts().flat_map(MountPoint::host_paths);
    let places = mounts().filter_map(|one| place(tree, one));
    let needed: BTreeSet<Vec<u8>> = shown.map(<[u8]>::to_vec).chain(places).collect();
    for path in needed {
        if symlinks::resolve(&path, true).is_err() {
            report.add_at(&destination::MOUNT_MISSING, &path, symlinks::explain(&path));
        }
    }
}

/// Creates the tree's mount namespace. Returns `None` if the processes use the host's, or have mounts that cannot be
/// recreated. Mounting happens inside the namespaces `others`, which sysfs and mqueue reflect. `group` is the directory
/// of the tree's cgroup.
pub(crate) fn make(
    tree: &Tree,
    group: &Path,
    others: &[Namespace],
) -> Result<Option<OwnedFd>, VesselError> {
    let is_odd = tree.mounts.iter().any(|one| match one.source {
        MountSource::Other => true,
        // The sysfs of a network namespace that cannot be recreated, which is refused.
        MountSource::Sys => tree.network.is_none(),
        _ => false,
    });
    if tree.mounts.is_empty() || is_odd {
        return Ok(None);
    }
    let made = pmig_sys::setns::aside(|| {
        for (kind, other) in others {
            setns(other, *kind)?;
        }
        namespace(tree, group)
    });
    made.map(Some)
        .map_err(VesselError::agent("restore the mount namespace"))
}

/// Returns the mount points whose contents migrate.
pub(crate) fn in_memory(tree: &Tree) -> Vec<CString> {
    let memory = tree.mounts.iter().filter(|one| one.source.has_own_files());
    memory.map(|one| c_path(&one.path)).collect()
}

/// Returns a detached bind mount of a host path. Only symlinks of root are followed.
fn copy_of_host(path: &[u8]) -> io::Result<OwnedFd> {
    mount::copy(&c_path(&symlinks::resolve(path, true)?), false)
}

/// Returns `MS_PRIVATE` for a container mount that did not receive the host's mount events, otherwise 0.
fn own_propagation(tree: &Tree, one: &MountPoint) -> u64 {
    let sees = !tree.has_other_root() || one.flags & (property::SHARED | property::FOLLOWS) != 0;
    if sees {
        0
    } else {
        MsFlags::MS_PRIVATE.bits()
    }
}

/// Returns whether a mount must wait until the tree's init has mounted its procfs, which would otherwise cover it.
fn waits_for_proc(tree: &Tree, one: &MountPoint) -> bool {
    tree.has_other_root() && tree.place_of(1).is_some() && is_below(&one.path, b"/proc")
}

/// Prepares the detached mounts. Bind sources are resolved on the host, before anything is mounted over them. `group`
/// is the directory of the tree's cgroup.
fn copies(tree: &Tree, group: &Path) -> io::Result<Vec<Option<OwnedFd>>> {
    let copy = |one: &MountPoint| match one.source {
        MountSource::Bind if is_absent_submount(tree, one) => Ok(None),
        MountSource::Bind => {
            dynamic_user::map_ids(tree, one.flags, copy_of_host(&one.from)?).map(Some)
        }
        MountSource::Overlay => {
            let open = |path| File::open(path_of(&symlinks::resolve(path, true)?));
            let lower: io::Result<Vec<File>> = one.host_paths().into_iter().map(open).collect();
            overlay::make(&lower?).map(Some)
        }
        MountSource::Groups => {
            let path = c_path(group.as_os_str().as_bytes());
            mount::copy(&path, false).map(Some)
        }
        _ => Ok(None),
    };
    tree.mounts
        .iter()
        .map(|one| copy(one).map_err(at(one)))
        .collect()
}

fn namespace(tree: &Tree, group: &Path) -> io::Result<OwnedFd> {
    let copies = copies(tree, group);
    unshare(CloneFlags::CLONE_NEWNS)?;
    let namespace = File::open(procfs::path::ns(THREAD_SELF, "mnt"))?;
    mount_all(tree, copies?)?;
    Ok(namespace.into())
}

/// Creates the mounts of `tree`, which is only a space, in the mount namespace of the process `pid`. That starts as a copy
/// of the first process's. `root` creates the nodes.
pub(crate) fn make_nested(
    tree: &Tree,
    pid: u32,
    root: Option<&FileCredentials>,
) -> Result<(), VesselError> {
    let file = |kind| pmig_sys::setns::file(&pid.to_string(), kind);
    let made = || {
        let (own, pids) = (
            file(CloneFlags::CLONE_NEWNS)?,
            file(CloneFlags::CLONE_NEWPID)?,
        );
        let owner = users::owner_of(own.as_fd())?;
        pmig_sys::setns::aside(|| {
            setns(&own, CloneFlags::CLONE_NEWNS)?;
            let _root = credentials::assume(root)?;
            let mut copies = copies(tree, Path::new("/"))?;
            for (one, copy) in tree
                .mounts
                .iter()
                .zip(&mut copies)
                .filter(|(_, copy)| copy.is_none())
            {
                *copy = create_for(one, (&pids, owner.as_ref())).map_err(at(one))?;
            }
            mount_all(tree, copies)
        })
    };
    made().map_err(VesselError::agent("restore an additional mount namespace"))
}

/// Adds the mount point to an error.
pub(super) fn at(one: &MountPoint) -> impl Fn(io::Error) -> io::Error + '_ {
    |error| {
        io::Error::new(
            error.kind(),
            format!("{}: {error}", path_of(&one.path).display()),
        )
    }
}

/// Creates all mounts in the calling thread's own mount namespace.
fn mount_all(tree: &Tree, mut copies: Vec<Option<OwnedFd>>) -> io::Result<()> {
    let none = None::<&str>;
    // Mount events propagate from the host, but not back to it.
    mount_new(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
    let is_shared = |one: &MountPoint| one.flags & property::SHARED != 0;
    let all_are_shared = tree.mounts.first().is_some_and(is_shared);
    if let Some((root, copy)) = tree.mounts.first().zip(copies.first_mut())
        && root.source != MountSource::Host
    {
        enter_root(root, copy.take())?;
    }
    if all_are_shared {
        mount_new(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SHARED, none)?;
    }
    let mut made = Vec::new();
    for (one, copy) in tree.mounts.iter().zip(copies) {
        let is_absent = copy.is_none() && is_absent_submount(tree, one);
        if is_absent || waits_for_proc(tree, one) || one.source == MountSource::Processes {
            continue;
        }
        if one.path != b"/" {
            match attach(one, copy) {
                Err(error) if is_missing_mask_target(one, &error) => continue,
                attached => attached.map_err(at(one))?,
            }
        }
        made.push(one);
        if one.source.has_own_files() {
            let mut inside = tree
                .nodes
                .iter()
                .filter(|node| tree.has_node(one, &node.path));
            inside.try_for_each(make_node)?;
        }
    }
    for one in made.into_iter().rev() {
        let propagation = match (is_shared(one), all_are_shared) {
            (true, false) => MsFlags::MS_SHARED.bits(),
            (false, true) => MsFlags::MS_PRIVATE.bits(),
            _ => own_propagation(tree, one),
        };
        match set_properties(one, propagation) {
            Err(error) if one.source == MountSource::Host && one.path != b"/" => {
                // A mount point of the source may be a plain directory here, or missing.
                if error.raw_os_error() == Some(libc::EINVAL) {
                    let path = c_path(&one.path);
                    mount::attach(mount::copy(&path, true)?.as_fd(), &path)?;
                    set_properties(one, propagation)?;
                }
            }
            result => result.map_err(at(one))?,
        }
    }
    Ok(())
}

/// Returns whether a masking mount failed because this host lacks the path to mask.
fn is_missing_mask_target(one: &MountPoint, error: &io::Error) -> bool {
    is_covered(&one.path) && error.kind() == io::ErrorKind::NotFound
}

/// Switches the calling thread's own mount namespace to a new root, and detaches all other mounts.
fn enter_root(root: &MountPoint, copy: Option<OwnedFd>) -> io::Result<()> {
    let none = None::<&str>;
    mount_new(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    // Any directory will do as a mount point: it is invisible afterwards.
    let place = MountPoint {
        path: b"/proc".to_vec(),
        ..root.clone()
    };
    attach(&place, copy.as_ref().map(OwnedFd::try_clone).transpose()?)?;
    copy.map_or_else(|| chdir("/proc"), fchdir)?;
    // The old root ends up stacked on the new one (pivot_root(2)).
    pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    // An overlay is likewise stacked on its tmpfs. `..` leads to the topmost mount (`handle_dots()`, fs/namei.c).
    chdir("/..")?;
    Ok(chroot(".")?)
}

/// Returns the file system type of a [`MountSource::Memory`] mount, and the options of any.
fn memory_kind(one: &MountPoint) -> (&'static str, &[u8]) {
    one.from
        .strip_prefix(RAMFS.as_bytes())
        .map_or(("tmpfs", &one.from), |options| ("ramfs", options))
}

/// Returns a new file system for a mount in a PID namespace and a user namespace, if mount(2) in an agent's thread would
/// give it another PID namespace or owner. That must own the thread's mount namespace.
pub(super) fn create_for(
    one: &MountPoint,
    (pids, owner): (&File, Option<&File>),
) -> io::Result<Option<OwnedFd>> {
    let (memory, options) = memory_kind(one);
    let options = String::from_utf8_lossy(options);
    let (kind, owner) = match (one.source, owner) {
        (MountSource::Proc, _) => return mount::processes(pids.as_fd(), &options).map(Some),
        (MountSource::Memory, Some(owner)) => (memory, owner),
        (MountSource::Terminals, Some(owner)) => ("devpts", owner),
        _ => return Ok(None),
    };
    let system = FileSystem::owned_by(&c_path(kind.as_bytes()), owner.as_fd())?;
    system.set(&format!("source={kind}"))?;
    options
        .split(',')
        .filter(|option| !option.is_empty())
        .try_for_each(|option| system.set(option))?;
    system.mount(0).map(Some)
}

pub(super) fn attach(one: &MountPoint, copy: Option<OwnedFd>) -> io::Result<()> {
    let path = path_of(&one.path);
    let (memory, options) = memory_kind(one);
    let fresh = |kind: &str, flags| {
        mount_new(
            Some(kind),
            path,
            Some(kind),
            flags,
            Some(OsStr::from_bytes(options)),
        )
        .map_err(io::Error::from)
    };
    if let Some(copy) = copy {
        return mount::attach(copy.as_fd(), &c_path(&one.path));
    }
    match one.source {
        MountSource::Host | MountSource::Bind | MountSource::Groups | MountSource::Overlay => {
            Ok(())
        }
        MountSource::Own => {
            let copy = mount::copy(&c_path(&one.from), false)?;
            mount::attach(copy.as_fd(), &c_path(&one.path))
        }
        MountSource::Memory => fresh(memory, MsFlags::empty()),
        MountSource::Proc => fresh("proc", PSEUDO_FS_FLAGS),
        MountSource::Queues => fresh("mqueue", PSEUDO_FS_FLAGS),
        MountSource::Sys => fresh("sysfs", PSEUDO_FS_FLAGS),
        MountSource::Terminals => fresh("devpts", MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC),
        MountSource::Nothing => match umount2(path, MntFlags::MNT_DETACH) {
            // Not mounted here either, which is fine.
            Ok(()) | Err(nix::Error::EINVAL | nix::Error::ENOENT) => Ok(()),
            Err(error) => Err(error.into()),
        },
        // No namespace is created for a tree with such a mount.
        MountSource::Other => Ok(()),
        // See [`mount_nested_procfs`].
        MountSource::Processes => Ok(()),
    }
}

/// Repeats the mounts below `/proc` in the mount namespace of the process `pid`, where the procfs of the new PID
/// namespace covers them.
pub(crate) fn renew_proc(tree: &Tree, pid: u32) -> Result<(), VesselError> {
    let failed = || VesselError::agent("restore the mounts below /proc in a PID namespace");
    let proc = b"/proc";
    let is_here =
        |one: &&MountPoint| is_below(&one.path, proc) && one.source != MountSource::Processes;
    let all: Vec<&MountPoint> = tree.mounts.iter().filter(is_here).collect();
    if all.is_empty() {
        return Ok(());
    }
    // Bind sources outside procfs come from the host.
    let copy = |one: &&MountPoint| match one.source {
        MountSource::Bind if !is_below(&one.from, proc) => copy_of_host(&one.from).map(Some),
        _ => Ok(None),
    };
    let copies = pmig_sys::setns::outside(|| all.iter().map(copy).collect::<io::Result<Vec<_>>>());

    let renew = |(one, copy): (&MountPoint, Option<OwnedFd>)| -> io::Result<()> {
        let path = c_path(&one.path);
        match one.source {
            MountSource::Proc if one.path == proc => {
                let flags = MsFlags::MS_REMOUNT | PSEUDO_FS_FLAGS;
                let options = Some(OsStr::from_bytes(&one.from));
                mount_new(None::<&str>, path_of(proc), None::<&str>, flags, options)?;
            }
            _ if one.path == proc => {}
            MountSource::Bind if copy.is_none() => {
                let copy = mount::copy(&c_path(&one.from), false)?;
                mount::attach(copy.as_fd(), &path)?;
            }
            _ => match attach(one, copy) {
                Err(error) if is_missing_mask_target(one, &error) => return Ok(()),
                attached => attached?,
            },
        }
        set_properties(one, own_propagation(tree, one))
    };
    let work = || {
        let namespace = File::open(procfs::path::ns(pid, "mnt"))?;
        let copies = copies?;
        pmig_sys::setns::aside(|| {
            setns(&namespace, CloneFlags::CLONE_NEWNS)?;
            all.iter().copied().zip(copies).try_for_each(renew)
        })
    };
    work().map_err(failed())
}

/// Mounts the procfs instances of nested PID namespaces, once the vessels no longer need procfs. `pid` maps a process
/// index to its host PID.
pub(crate) fn mount_nested_procfs(
    tree: &Tree,
    pid: impl Fn(usize) -> Option<u32>,
) -> Result<(), VesselError> {
    let missing = || io::Error::other("a process is missing");
    let show = |place: Option<usize>, one: &MountPoint| -> io::Result<()> {
        let Some((init, options)) = one.shown_init() else {
            return Ok(());
        };
        let mut images = tree.processes.iter();
        let viewer = images.position(|image| tree.space_of(image) == place);
        let [viewer, init] = [viewer, tree.place_of(init)].map(|place| {
            let found = place.and_then(&pid);
            found.ok_or_else(missing)
        });
        let numbers = pmig_sys::setns::file(&init?.to_string(), CloneFlags::CLONE_NEWPID)?;
        let viewer = first_alive(viewer?).to_string();
        let mounts = pmig_sys::setns::file(&viewer, CloneFlags::CLONE_NEWNS)?;
        let copy = mount::processes(numbers.as_fd(), options)?;
        pmig_sys::setns::aside(|| {
            setns(&mounts, CloneFlags::CLONE_NEWNS)?;
            mount::attach(copy.as_fd(), &c_path(&one.path))?;
            set_properties(one, 0)
        })
    };
    let own = tree.mounts.iter().map(|one| (None, one));
    let spaces = tree.spaces.iter().enumerate();
    let others = spaces.flat_map(|(place, space)| {
        let mounts = space.mounts.iter();
        mounts.map(move |one| (Some(place), one))
    });
    let mut all = own.chain(others);
    all.try_for_each(|(place, one)| show(place, one))
        .map_err(VesselError::agent(
            "mount the procfs of a nested PID namespace",
        ))
}

pub(super) fn set_properties(one: &MountPoint, propagation: u64) -> io::Result<()> {
    if one.source == MountSource::Nothing {
        return Ok(());
    }
    let wanted = ATTRIBUTES.iter().filter(|(own, _)| one.flags & own != 0);
    let mut set = wanted.fold(0, |sum, (_, bit)| sum | bit);
    let times = property::NO_ACCESS_TIMES | property::RELATIVE_ACCESS_TIMES;
    if one.flags & times == 0 {
        set |= libc::MOUNT_ATTR_STRICTATIME;
    }
    let all = ATTRIBUTES.iter().fold(0, |sum, (_, bit)| sum | bit);
    let clear = (all & !set) | libc::MOUNT_ATTR__ATIME;
    mount::set_attributes(&c_path(&one.path), set, clear, propagation)
}

/// Lists what this host lacks to recreate the tree's mounts. The files in them are checked separately.
pub fn check_mounts(tree: &Tree) -> Vec<Finding> {
    let mut report = Report::default();
    check(tree, &mut report);
    report.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_protected_directory_does_without_the_submounts_of_its_old_host() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let mount = |source, flags, path: &Path| {
            let path = path.as_os_str().as_bytes().to_vec();
            MountPoint {
                source,
                flags,
                from: path.clone(),
                path,
            }
        };
        let mut tree = Tree {
            mounts: vec![
                mount(MountSource::Host, 0, Path::new("/")),
                mount(MountSource::Bind, property::READ_ONLY, top.path()),
                mount(MountSource::Bind, property::READ_ONLY, Path::new("/usr")),
                mount(
                    MountSource::Bind,
                    property::READ_ONLY,
                    Path::new("/usr/lib/modules/absent"),
                ),
                mount(
                    MountSource::Bind,
                    property::READ_ONLY,
                    &top.path().join("data"),
                ),
            ],
            ..Tree::default()
        };
        assert_eq!(check_mounts(&tree)[0].code, "mount-missing");
        tree.mounts.pop();
        assert!(check_mounts(&tree).is_empty());
        let written = pmig_sys::setns::aside(|| {
            namespace(&tree, Path::new("/"))?;
            Ok(std::fs::write(top.path().join("file"), ""))
        })?;
        assert_eq!(
            written.map_err(|error| error.raw_os_error()),
            Err(Some(libc::EROFS))
        );
        Ok(())
    }
}
