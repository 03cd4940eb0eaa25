// SPDX-License-Identifier: GPL-2.0
//! Finds writes for which no member has an event: new files, and stores to a mapping.

use super::replica::Replica;
use crate::inode;
use crate::inode::Inode;
use crate::tracking::fanotify::NodeId;
use rustix::fs;
use rustix::fs::FileType;
use rustix::fs::OFlags;
use std::io;
use std::os::fd::AsFd;
use std::time::SystemTime;

/// Returns whether another process has made such a write. The caller may be in any mount namespace.
pub(super) fn exist(replica: &Replica) -> io::Result<bool> {
    let Some(touched) = replica.members.touched() else {
        return Ok(false);
    };
    for (node, handle) in &touched.handles {
        // A `struct file_handle`: its length, its type, and its bytes.
        let (kind, bytes) = handle
            .get(4..)
            .and_then(|rest| rest.split_first_chunk::<4>())
            .ok_or(io::ErrorKind::InvalidData)?;
        let opened = pmig_sys::file::open_by_handle(
            replica.root.file.as_fd(),
            i32::from_ne_bytes(*kind),
            bytes,
        );
        let inode = match opened {
            // A deletion has an event of its own.
            Err(error) if error.kind() == io::ErrorKind::StaleNetworkFileHandle => continue,
            opened => Inode::new(opened?)?,
        };
        if is_written_since(&inode, touched.since)? || has_new_data(replica, *node, inode)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A write fault sets both times. The receiver sets only the mtime, to one of the source's clock.
fn is_written_since(inode: &Inode, since: SystemTime) -> io::Result<bool> {
    let status = &inode.status;
    Ok(inode.file_type() == FileType::RegularFile
        && (status.st_mtime, status.st_mtime_nsec) == (status.st_ctime, status.st_ctime_nsec)
        && inode.file.metadata()?.modified()? > since)
}

/// A restore creates sockets, FIFOs and directories. An empty file counts, since it may be a lock or a marker.
fn has_new_data(replica: &Replica, node: NodeId, directory: Inode) -> io::Result<bool> {
    let mut pending = replica.members.changed_names(node, || names(&directory))?;
    while let Some(path) = pending.pop() {
        let found = match directory.find(&path) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => None,
            found => found?,
        };
        let Some(entry) = found else { continue };
        match entry.file_type() {
            _ if replica.members.find(&entry)?.is_some() => {}
            FileType::RegularFile | FileType::Symlink => return Ok(true),
            FileType::Directory => {
                pending.extend(names(&entry)?.iter().map(|name| inode::join(&path, name)))
            }
            _ => {}
        }
    }
    Ok(false)
}

/// Unlike [`Inode::names`], it needs no `/proc`.
pub(super) fn names(directory: &Inode) -> io::Result<Vec<Vec<u8>>> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let mut names = Vec::new();
    for entry in fs::Dir::new(fs::openat(&directory.file, ".", flags, fs::Mode::empty())?)? {
        names.push(entry?.file_name().to_bytes().to_vec());
    }
    names.retain(|name| inode::is_name(name));
    Ok(names)
}
