// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of file synchronization.

use crate::files::databases::StoredId;
use crate::files::databases::StoredIds;
use crate::image::error::ImageError;
use crate::image::file::OpenFile;
use crate::image::filesync::AncestorDirectory;
use crate::image::filesync::FileAttribute;
use crate::image::filesync::FileBuild;
use crate::image::filesync::ManifestEntry;
use crate::image::filesync::StaleCopy;
use crate::image::limits::MAX_FILES;
use crate::image::references::invalid;
use crate::image::references::resolve;
use crate::image::tree::Tree;
use crate::resources::filesync::tree_codec;
use pmig_host::paths::is_plain;
use pmig_wire::file::FileKind;
use pmig_wire::filesync;
use pmig_wire::filesync::Access;
use pmig_wire::filesync::Attribute;
use pmig_wire::filesync::Build;
use pmig_wire::filesync::Directory;
use pmig_wire::filesync::ATTRIBUTE_TOO_LONG;
use pmig_wire::filesync::MAX_BUILD_ID;
use pmig_wire::ghost_files::Contents;
use pmig_wire::ghost_files::CONTENTS_OFFERED;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::collections::BTreeSet;
use std::collections::HashMap;

/// Maximum total size of all extended attributes, in bytes.
const MAX_ATTRIBUTE_BYTES: usize = 1 << 26;
/// `XATTR_NAME_MAX` of include/uapi/linux/limits.h.
const MAX_XATTR_NAME: usize = 255;
/// `-1` means "unchanged" to `chown`.
const NOBODY: u32 = u32::MAX;

fn parse<'a, T: pmig_wire::record::Payload>(
    record: &Record<'a>,
) -> Result<(&'a T, &'a [u8]), ImageError> {
    record.parse().map_err(ImageError::Decode)
}

/// Decodes one record of this module. `size` accumulates the bytes of extended attributes.
pub(crate) fn take(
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
            tree.ways.push(AncestorDirectory {
                directory: *directory,
                path: path.to_vec(),
            });
            bounded(kind, tree.ways.len())
        }
        Kind::Remnant => {
            let (one, path) = parse::<filesync::Remnant>(record)?;
            tree.remnants.push(StaleCopy {
                path: path.to_vec(),
                inode: one.inode.get(),
                size: one.size.get(),
                mtime: (one.mtime_seconds.get(), one.mtime_nanoseconds.get()),
            });
            bounded(kind, tree.remnants.len())
        }
        Kind::CopiedRoot | Kind::CopiedNode => tree_codec::take(&mut tree.copied, record),
        Kind::Database => {
            let (database, tail) = parse::<filesync::Database>(record)?;
            let file = database.file.get();
            if tail.is_empty() {
                tree.databases.push(*database);
                return bounded(kind, tree.databases.len());
            }
            let fields = tail
                .split_first_chunk()
                .and_then(|(pid, address)| Some((*pid, address.try_into().ok()?)));
            let Some((pid, address)) = fields else {
                return invalid(kind, file.into(), "the tail is no PID and address");
            };
            let all = &mut tree.parts.get_mut::<StoredIds>().0;
            all.push(StoredId {
                file,
                pid: u32::from_le_bytes(pid),
                address: u64::from_le_bytes(address),
            });
            bounded(kind, all.len())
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

/// Checks that each record refers to an existing file and has valid names, paths and owners.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    for one in &tree.builds {
        let id = one.build.file.get();
        let wrong = |reason| invalid(Kind::Build, id.into(), reason);
        if resolve(tree, Kind::Build, id.into(), id)?.kind() != FileKind::Regular {
            return wrong("only a regular file has a build ID");
        }
        if one.id.is_empty() || one.id.len() > MAX_BUILD_ID {
            return wrong("invalid build ID length");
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
    for one in &tree.databases {
        let id = one.file.get();
        resolve(tree, Kind::Database, id.into(), id)?;
    }
    for one in &tree.attributes {
        let id = one.file;
        let wrong = |reason| invalid(Kind::Attribute, id.into(), reason);
        resolve(tree, Kind::Attribute, id.into(), id)?;
        if one.name.is_empty() || one.name.len() > MAX_XATTR_NAME || one.name.contains(&0) {
            return wrong("invalid extended attribute name");
        }
    }
    if !tree.remnants.iter().all(|one| is_plain(&one.path)) {
        return invalid(Kind::Remnant, 0, "invalid file path");
    }
    for one in &tree.ways {
        let wrong = |reason| invalid(Kind::Directory, 0, reason);
        if !is_plain(&one.path) {
            return wrong("invalid directory path");
        }
        if one.directory.uid.get() == NOBODY || one.directory.gid.get() == NOBODY {
            return wrong("invalid UID or GID");
        }
    }
    Ok(())
}

impl Tree {
    /// Returns the build of file `id`, if it is an ELF file with a build ID.
    pub fn build(&self, id: u32) -> Option<&FileBuild> {
        let index = self
            .builds
            .binary_search_by_key(&id, |one| one.build.file.get())
            .ok()?;
        self.builds.get(index)
    }

    /// Returns the owner and mode that file `id` had on the source, if they were recorded.
    pub(crate) fn access(&self, id: u32) -> Option<&Access> {
        let found = self.access.binary_search_by_key(&id, |one| one.file.get());
        self.access.get(found.ok()?)
    }

    /// Returns the extended attributes of the inode that open file `id` represents.
    pub(crate) fn attributes_of(&self, id: u32) -> impl Iterator<Item = (&[u8], &[u8])> {
        let first = self.attributes.partition_point(|one| one.file < id);
        let own = self.attributes.get(first..).unwrap_or_default().iter();
        own.take_while(move |one| one.file == id)
            .filter_map(|one| Some((one.name.as_slice(), one.value.as_deref()?)))
    }

    /// Returns the paths at which the destination creates something other than a copy: deleted files and directories,
    /// FIFOs, unix sockets.
    pub(crate) fn ghost_paths(&self) -> BTreeSet<&[u8]> {
        let is_in_directory = |of: &&OpenFile| of.is_made() && !of.is_memory_file();
        let files = self.files.iter().filter(is_in_directory);
        let sockets = self.unix_sockets.iter().filter(|end| self.needs_place(end));
        let paths = files.map(|of| of.path.as_slice());
        let paths = paths.chain(sockets.map(|end| self.unix_path(end)));
        paths.filter(|path| is_plain(path)).collect()
    }

    /// Returns the file manifest: the files that the source offers.
    pub fn offered(&self) -> Vec<ManifestEntry<'_>> {
        let mut of_object: HashMap<_, Vec<&OpenFile>> = HashMap::new();
        for of in self.files.iter().filter(|of| of.can_be_offered()) {
            of_object.entry(of.object()).or_default().push(of);
        }
        let is_offered = |one: &&Contents| one.flags.get() & CONTENTS_OFFERED != 0;
        let offer = |contents: &Contents| {
            let first = self.file(contents.file.get())?;
            Some(ManifestEntry {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tests::file;
    use crate::image::process::Image;
    use pmig_host::paths::ancestor_directories;
    use pmig_wire::file::open;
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
        tree.ways.push(AncestorDirectory {
            directory: Directory {
                mode: 0o40755.into(),
                uid: 1.into(),
                gid: 2.into(),
            },
            path: b"/srv".to_vec(),
        });
        tree.remnants.push(StaleCopy {
            path: b"/srv/data/journal".to_vec(),
            inode: 7,
            size: 8,
            mtime: (-9, 10),
        });
        tree
    }

    #[test]
    fn ancestors_are_listed_from_the_root_down() {
        assert_eq!(ancestor_directories(b"/a/b/c"), [&b"/a"[..], b"/a/b"]);
        assert!(ancestor_directories(b"/a").is_empty());
        assert!(ancestor_directories(b"a").is_empty());
    }

    #[test]
    fn records_round_trip() {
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
