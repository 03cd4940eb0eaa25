// SPDX-License-Identifier: GPL-2.0
//! Starts the client on the destination, and mounts the view or the served directories for the processes.

use crate::homefs::export;
use crate::shares::visit;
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
use pmig_files::identity;
use pmig_files::manifest;
use pmig_files::plan;
use pmig_files::trees::select::working_directories;
use pmig_host::found::Found;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_host::symlinks;
use pmig_host::symlinks::Parent;
use pmig_host::view::NamespaceView;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::file::OpenFile;
use pmig_image::homefs::HomefsImage;
use pmig_image::homefs::ServedDirectory;
use pmig_image::tree::Tree;
use pmig_relay::files::ClientSetup;
use pmig_relay::files::ViewSetup;
use pmig_relay::program;
use pmig_relay::program::Spawned;
use pmig_relay::view;
use pmig_runtime::systemd::scope::Adoption;
use pmig_sys::file;
use pmig_sys::gone::is_gone;
use pmig_sys::mount;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_sys::setns;
use pmig_vessels::spawn_options::PreparedNamespaces;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;

const IS_SHARED: &str = "it is on a network file system here";
const LACKS_FUSE: &str = "this host lacks pmig-relay or /dev/fuse";
const IS_HOME: &str = "this is the home node";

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

fn has_fuse() -> bool {
    program::open().is_ok() && std::path::Path::new(program::FUSE_DEVICE).exists()
}

/// Decides which paths of a view are this host's, and returns the notes on that.
fn lay_out(tree: &mut Tree) -> io::Result<Vec<Found>> {
    let Some(own) = tree.homefs.view() else {
        return Ok(Vec::new());
    };
    if !has_fuse() {
        return Err(io::Error::other(LACKS_FUSE));
    }
    mount::FileSystem::new(c"overlay")
        .map_err(|error| io::Error::other(format!("overlayfs: {error}")))?;
    let (shared, notes) = visit::shared(tree, &own.network)?;
    let shared = shared.iter().map(|point| path_of(point).to_owned());
    tree.homefs.mount_points = Some(view::mount_points(shared)?);
    // They are read-only, which a working directory may not be meant to be.
    let working = working_directories(tree);
    let is_filled_in = |of: &&OpenFile| {
        view::FILLED_IN
            .iter()
            .any(|one| is_below(&of.path, one.as_bytes()))
            && !of.is_writable()
            && !of.has(open::UNLINKED)
            && !working.contains(&of.path[..])
            && path_of(&of.path)
                .symlink_metadata()
                .is_err_and(|error| is_gone(&error))
    };
    let all = tree.files.iter().filter(is_filled_in);
    tree.homefs.filled_in = all.map(|of| of.path.clone()).collect();
    Ok(notes)
}

/// Returns why this host cannot mount a directory.
fn flaw(path: &[u8]) -> Option<&'static str> {
    let nearest = plan::missing_ancestors(path).1;
    let (exists, name) = (
        path_of(path).symlink_metadata().is_ok(),
        CString::new(nearest).ok()?,
    );
    if !has_fuse() {
        Some(LACKS_FUSE)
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
/// says whether the server is on this host, and `is_confined` whether the source may only act for a user.
///
/// The calling thread must be in the host's mount namespace.
pub fn decide(tree: &mut Tree, is_home: bool, is_confined: bool) -> Vec<Found> {
    let Some(mut image) = tree.homefs.image.take() else {
        return Vec::new();
    };
    let (is_first, is_back) = (image.home.is_none(), is_home && !image.has_locked);
    if let Some(view) = &mut image.view {
        view.is_confined |= is_confined;
        tree.homefs.had_shm = view.serves_shm;
        (tree.homefs.image, tree.homefs.is_back) = ((!is_back).then_some(image), is_back);
        return lay_out(tree).unwrap_or_else(|error| {
            let flaw = format!("/ ({error})");
            vec![Found::new(&destination::DIRECTORY_UNMOUNTABLE, flaw)]
        });
    }
    let mut found = Vec::new();
    image.directories.retain(|one| {
        let name = path_of(&one.path).display();
        let reason = match () {
            () if is_confined => Some("the user may not mount it here"),
            () if is_first => preference(tree, &one.path),
            () if is_back => Some(IS_HOME),
            () => None,
        };
        let own = |reason| {
            let obstacle = match reason {
                IS_SHARED | IS_HOME => &destination::DATA_SHARED,
                _ => &destination::DIRECTORY_LOCAL,
            };
            Found::at(obstacle, path_of(&one.path), reason)
        };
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

fn client_setup(tree: &Tree, image: &HomefsImage) -> ClientSetup {
    let uses = tree.uses();
    let is_code = |of: &&OpenFile| {
        uses.descriptors(of.id()).is_empty() && !of.is_writable() && tree.homefs.serves(&of.path)
    };
    let mapped = tree.files.iter().filter(is_code);
    // Only a build ID proves that this host's file has the same contents.
    let mapped = mapped.filter(|of| tree.build(of.id()).is_some());
    let twins = mapped.filter_map(|of| image.place_of(&of.path).filter(|_| is_here(tree, of)));
    ClientSetup {
        user: image.user.clone(),
        roots: image.directories.iter().map(|one| one.index).collect(),
        twins: twins.collect(),
        image: image.to_bytes(),
    }
}

/// Returns a mount namespace with the directories of `image`.
fn mount_directories(
    client: &Spawned,
    setup: ClientSetup,
    image: &HomefsImage,
) -> io::Result<OwnedFd> {
    image.directories.iter().try_for_each(make_mount_point)?;
    let top = client.mount(setup, export::open_all(image)?)?;
    setns::aside(|| {
        unshare(CloneFlags::CLONE_NEWNS)?;
        let none = None::<&str>;
        // Mount events propagate from the host, but not back to it.
        nix::mount::mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        let copies = mount::copy_from_detached(top, image.directories.iter().map(|one| one.index))?;
        for (one, copy) in image.directories.iter().zip(copies) {
            mount::attach(
                copy.as_fd(),
                &CString::new(symlinks::resolve(&one.path, true)?)?,
            )?;
        }
        Ok(setns::file(THREAD_SELF, CloneFlags::CLONE_NEWNS)?.into())
    })
}

/// A client that is not linked to its server yet.
#[derive(Debug)]
pub struct NewClient {
    /// Its move into a scope.
    pub adoption: Adoption,
    /// Its process.
    pub process: Spawned,
}

/// Starts a client and returns it, with a mount namespace that has what `image` serves. It ends with that namespace, and no
/// served file can be used before it is linked to its server.
pub fn mount(tree: &Tree, image: &HomefsImage) -> io::Result<(NewClient, PreparedNamespaces)> {
    let client = Spawned::new(program::FILE_CLIENT)?;
    let adoption = Adoption::start(client.pid)?;
    client.exempt_from_oom_killer()?;
    let setup = client_setup(tree, image);
    let mounts = match &image.view {
        Some(own) => {
            let view = ViewSetup {
                mount_points: tree
                    .homefs
                    .mount_points
                    .clone()
                    .ok_or(io::ErrorKind::Unsupported)?,
                is_confined: own.is_confined,
                ..ViewSetup::default()
            };
            let root = export::open_all(image)?
                .pop()
                .ok_or(io::ErrorKind::InvalidData)?;
            client.mount_view(setup, view, root, own.serves_shm)?
        }
        None => mount_directories(&client, setup, image)?,
    };
    let view = Arc::new(NamespaceView::new(Some((&mounts, &[][..])), Vec::new())?);
    let mounts = Some(mounts);
    let namespaces = PreparedNamespaces {
        mounts,
        view,
        client: Some(client.mailbox.try_clone()?),
    };
    let client = NewClient {
        adoption,
        process: client,
    };
    Ok((client, namespaces))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::homefs::ServedDirectory;
    use pmig_image::process::Image;
    use pmig_proto::MigrationId;
    use pmig_relay::files::FileUser;

    #[test]
    fn a_directory_that_the_user_may_not_mount_is_a_risk() {
        let mut tree = Tree::from(Image::empty(7));
        tree.homefs.image = Some(HomefsImage {
            export: MigrationId::HIDDEN,
            home: None,
            user: FileUser::default(),
            directories: vec![ServedDirectory {
                index: 0,
                path: b"/job".to_vec(),
                components: vec![[0o40755, 7, 8]],
            }],
            has_locked: false,
            view: None,
        });
        let found = decide(&mut tree, false, true);
        assert_eq!(
            Vec::from_iter(
                found
                    .iter()
                    .map(|found| (found.obstacle.code, &*found.object))
            ),
            [("directory-local", "/job (the user may not mount it here)")]
        );
        assert!(tree.homefs.image.is_none());
    }
}
