// SPDX-License-Identifier: GPL-2.0
//! Captures the ancestor directories of unix sockets, FIFOs and deleted files, which the destination may lack.

use crate::manifest::is_elsewhere;
use nix::sys::statfs::statfs;
use nix::sys::statfs::TMPFS_MAGIC;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::is_below;
use pmig_image::data;
use pmig_image::filesync::AncestorDirectory;
use pmig_image::tree::Tree;
use pmig_proto::CopyMode;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::Directory;
use pmig_wire::filesync::DIRECTORY_REMOVED;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::io;
use std::io::ErrorKind;

/// Mode bits of a directory such as /tmp: sticky, and writable by all.
const FOR_TEMPORARY_FILES: u32 = libc::S_ISVTX | libc::S_IWOTH;

/// Adds to `tree.ways` the ancestor directories that the destination may create: removed ones, temporary ones, and all
/// on local file systems if copies were requested.
pub fn describe(tree: &mut Tree, copies: Option<CopyMode>) {
    let is_asked_for = copies.is_some_and(|mode| mode != CopyMode::Memory);
    let known = std::mem::take(&mut tree.ways).into_iter();
    let mut all: BTreeMap<_, _> = known.map(|way| (way.path, way.directory)).collect();
    for path in entries(tree) {
        let mut existing = Vec::new();
        for way in ancestor_directories(&path) {
            match status_of(way) {
                Ok(status) if status.kind() == libc::S_IFDIR => existing.push((way, status)),
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    all.insert(way.to_vec(), removed(tree, way));
                }
                _ => {}
            }
        }
        if !may_be_created(&existing, is_asked_for) {
            continue;
        }
        for (way, status) in existing {
            let directory = Directory {
                mode: status.mode.into(),
                uid: status.uid.into(),
                gid: status.gid.into(),
            };
            all.insert(way.to_vec(), directory);
        }
    }
    // Sorting by path puts parents first.
    let all = all.into_iter();
    tree.ways = all
        .map(|(path, directory)| AncestorDirectory { directory, path })
        .collect();
}

/// Returns the paths whose ancestors must exist. A reboot removes the directories in `/run` that a service has open, such as
/// its working directory.
pub(super) fn entries(tree: &Tree) -> Vec<Vec<u8>> {
    let is_service = data::workload(tree).is_some() && tree.is_plain_service();
    let runtime = tree.files.iter().filter(|of| {
        is_service
            && of.kind() == FileKind::Directory
            && !of.is_made()
            && is_below(&of.path, b"/run")
            && tree.is_hosts(&of.path)
    });
    let ghosts = tree.ghost_paths().into_iter().map(<[u8]>::to_vec);
    ghosts
        .chain(runtime.map(|of| [&of.path[..], b"/entry"].concat()))
        .collect()
}

fn status_of(path: &[u8]) -> io::Result<Status> {
    file::status_of_path(&CString::new(path)?, false)
}

/// Returns whether the destination may create this chain of nested directories. On a network file system, a missing
/// directory means a missing mount.
fn may_be_created(directories: &[(&[u8], Status)], is_asked_for: bool) -> bool {
    let Some(last) = directories
        .last()
        .and_then(|(path, _)| CString::new(*path).ok())
    else {
        return false;
    };
    let is_temporary = |status: &Status| status.mode & FOR_TEMPORARY_FILES == FOR_TEMPORARY_FILES;
    let is_tmpfs = || statfs(last.as_c_str()).is_ok_and(|one| one.filesystem_type() == TMPFS_MAGIC);
    let is_local = is_asked_for || directories.iter().any(|(_, status)| is_temporary(status));
    (is_local || is_tmpfs()) && !is_elsewhere(&last)
}

/// Builds the record of a removed directory. Its owner and mode are known only if a process has it open.
fn removed(tree: &Tree, path: &[u8]) -> Directory {
    let open = tree.contents.iter().find_map(|contents| {
        let of = tree.file(contents.file.get())?;
        let is_it = of.kind() == FileKind::Directory && of.path == path;
        is_it.then(|| (of.file.mode.get(), contents.uid, contents.gid))
    });
    // A file server has only the user's rights, and could neither give it to root nor create files in it then.
    let user = tree.file_credentials().unwrap_or_default();
    let (mode, uid, gid) =
        open.unwrap_or((libc::S_IFDIR | 0o755, user.uid.into(), user.gid.into()));
    Directory {
        mode: (mode | DIRECTORY_REMOVED).into(),
        uid,
        gid,
    }
}
