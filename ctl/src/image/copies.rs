// SPDX-License-Identifier: GPL-2.0
//! What is known of files beside their records: builds of programs, extended attributes, directories on the way.

use super::split;
use super::validate::invalid;
use super::validate::resolve;
use super::ImageError;
use super::OpenFile;
use super::Tree;
use super::MAX_FILES;
use pmig_wire::contents::Contents;
use pmig_wire::contents::CONTENTS_OFFERED;
use pmig_wire::copy;
use pmig_wire::copy::Access;
use pmig_wire::copy::Attribute;
use pmig_wire::copy::Build;
use pmig_wire::copy::Directory;
use pmig_wire::copy::ATTRIBUTE_TOO_LONG;
use pmig_wire::copy::MAX_BUILD_ID;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::collections::HashMap;

/// The most bytes of all extended attributes.
const MAX_ATTRIBUTE_BYTES: usize = 1 << 26;
/// The longest name of an attribute (include/uapi/linux/limits.h, XATTR_NAME_MAX).
const NAME_MOST: usize = 255;
/// `-1` means "unchanged" to `chown`.
const NOBODY: u32 = u32::MAX;

/// Which build of a program or library a file is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileBuild {
    /// The fixed part.
    pub build: Build,
    /// The ELF build-id.
    pub id: Vec<u8>,
}

/// An extended attribute of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileAttribute {
    /// The [`pmig_wire::file::File`] that its [`Contents`] names.
    pub file: u32,
    /// Its name.
    pub name: Vec<u8>,
    /// Its value; `None` if that is too long to travel.
    pub value: Option<Vec<u8>>,
}

/// A file that the processes could change and have left behind on a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remnant {
    /// Its path as seen from the initial root.
    pub path: Vec<u8>,
    /// Its inode number there.
    pub inode: u64,
    /// Its size when they left, bytes.
    pub size: u64,
    /// When it had been changed last: seconds and nanoseconds.
    pub mtime: (i64, u32),
}

impl From<&Remnant> for copy::Remnant {
    fn from(one: &Remnant) -> Self {
        Self {
            inode: one.inode.into(),
            size: one.size.into(),
            mtime_seconds: one.mtime.0.into(),
            mtime_nanoseconds: one.mtime.1.into(),
        }
    }
}

/// A directory on the way to a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Way {
    /// The fixed part.
    pub directory: Directory,
    /// Its path as seen from the initial root.
    pub path: Vec<u8>,
}

impl Way {
    /// Whether the source has removed it.
    pub fn is_removed(&self) -> bool {
        self.directory.mode.get() & copy::DIRECTORY_REMOVED != 0
    }
}

fn parse<'a, T: pmig_wire::record::Payload>(
    record: &Record<'a>,
) -> Result<(&'a T, &'a [u8]), ImageError> {
    record.parse().map_err(ImageError::Decode)
}

/// Takes a record of one of these kinds. `size` is the sum of all bytes of attributes so far.
pub(super) fn take(
    tree: &mut Tree,
    size: &mut usize,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    let kind = record.kind;
    match kind {
        Kind::Build => {
            let (build, id) = parse::<Build>(record)?;
            tree.builds.push(FileBuild {
                build: *build,
                id: id.to_vec(),
            });
            bounded(kind, tree.builds.len())
        }
        Kind::Access => {
            tree.access.push(*parse::<Access>(record)?.0);
            bounded(kind, tree.access.len())
        }
        Kind::Attribute => {
            let (one, tail) = parse::<Attribute>(record)?;
            *size = size.saturating_add(tail.len());
            let damaged = ImageError::Decode(DecodeError::Size(kind as u16));
            let (name, value) = tail
                .split_at_checked(one.name.get() as usize)
                .ok_or(damaged)?;
            let too_long = one.flags.get() & ATTRIBUTE_TOO_LONG != 0;
            tree.attributes.push(FileAttribute {
                file: one.file.get(),
                name: name.to_vec(),
                value: (!too_long).then(|| value.to_vec()),
            });
            if *size > MAX_ATTRIBUTE_BYTES {
                return Err(ImageError::TooMany(kind));
            }
            bounded(kind, tree.attributes.len())
        }
        Kind::Directory => {
            let (directory, path) = parse::<Directory>(record)?;
            tree.ways.push(Way {
                directory: *directory,
                path: path.to_vec(),
            });
            bounded(kind, tree.ways.len())
        }
        Kind::Remnant => {
            let (one, path) = parse::<copy::Remnant>(record)?;
            tree.remnants.push(Remnant {
                path: path.to_vec(),
                inode: one.inode.get(),
                size: one.size.get(),
                mtime: (one.mtime_seconds.get(), one.mtime_nanoseconds.get()),
            });
            bounded(kind, tree.remnants.len())
        }
        _ => Err(ImageError::Unconsumed(kind)),
    }
}

fn bounded(kind: Kind, count: usize) -> Result<(), ImageError> {
    match count > MAX_FILES {
        true => Err(ImageError::TooMany(kind)),
        false => Ok(()),
    }
}

/// Whether a path names one place and nothing else: no `.`, `..` or empty part.
pub(super) fn is_plain(path: &[u8]) -> bool {
    let is_part = |part: &[u8]| !part.is_empty() && part != b"." && part != b"..";
    !path.contains(&0)
        && path
            .strip_prefix(b"/")
            .is_some_and(|rest| rest.split(|byte| *byte == b'/').all(is_part))
}

/// Whether a file can be offered: it is regular and has a name.
pub(super) fn can_be_offered(of: &OpenFile) -> bool {
    of.kind() == FileKind::Regular
        && !of.has(open::UNLINKED)
        && !of.has(open::TMPFILE)
        && !of.has(open::NO_PATH)
        && is_plain(&of.path)
}

/// What is said of files is said of files that there are.
pub(super) fn validate(tree: &Tree) -> Result<(), ImageError> {
    for one in &tree.builds {
        let id = one.build.file.get();
        let wrong = |reason| invalid(Kind::Build, id.into(), reason);
        if resolve(tree, Kind::Build, id.into(), id)?.kind() != FileKind::Regular {
            return wrong("only a regular file is a program");
        }
        if one.id.is_empty() || one.id.len() > MAX_BUILD_ID {
            return wrong("no build-id is that long");
        }
    }
    for pair in tree.builds.windows(2) {
        if let [one, next] = pair {
            if one.build.file == next.build.file {
                let id = one.build.file.get().into();
                return Err(ImageError::Duplicate(Kind::Build, id));
            }
        }
    }
    for one in &tree.access {
        let id = one.file.get();
        resolve(tree, Kind::Access, id.into(), id)?;
    }
    for one in &tree.attributes {
        let id = one.file;
        let wrong = |reason| invalid(Kind::Attribute, id.into(), reason);
        resolve(tree, Kind::Attribute, id.into(), id)?;
        if one.name.is_empty() || one.name.len() > NAME_MOST || one.name.contains(&0) {
            return wrong("an attribute cannot have this name");
        }
    }
    if !tree.remnants.iter().all(|one| is_plain(&one.path)) {
        return invalid(Kind::Remnant, 0, "a file cannot have this path");
    }
    for one in &tree.ways {
        let wrong = |reason| invalid(Kind::Directory, 0, reason);
        if !is_plain(&one.path) {
            return wrong("a directory cannot have this path");
        }
        if one.directory.uid.get() == NOBODY || one.directory.gid.get() == NOBODY {
            return wrong("nobody owns it");
        }
    }
    Ok(())
}

impl Tree {
    /// Which build the file with this identity is, if it is a program that says so.
    pub fn build(&self, id: u32) -> Option<&FileBuild> {
        let index = self
            .builds
            .binary_search_by_key(&id, |one| one.build.file.get())
            .ok()?;
        self.builds.get(index)
    }

    /// Whom the file with this identity belonged to where it was open, if that matters.
    pub fn access(&self, id: u32) -> Option<&Access> {
        let found = self.access.binary_search_by_key(&id, |one| one.file.get());
        self.access.get(found.ok()?)
    }

    /// The extended attributes of the file that the open file `id` stands for.
    pub fn attributes_of(&self, id: u32) -> impl Iterator<Item = (&[u8], &[u8])> {
        let first = self.attributes.partition_point(|one| one.file < id);
        let own = self.attributes.get(first..).unwrap_or_default().iter();
        own.take_while(move |one| one.file == id)
            .filter_map(|one| Some((one.name.as_slice(), one.value.as_deref()?)))
    }

    /// The paths at which the destination makes a file that is not a copy: deleted files and directories, FIFOs, unix sockets.
    pub fn made_paths(&self) -> BTreeSet<&[u8]> {
        let is_in_directory = |of: &&OpenFile| of.is_made() && !of.is_memory_file();
        let files = self.files.iter().filter(is_in_directory);
        let sockets = self.unix_sockets.iter().filter(|end| self.needs_place(end));
        let paths = files.map(|of| of.path.as_slice());
        let paths = paths.chain(sockets.map(|end| self.unix_path(end)));
        paths.filter(|path| is_plain(path)).collect()
    }

    /// The files that are offered: the open file that stands for each, all that lead to it, and what it is like.
    pub fn offered(&self) -> Vec<Offer<'_>> {
        let mut of_object: HashMap<_, Vec<&OpenFile>> = HashMap::new();
        for of in self.files.iter().filter(|of| can_be_offered(of)) {
            of_object.entry(of.object()).or_default().push(of);
        }
        let is_offered = |one: &&Contents| one.flags.get() & CONTENTS_OFFERED != 0;
        let offer = |contents: &Contents| {
            let first = self.file(contents.file.get())?;
            Some(Offer {
                first,
                group: of_object.remove(&first.object())?,
                contents: *contents,
            })
        };
        self.contents
            .iter()
            .filter(is_offered)
            .filter_map(offer)
            .collect()
    }
}

/// A file that the source offers.
#[derive(Debug)]
pub struct Offer<'a> {
    /// The open file that stands for it.
    pub first: &'a OpenFile,
    /// All open files that lead to it, under the same name.
    pub group: Vec<&'a OpenFile>,
    /// What it is like.
    pub contents: Contents,
}

/// The directories that lead to a path, from the root down, without the root.
pub(crate) fn ways(path: &[u8]) -> Vec<&[u8]> {
    let mut ways = Vec::new();
    let mut rest = split(path);
    while let Some((directory, _)) = rest {
        if directory != b"/" {
            ways.push(directory);
        }
        rest = split(directory);
    }
    ways.reverse();
    ways
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::tests::file;
    use crate::image::Image;
    use zerocopy::FromZeros;

    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        tree.files
            .push(file(1, FileKind::Regular, "/srv/data/file"));
        let mut contents = Contents::new_zeroed();
        contents.file.set(1);
        contents.flags.set(CONTENTS_OFFERED);
        tree.contents.push(contents);
        tree.builds.push(FileBuild {
            build: Build {
                file: 1.into(),
                segments: [7; 32],
            },
            id: vec![1; 20],
        });
        for value in [Some(b"value".to_vec()), None] {
            tree.attributes.push(FileAttribute {
                file: 1,
                name: b"user.note".to_vec(),
                value,
            });
        }
        tree.ways.push(Way {
            directory: Directory {
                mode: 0o40755.into(),
                uid: 1.into(),
                gid: 2.into(),
            },
            path: b"/srv".to_vec(),
        });
        tree.remnants.push(Remnant {
            path: b"/srv/data/journal".to_vec(),
            inode: 7,
            size: 8,
            mtime: (-9, 10),
        });
        tree
    }

    #[test]
    fn ways_lead_from_the_root_down() {
        assert_eq!(ways(b"/a/b/c"), [&b"/a"[..], b"/a/b"]);
        assert!(ways(b"/a").is_empty());
        assert!(ways(b"a").is_empty());
    }

    #[test]
    fn what_is_written_is_read() {
        let tree = tree();
        assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree.clone()));
        assert_eq!(tree.build(1).map(|one| one.id.len()), Some(20));
        let values: Vec<_> = tree.attributes_of(1).collect();
        assert_eq!(values, [(&b"user.note"[..], &b"value"[..])]);
        assert_eq!(tree.offered().len(), 1);
    }

    #[test]
    fn values_of_a_peer_are_checked() {
        let broken = |change: fn(&mut Tree)| {
            let mut tree = tree();
            change(&mut tree);
            Tree::from_records(&tree.to_records()).is_err()
        };
        assert!(!broken(|_| {}));
        assert!(broken(|tree| tree.builds[0].id.clear()));
        assert!(broken(|tree| tree.builds[0].id = vec![0; 65]));
        assert!(broken(|tree| tree.builds.push(tree.builds[0].clone())));
        assert!(broken(|tree| tree.builds[0].build.file = 2.into()));
        assert!(broken(|tree| tree.attributes[0].name.clear()));
        assert!(broken(|tree| tree.attributes[0].name = b"a\0".to_vec()));
        assert!(broken(|tree| tree.attributes[0].file = 2));
        assert!(broken(|tree| tree.ways[0].path = b"/srv/../etc".to_vec()));
        assert!(broken(|tree| tree.ways[0].path = b"srv".to_vec()));
        assert!(broken(|tree| tree.remnants[0].path = b"/srv/..".to_vec()));
        assert!(broken(|tree| tree.ways[0].directory.uid = u32::MAX.into()));
        assert!(broken(|tree| tree.files[0].path = b"/a/../b".to_vec()));
        assert!(broken(
            |tree| tree.files[0].file.flags = open::UNLINKED.into()
        ));
    }
}
