// SPDX-License-Identifier: GPL-2.0
//! Compares the files in the directories of other packages that a service's own code may use.
//!
//! No list tells what a package's scripts have made from what that code has written there. Alike hosts both have the former.

use crate::host::existing;
use crate::host::Host;
use nix::libc;
use pmig_core::obstacle::source::DATA_UNCLAIMED;
use pmig_host::found::Found;
use pmig_host::surroundings::StayingFile;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// More files, or larger ones, are refused without a comparison: both hosts read them during the admission.
pub(crate) const MAX_FILES: usize = 500;
pub(crate) const MAX_BYTES: u64 = 4 << 20;

/// Hashes only the contents, since the numbers of accounts differ between hosts.
fn digest(host: &Host, path: &Path) -> io::Result<Option<String>> {
    let target = host.resolve(path)?;
    let Some(target) = target.filter(|target| target.metadata.is_file()) else {
        return Ok(None);
    };
    let hash = || {
        // Its owner may have replaced it with a FIFO.
        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(host.reach(&target.path))?;
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(file.take(MAX_BYTES + 1))?;
        Ok(hasher.finalize().to_string())
    };
    existing(hash(), path)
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
    let directories = BTreeSet::from_iter(files.iter().map(|file| &file.directory));
    let risk = |path: &PathBuf| Found::at(&DATA_UNCLAIMED, path, "its user's");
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
        let difference = match digest(host, &file.path)? {
            Some(digest) if digest == file.digest => continue,
            Some(_) => "has another",
            None => "lacks",
        };
        let detail = format!("the destination {difference} {}", file.path.display());
        found.push(Found::at(&DATA_UNCLAIMED, &file.directory, detail));
    }
    Ok(found)
}
