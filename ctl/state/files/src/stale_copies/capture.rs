// SPDX-License-Identifier: GPL-2.0
//! Tracks files that were copied in an earlier migration, and their stale copies on other hosts.
//!
//! Such files migrate from then on, open or not, because the copies left behind are older. A file deleted since is also
//! deleted on an earlier host when the processes return: a resurrected database journal would roll back later changes.

use crate::stale_copies;
use crate::temporary_files;
use pmig_image::data::is_replicated;
use pmig_image::file::OpenFile;
use pmig_image::filesync::StaleCopy;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::is_shortage;
use pmig_wire::file::open;
use pmig_wire::file::File;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::REMNANT_CONFLICT;
use pmig_wire::filesync::REMNANT_ROOT;
use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::collections::HashSet;
use std::ffi::CString;
use std::io::ErrorKind;
use zerocopy::FromZeros;

/// Adds the stale copies of earlier migrations to the tree, and as followers the files at those paths and the tree's
/// temporary files. Returns the paths of both, including those that are open and so need no follower.
pub fn follow(tree: &mut Tree) -> std::io::Result<BTreeSet<Vec<u8>>> {
    let mut remnants =
        stale_copies::restore::stale_copies_of(tree.first().map_or(0, Image::host_pid))?;
    // The roots are recorded anew, and a conflict matters only while its tree is copied.
    remnants.retain(|one| match one.size {
        REMNANT_ROOT => false,
        REMNANT_CONFLICT => tree.copied.contains(&one.path),
        _ => !is_replicated(tree, &one.path),
    });
    let files = remnants.iter().filter(|one| !one.is_marker());
    let mut paths: BTreeSet<Vec<u8>> = files.map(|one| one.path.clone()).collect();
    if tree.homefs.view().is_none() {
        paths.extend(temporary_files::find(tree)?);
    }
    paths.retain(|path| !tree.copied.has_node(path) && !is_replicated(tree, path));
    let open = tree.files.iter().filter(|of| of.can_be_offered());
    let inode = |of: &OpenFile| (of.file.device.get(), of.file.inode.get());
    let mut inodes: HashSet<(u64, u64)> = open.clone().map(inode).collect();
    let open: HashSet<&[u8]> = open.map(|of| of.path.as_slice()).collect();
    let is_open = |path: &Vec<u8>| open.contains(path.as_slice());
    let (mut followers, mut unknown) = (Vec::new(), HashSet::new());
    for path in paths.iter().filter(|path| !is_open(path)).cloned() {
        let name = CString::new(path.clone()).unwrap_or_default();
        match file::status_of_path(&name, false) {
            // A file cannot be offered under a second name.
            Ok(status)
                if status.kind() == libc::S_IFREG
                    && inodes.insert((status.device, status.inode)) =>
            {
                followers.push((path, status))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if is_shortage(&error) => return Err(error),
            // Its state is unknown, so its stale copy must be kept.
            _ => {
                unknown.insert(path);
            }
        }
    }
    remnants.retain(|one| !unknown.contains(&one.path));
    tree.remnants = remnants;
    let first = tree.files.last().map_or(1, |of| of.id().saturating_add(1));
    let followers = followers.into_iter().zip(first..);
    let followers = followers.map(|((path, status), id)| follower(id, path, &status));
    tree.files.extend(followers);
    Ok(paths)
}

/// Builds the record of a follower: a file that migrates with the processes whether or not it is open.
pub fn follower(id: u32, path: Vec<u8>, status: &Status) -> OpenFile {
    let mut file = File::new_zeroed();
    file.id.set(id);
    file.kind.set(FileKind::Regular as u16);
    file.flags.set(open::WRITE | open::FOLLOWS);
    file.mode.set(status.mode);
    file.size.set(status.size);
    file.device.set(status.device);
    file.inode.set(status.inode);
    file.mtime_seconds.set(status.mtime_seconds);
    file.mtime_nanoseconds.set(status.mtime_nanoseconds);
    OpenFile { file, path }
}

/// Records the stale copies that this migration leaves here: the offered files that the processes can write, those of
/// copied trees, and the `followed` ones, which may be open only for reading at this moment.
pub fn leave(tree: &mut Tree, followed: &BTreeSet<Vec<u8>>) {
    let left: Vec<StaleCopy> = {
        let uses = LazyCell::new(|| tree.uses());
        let could_change = |of: &&OpenFile| {
            of.is_writable()
                || uses.is_mapped_for_writing(of.id())
                || tree.copied.contains(&of.path)
                || followed.contains(&of.path)
        };
        // Files in private mounts disappear with the processes.
        let offers = tree.offered().into_iter();
        let offers = offers.filter(|offer| !tree.is_private(&offer.first.path));
        let changed = offers.filter(|offer| offer.group.iter().any(could_change));
        let with_ctime = |of: &OpenFile| StaleCopy {
            ctime_ns: stale_copies::restore::ctime_at(&of.path),
            ..remnant(of)
        };
        changed.map(|offer| with_ctime(offer.first)).collect()
    };
    tree.remnants.extend(left);
}

pub fn remnant(of: &OpenFile) -> StaleCopy {
    let file = &of.file;
    StaleCopy {
        path: of.path.clone(),
        inode: file.inode.get(),
        size: file.size.get(),
        mtime: (file.mtime_seconds.get(), file.mtime_nanoseconds.get()),
        ctime_ns: None,
    }
}
