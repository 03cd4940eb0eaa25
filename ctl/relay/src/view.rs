// SPDX-License-Identifier: GPL-2.0
//! Builds the mount namespace of a visitor. Its root is the home node's, with this host's operating system mounted on it.
//!
//! Nothing here waits for the home node: the client answers for the mount points itself.

use crate::files::MountPoint;
use crate::files::ViewSetup;
use nix::mount::MntFlags;
use nix::mount::MsFlags;
use nix::sched::CloneFlags;
use nix::sys::statvfs;
use nix::sys::statvfs::FsFlags;
use pmig_sys::gone::UnlessGone;
use pmig_sys::mount;
use pmig_sys::mount::FileSystem;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_sys::setns;
use std::ffi::CString;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::path::PathBuf;

/// The operating system.
pub const SYSTEM: [&str; 12] = [
    "/bin", "/boot", "/dev", "/etc", "/lib", "/lib32", "/lib64", "/libx32", "/proc", "/sbin",
    "/sys", "/usr",
];
/// Programs keep their files there, as in `/tmp`. So it is the home node's, unlike the rest of `/dev`.
pub const SHM: &str = "/dev/shm";
/// What this host lacks in these comes from the home node.
pub const FILLED_IN: [&str; 2] = ["/etc", "/usr"];
/// The source of their overlayfs mounts.
pub const OVERLAY_SOURCE: &str = "pmig";
/// Symlinks of the operating system that lead out of it, to its resolver and its log.
const LINKS: [&str; 2] = ["/etc/resolv.conf", "/dev/log"];
/// The sockets of this host's agent, and the sockets and caches of its name services.
const SERVICES: [&str; 4] = [
    "/run/pmig",
    "/run/systemd/userdb",
    "/var/cache/nscd",
    "/var/lib/sss",
];
/// Where the new root is put together. Every host has it, and it has been copied by then.
const STAGE: &str = "/sys";

fn c_path(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

fn staged(path: &Path) -> io::Result<CString> {
    c_path(&Path::new(STAGE).join(path.strip_prefix("/").unwrap_or(path)))
}

/// Drops the paths that are below another.
fn topmost(mut all: Vec<PathBuf>) -> Vec<PathBuf> {
    all.sort();
    all.dedup_by(|later, earlier| later.starts_with(earlier));
    all
}

/// Returns what a visitor sees of this host. `shared` are the mount points of the network file systems of both hosts.
pub fn mount_points(shared: impl Iterator<Item = PathBuf>) -> io::Result<Vec<MountPoint>> {
    let mut all: Vec<PathBuf> = SYSTEM.iter().chain(&SERVICES).map(PathBuf::from).collect();
    for link in LINKS {
        let Some(target) = fs::canonicalize(link).unless_gone()? else {
            continue;
        };
        // Its owner replaces it by a rename, so it takes the directory, unless that is all of /run.
        let directory = target.parent().filter(|path| path.iter().count() > 2);
        all.push(directory.unwrap_or(&target).to_owned());
    }
    all.extend(shared);
    let mut found = Vec::new();
    for path in topmost(all) {
        // The server of a network file system is not asked.
        let Some(status) = pmig_sys::file::cached_status_of_path(&c_path(&path)?).unless_gone()?
        else {
            continue;
        };
        let is_directory = status.kind() == libc::S_IFDIR;
        found.push(MountPoint { path, is_directory });
    }
    Ok(found)
}

/// Returns a read-only overlayfs of a directory of this host over the same one of the fill-in, which is at [`STAGE`].
fn overlay(directory: &str) -> io::Result<OwnedFd> {
    let system = FileSystem::new(c"overlay")?;
    system.set(&format!("source={OVERLAY_SOURCE}"))?;
    system.set(&format!("lowerdir={directory}:{STAGE}{directory}"))?;
    system.set("xino=off")?;
    let flags = statvfs::statvfs(directory)?.flags();
    let kept = [
        (FsFlags::ST_NOSUID, libc::MOUNT_ATTR_NOSUID),
        (FsFlags::ST_NODEV, libc::MOUNT_ATTR_NODEV),
        (FsFlags::ST_NOEXEC, libc::MOUNT_ATTR_NOEXEC),
    ];
    let kept = kept.into_iter().filter(|(flag, _)| flags.contains(*flag));
    system.mount(kept.fold(libc::MOUNT_ATTR_RDONLY, |all, (_, one)| all | one))
}

/// Returns a new mount namespace. `system` and `fill_in` are the detached mounts of the client.
pub(crate) fn assemble(
    system: OwnedFd,
    fill_in: &OwnedFd,
    setup: &ViewSetup,
    serves_shm: bool,
) -> io::Result<OwnedFd> {
    setns::aside(|| {
        nix::sched::unshare(CloneFlags::CLONE_NEWNS)?;
        let none = None::<&str>;
        // Mount events propagate from the host, but not back to it.
        nix::mount::mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        let mut served = mount::copy_from_detached(system, ["0".to_owned(), format!("0{SHM}")])?;
        let root = served.remove(0);
        let is_filled_in = |path: &Path| FILLED_IN.iter().any(|one| path == Path::new(one));
        // overlayfs shows no mounts of its layers.
        let inner = mountinfo::of(THREAD_SELF)?.into_iter();
        let inner = inner.map(|one| PathBuf::from(std::ffi::OsStr::from_bytes(&one.point)));
        let inner = inner.filter(|path| path.ancestors().skip(1).any(is_filled_in));
        let outer = setup.mount_points.iter().map(|one| one.path.clone());
        let mut copies = Vec::new();
        for path in outer.chain(topmost(inner.collect())) {
            if !is_filled_in(&path) {
                copies.push((mount::copy_entry(&c_path(&path)?)?, path));
            }
        }
        copies.extend(
            served
                .pop()
                .filter(|_| serves_shm)
                .map(|copy| (copy, SHM.into())),
        );
        let stage = c_path(Path::new(STAGE))?;
        mount::attach(fill_in.as_fd(), &stage)?;
        let overlays = FILLED_IN.map(|path| Ok((overlay(path)?, PathBuf::from(path))));
        mount::attach(root.as_fd(), &stage)?;
        for one in overlays
            .into_iter()
            .chain(copies.into_iter().map(io::Result::Ok))
        {
            let (copy, path) = one?;
            mount::attach(copy.as_fd(), &staged(&path)?)?;
            // A share was compared with the home node's as it is now, so later mounts of this host stay out of it.
            if !SYSTEM
                .iter()
                .chain(&SERVICES)
                .any(|one| path.starts_with(one))
            {
                mount::set_tree_attributes(&staged(&path)?, 0, libc::MS_PRIVATE)?;
            }
        }
        nix::unistd::chdir(STAGE)?;
        nix::unistd::pivot_root(".", ".")?;
        nix::mount::umount2(".", MntFlags::MNT_DETACH)?;
        if setup.is_confined {
            // The source may control what a setuid program would read. Later mounts would not be `nosuid`.
            mount::set_tree_attributes(c"/", libc::MOUNT_ATTR_NOSUID, libc::MS_PRIVATE)?;
        }
        Ok(setns::file(THREAD_SELF, CloneFlags::CLONE_NEWNS)?.into())
    })
}
