// SPDX-License-Identifier: GPL-2.0
//! Starts the client on the destination, and mounts the served directories for the processes.

use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl;
use nix::fcntl::OFlag;
use nix::mount::MsFlags;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use nix::sys::stat;
use nix::sys::stat::Mode;
use nix::unistd;
use pmig_core::obstacle::destination;
use pmig_relay::files::ClientSetup;
use pmig_relay::program;
use pmig_relay::program::Spawned;
use pmig_sys::file;
use pmig_sys::mount;
use pmig_sys::procfs;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_sys::setns;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;

use crate::filesync::manifest;
use crate::filesync::plan;
use crate::host::found::Found;
use crate::host::view::NamespaceView;
use crate::image::capture_mode::CaptureMode;
use crate::image::file::OpenFile;
use crate::image::paths::ancestor_directories;
use crate::image::paths::is_below;
use crate::image::paths::path_of;
use crate::image::tree::Tree;
use crate::resources::cgroup::scope;
use crate::resources::files::identity;
use crate::resources::files::symlinks;
use crate::resources::files::symlinks::Parent;
use crate::resources::homefs::export;
use crate::resources::homefs::image::HomefsImage;
use crate::resources::homefs::image::ServedDirectory;
use crate::resources::namespaces::prepare::PreparedNamespaces;

const IS_SHARED: &str = "it is on a network file system here";
const IS_HOME: &str = "this is the home node";

/// The reasons for `directory-local` with which the processes still see the same files.
pub const SAME_DIRECTORY: [&str; 2] = [IS_SHARED, IS_HOME];

/// Returns whether this host has the same file at its path.
fn is_here(tree: &Tree, of: &OpenFile) -> bool {
    let path = CString::new(of.path.as_slice()).unwrap_or_default();
    let is_same = |status| {
        let look = || plan::look(&of.path);
        identity::differs(of, tree.build(of.id()), &status, CaptureMode::Frozen, look).is_none()
    };
    of.kind() == FileKind::Regular
        && !of.has(open::UNLINKED)
        && file::status_of_path(&path, false).is_ok_and(is_same)
}

/// Returns why this host cannot mount a directory.
fn flaw(path: &[u8]) -> Option<&'static str> {
    let nearest = plan::missing_ancestors(path).1;
    let (exists, name) = (
        path_of(path).symlink_metadata().is_ok(),
        CString::new(nearest).ok()?,
    );
    if program::open().is_err() || !std::path::Path::new(program::FUSE_DEVICE).exists() {
        Some("this host lacks pmig-relay or /dev/fuse")
    } else if exists
        && symlinks::resolve(path, true)
            .ok()
            .is_none_or(|own| own != path || !path_of(path).is_dir())
    {
        Some("here it is a symlink or no directory")
    } else if !exists
        && (symlinks::is_foreign(nearest, true)
            || file::mount_flags(&name).is_ok_and(|own| own.read_only))
    {
        Some("its mount point cannot be created")
    } else {
        None
    }
}

/// Returns why the processes use this host's own directory at their first migration.
fn preference(tree: &Tree, path: &[u8]) -> Option<&'static str> {
    let is_written = |of: &&OpenFile| of.is_writable() && is_below(&of.path, path);
    let name = CString::new(path).ok()?;
    if path_of(path).exists() && manifest::is_elsewhere(&name) {
        Some(IS_SHARED)
    } else if tree
        .files
        .iter()
        .filter(is_written)
        .any(|of| is_here(tree, of))
    {
        Some("a file that is being written is here too")
    } else {
        flaw(path)
    }
}

/// Drops from the image the directories that this host does not mount, and returns the notes and refusals. `is_home`
/// says whether the server is on this host, and `may_mount` whether the processes are root's to migrate.
///
/// The calling thread must be in the host's mount namespace.
pub fn decide(tree: &mut Tree, is_home: bool, may_mount: bool) -> Vec<Found> {
    let Some(mut image) = tree.homefs.image.take() else {
        return Vec::new();
    };
    let (is_first, is_back) = (image.home.is_none(), is_home && !image.has_locked);
    let mut found = Vec::new();
    image.directories.retain(|one| {
        let name = path_of(&one.path).display();
        let reason = match () {
            () if !may_mount => Some("the user may not mount it here"),
            () if is_first => preference(tree, &one.path),
            () if is_back => Some(IS_HOME),
            () => None,
        };
        let own = |reason| Found::new(&destination::DIRECTORY_LOCAL, format!("{name} ({reason})"));
        found.extend(reason.map(own));
        let odd = |flaw| {
            Found::new(
                &destination::DIRECTORY_UNMOUNTABLE,
                format!("{name} ({flaw})"),
            )
        };
        found.extend(reason.is_none().then(|| flaw(&one.path)).flatten().map(odd));
        reason.is_none()
    });
    tree.homefs.image = Some(image).filter(|image| !image.directories.is_empty());
    found
}

/// Returns a survey without its served directories, for a user who may not mount them, and the notes on that.
pub fn decline(records: &[u8]) -> Option<(Vec<u8>, Vec<Found>)> {
    HomefsImage::among(records)?;
    let mut tree = Tree::from_records(records).ok()?;
    let notes = decide(&mut tree, false, false);
    Some((tree.to_records(), notes))
}

/// Creates the missing components of a mount point. They stay: removing one would unmount it for others.
fn make_mount_point(directory: &ServedDirectory) -> io::Result<()> {
    let paths = ancestor_directories(&directory.path).into_iter();
    for (path, [mode, uid, gid]) in paths
        .chain([&directory.path[..]])
        .zip(&directory.components)
    {
        if path_of(path).exists() {
            continue;
        }
        let parent = Parent::of(path)?;
        let (parent, name) = parent.entry(path);
        match stat::mkdirat(parent, name, Mode::S_IRWXU) {
            Err(Errno::EEXIST) => continue,
            made => made?,
        }
        let how = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let made = fcntl::openat(parent, name, how, Mode::empty())?;
        unistd::fchown(&made, Some((*uid).into()), Some((*gid).into()))?;
        stat::fchmod(&made, Mode::from_bits_truncate(*mode))?;
    }
    Ok(())
}

/// Starts a client. Returns it with a detached mount of its file system.
fn start(tree: &Tree, image: &HomefsImage) -> io::Result<(Spawned, OwnedFd)> {
    image.directories.iter().try_for_each(make_mount_point)?;
    let roots = export::open_all(image)?;
    let client = Spawned::new(program::FILE_CLIENT)?;
    scope::adopt_relay(client.pid)?;
    client.exempt_from_oom_killer()?;
    let uses = tree.uses();
    let is_code = |of: &&OpenFile| uses.descriptors(of.id()).is_empty() && !of.is_writable();
    let mapped = tree.files.iter().filter(is_code);
    let twins = mapped.filter_map(|of| image.place_of(&of.path).filter(|_| is_here(tree, of)));
    let setup = ClientSetup {
        user: image.user.clone(),
        roots: image.directories.iter().map(|one| one.index).collect(),
        twins: twins.collect(),
        image: image.to_bytes(),
    };
    let top = client.mount(setup, roots)?;
    Ok((client, top))
}

/// Starts a client and returns it, with a mount namespace that has the directories of `image`. It ends with that
/// namespace, and no file can be used before it is linked to its server.
pub fn mount(tree: &Tree, image: &HomefsImage) -> io::Result<(Spawned, PreparedNamespaces)> {
    let (client, top) = start(tree, image)?;
    let mounts: OwnedFd = setns::aside(|| {
        let of = |one: &ServedDirectory| {
            let path = format!("{}/{}", procfs::path::own_fd(top.as_raw_fd()), one.index);
            mount::copy(&CString::new(path)?, false)
        };
        let copies = image
            .directories
            .iter()
            .map(of)
            .collect::<io::Result<Vec<_>>>()?;
        unshare(CloneFlags::CLONE_NEWNS)?;
        let none = None::<&str>;
        // Mount events propagate from the host, but not back to it.
        nix::mount::mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        for (one, copy) in image.directories.iter().zip(copies) {
            mount::attach(
                copy.as_fd(),
                &CString::new(symlinks::resolve(&one.path, true)?)?,
            )?;
        }
        Ok(setns::file(THREAD_SELF, CloneFlags::CLONE_NEWNS)?.into())
    })?;
    let view = Arc::new(NamespaceView::new(Some((&mounts, &[][..])), Vec::new())?);
    let mounts = Some(mounts);
    Ok((client, PreparedNamespaces { mounts, view }))
}
