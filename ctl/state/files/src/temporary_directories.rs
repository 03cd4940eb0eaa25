// SPDX-License-Identifier: GPL-2.0
//! Finds the temporary directories that a checkpoint must contain, because a reboot removes them.
//!
//! The kernel does not record who made a directory. One counts if it is in a directory for temporary files, belongs to the
//! processes' user, and they have a file in it or its path in their memory.

use crate::temporary_files;
use memchr::memmem;
use pmig_host::paths::is_below;
use pmig_image::page_scan;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// How much memory is searched. Short ranges come first, because long ones hold arrays.
const MAX_BYTES: u64 = 256 << 20;
const PIECE: u64 = 1 << 20;
/// By how much the pieces overlap.
const OVERLAP: u64 = libc::PATH_MAX as u64;

type Paths = BTreeSet<Vec<u8>>;

/// Returns their paths. The calling thread must see the mounts of the processes.
pub(super) fn find(tree: &Tree) -> io::Result<Paths> {
    let mut found: Paths = tree
        .copied
        .inherited_mounts
        .iter()
        .flatten()
        .cloned()
        .collect();
    let mut parents = temporary_files::directories(tree)?;
    parents.insert(PathBuf::from("/dev/shm"));
    parents.retain(|path| {
        !found.contains(path.as_os_str().as_bytes())
            && !tree.is_private(path.as_os_str().as_bytes())
    });
    let users: BTreeSet<u32> = tree
        .processes
        .iter()
        .map(|image| image.file_user().0)
        .collect();
    let mut rest = Paths::new();
    for parent in &parents {
        for entry in fs::read_dir(parent)
            .unless_unreadable()?
            .into_iter()
            .flatten()
        {
            let entry = entry?;
            let status = entry.metadata().unless_unreadable()?;
            if status.is_some_and(|own| own.is_dir() && users.contains(&own.uid())) {
                let path = entry.path().into_os_string().into_vec();
                let is_used = tree.files.iter().any(|of| is_below(&of.path, &path));
                if is_used {
                    found.insert(path)
                } else {
                    rest.insert(path)
                };
            }
        }
    }
    let mut pieces = Vec::new();
    for image in tree.processes.iter().filter(|_| !rest.is_empty()) {
        let pages = page_scan::scan_pages(image).map_err(io::Error::other)?;
        pieces.extend(
            ranges::from_wire(&pages)
                .into_iter()
                .map(|range| (image, range)),
        );
    }
    pieces.sort_by_key(|(_, range)| range.end - range.start);
    let pieces = pieces.into_iter().flat_map(|(image, range)| {
        let starts = range.clone().step_by(PIECE as usize);
        starts.map(move |start| (image, start, (range.end - start).min(PIECE + OVERLAP)))
    });
    let mut budget = MAX_BYTES;
    for (image, start, length) in pieces {
        if rest.is_empty() || budget < length {
            break;
        }
        budget -= length;
        let bytes = read(image, start, length)?;
        for parent in &parents {
            for path in paths_in(&bytes, parent.as_os_str().as_bytes()) {
                found.extend(rest.take(path));
            }
        }
    }
    Ok(found)
}

/// What a running process has unmapped meanwhile reads as zeros.
fn read(image: &Image, start: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length as usize];
    let memory = File::open(procfs::path::mem(image.host_tid()));
    memory
        .and_then(|own| own.read_at(&mut bytes, start))
        .unless_unreadable()?;
    Ok(bytes)
}

/// Returns the paths of entries of `parent` that `bytes` has.
fn paths_in<'a>(bytes: &'a [u8], parent: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    memmem::find_iter(bytes, parent).filter_map(move |start| {
        let name = bytes[start + parent.len()..].strip_prefix(b"/")?;
        let length = name
            .iter()
            .take(255)
            .take_while(|byte| **byte >= b' ' && **byte != b'/')
            .count();
        Some(&bytes[start..=start + parent.len() + length])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_names_are_found() {
        let all: Vec<_> =
            paths_in(b"R=/tmp/Rtmp1\0/tmp/a/file\0/tmpx/b\0/tmp/last", b"/tmp").collect();
        assert_eq!(all, [&b"/tmp/Rtmp1"[..], b"/tmp/a", b"/tmp/last"]);
    }
}
