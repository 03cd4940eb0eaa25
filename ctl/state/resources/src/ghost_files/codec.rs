// SPDX-License-Identifier: GPL-2.0
//! Validates the records of ghost files: deleted files, memfds and FIFOs that the destination creates.

use pmig_core::admission::MEMFD;
use pmig_host::paths::split;
use pmig_image::error::ImageError;
use pmig_image::file::OpenFile;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::ghost_files::CONTENTS_HUNG_UP;
use pmig_wire::ghost_files::CONTENTS_OFFERED;
use pmig_wire::ghost_files::CONTENTS_REPLACES;
use pmig_wire::ghost_files::CONTENTS_UNLINKED;
use pmig_wire::ghost_files::CONTENTS_UNTRACED;
use pmig_wire::ghost_files::CONTENTS_YIELDS;
use pmig_wire::record::Kind;
use std::collections::HashSet;

/// All seals (include/uapi/linux/fcntl.h): `F_SEAL_SEAL`, `SHRINK`, `GROW`, `WRITE`, `FUTURE_WRITE`, `EXEC`.
const SEALS: u32 = 0x3f;
/// Maximum length of a memfd name (mm/memfd.c).
const MAX_MEMFD_NAME: usize = 249;
/// All known flags.
const FLAGS: u32 = CONTENTS_HUNG_UP
    | CONTENTS_OFFERED
    | CONTENTS_REPLACES
    | CONTENTS_UNTRACED
    | CONTENTS_YIELDS
    | CONTENTS_UNLINKED;
/// `-1` means "unchanged" to `chown`.
const NOBODY: u32 = u32::MAX;

/// Checks that each record belongs to a ghost file or an offered file, and that no file has two.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for one in &tree.contents {
        let id = u64::from(one.file.get());
        let wrong = |reason| invalid(Kind::Contents, id, reason);
        let of = resolve(tree, Kind::Contents, id, one.file.get())?;
        let flags = one.flags.get();
        let is_offered = flags & CONTENTS_OFFERED != 0;
        let is_good = match is_offered {
            true => of.can_be_offered() && flags & (CONTENTS_HUNG_UP | CONTENTS_UNLINKED) == 0,
            false if of.is_unlinked_node() => flags & !CONTENTS_HUNG_UP == CONTENTS_UNLINKED,
            false => of.is_made() && flags & !CONTENTS_HUNG_UP == 0,
        };
        if !is_good {
            return wrong("the file is neither a ghost file nor offered");
        }
        if !seen.insert(of.object()) {
            return Err(ImageError::Duplicate(Kind::Contents, id));
        }
        if flags & !FLAGS != 0 {
            return wrong("unknown flags");
        }
        if one.uid.get() == NOBODY || one.gid.get() == NOBODY {
            return wrong("invalid UID or GID");
        }
        if one.atime_nanoseconds.get() >= 1_000_000_000 {
            return wrong("nanoseconds out of range");
        }
        let most = if of.is_memory_file() { SEALS } else { 0 };
        if one.seals.get() & !most != 0 {
            return wrong("invalid seals");
        }
        if i64::try_from(of.file.size.get()).is_err() {
            return wrong("file size out of range");
        }
        let is_named = match of.path.strip_prefix(MEMFD) {
            Some(name) if of.is_memory_file() => name.len() <= MAX_MEMFD_NAME,
            _ => split(&of.path).is_some(),
        };
        if !is_named {
            return wrong("invalid file name");
        }
    }
    for data in &tree.fifo_data {
        if tree.contents(data.file).is_none() {
            return invalid(
                Kind::FifoData,
                data.file.into(),
                "the data belongs to no FIFO",
            );
        }
        let of = resolve(tree, Kind::FifoData, data.file.into(), data.file)?;
        if of.kind() != pmig_wire::file::FileKind::Fifo {
            return invalid(
                Kind::FifoData,
                data.file.into(),
                "the data belongs to no FIFO",
            );
        }
    }
    Ok(())
}

/// Checks that each ghost file has a `Contents` record.
pub(crate) fn complete(tree: &Tree) -> Result<(), ImageError> {
    let described = |group: &Vec<&OpenFile>| {
        let mut ids = group.iter().map(|of| of.id());
        ids.any(|id| tree.contents(id).is_some())
    };
    match tree.made().iter().all(described) {
        true => Ok(()),
        false => Err(ImageError::Missing(Kind::Contents)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::process::Image;
    use pmig_wire::file::open;
    use pmig_wire::file::File;
    use pmig_wire::file::FileKind;
    use pmig_wire::ghost_files::Contents;
    use zerocopy::FromZeros;

    fn tree(kind: FileKind, flags: u32, path: &[u8]) -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        let mut file = File::new_zeroed();
        file.id.set(1);
        file.kind.set(kind as u16);
        file.flags.set(flags);
        let path = path.to_vec();
        tree.files.push(OpenFile { file, path });
        let mut contents = Contents::new_zeroed();
        contents.file.set(1);
        tree.contents.push(contents);
        tree
    }

    #[test]
    fn paths_are_split() {
        assert_eq!(split(b"/a/b"), Some((&b"/a"[..], &b"b"[..])));
        assert_eq!(split(b"/b"), Some((&b"/"[..], &b"b"[..])));
        for path in [&b""[..], b"/", b"b", b"a/b", b"/a/", b"/a/..", b"/."] {
            assert_eq!(split(path), None);
        }
    }

    #[test]
    fn only_ghost_files_have_contents() {
        let is_valid = |kind, flags, path: &[u8]| validate(&tree(kind, flags, path)).is_ok();
        assert!(is_valid(FileKind::Regular, open::UNLINKED, b"/tmp/x"));
        assert!(is_valid(FileKind::Memfd, open::UNLINKED, b"/memfd:a/b"));
        assert!(is_valid(FileKind::Fifo, 0, b"/tmp/x"));
        assert!(!is_valid(FileKind::Regular, 0, b"/tmp/x"));
        assert!(!is_valid(FileKind::Regular, open::UNLINKED, b"tmp/x"));
        assert!(!is_valid(FileKind::Memfd, open::UNLINKED, b"/dev/zero"));
        assert!(!is_valid(FileKind::Directory, open::UNLINKED, b"/tmp/x"));
        assert!(!is_valid(
            FileKind::Memfd,
            0,
            &[b"/memfd:".to_vec(), vec![b'x'; 250]].concat()
        ));
    }

    #[test]
    fn unlinked_fifos_and_directories_are_flagged() {
        for kind in [FileKind::Fifo, FileKind::Directory] {
            let is_valid = |of_file, of_contents| {
                let mut tree = tree(kind, of_file, b"/tmp/x");
                tree.contents[0].flags.set(of_contents);
                validate(&tree).is_ok()
            };
            assert!(is_valid(open::UNLINKED, CONTENTS_UNLINKED));
            assert!(!is_valid(open::UNLINKED, 0));
            assert!(!is_valid(0, CONTENTS_UNLINKED));
        }
    }

    #[test]
    fn values_of_contents_are_checked() {
        let broken = |change: fn(&mut Tree)| {
            let mut tree = tree(FileKind::Regular, open::UNLINKED, b"/tmp/x");
            assert!(validate(&tree).is_ok());
            change(&mut tree);
            validate(&tree).is_err()
        };
        assert!(broken(|tree| tree.contents[0].flags.set(2)));
        assert!(broken(|tree| tree.contents[0].flags.set(4)));
        assert!(broken(|tree| tree.contents[0].flags.set(8)));
        assert!(broken(|tree| tree.contents[0].flags.set(16)));
        assert!(broken(|tree| tree.contents[0].uid.set(u32::MAX)));
        assert!(broken(|tree| tree.contents[0].gid.set(u32::MAX)));
        assert!(broken(|tree| tree.contents[0].seals.set(1)));
        assert!(broken(|tree| tree.contents[0]
            .atime_nanoseconds
            .set(1_000_000_000)));
        assert!(broken(|tree| tree.files[0].file.size.set(1 << 63)));
        assert!(broken(|tree| tree.contents.push(tree.contents[0])));
        assert!(broken(|tree| tree.contents[0].file.set(2)));
    }

    #[test]
    fn a_deleted_file_without_a_record_is_noticed() {
        let mut tree = tree(FileKind::Regular, open::UNLINKED, b"/tmp/x");
        assert!(complete(&tree).is_ok());
        tree.contents.clear();
        assert_eq!(complete(&tree), Err(ImageError::Missing(Kind::Contents)));
    }
}
