// SPDX-License-Identifier: GPL-2.0
//! Checks which files of this host a user could open, create and replace. The kernel does the checks, so ACLs and all
//! ancestor directories count.

use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::fcntl::AT_FDCWD;
use nix::unistd;
use nix::unistd::AccessFlags;
use pmig_core::admission::checks_opener;
use pmig_host::paths::path_of;
use pmig_image::file::OpenFile;
use pmig_image::kernel_files::is_namespace;
use pmig_image::kernel_files::is_of_init;
use pmig_image::tree::Tree;
use pmig_image::user::User;
use pmig_sys::gone::UnlessGone;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Returns the paths that root would open, create, replace or remove for `tree`, and that `user` could not.
pub(crate) fn violations(user: &User, tree: &Tree) -> io::Result<BTreeSet<String>> {
    // Its paths exist only once it is created, and are then accessed with his rights alone.
    if tree.container.is_some() {
        let is_odd = |of: &&OpenFile| {
            tree.kernel_file(of.id()).is_some() && (of.is_writable() || checks_opener(&of.path))
        };
        return Ok(tree
            .files
            .iter()
            .filter(is_odd)
            .map(OpenFile::display)
            .collect());
    }
    user.act(|| {
        let opened = tree
            .files
            .iter()
            .filter(|of| !may_open(user, tree, of))
            .map(|of| &of.path);
        let watched = tree
            .watches
            .iter()
            .map(|one| &one.path)
            .filter(|path| !may_access(path_of(path), AccessFlags::R_OK));
        let offered = tree.offered().into_iter().map(|one| &one.first.path);
        let sockets = tree
            .unix_sockets
            .iter()
            .filter(|end| end.file.is_some())
            .map(|end| {
                let place = tree.socket_states.places.get(&end.id());
                place.map_or(&end.name, |place| &place.path)
            });
        let left = tree.remnants.iter().map(|one| &one.path);
        let left = left.filter(|path| !matches!(path_of(path).try_exists(), Ok(false)));
        let (directories, links): (Vec<_>, Vec<_>) = tree
            .copied
            .nodes
            .iter()
            .partition(|one| one.kind() == libc::S_IFDIR);
        let closed = directories
            .into_iter()
            .map(|one| &one.path)
            .filter(|path| !may_access(path_of(path), AccessFlags::X_OK));
        let placed = offered
            .chain(links.into_iter().map(|one| &one.path))
            .chain(sockets)
            .chain(left)
            .filter(|path| !may_replace(user, path_of(path)));
        Ok(opened
            .chain(watched)
            .chain(placed)
            .chain(closed)
            // The home node decides on its own files.
            .filter(|path| tree.homefs.view().is_none() || !tree.homefs.serves(path))
            .map(|path| path_of(path).display().to_string())
            .collect())
    })
}

/// Checks access to `path`. A missing file passes, because it has an obstacle of its own.
fn may_access(path: &Path, what: AccessFlags) -> bool {
    matches!(
        unistd::faccessat(AT_FDCWD, path, what, AtFlags::AT_EACCESS),
        Ok(()) | Err(Errno::ENOENT)
    )
}

fn may_open(user: &User, tree: &Tree, of: &OpenFile) -> bool {
    let path = path_of(&of.path);
    let mut how = AccessFlags::empty();
    how.set(AccessFlags::W_OK, of.is_writable());
    how.set(
        AccessFlags::R_OK,
        of.has(open::READ) || !of.is_writable() && !of.has(open::PATH),
    );
    match of.kind() {
        _ if tree.kernel_file(of.id()).is_some() => {
            !of.is_writable() && is_public(tree, &of.display())
        }
        _ if of.is_deleted() || of.is_unlinked_node() => may_create(path),
        FileKind::Fifo => may_replace(user, path),
        FileKind::Regular | FileKind::Directory | FileKind::MemoryDevice | FileKind::Path => {
            may_access(path, how)
        }
        _ => true,
    }
}

/// Returns whether a procfs or sysfs file reveals nothing new to the user if root opens it. Some check the opener's
/// credentials.
fn is_public(tree: &Tree, path: &str) -> bool {
    let is_own = |pid: &str| pid.parse().is_ok_and(|pid| tree.place_of(pid).is_some());
    match path.split('/').collect::<Vec<_>>()[..] {
        _ if checks_opener(path.as_bytes()) => false,
        _ if is_of_init(path.as_bytes()) || is_namespace(path.as_bytes()) => true,
        ["", "proc", pid, _] | ["", "proc", pid, "task", _, _] if is_own(pid) => true,
        ["", "proc" | "sys", first, ..] if first.parse::<u32>().is_err() => {
            fs::canonicalize(path).is_ok_and(|real| real.as_os_str() == path)
                && may_access(Path::new(path), AccessFlags::R_OK)
        }
        _ => false,
    }
}

/// Returns whether the user may create entries in the nearest existing ancestor of `path`.
fn may_create(path: &Path) -> bool {
    let last = path
        .ancestors()
        .skip(1)
        .find(|one| !matches!(one.try_exists(), Ok(false)));
    last.is_some_and(|last| may_access(last, AccessFlags::W_OK | AccessFlags::X_OK))
}

/// Like [`may_create`], and an existing file at `path` must belong to the user.
fn may_replace(user: &User, path: &Path) -> bool {
    may_create(path)
        && fs::symlink_metadata(path)
            .unless_gone()
            .is_ok_and(|found| found.is_none_or(|found| found.uid() == user.uid))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authz::privileges::tests::alice;
    use pmig_image::process::Image;
    use pmig_wire::file::File;
    use pmig_wire::ghost_files::CONTENTS_OFFERED;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::chown;
    use std::os::unix::fs::PermissionsExt;
    use zerocopy::FromZeros;

    #[test]
    fn only_paths_that_the_user_can_access_are_allowed() {
        let top = tempfile::tempdir_in("/tmp").expect("a directory");
        let at = |name: &str| top.path().join(name);
        fs::create_dir(at("closed")).expect("made");
        for (name, uid, mode) in [
            ("", 0, 0o1777),
            ("closed", 0, 0o700),
            ("closed/hers", 1500, 0o666),
            ("public", 0, 0o644),
            ("secret", 0, 0o600),
            ("hers", 1500, 0o600),
        ] {
            if !at(name).exists() {
                fs::write(at(name), "").expect("made");
            }
            chown(at(name), Some(uid), None).expect("root runs this");
            fs::set_permissions(at(name), PermissionsExt::from_mode(mode)).expect("set");
        }
        for (name, flags, comes, is_allowed) in [
            ("public", open::READ, false, true),
            ("public", open::WRITE, false, false),
            ("public", open::READ, true, false),
            ("secret", 0, false, false),
            ("closed/hers", open::READ, false, false),
            ("closed/new", open::READ, true, false),
            ("hers", open::WRITE, true, true),
            ("new/new", open::WRITE, true, true),
        ] {
            let mut tree = Tree::default();
            let file = File {
                kind: (FileKind::Regular as u16).into(),
                flags: flags.into(),
                ..File::new_zeroed()
            };
            tree.files.push(OpenFile {
                file,
                path: at(name).as_os_str().as_bytes().to_vec(),
            });
            if comes {
                tree.contents.push(FromZeros::new_zeroed());
                tree.contents[0].flags.set(CONTENTS_OFFERED);
            }
            let found = violations(&alice(), &tree).expect("asked");
            assert_eq!(found.is_empty(), is_allowed, "{name} {flags} {comes}");
        }
    }

    #[test]
    fn proc_files_of_other_processes_are_refused() {
        let tree = Tree::from(Image::empty(5));
        assert!(is_public(&tree, "/proc/5/stat") && is_public(&tree, "/proc/meminfo"));
        for path in [
            "/proc/1/maps",
            "/proc/5/../1/maps",
            "/proc//1/maps",
            "/proc/self/maps",
            "/tmp/link",
            "/proc/kallsyms",
        ] {
            assert!(!is_public(&tree, path), "{path}");
        }
    }
}
