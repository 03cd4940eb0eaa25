// SPDX-License-Identifier: GPL-2.0
//! Compares the files that stay on the source, and that a service's own code may use.
//!
//! No list tells what a package or an administrator has made from what that code has written. Alike hosts both have the former.

use crate::host::existing;
use crate::host::Host;
use nix::libc;
use nix::unistd::geteuid;
use pmig_core::obstacle::source::DATA_UNCLAIMED;
use pmig_host::found::Found;
use pmig_host::surroundings::StayingFile;
use pmig_sys::procfs;
use rustix::fs::openat2;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::fs::ResolveFlags;
use rustix::fs::CWD;
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// What exceeds these totals is refused without a comparison: both hosts read it during the admission.
pub(crate) const MAX_FILES: usize = 500;
pub(crate) const MAX_BYTES: u64 = 128 << 20;

/// Hashes only the contents, since the numbers of accounts differ between hosts. Returns `None` unless `path` is a regular file.
///
/// Its owner may have replaced any part of `path` meanwhile, with a symlink to a secret, a FIFO or a device.
fn digest(host: &Host, path: &Path) -> io::Result<Option<String>> {
    let hash = || {
        let (how, plain) = (OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::NO_SYMLINKS);
        let node = match openat2(CWD, host.reach(path), how, Mode::empty(), plain) {
            Err(Errno::LOOP) => return Ok(None),
            node => File::from(node?),
        };
        if !node.metadata()?.is_file() {
            return Ok(None);
        }
        // The access time tells a later search whether the file is in use.
        let keeps_atime = if geteuid().is_root() {
            libc::O_NOATIME
        } else {
            0
        };
        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK | keeps_atime)
            .open(procfs::path::own_fd(node.as_raw_fd()))?;
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(file.take(MAX_BYTES + 1))?;
        Ok(Some(hasher.finalize().to_string()))
    };
    Ok(existing(hash(), path)?.flatten())
}

/// Returns the risk for a `directory` whose files are not compared.
pub(crate) fn risk(directory: &Path) -> Found {
    Found::at(
        &DATA_UNCLAIMED,
        directory,
        "not compared with a destination",
    )
}

/// Describes the file at `path` within `directory`, unless it is gone.
pub(crate) fn describe(
    host: &Host,
    directory: &Path,
    path: &Path,
) -> io::Result<Option<StayingFile>> {
    Ok(digest(host, path)?.map(|digest| StayingFile {
        directory: directory.into(),
        path: path.into(),
        digest,
    }))
}

/// Refuses the directories of `files`, where there is no destination to compare them.
pub(super) fn uncompared(files: &[StayingFile]) -> Vec<Found> {
    let directories = BTreeSet::from_iter(files.iter().map(|file| &*file.directory));
    directories.into_iter().map(risk).collect()
}

/// Refuses each directory in which this host lacks one of the files.
pub(super) fn compare(host: &Host, files: &[StayingFile]) -> io::Result<Vec<Found>> {
    let mut found = Vec::<Found>::new();
    for file in files {
        if found
            .iter()
            .any(|risk| risk.path() == Some(&file.directory))
        {
            continue;
        }
        // This host may keep the directory elsewhere, behind a symlink.
        let target = host.resolve(&file.path)?;
        let own = target.map(|target| digest(host, &target.path));
        let difference = match own.transpose()?.flatten() {
            Some(digest) if digest == file.digest => continue,
            Some(_) => "has another",
            None => "lacks",
        };
        let detail = format!("the destination {difference} {}", file.path.display());
        found.push(Found::at(&DATA_UNCLAIMED, &file.directory, detail));
    }
    Ok(found)
}
