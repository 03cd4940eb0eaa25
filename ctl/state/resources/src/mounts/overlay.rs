// SPDX-License-Identifier: GPL-2.0
//! Finds the layers of an overlayfs, and creates one (Documentation/filesystems/overlayfs.rst).
//!
//! A migrated overlay has its upper layer in a tmpfs mounted beneath it. That way the tmpfs lives exactly as long as
//! the overlay, and the next migration can find it.

use nix::fcntl::openat;
use nix::fcntl::OFlag;
use nix::mount::umount2;
use nix::mount::MntFlags;
use nix::mount::MsFlags;
use nix::sched::setns;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use nix::sys::stat::mkdirat;
use nix::sys::stat::Mode;
use nix::unistd::chroot;
use nix::unistd::fchdir;
use pmig_host::paths::path_of;
use pmig_host::view;
use pmig_sys::metadata;
use pmig_sys::mount;
use pmig_sys::mount::FileSystem;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::procfs::names;
use pmig_sys::procfs::path::THREAD_SELF;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// The directories of that tmpfs.
const UPPER: &str = "pmig-upper";
const WORK: &str = "pmig-work";

/// The layers of an overlay.
#[derive(Debug)]
pub(crate) struct Layers {
    /// Lower directories on the host, topmost first, escaped by [`pmig_sys::procfs::names::escape`].
    pub(crate) lower: Vec<String>,
    /// The upper directory; `None` for a read-only overlay.
    pub(crate) upper: Option<File>,
}

impl Layers {
    /// Finds the layers of the overlay that the thread `tid` sees at `point`.
    pub(crate) fn at(tid: u32, point: &[u8]) -> io::Result<Self> {
        let mut all = mountinfo::of(&tid.to_string())?.into_iter();
        let found = all.find(|one| one.point == point);
        Self::of(tid, &found.ok_or(io::ErrorKind::NotFound)?)
    }

    /// Finds the layers of a mount of the thread `tid`. This can fail, because the kernel reports the paths as they
    /// were at mount time.
    pub(crate) fn of(tid: u32, mount: &MountInfo) -> io::Result<Self> {
        let values = |name| mountinfo::values(mount, name);
        if mount.root != b"/" {
            return Err(io::Error::other("a bind mount of a subdirectory"));
        }
        let options = &mount.file_system_options;
        if let Some(name) = ["userxattr", "datadir+"]
            .iter()
            .find(|name| options.iter().any(|option| option.starts_with(**name)))
        {
            return Err(io::Error::other(format!("the option {name}")));
        }
        let lost = |path: &str| io::Error::other(format!("its layer {path} was not found"));
        let on_host = |path: &str| view::on_host(&names::unescape_path(path));
        let lower = values("lowerdir").flat_map(|list| list.split(':'));
        let lower = lower.chain(values("lowerdir+")).map(|path| {
            let is_there = path.starts_with('/') && !path.contains(':') && on_host(path).is_dir();
            let plain: PathBuf = Path::new(path).components().collect();
            is_there
                .then(|| plain.display().to_string())
                .ok_or_else(|| lost(path))
        });
        let point = path_of(&mount.point);
        let upper = values("upperdir").next().map(|path| {
            if path.strip_prefix('/') == Some(UPPER) {
                return beneath(tid, point);
            }
            // The root of an overlay reports the attributes of the upper directory (`ovl_getattr()`,
            // fs/overlayfs/inode.c).
            let identity = |status: fs::Metadata| (status.created().ok(), status.mode());
            let inside = point.strip_prefix("/").unwrap_or(point);
            let root = fs::metadata(Path::new(&procfs::path::root(tid)).join(inside))?;
            let found = File::open(on_host(path)).map_err(|_| lost(path))?;
            let is_it = identity(found.metadata()?) == identity(root);
            is_it.then_some(found).ok_or_else(|| lost(path))
        });
        Ok(Self {
            lower: lower.collect::<io::Result<_>>()?,
            upper: upper.transpose()?,
        })
    }
}

/// Opens the upper layer of an overlay created by [`make`], by unmounting the overlay in a copy of the thread's mount
/// namespace.
fn beneath(tid: u32, point: &Path) -> io::Result<File> {
    let kind = CloneFlags::CLONE_NEWNS;
    pmig_sys::setns::aside(|| {
        // The host's procfs may not be mounted in that namespace.
        let own = File::open(procfs::path::of(THREAD_SELF, "ns"))?;
        setns(pmig_sys::setns::file(&tid.to_string(), kind)?, kind)?;
        unshare(kind)?;
        let (none, private) = (None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE);
        nix::mount::mount(none, "/", none, private, none)?;
        umount2(point, MntFlags::MNT_DETACH)?;
        // The overlay may have been the root directory.
        setns(openat(&own, "mnt", OFlag::O_CLOEXEC, Mode::empty())?, kind)?;
        File::open(point.join(UPPER))
    })
}

/// Returns a detached tmpfs with an overlay of `lower` mounted on top. The upper layer is empty.
pub(crate) fn make(lower: &[File]) -> io::Result<OwnedFd> {
    let memory = FileSystem::new(c"tmpfs")?.mount(0)?;
    let overlay = FileSystem::new(c"overlay")?;
    let mut layers = Vec::new();
    for (key, name) in [(c"upperdir", UPPER), (c"workdir", WORK)] {
        mkdirat(&memory, name, Mode::S_IRWXU)?;
        let directory = File::from(openat(&memory, name, OFlag::O_CLOEXEC, Mode::empty())?);
        if let Some(highest) = lower.first() {
            let status = highest.metadata()?;
            metadata::set_access(&directory, status.uid(), status.gid(), status.mode())?;
        }
        layers.push((key, directory));
    }
    match layers
        .iter()
        .try_for_each(|(key, directory)| overlay.set_file(key, directory.as_fd()))
    {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            return make_by_paths(lower, &memory)
        }
        set => set?,
    }
    for layer in lower {
        overlay.set_file(c"lowerdir+", layer.as_fd())?;
    }
    let root = CString::new(procfs::path::own_fd(memory.as_raw_fd()) + "/.")?;
    mount::attach(overlay.mount(0)?.as_fd(), &root)?;
    Ok(memory)
}

/// Does the rest of [`make`] in a temporary mount namespace. Linux 6.12 takes layers only by their paths, and uses no detached mount.
fn make_by_paths(lower: &[File], memory: &OwnedFd) -> io::Result<OwnedFd> {
    let path = |layer: &File| fs::read_link(procfs::path::own_fd(layer.as_raw_fd()));
    let paths = lower.iter().map(path).collect::<io::Result<Vec<_>>>()?;
    pmig_sys::setns::aside(|| {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount::set_tree_attributes(c"/", 0, libc::MS_PRIVATE)?;
        let overlay = FileSystem::new(c"overlay")?;
        for path in paths {
            let path = path.to_str().ok_or(io::ErrorKind::InvalidFilename)?;
            overlay.set(&format!("lowerdir+={path}"))?;
        }
        mount::attach(memory.as_fd(), c"/")?;
        // The options then have the names that [`Layers::of`] expects.
        fchdir(memory)?;
        chroot(".")?;
        overlay.set(&format!("upperdir=/{UPPER}"))?;
        overlay.set(&format!("workdir=/{WORK}"))?;
        mount::attach(overlay.mount(0)?.as_fd(), c".")?;
        mount::copy(c".", true)
    })
}
