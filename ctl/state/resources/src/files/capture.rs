// SPDX-License-Identifier: GPL-2.0
//! Flushes the regular files of frozen processes to storage and refreshes their metadata in the image.

use pmig_files::held::hold;
use pmig_files::held::link;
use pmig_files::held::places;
use pmig_image::credentials::assume_user;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::parallel;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs::names;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;

/// Kinds of files whose state is on storage.
const SETTLED: [FileKind; 3] = [FileKind::Regular, FileKind::Directory, FileKind::Path];

/// So many are open at a time, and flushed together.
const FILES_AT_ONCE: usize = 64;

/// Flushes the files that frozen processes have written, and refreshes their sizes, timestamps and names in the tree. A
/// file whose path does not resolve to it gets [`open::UNLINKED`], so admission must run afterwards.
pub fn settle(tree: &mut Tree) -> Result<(), CaptureError> {
    let _user = assume_user(tree)?;
    let found = {
        let uses = tree.uses();
        let places = places(tree);
        let settles = |of: &&OpenFile| SETTLED.contains(&of.kind());
        let mut files: Vec<&OpenFile> = tree.files.iter().filter(settles).collect();
        files.sort_by_cached_key(|of| !is_written(&uses, of));
        // Workers open the same files and directories. On a network file system each flush and each path component may be a
        // round trip, and a flush covers the whole inode.
        let (mut reached, mut known) = (HashSet::new(), HashMap::new());
        for some in files.chunks(FILES_AT_ONCE) {
            let (mut opened, mut dirty) = (Vec::new(), Vec::new());
            for &of in some {
                let place = (of.object(), &of.path);
                if reached.contains(&place) {
                    continue;
                }
                if let Some(file) = reach(tree, &uses, &places, of)? {
                    dirty.extend(needs_flush(&uses, of, file.as_fd())?.then_some(opened.len()));
                    reached.insert(place);
                    opened.push((of, file));
                }
            }
            let flush = |index: &usize| {
                let (of, file) = &opened[*index];
                file::sync(file.as_fd()).map_err(io(format!("flush {} to storage", of.display())))
            };
            let flushed = parallel::map_blocking(&dirty, flush);
            flushed.into_iter().collect::<Result<(), _>>()?;
            for (of, file) in opened {
                let status = status_of(of, file.as_fd())?;
                let linked = match of.path.is_empty() {
                    true => None,
                    false => path_resolves_to(of, &status),
                };
                known.insert((of.object(), &of.path), (status, linked));
            }
        }
        let found = files.iter().filter_map(|of| {
            let (status, linked) = known.get(&(of.object(), &of.path))?;
            Some((of.id(), *status, *linked))
        });
        found.collect::<Vec<_>>()
    };
    for (id, status, linked) in found {
        if let Some(of) = tree.file_mut(id) {
            update(of, &status, linked);
        }
    }
    Ok(())
}

/// Clears the unlinked flag of files whose dentry the kernel has dropped (see [`update`]) although their path still
/// resolves to them. Used in surveys.
pub(crate) fn find_names(tree: &mut Tree) -> Result<(), CaptureError> {
    let mut found = Vec::new();
    {
        let uses = tree.uses();
        let places = places(tree);
        let may_be = |of: &&OpenFile| SETTLED.contains(&of.kind()) && of.has(open::UNLINKED);
        for of in tree.files.iter().filter(may_be) {
            // A file that has been closed meanwhile needs no name.
            let status = hold(tree, &uses, &places, of).and_then(|held| held.status());
            let status = status
                .unless_gone()
                .map_err(io(format!("inspect {}", of.display())))?;
            if status.is_some_and(|status| is_named(of, &status)) {
                found.push(of.id());
            }
        }
    }
    for id in found {
        if let Some(of) = tree.file_mut(id) {
            clear_unlinked(of);
        }
    }
    Ok(())
}

/// Names the `O_TMPFILE` files of FUSE as other file systems do (`d_mark_tmpfile()`, fs/dcache.c). Their name is `/`.
pub(crate) fn name_temporary(tree: &mut Tree) {
    let is_unnamed = |of: &&mut OpenFile| of.has(open::UNLINKED) && of.path.ends_with(b"//");
    for of in tree.files.iter_mut().filter(is_unnamed) {
        of.path.pop();
        of.path.extend(format!("#{}", of.file.inode.get()).bytes());
    }
}

/// Marks the files as deleted that the NFS client has renamed instead (`nfs_sillyrename()`, fs/nfs/unlink.c). It removes
/// them at their last close on this host, whoever has them open elsewhere.
pub(crate) fn mark_silly_renamed(tree: &mut Tree) {
    let is_silly = |of: &&mut OpenFile| {
        let name = of.path.rsplit(|byte| *byte == b'/').next();
        let digits = name.and_then(|name| name.strip_prefix(b".nfs"));
        of.kind() == FileKind::Regular
            && digits.is_some_and(|all| all.len() == 24 && all.iter().all(u8::is_ascii_hexdigit))
    };
    for of in tree.files.iter_mut().filter(is_silly) {
        of.file.flags.set(of.file.flags.get() | open::UNLINKED);
    }
}

/// Gives a checkpoint its own position in the files that other processes share. They are gone when it is restored.
pub(crate) fn part_positions(tree: &mut Tree) {
    let is_parted = |of: &&mut OpenFile| {
        of.kind() == FileKind::Regular
            && of.file.flags.get() & (open::LOCKED | open::OWNER | open::ASYNC) == 0
    };
    let all = tree.files.iter_mut().filter(|_| tree.copied.is_checkpoint);
    all.filter(is_parted).for_each(|of| of.file.outside.set(0));
}

/// Returns whether the file has a path that resolves to it.
fn is_named(of: &OpenFile, status: &Status) -> bool {
    !of.path.is_empty() && status.links != 0 && path_resolves_to(of, status) == Some(true)
}

fn clear_unlinked(of: &mut OpenFile) {
    let of_unlinked =
        open::UNLINKED | open::NAMED_ELSEWHERE | open::LINKABLE | open::CONTENT_SHARED;
    let flags = of.file.flags.get() & !of_unlinked;
    of.file.flags.set(flags);
}

/// Opens a file of frozen processes: duplicates a file descriptor, or follows a procfs link.
fn reach(
    tree: &Tree,
    uses: &Uses<'_>,
    places: &BTreeMap<u32, (u32, &'static str)>,
    of: &OpenFile,
) -> Result<Option<OwnedFd>, CaptureError> {
    if let Some(holder) = uses.descriptors(of.id()).first() {
        let what = format!("duplicate file descriptor {}", holder.fd());
        let copy = process::copy_descriptor(holder.name());
        return copy.map(Some).map_err(io(what));
    }
    let Some(path) = link(tree, uses, places, of) else {
        return Ok(None);
    };
    // A program or a working directory need not be readable.
    let flags = if is_written(uses, of) {
        0
    } else {
        libc::O_PATH
    };
    match File::options()
        .read(true)
        .custom_flags(flags)
        .open(names::unescape_path(&path))
    {
        Ok(file) => Ok(Some(file.into())),
        Err(source) => {
            let what = format!("open {} through {path}", of.display());
            Err(CaptureError::Io { what, source })
        }
    }
}

/// Returns whether the process may have changed the file's data.
fn is_written(uses: &Uses<'_>, of: &OpenFile) -> bool {
    of.is_writable() || uses.is_mapped_for_writing(of.id())
}

fn status_of(of: &OpenFile, file: BorrowedFd<'_>) -> Result<Status, CaptureError> {
    file::status_of(file).map_err(io(format!("inspect {}", of.display())))
}

/// Returns whether other hosts may not see the file's data until it is flushed.
fn needs_flush(uses: &Uses<'_>, of: &OpenFile, file: BorrowedFd<'_>) -> Result<bool, CaptureError> {
    let travels = of.has(open::UNLINKED) && status_of(of, file)?.links == 0;
    let is_written = of.kind() == FileKind::Regular && is_written(uses, of) && !of.has(open::PATH);
    Ok(is_written && !travels && file::may_be_shared(file))
}

/// Returns whether the path still resolves to the file; `None` if that cannot be determined.
fn path_resolves_to(of: &OpenFile, status: &Status) -> Option<bool> {
    let Ok(path) = CString::new(of.path.clone()) else {
        return Some(false);
    };
    match file::status_of_path(&path, false) {
        Ok(found) => Some((found.device, found.inode) == (status.device, status.inode)),
        // A file server may squash root while it trusts the process's user. Then only the destination can check.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => None,
        Err(_) => Some(false),
    }
}

fn update(of: &mut OpenFile, status: &Status, linked: Option<bool>) {
    let file = &mut of.file;
    file.mode.set(status.mode);
    file.size.set(status.size);
    file.device.set(status.device);
    file.inode.set(status.inode);
    file.mtime_seconds.set(status.mtime_seconds);
    file.mtime_nanoseconds.set(status.mtime_nanoseconds);
    if linked == Some(false) {
        file.flags.set(file.flags.get() | open::UNLINKED);
    }
    // On FUSE and NFS, where other hosts may change directories, the kernel sometimes drops the dentry of a name that
    // still exists.
    if linked == Some(true) && status.links != 0 && of.has(open::UNLINKED) {
        clear_unlinked(of);
    }
    let file = &mut of.file;
    if file.flags.get() & open::UNLINKED != 0 && status.links != 0 {
        file.flags.set(file.flags.get() | open::NAMED_ELSEWHERE);
    }
}
