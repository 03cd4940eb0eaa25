// SPDX-License-Identifier: GPL-2.0
//! Digests by which two hosts find out whether they have the same small tree, and one host what has changed in a tree.

use crate::inode;
use crate::inode::Inode;
use crate::wire::Attributes;
use pmig_sys::gone::UnlessGone;
use pmig_sys::id_map::IdMap;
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
    let excluded: Vec<_> = excluded.iter().map(|entry| path.join(entry)).collect();
    let is_excluded = |entry: &[u8]| excluded.contains(&path.join(inode::as_path(entry)));
    let entries = match list(&root, is_excluded) {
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
    let excluded: Vec<_> = excluded.iter().map(|entry| root.join(entry)).collect();
    let (top, mut pending, mut digests) = (open_root(root)?, vec![PathBuf::new()], BTreeMap::new());
    while let Some(path) = pending.pop() {
        let Some(inode) = find(&top, path.as_os_str().as_bytes())? else {
            continue;
        };
        if inode.file_type() == FileType::Directory {
            let names = inode.names().unless_gone()?.into_iter().flatten();
            let children = names.map(|name| path.join(inode::as_path(&name)));
            pending.extend(children.filter(|child| !excluded.contains(&root.join(child))));
        }
        digests.insert(path, hash(inode, &IdMap::default())?);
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

/// Returns the sorted paths, unless the tree is too large.
fn list(root: &Inode, is_excluded: impl Fn(&[u8]) -> bool) -> io::Result<Option<Vec<Vec<u8>>>> {
    let (mut paths, mut visited, mut bytes) = (vec![Vec::new()], 0, 0);
    while let Some(path) = paths.get(visited).cloned() {
        visited += 1;
        let Some(inode) = find(root, &path)? else {
            continue;
        };
        if inode.file_type() == FileType::Directory {
            for entry in std::fs::read_dir(inode.magic_link())? {
                let child = inode::join(&path, entry?.file_name().as_bytes());
                if !is_excluded(&child) {
                    paths.push(child);
                }
                if paths.len() > MAX_ENTRIES {
                    return Ok(None);
                }
            }
        } else {
            bytes = inode.size().saturating_add(bytes);
        }
    }
    paths.sort_unstable();
    Ok((bytes <= MAX_BYTES).then_some(paths))
}

fn describe(path: &[u8], inode: Inode, map: &IdMap, limit: u64) -> io::Result<Vec<u8>> {
    let inode = inode.open(OFlags::RDONLY)?;
    let mut contents = blake3::Hasher::new();
    let mut attributes = Attributes::capture(&inode)?;
    attributes.translate(map);
    if inode.file_type() == FileType::RegularFile {
        contents.update_reader((&inode.file).take(limit))?;
    }
    let attributes = Attributes {
        atime: (0, 0),
        mtime: (0, 0),
        ..attributes
    };
    let contents = *contents.finalize().as_bytes();
    postcard::to_stdvec(&(path, inode.kind()?, attributes, contents)).map_err(io::Error::other)
}
