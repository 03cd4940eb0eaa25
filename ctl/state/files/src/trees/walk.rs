// SPDX-License-Identifier: GPL-2.0
//! Walks a copied tree without crossing mount points, and says of each entry why it cannot be copied.

use crate::manifest::SPECIAL;
use pmig_host::paths::split;
use pmig_host::symlinks::Parent;
use pmig_sys::credentials;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_sys::walk::Walk;
use std::collections::HashSet;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// The longest path that leaves room for the name of a staged file.
const MAX_PATH: usize = libc::PATH_MAX as usize - 64;

/// Another migration may be staging files under such names.
pub(super) const RESERVED: &str = "names that begin with .pmig- are reserved";

/// A file of any type in a tree.
pub struct Entry {
    pub path: Vec<u8>,
    pub status: Status,
    /// Opened with `O_PATH`.
    pub handle: Arc<OwnedFd>,
    /// Why it cannot be copied.
    pub skipped: Option<&'static str>,
}

/// Calls `visit` for `root` and all below it, parents first, except for the directories in `known`. Returns the
/// directories that it has entered. What disappears meanwhile is left out. With an `owner`, it skips what is not his.
pub fn walk(
    root: &[u8],
    known: &HashSet<Vec<u8>>,
    owner: Option<&FileCredentials>,
    mut visit: impl FnMut(Entry) -> io::Result<()>,
) -> io::Result<Vec<Vec<u8>>> {
    walk_with_reserved(root, known, owner, |entry| match entry.skipped {
        Some(RESERVED) => Ok(()),
        _ => visit(entry),
    })
}

/// Like [`walk`], but also visits the entries with [`RESERVED`] names, as skipped ones.
pub(super) fn walk_with_reserved(
    root: &[u8],
    known: &HashSet<Vec<u8>>,
    owner: Option<&FileCredentials>,
    mut visit: impl FnMut(Entry) -> io::Result<()>,
) -> io::Result<Vec<Vec<u8>>> {
    let _user = credentials::assume(owner)?;
    let is_foreign = |status: &Status| {
        owner.is_some_and(|own| {
            status.uid != own.uid || status.gid != own.gid && !own.groups.contains(&status.gid)
        })
    };
    let mut entered = Vec::new();
    let Some(parent) = Parent::of(root).unless_gone()? else {
        return Ok(entered);
    };
    let mut walk = Walk::new(&parent.reach(root), root)?;
    while let Some(mut entry) = walk.advance()? {
        let Some(handle) = entry.pin().unless_gone()? else {
            continue;
        };
        let (status, is_root) = (entry.status()?, entry.path == root);
        let is_directory = status.kind() == libc::S_IFDIR;
        if known.contains(&entry.path) || is_root && !is_directory {
            continue;
        }
        let is_reserved = split(&entry.path).is_some_and(|(_, name)| name.starts_with(b".pmig-"));
        let skipped = match status.kind() {
            _ if is_reserved && !is_root => Some(RESERVED),
            _ if is_foreign(&status) && !is_root => Some("it has another owner or group"),
            _ if status.is_mount() && !is_root => Some("a mount point"),
            _ if entry.path.len() > MAX_PATH => Some("its path is too long"),
            libc::S_IFREG if status.attributes & SPECIAL != 0 => {
                Some("immutable, append-only, encrypted or under fs-verity")
            }
            libc::S_IFREG | libc::S_IFDIR | libc::S_IFLNK => None,
            _ => Some("a socket, FIFO or device"),
        };
        if is_directory && skipped.is_none() {
            walk.enter(&entry)?;
            entered.push(entry.path.clone());
        }
        visit(Entry {
            path: entry.path,
            status,
            handle,
            skipped,
        })?;
    }
    Ok(entered)
}
