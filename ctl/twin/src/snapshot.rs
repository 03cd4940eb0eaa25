// SPDX-License-Identifier: GPL-2.0
//! Lists a tree of the twin at the departure, and later finds what has changed in it.
//!
//! The inode number and the ctime decide that, and no program can keep both while it changes a file.

use crate::paths::Place;
use pmig_host::paths::path_of;
use pmig_sys::gone::UnlessGone;
use pmig_sys::xattr;
use rayon::prelude::*;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;

/// What a replica has in common with its original, besides the contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// With the type.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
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

/// The entries of a tree, sorted by their relative paths, and so each directory before its entries.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Snapshot(Vec<(Box<[u8]>, Entry)>);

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

/// Returns whether `path` is in one of `units`, of which the empty one is the whole tree.
pub(crate) fn is_in_unit(path: &[u8], units: &BTreeSet<Vec<u8>>) -> bool {
    units
        .iter()
        .any(|unit| path_of(path).starts_with(path_of(unit)))
}

impl Entry {
    /// Reads what is at the relative `path`, which is no directory.
    fn at(root: &File, path: &[u8]) -> io::Result<Option<Self>> {
        let Some(place) = Place::find(root, path)? else {
            return Ok(None);
        };
        let of = |inode: Metadata| {
            Ok(Self {
                attributes: Attributes::of(&inode, &place.path)?,
                version: (inode.ino(), ctime_ns(&inode)),
            })
        };
        fs::symlink_metadata(&place.path)
            .unless_gone()?
            .map(of)
            .transpose()
    }
}

/// Selects paths relative to their tree.
pub type Filter<'a> = &'a (dyn Fn(&[u8]) -> bool + Sync);

/// Returns what `visit` makes of each entry below `part` of the tree at `root`, but for the paths that `is_ignored`. The work waits
/// for it, so it uses all CPUs.
fn walk<T: Send>(
    root: &Path,
    part: &[u8],
    is_ignored: Filter<'_>,
    visit: impl Fn(&[u8], Entry) -> Option<T> + Sync,
) -> io::Result<Vec<T>> {
    let list = |mut path: Vec<u8>| {
        let (mut found, mut directories) = (Vec::new(), Vec::new());
        let names = match fs::read_dir(root.join(path_of(&path))) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => None,
            names => names.unless_gone()?,
        };
        path.extend((!path.is_empty()).then_some(b'/'));
        let length = path.len();
        for entry in names.into_iter().flatten() {
            let entry = entry?;
            path.truncate(length);
            path.extend_from_slice(entry.file_name().as_encoded_bytes());
            if is_ignored(&path) {
                continue;
            }
            let Some(inode) = entry.metadata().unless_gone()? else {
                continue;
            };
            let mut version = (inode.ino(), ctime_ns(&inode));
            if inode.is_dir() {
                directories.push(path.clone());
                version = (0, 0);
            }
            let attributes = Attributes::of(&inode, &entry.path())?;
            found.extend(visit(
                &path,
                Entry {
                    attributes,
                    version,
                },
            ));
        }
        Ok((found, directories))
    };
    let (mut all, mut level) = (Vec::new(), vec![part.to_vec()]);
    while !level.is_empty() {
        let lists: io::Result<Vec<_>> = level.par_drain(..).map(list).collect();
        for (found, directories) in lists? {
            all.extend(found);
            level.extend(directories);
        }
    }
    Ok(all)
}

impl Snapshot {
    /// Lists what is below `part` of the tree at `root`, but for the paths that `is_ignored`.
    pub fn take(root: &Path, part: &[u8], is_ignored: Filter<'_>) -> io::Result<Self> {
        let mut entries = walk(root, part, is_ignored, |path, entry| {
            Some((Box::<[u8]>::from(path), entry))
        })?;
        entries.par_sort_unstable_by(|one, other| one.0.cmp(&other.0));
        Ok(Self(entries))
    }

    /// Returns its paths.
    pub fn into_paths(self) -> impl Iterator<Item = Vec<u8>> {
        self.0.into_iter().map(|(path, _)| path.into())
    }

    /// Returns those of its files in the tree at `root` that are unchanged and whose inode `is_wanted`. Its `copies` count as unchanged.
    pub(crate) fn unchanged(
        &self,
        root: &File,
        is_wanted: impl Fn(u64) -> bool,
        copies: &BTreeSet<Vec<u8>>,
    ) -> io::Result<Vec<Change>> {
        let mut found = Vec::new();
        for (path, base) in self.0.iter().filter(|(_, base)| base.attributes.is_file()) {
            let is_copy = copies.contains(&**path);
            let is_same = |now: Entry| now == *base || is_copy && now.attributes == base.attributes;
            if (is_copy || is_wanted(base.version.0))
                && Entry::at(root, path)?
                    .is_some_and(|now| is_same(now) && is_wanted(now.version.0))
            {
                found.push(Change {
                    path: path.to_vec(),
                    base: Some(base.attributes),
                    now: Some(base.attributes),
                });
            }
        }
        Ok(found)
    }

    /// Returns what has changed since in the tree at `root`, and all that is in `units`, sorted by path. A tree that changes meanwhile
    /// gives an estimate.
    pub fn changes(
        &self,
        root: &Path,
        is_ignored: Filter<'_>,
        units: &BTreeSet<Vec<u8>>,
    ) -> io::Result<Vec<Change>> {
        let is_seen = Vec::from_iter(self.0.iter().map(|_| AtomicBool::new(false)));
        let change = |path: &[u8], [base, now]: [Option<Entry>; 2]| Change {
            path: path.to_vec(),
            base: base.map(|entry| entry.attributes),
            now: now.map(|entry| entry.attributes),
        };
        let mut changes = walk(root, b"", is_ignored, |path, now| {
            let index = self.0.binary_search_by(|(own, _)| (**own).cmp(path)).ok();
            let base = index.map(|index| {
                is_seen[index].store(true, Ordering::Relaxed);
                self.0[index].1
            });
            let is_listed = base != Some(now) || is_in_unit(path, units);
            is_listed.then(|| change(path, [base, Some(now)]))
        })?;
        let deleted = self
            .0
            .iter()
            .zip(is_seen)
            .filter(|(_, is_seen)| !is_seen.load(Ordering::Relaxed));
        changes.extend(deleted.map(|((path, base), _)| change(path, [Some(*base), None])));
        changes.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        // A directory that changes meanwhile may list a name twice.
        changes.dedup_by(|next, one| next.path == one.path);
        Ok(changes)
    }
}
