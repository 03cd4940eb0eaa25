// SPDX-License-Identifier: GPL-2.0
//! Lists a tree of the twin at the departure, and later finds what has changed in it.
//!
//! The inode number and the ctime decide that, and no program can keep both while it changes a file.

use crate::paths::Place;
use pmig_host::paths::path_of;
use pmig_sys::gone::UnlessGone;
use pmig_sys::xattr;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// What a replica has in common with its original, besides the contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// With the type.
    pub(crate) mode: u32,
    uid: u32,
    gid: u32,
    /// Zero for a directory, whose entries are compared instead.
    pub size: u64,
    mtime_ns: i64,
    /// For a directory, a checksum of its ACLs and its user's attributes. The ctime covers those of a file.
    xattrs: u32,
}

/// An entry that is not as it was at the departure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Relative to its tree.
    pub path: Vec<u8>,
    /// What it was then, if anything.
    pub base: Option<Attributes>,
    /// What it is now.
    pub now: Option<Attributes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    attributes: Attributes,
    /// The inode number and the ctime, but of a directory.
    version: (u64, i64),
}

/// The entries of a tree, by their relative paths. A directory sorts before its entries.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Snapshot(BTreeMap<Vec<u8>, Entry>);

fn nanoseconds(seconds: i64, rest: i64) -> i64 {
    seconds.wrapping_mul(1_000_000_000).wrapping_add(rest)
}

pub(crate) fn ctime_ns(inode: &Metadata) -> i64 {
    nanoseconds(inode.ctime(), inode.ctime_nsec())
}

impl Attributes {
    /// `inode` is what `path` has.
    pub(crate) fn of(inode: &Metadata, path: &Path) -> io::Result<Self> {
        let mut own = Self {
            mode: inode.mode(),
            uid: inode.uid(),
            gid: inode.gid(),
            size: inode.len(),
            mtime_ns: nanoseconds(inode.mtime(), inode.mtime_nsec()),
            xattrs: 0,
        };
        if inode.is_dir() {
            let counts =
                |name: &[u8]| name.starts_with(b"system.posix_acl_") || name.starts_with(b"user.");
            let all = xattr::all(path, counts).unless_gone()?.unwrap_or_default();
            let parts = all.iter().flat_map(|(name, value)| [name, value]);
            let xattrs = parts.fold(0, |sum, part| crc32c::crc32c_append(sum, part));
            own = Self {
                size: 0,
                mtime_ns: 0,
                xattrs,
                ..own
            };
        }
        Ok(own)
    }

    /// Reads what is at `place`, with its ctime.
    pub(crate) fn at(place: Option<&Place>) -> io::Result<Option<(Self, i64)>> {
        let Some(Place { path, .. }) = place else {
            return Ok(None);
        };
        let inode = fs::symlink_metadata(path).unless_gone()?;
        inode
            .map(|inode| Ok((Self::of(&inode, path)?, ctime_ns(&inode))))
            .transpose()
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFDIR
    }

    pub(crate) fn is_file(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFREG
    }
}

impl Snapshot {
    /// Lists what is below `part` of the tree at `root`, but for the paths that `is_ignored`. A tree that changes meanwhile gives
    /// an estimate.
    pub fn take(root: &Path, part: &[u8], is_ignored: &dyn Fn(&[u8]) -> bool) -> io::Result<Self> {
        let (mut entries, mut pending) = (BTreeMap::new(), vec![part.to_vec()]);
        while let Some(directory) = pending.pop() {
            let names = match fs::read_dir(root.join(path_of(&directory))) {
                Err(error) if error.kind() == io::ErrorKind::NotADirectory => None,
                names => names.unless_gone()?,
            };
            for entry in names.into_iter().flatten() {
                let entry = entry?;
                let path = path_of(&directory).join(entry.file_name());
                let path = path.into_os_string().into_encoded_bytes();
                if is_ignored(&path) {
                    continue;
                }
                let Some(inode) = entry.metadata().unless_gone()? else {
                    continue;
                };
                let mut version = (inode.ino(), ctime_ns(&inode));
                if inode.is_dir() {
                    pending.push(path.clone());
                    version = (0, 0);
                }
                let attributes = Attributes::of(&inode, &entry.path())?;
                entries.insert(
                    path,
                    Entry {
                        attributes,
                        version,
                    },
                );
            }
        }
        Ok(Self(entries))
    }

    /// Returns its paths.
    pub fn into_paths(self) -> impl Iterator<Item = Vec<u8>> {
        self.0.into_keys()
    }

    /// Returns the changes from `base` to it, sorted by path.
    pub fn changes_since(&self, base: &Self) -> Vec<Change> {
        let added = self.0.keys().filter(|path| !base.0.contains_key(*path));
        let mut changes = Vec::from_iter(base.0.keys().chain(added).filter_map(|path| {
            let [then, now] = [base, self].map(|snapshot| snapshot.0.get(path));
            (then != now).then(|| Change {
                path: path.clone(),
                base: then.map(|entry| entry.attributes),
                now: now.map(|entry| entry.attributes),
            })
        }));
        changes.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        changes
    }
}
