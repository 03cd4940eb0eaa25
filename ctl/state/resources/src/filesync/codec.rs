// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of file synchronization.

use crate::filesync::tree_codec;
use pmig_host::paths::is_plain;
use pmig_image::error::ImageError;
use pmig_image::filesync::AncestorDirectory;
use pmig_image::filesync::FileAttribute;
use pmig_image::filesync::FileBuild;
use pmig_image::filesync::StaleCopy;
use pmig_image::filesync::StoredId;
use pmig_image::limits::MAX_FILES;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::filesync;
use pmig_wire::filesync::Access;
use pmig_wire::filesync::Attribute;
use pmig_wire::filesync::Build;
use pmig_wire::filesync::Directory;
use pmig_wire::filesync::ATTRIBUTE_TOO_LONG;
use pmig_wire::filesync::MAX_BUILD_ID;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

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
            let (one, tail) = parse::<filesync::Remnant>(record)?;
            let (path, ctime_ns) = StaleCopy::split_tail(tail);
            tree.remnants.push(StaleCopy {
                path: path.to_vec(),
                inode: one.inode.get(),
                size: one.size.get(),
                mtime: (one.mtime_seconds.get(), one.mtime_nanoseconds.get()),
                ctime_ns,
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
            tree.stored_ids.push(StoredId {
                file,
                pid: u32::from_le_bytes(pid),
                address: u64::from_le_bytes(address),
            });
            bounded(kind, tree.stored_ids.len())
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
        if let [one, next] = pair
            && one.build.file == next.build.file
        {
            let id = one.build.file.get().into();
            return Err(ImageError::Duplicate(Kind::Build, id));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_fixtures::file;
    use pmig_host::paths::ancestor_directories;
    use pmig_image::process::Image;
    use pmig_wire::file::open;
    use pmig_wire::ghost_files::Contents;
    use pmig_wire::ghost_files::CONTENTS_OFFERED;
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
            ctime_ns: Some(11),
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
