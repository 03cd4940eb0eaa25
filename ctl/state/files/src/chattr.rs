// SPDX-License-Identifier: GPL-2.0
//! Finds the chattr flags that copies of files and directories lose.

use crate::trees::select::watches_reads;
use pmig_core::obstacle::data::CHATTR_NEEDED;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use pmig_sys::metadata;
use pmig_sys::procfs;
use rustix::fs::IFlags;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// A file with `+i` or `+a` is not copied at all.
const LETTERS: &str = "ACDScdj";

/// Returns a note or a risk if anything that may be copied has such flags. The caller must be in the tree's mount namespace.
pub fn lost_flags(tree: &Tree) -> Option<Found> {
    let offered = tree.offered();
    let files = offered.iter().map(|offer| &offer.first.path);
    let paths: BTreeSet<_> = files
        .chain(tree.copied.roots.iter().map(|root| &root.path))
        .chain(tree.copied.nodes.iter().map(|node| &node.path))
        .chain(
            tree.nodes
                .iter()
                .map(|node| &node.path)
                .filter(|path| tree.is_private(path)),
        )
        .collect();
    let may_open = !paths.is_empty() && !watches_reads(tree);
    let mut risk = None;
    let mut flagged = paths
        .into_iter()
        .map(|path| path_of(path))
        .filter_map(|path| {
            let text = match letters(path, may_open).unless_gone() {
                Ok(Some(letters)) if metadata::is_protective(&letters) => {
                    risk.get_or_insert_with(|| {
                        Found::at(&CHATTR_NEEDED, path, format!("+{letters}"))
                    });
                    return None;
                }
                Ok(letters) => format!("+{}", letters.filter(|letters| !letters.is_empty())?),
                Err(error) => format!("unreadable: {error}"),
            };
            Some(format!("{} ({text})", path.display()))
        });
    let object = flagged.next().map(|first| match flagged.count() {
        0 => first,
        others => format!("{first} and {others} more"),
    });
    risk.or(object.map(|object| Found::new(&source::CHATTR_LOST, object)))
}

/// Unless it `may_open` the file, it sees only `c` and `d`, which statx reports with the same bits.
fn letters(path: &Path, may_open: bool) -> io::Result<String> {
    let handle = File::options()
        .read(true)
        .custom_flags(libc::O_PATH | libc::O_NOFOLLOW)
        .open(path)?;
    let status = file::status_of_cached(handle.as_fd())?;
    let mut flags =
        IFlags::from_bits_retain(status.attributes as u32) & (IFlags::COMPRESSED | IFlags::NODUMP);
    if may_open && matches!(status.kind(), libc::S_IFREG | libc::S_IFDIR) {
        let link = procfs::path::own_fd(handle.as_raw_fd());
        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(link)?;
        flags |= metadata::flags(file)?;
    }
    Ok(metadata::letters(flags, LETTERS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::trees::Root;

    #[test]
    fn flags_that_a_copy_loses_are_named() -> io::Result<()> {
        let (directory, mut tree) = (tempfile::tempdir()?, Tree::default());
        let path = directory.path();
        tree.copied.roots.push(Root {
            path: path.as_os_str().as_encoded_bytes().to_vec(),
            is_optional: false,
            is_shared: false,
        });
        assert_eq!(lost_flags(&tree), None);
        let file = File::open(path)?;
        rustix::fs::ioctl_setflags(
            &file,
            metadata::flags(&file)? | IFlags::NODUMP | IFlags::NOATIME,
        )?;
        let note = lost_flags(&tree).expect("a note");
        assert_eq!(note.obstacle.code, "chattr-lost");
        assert_eq!(note.object, format!("{} (+Ad)", path.display()));
        assert_eq!(letters(path, false)?, "d");
        match rustix::fs::ioctl_setflags(&file, metadata::flags(&file)? | IFlags::DIRSYNC) {
            // tmpfs has no such flag.
            Err(rustix::io::Errno::OPNOTSUPP) => return Ok(()),
            set => set?,
        }
        let risk = lost_flags(&tree).expect("a risk");
        assert_eq!(
            (risk.obstacle.code, risk.path()),
            ("chattr-needed", Some(path))
        );
        Ok(())
    }
}
