// SPDX-License-Identifier: GPL-2.0
//! Finds the SQLite databases that would become read-only if they were copied.
//!
//! Before it opens a rollback journal, SQLite compares the inode number at the database's path with the one that it saw
//! at `open`, and fails with `SQLITE_READONLY_DBMOVED` if they differ (`databaseIsUnmoved()`, pager.c). No file system
//! lets a copy choose its number. With `journal_mode` WAL, MEMORY or OFF there is no such journal.
//!
//! The file does not record MEMORY or OFF. They are inferred once it was written over a second after the process started
//! and its directory last changed.

use crate::error::io;
use crate::error::CaptureError;
use crate::files::held::HeldFile;
use crate::files::identity;
use crate::files::manifest::is_elsewhere;
use crate::files::temporary_files::started;
use crate::image::capture_mode::CaptureMode;
use crate::image::data::is_replicated;
use crate::image::file::OpenFile;
use crate::image::process::Image;
use crate::image::tree::Tree;
use pmig_core::obstacle::destination;
use pmig_host::paths::path_of;
use pmig_host::report::Report;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_wire::file::open;
use pmig_wire::filesync::Database;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

const MAGIC: &[u8] = b"SQLite format 3\0";
/// Offset of the file format write version in the header: 1 for a rollback journal, 2 for WAL.
const WRITE_VERSION: usize = 18;
/// A write that follows the creation of a file within this time may be that of `cp`.
const SLACK: Duration = Duration::from_secs(1);

/// Lists the copied files that a process has open as a database with a rollback journal.
pub(crate) fn describe(tree: &mut Tree) -> Result<(), CaptureError> {
    let uses = LazyCell::new(|| tree.uses());
    let is_database = |of: &OpenFile| {
        let holder = uses.descriptors(of.id()).first();
        let Some(holder) = holder.filter(|_| of.has(open::READ | open::WRITE)) else {
            return Ok(false);
        };
        let (tid, fd) = holder.name();
        let file = HeldFile::open(of, &procfs::path::fd(tid, fd))?.reopen()?;
        let mut header = [0; WRITE_VERSION + 1];
        file.read_exact_at(&mut header, 0)?;
        let is_rollback = header.starts_with(MAGIC) && header[WRITE_VERSION] == 1;
        let has_journal = |image| has_no_journal(image, of, &file) != Some(true);
        std::io::Result::Ok(
            is_rollback && tree.processes.get(holder.place).is_some_and(has_journal),
        )
    };
    let mut found = Vec::new();
    let mut replicated: BTreeMap<&[u8], Vec<&OpenFile>> = BTreeMap::new();
    for of in tree.files.iter().filter(|of| {
        of.can_be_offered() && of.has(open::READ | open::WRITE) && is_replicated(tree, &of.path)
    }) {
        // Workers open the same files.
        if !uses.descriptors(of.id()).is_empty() {
            replicated.insert(&of.path, vec![of]);
        }
    }
    let offered = tree.offered().into_iter().map(|offer| offer.group);
    for group in offered.chain(replicated.into_values()) {
        for of in group {
            let answer = is_database(of).unless_unreadable();
            if answer.map_err(io(format!("read {}", of.display())))? == Some(true) {
                found.push(Database {
                    file: of.id().into(),
                });
                break;
            }
        }
    }
    tree.databases = found;
    Ok(())
}

/// Returns whether the database has been written without a journal file, as with `journal_mode` MEMORY or OFF, which
/// the file does not record. In the other modes a commit leaves the journal, or updates the directory by unlinking it.
fn has_no_journal(image: &Image, of: &OpenFile, file: &File) -> Option<bool> {
    // In this order, because the process may be running.
    let written = file.metadata().ok()?.modified().ok()?;
    let journal = [of.path.as_slice(), b"-journal"].concat();
    if path_of(&journal).try_exists().ok()? {
        return Some(false);
    }
    let directory = fs::metadata(path_of(&of.path).parent()?).ok()?;
    let last = directory
        .modified()
        .ok()?
        .max(started(image).ok()?? + SLACK);
    Some(written > last.checked_add(SLACK)?)
}

/// Refuses the databases that would have another inode number on this host.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    let ids = tree.databases.iter().map(|one| one.file.get());
    for of in ids.filter_map(|id| tree.file(id)) {
        let path = CString::new(of.path.as_slice()).unwrap_or_default();
        let keeps_number = file::status_of_path(&path, false).is_ok_and(|status| {
            let is_same = identity::compare(of, &status, CaptureMode::Frozen).is_none();
            // If the source is the file server, the file may have changed since the survey.
            status.inode == of.file.inode.get() && (is_same || is_elsewhere(&path))
        });
        if !keeps_number {
            report.add(&destination::SQLITE_INODE, of.display());
        }
    }
}
