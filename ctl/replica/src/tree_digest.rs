// SPDX-License-Identifier: GPL-2.0
//! Digests by which two hosts find out whether they have the same small tree, and one host what has changed in a tree.

use crate::attributes;
use crate::inode;
use crate::inode::Inode;
use pmig_sys::gone::UnlessGone;
use pmig_sys::id_map::IdMap;
use pmig_sys::walk::Walk;
use rustix::fs;
use rustix::fs::FileType;
use rustix::fs::OFlags;
use std::collections::BTreeMap;
use std::io;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::path::PathBuf;

/// Both hosts read the tree during admission, which has a time limit.
const MAX_BYTES: u64 = 1 << 30;
const MAX_ENTRIES: usize = 20_000;

/// Hashes the names, kinds, contents, link targets, modes, owners and xattrs of a directory tree, file or symlink.
///
/// `excluded` are absolute, or relative to `path`. Returns `None`, before it reads any data, above 20,000 entries or 1 GiB,
/// or if the tree contains a mount point.
pub fn digest(path: &Path, excluded: &[PathBuf]) -> io::Result<Option<String>> {
    digest_with(path, excluded, &IdMap::default())
}

/// Like [`digest`], of a copy whose owners and ACLs `map` has translated.
pub fn digest_with(path: &Path, excluded: &[PathBuf], map: &IdMap) -> io::Result<Option<String>> {
    let root = open_root(path)?;
    let entries = match list(path, excluded, true) {
        Ok(Some(entries)) => entries,
        Err(error) if error.kind() != io::ErrorKind::CrossesDevices => return Err(error),
        _ => return Ok(None),
    };
    let mut hasher = blake3::Hasher::new();
    for entry in entries {
        if let Some(inode) = find(&root, &entry)? {
            hasher.update(&describe(&entry, inode, map, MAX_BYTES + 1)?);
        }
    }
    Ok(Some(hasher.finalize().to_string()))
}

/// Hashes the same properties of each inode of a tree of any size, by its path relative to `root`.
pub fn inode_digests(root: &Path, excluded: &[PathBuf]) -> io::Result<BTreeMap<PathBuf, String>> {
    let (top, mut digests) = (open_root(root)?, BTreeMap::new());
    for path in list(root, excluded, false)?.unwrap_or_default() {
        if let Some(inode) = find(&top, &path)? {
            digests.insert(
                inode::as_path(&path).into(),
                hash(inode, &IdMap::default())?,
            );
        }
    }
    Ok(digests)
}

/// Returns one of the [`inode_digests`], unless that inode is missing. `map` translates its owners and ACLs.
pub fn inode_digest(root: &Path, path: &Path, map: &IdMap) -> io::Result<Option<String>> {
    let Some(top) = open_root(root).unless_gone()? else {
        return Ok(None);
    };
    find(&top, path.as_os_str().as_bytes())?
        .map(|inode| hash(inode, map))
        .transpose()
}

fn hash(inode: Inode, map: &IdMap) -> io::Result<String> {
    Ok(blake3::hash(&describe(b"", inode, map, u64::MAX)?).to_string())
}

fn open_root(path: &Path) -> io::Result<Inode> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Inode::new(fs::open(path, flags, fs::Mode::empty())?)
}

/// The root need not be a directory.
fn find(root: &Inode, path: &[u8]) -> io::Result<Option<Inode>> {
    match path {
        [] => Inode::new(root.file.try_clone()?.into()).map(Some),
        _ => root.find(path),
    }
}

/// Returns the sorted paths, unless the size of the tree `is_limited`, and too large. Fails at a mount point.
fn list(root: &Path, excluded: &[PathBuf], is_limited: bool) -> io::Result<Option<Vec<Vec<u8>>>> {
    let excluded = Vec::from_iter(excluded.iter().map(|entry| root.join(entry)));
    let (mut walk, mut paths, mut bytes) = (Walk::new(root, b"")?, Vec::new(), 0u64);
    while let Some(entry) = walk.advance()? {
        let is_root = entry.path.is_empty();
        if !is_root && excluded.contains(&root.join(inode::as_path(&entry.path))) {
            continue;
        }
        match entry.status().unless_gone()? {
            None => continue,
            Some(status) if status.is_mount() && !is_root => {
                return Err(rustix::io::Errno::XDEV.into())
            }
            Some(status) if status.kind() == libc::S_IFDIR => walk.enter(&entry)?,
            Some(status) => bytes = bytes.saturating_add(status.size),
        }
        paths.push(entry.path);
        if is_limited && (paths.len() > MAX_ENTRIES || bytes > MAX_BYTES) {
            return Ok(None);
        }
    }
    paths.sort_unstable();
    Ok(Some(paths))
}

fn describe(path: &[u8], inode: Inode, map: &IdMap, limit: u64) -> io::Result<Vec<u8>> {
    let inode = inode.open(OFlags::RDONLY)?;
    let mut contents = blake3::Hasher::new();
    let mut attributes = attributes::capture(&inode)?;
    attributes::translate(&mut attributes, map);
    if inode.file_type() == FileType::RegularFile {
        contents.update_reader((&inode.file).take(limit))?;
    }
    (attributes.atime, attributes.mtime) = Default::default();
    let contents = *contents.finalize().as_bytes();
    postcard::to_vec(&(path, inode.kind()?, attributes, contents)).map_err(io::Error::other)
}
