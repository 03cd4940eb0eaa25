// SPDX-License-Identifier: GPL-2.0
//! Gives the staged files their names before the thaw: all of them, or none.
//!
//! The processes have not run yet, so after a failure the source resumes its copy. A replaced file keeps a second name until
//! all are placed. Each step can be repeated by the next agent.

use crate::undo_log::files::remove;
use crate::undo_log::files::remove_directory;
use crate::undo_log::files::rename_new;
use crate::undo_log::files::unlink;
use crate::undo_log::files::Entry;
use crate::undo_log::files::Stamp;
use crate::undo_log::UndoLog;
use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_host::symlinks::Parent;
use pmig_sys::credentials;
use std::fs;
use std::io;

/// Renames the staged files of parked processes into place, and removes the stale copies of files that they have deleted.
pub fn place_all(log: &UndoLog) -> Result<(), VesselError> {
    let work = || {
        let result = apply(log);
        for entry in log.entries.iter().filter(|entry| entry.is_staged()) {
            if result.is_ok() {
                entry.before.inspect(|_| remove(&entry.backup()));
            } else if let Err(error) = credentials::act(log.user.as_ref(), || roll_back(entry)) {
                tracing::error!(%error, path = %path_of(&entry.path).display(), backup = %path_of(&entry.backup()).display(),
                    "cannot put a replaced file back");
            }
        }
        Ok(result)
    };
    credentials::within(log.file_user().as_ref(), work)
        .map_err(VesselError::agent("become the user"))?
}

fn apply(log: &UndoLog) -> Result<(), VesselError> {
    let step = |verb: &str, path: &[u8], work: &dyn Fn() -> io::Result<()>| {
        credentials::act(log.user.as_ref(), work).map_err(|error| {
            VesselError::agent(format!("{verb} {}", path_of(path).display()))(error)
        })
    };
    for entry in log.entries.iter().filter(|entry| entry.is_staged()) {
        step("put in place", &entry.path, &|| {
            replace(entry, log.marks_placed)
        })?;
    }
    for (path, stamp) in &log.removed {
        // Keep it if it was modified meanwhile.
        step("remove", path, &|| match Stamp::of_path(path)? {
            Some(now) if now == *stamp => unlink(path),
            _ => Ok(()),
        })?;
    }
    log.directory_changes.apply()?;
    (log.transient.iter().rev()).for_each(|path| remove_directory(path));
    Ok(())
}

fn replace(entry: &Entry, marks_placed: bool) -> io::Result<()> {
    let current = Stamp::of_path(&entry.path)?;
    let is_untouched = current.is_none() || current == entry.before;
    match (Stamp::of_path(&entry.temporary)?, is_untouched) {
        // The previous agent has placed it.
        (None, false) => return Ok(()),
        (None, true) if current.is_some() && !marks_placed => return Ok(()),
        (None, true) => return Err(io::Error::other("its staged copy has been removed")),
        (Some(_), false) => return Err(io::Error::other("it was modified during the migration")),
        (Some(_), true) if current.is_none() => return rename_new(&entry.temporary, &entry.path),
        (Some(_), true) => {}
    }
    let (from, to) = (Parent::of(&entry.temporary)?, Parent::of(&entry.path)?);
    let (path, backup) = (to.reach(&entry.path), from.reach(&entry.backup()));
    // With a link the name is never missing. Some file systems have none, and `protected_hardlinks` may forbid it.
    fs::hard_link(&path, &backup).or_else(|_| fs::rename(&path, &backup))?;
    fs::rename(from.reach(&entry.temporary), path)
}

fn roll_back(entry: &Entry) -> io::Result<()> {
    let backup = entry.backup();
    if Stamp::of_path(&backup)?.is_some() {
        let (from, to) = (Parent::of(&backup)?, Parent::of(&entry.path)?);
        fs::rename(from.reach(&backup), to.reach(&entry.path))?;
        // rename(2) does nothing if both names are of one inode.
        return unlink(&backup);
    }
    match (entry.before, Stamp::of_path(&entry.temporary)?) {
        (None, None) => unlink(&entry.path),
        _ => Ok(()),
    }
}
