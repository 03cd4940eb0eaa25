// SPDX-License-Identifier: GPL-2.0
//! Finds another hard link for files whose opened name has been unlinked, as happens to every `sem_open` semaphore.
//! Such files migrate under the remaining name.

use nix::fcntl::openat2;
use nix::fcntl::OFlag;
use nix::fcntl::OpenHow;
use nix::fcntl::ResolveFlag;
use pmig_files::held;
use pmig_host::paths::path_of;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::collections::HashSet;
use std::collections::VecDeque;
use std::ffi::CStr;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::DirEntryExt;
use std::path::Path;
use std::path::PathBuf;

/// Maximum number of directory entries read per search, because the processes may be frozen meanwhile.
const MAX_ENTRIES: usize = 100_000;

/// Gives such files the path of a remaining link. If none is found, the file gets [`open::NAMED_ELSEWHERE`] and is
/// refused.
pub(crate) fn describe(tree: &mut Tree) -> Result<(), CaptureError> {
    let (found, hidden) = {
        let (uses, places) = (LazyCell::new(|| tree.uses()), held::places(tree));
        let kinds = [
            FileKind::Regular,
            FileKind::Directory,
            FileKind::Fifo,
            FileKind::Path,
        ];
        let is_unlinked = |of: &&OpenFile| kinds.contains(&of.kind()) && of.has(open::UNLINKED);
        let (mut found, mut hidden) = (Vec::new(), Vec::new());
        let mut known = HashMap::new();
        for of in tree.files.iter().filter(is_unlinked) {
            let held = held::hold(tree, &uses, &places, of);
            let held = held
                .and_then(|held| Ok((held.status()?, held)))
                .unless_gone();
            let Some((status, held)) = held.map_err(io(format!("inspect {}", of.display())))?
            else {
                continue;
            };
            if status.kind() == libc::S_IFDIR {
                if status.links != 0 || is_in_other_mounts(tree, of.id()) {
                    hidden.push(of.id());
                }
            } else if status.links != 0 {
                let path = known.entry((status.device, status.inode));
                match path.or_insert_with(|| find(tree, of, &held.path(), &status)) {
                    Some(path) => found.push((of.id(), path.clone())),
                    None => hidden.push(of.id()),
                }
            }
        }
        (found, hidden)
    };
    for id in hidden {
        add_flags(tree, id, open::NAMED_ELSEWHERE);
    }
    let mut shared = HashSet::new();
    for (id, path) in found {
        shared.extend(rename(tree, id, path));
    }
    // Any open file of an inode may end up representing it.
    for of in tree
        .files
        .iter_mut()
        .filter(|of| shared.contains(&of.object()))
    {
        of.file
            .flags
            .set(of.file.flags.get() | open::CONTENT_SHARED);
    }
    Ok(())
}

fn add_flags(tree: &mut Tree, id: u32, flags: u32) {
    if let Some(of) = tree.file_mut(id) {
        of.file.flags.set(of.file.flags.get() | flags);
    }
}

/// Sets the path of open file `id`. Returns its inode key if processes outside the tree share its data.
fn rename(tree: &mut Tree, id: u32, path: Vec<u8>) -> Option<(FileKind, u64, u64, bool)> {
    let of = tree.file_mut(id)?;
    let mut gone = open::UNLINKED | open::NAMED_ELSEWHERE | open::LINKABLE;
    if of.has(open::TMPFILE) {
        // O_TMPFILE contains O_DIRECTORY.
        gone |= open::TMPFILE | open::DIRECTORY;
    }
    of.file.flags.set(of.file.flags.get() & !gone);
    let former = std::mem::replace(&mut of.path, path);
    let shared = of.has(open::CONTENT_SHARED).then(|| of.object());
    if of.can_be_offered() && former != of.path && former.starts_with(b"/") {
        tree.former_names.insert(id, former);
    }
    shared
}

/// Returns whether the directory is used by a process in another mount namespace than the root process. The restore
/// helper would create it in the root process's namespace, where `..` would then lead.
fn is_in_other_mounts(tree: &Tree, id: u32) -> bool {
    let images = tree.processes.iter();
    let mut images = images.filter(|image| tree.space_of(image).is_some());
    images.any(|image| {
        let mut descriptors = image.tables().flat_map(|table| table.descriptors);
        let mut directories = image.directories();
        descriptors.any(|one| one.file.get() == id)
            || directories.any(|own| own.working == id || own.root == id)
    })
}

fn status_of(path: &Path) -> Option<Status> {
    let path = CString::new(path.as_os_str().as_bytes()).ok()?;
    file::status_of_path(&path, false).ok()
}

/// Finds a path to the file that the procfs `link` refers to.
fn find(tree: &Tree, of: &OpenFile, link: &CStr, status: &Status) -> Option<Vec<u8>> {
    let is_it = |path: &Path| {
        let found = status_of(path).filter(|_| path.is_absolute());
        found.is_some_and(|found| (found.device, found.inode) == (status.device, status.inode))
    };
    let same = |other: &&OpenFile| other.file.inode == of.file.inode;
    let mut open = tree.files.iter().filter(same);
    if let Some(other) = open.find(|other| is_it(path_of(&other.path))) {
        return Some(other.path.clone());
    }
    let directories = existing_ancestors(path_of(&of.path));
    let cached = directories.first().and_then(|near| cached(near, link));
    let cached = cached.filter(|path| is_it(path));
    let path = cached.or_else(|| search(&directories, status.inode, is_it))?;
    Some(path.into_os_string().into_vec())
}

/// Returns the existing ancestors of a path, from the nearest up to the root of their mount.
fn existing_ancestors(path: &Path) -> Vec<&Path> {
    let mut all = Vec::new();
    for directory in path.ancestors().skip(1) {
        let Some(status) = status_of(directory).filter(|one| one.kind() == libc::S_IFDIR) else {
            continue;
        };
        all.push(directory);
        if status.is_mount() {
            break;
        }
    }
    all
}

/// Returns the most recently cached dentry of the inode (`d_obtain_alias()`, fs/dcache.c). That is the remaining link
/// if it was created after the file was opened, wherever it is.
fn cached(directory: &Path, link: &CStr) -> Option<PathBuf> {
    let (kind, handle) = file::handle_of(link).ok()?;
    let mount = File::open(directory).ok()?;
    let found = file::open_by_handle(mount.as_fd(), kind, &handle).ok()?;
    fs::read_link(procfs::path::own_fd(found.as_raw_fd())).ok()
}

/// Searches below each directory in turn, breadth first. It does not cross mounts, whose server might be frozen.
fn search(directories: &[&Path], inode: u64, is_it: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_XDEV | ResolveFlag::RESOLVE_NO_SYMLINKS);
    let mut left = MAX_ENTRIES;
    let mut searched = None;
    for top in directories {
        let root = File::open(top).ok()?;
        let mut queue = VecDeque::from([PathBuf::new()]);
        while let Some(below) = queue.pop_front() {
            let Ok(held) = openat2(&root, &Path::new(".").join(&below), how) else {
                continue;
            };
            let entries = fs::read_dir(procfs::path::own_fd(held.as_raw_fd()));
            for entry in entries.into_iter().flatten().flatten() {
                left = left.checked_sub(1)?;
                let relative = below.join(entry.file_name());
                let path = top.join(&relative);
                if entry.ino() == inode && is_it(&path) {
                    return Some(path);
                }
                let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
                if is_directory && searched != Some(path.as_path()) {
                    queue.push_back(relative);
                }
            }
        }
        searched = Some(*top);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_in_another_directory_is_found() {
        let root = tempfile::tempdir().expect("a directory");
        let (near, far) = (root.path().join("a/b"), root.path().join("c/d/link"));
        fs::create_dir_all(&near).expect("made");
        fs::create_dir_all(root.path().join("c/d")).expect("made");
        fs::write(&far, "").expect("written");
        let inode = status_of(&far).expect("a status").inode;
        let gone = near.join("removed/name");
        let directories = existing_ancestors(&gone);
        assert_eq!(directories[0], near);
        assert_eq!(search(&directories[..2], inode, |_| true), None);
        assert_eq!(search(&directories, inode, |_| true), Some(far));
    }
}
