// SPDX-License-Identifier: GPL-2.0
//! Gives the staged files their names.
//!
//! Placement deletes no file: what it replaces or removes keeps a backup name. The backups are dropped or set aside after the
//! thaw, and until then discarding the log puts them back. Each step goes by what is on disk, so the next agent can repeat it.

use crate::undo_log::as_user;
use crate::undo_log::files::remove_directory;
use crate::undo_log::files::rename;
use crate::undo_log::files::rename_new;
use crate::undo_log::files::unlink;
use crate::undo_log::files::Entry;
use crate::undo_log::files::Stamp;
use crate::undo_log::hidden_backup::HiddenBackup;
use crate::undo_log::replaced::ReplacedFiles;
use crate::undo_log::UndoLog;
use nix::unistd::geteuid;
use pmig_host::error::VesselError;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::path_of;
use pmig_host::set_aside::Store;
use pmig_host::symlinks::Parent;
use pmig_sys::credentials;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::PathBuf;

/// Renames the staged files of parked processes into place, and hides the stale copies of files that they have deleted.
/// Whatever the result, [`UndoLog::discard_with`] undoes it.
pub fn place_all(log: &mut UndoLog) -> Result<(), VesselError> {
    credentials::within(log.file_user().as_ref(), || log.stamp_staged())
        .map_err(VesselError::agent("stat a staged file"))?;
    let work = || {
        for entry in log.staged() {
            log.step("put in place", &entry.path, || {
                check(entry, log.marks_placed)
            })?;
        }
        log.apply()
    };
    credentials::within(log.file_user().as_ref(), || Ok(work()))
        .map_err(VesselError::agent("become the user"))?
}

/// Moves the backups out of the directories of the processes, which are about to run.
pub fn hide_backups(log: &UndoLog) {
    as_user(log.file_user().as_ref(), || {
        for (backup, expected) in log.backups() {
            log_error(log.step("hide", &backup, || {
                if let Some(found) =
                    Stamp::of_path(&backup)?.filter(|found| found.has_version_of(expected))
                {
                    HiddenBackup::hide(&backup, found);
                }
                Ok(())
            }));
        }
    });
}

/// Drops the backups, because the processes run.
pub fn confirm(log: &mut UndoLog) {
    log.drop_backups();
}

/// Completes the placement for processes that the journal counts as running. A backup that still exists means that they may
/// never have been thawed, so it is kept.
pub fn recover(log: &mut UndoLog) {
    log.report_as_user(|log, failures| {
        log.unhide_backups(failures);
        log_error(log.apply());
        for (backup, _) in log.backups() {
            let kept = log.step("keep", &backup, || {
                if Stamp::of_path(&backup)?.is_some() {
                    let aside = keep_aside(&backup, &backup)?;
                    failures.push(format!("the migration was interrupted, and a file that it has replaced is kept as {}", aside.display()));
                }
                Ok(())
            });
            failures.extend(text_of(kept));
        }
    });
}

/// Places a file in a private mount, which an abort destroys anyway.
pub(crate) fn place_private(entry: &Entry) -> io::Result<()> {
    replace(entry).and_then(|()| drop_backup(&entry.backup(), &entry.backup(), entry.before))
}

impl UndoLog {
    /// Redoes the placement that a crash may have lost, for good: the processes have run.
    pub fn place(&mut self) {
        as_user(self.file_user().as_ref(), || log_error(self.apply()));
        self.drop_backups();
    }

    /// Notes the final version of each staged file, by which a rollback detects writes of other processes. It is not worth a sync
    /// during the downtime: after a crash, the rollback keeps every placed file.
    fn stamp_staged(&mut self) -> io::Result<()> {
        for entry in self.entries.iter_mut().filter(|entry| entry.is_staged()) {
            let staged = credentials::act(self.user.as_ref(), || Stamp::of_path(&entry.temporary))?;
            entry.made = staged.filter(|staged| entry.may_be(staged)).or(entry.made);
        }
        Ok(())
    }

    fn migration(&self) -> String {
        let name = self.file.as_ref().and_then(|file| file.file_name());
        name.unwrap_or_default().to_string_lossy().into_owned()
    }

    fn staged(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.is_staged())
    }

    /// Returns the path, the stamp and the backup name of each stale copy. That name is in a directory that stays.
    fn stale(&self) -> impl Iterator<Item = (&[u8], Stamp, Vec<u8>)> {
        let migration = self.migration();
        self.removed
            .iter()
            .enumerate()
            .map(move |(index, (path, stamp))| {
                let mut ancestors = ancestor_directories(path).into_iter();
                let directory =
                    ancestors.rfind(|ancestor| !self.directory_changes.removed.contains(*ancestor));
                let name = format!("/.pmig-{migration}-stale{index}.old");
                (
                    &path[..],
                    *stamp,
                    [directory.unwrap_or_default(), name.as_bytes()].concat(),
                )
            })
    }

    fn step(
        &self,
        verb: &str,
        path: &[u8],
        work: impl FnMut() -> io::Result<()>,
    ) -> Result<(), VesselError> {
        credentials::act(self.user.as_ref(), work).map_err(|error| {
            VesselError::agent(format!("{verb} {}", path_of(path).display()))(error)
        })
    }

    /// Takes every step, and returns the first error.
    fn apply(&self) -> Result<(), VesselError> {
        let mut result = Ok(());
        for entry in self.staged() {
            result = result.and(self.step("put in place", &entry.path, || replace(entry)));
        }
        for (path, stamp, backup) in self.stale() {
            // Keep it if it was modified meanwhile.
            result = result.and(self.step("remove", path, || match Stamp::of_path(path)? {
                Some(now) if now == stamp => rename(path, &backup),
                _ => Ok(()),
            }));
        }
        result = result.and(self.directory_changes.apply());
        (self.transient.iter().rev()).for_each(|path| remove_directory(path));
        result
    }

    /// Returns the name of each backup, and the version that it should have.
    fn backups(&self) -> impl Iterator<Item = (Vec<u8>, Option<Stamp>)> + '_ {
        let replaced = self.staged().map(|entry| (entry.backup(), entry.before));
        replaced.chain(self.stale().map(|(_, stamp, backup)| (backup, Some(stamp))))
    }

    /// Undoes [`hide_backups`].
    fn unhide_backups(&self, failures: &mut Vec<String>) {
        for (backup, expected) in self.backups() {
            failures.extend(text_of(self.step("bring back", &backup, || {
                HiddenBackup::find(&backup, expected).map_or(Ok(()), |hidden| {
                    hidden.take(|path| rename_new(path, &backup))
                })
            })));
        }
    }

    /// Makes the placement final.
    pub(crate) fn drop_backups(&mut self) {
        let staged = self.staged().map(|entry| (entry.backup(), &entry.path[..]));
        let origins: HashMap<_, _> = staged
            .chain(self.stale().map(|(path, _, backup)| (backup, path)))
            .filter(|(_, path)| self.precious.contains(*path))
            .collect();
        let mut replaced = ReplacedFiles::new(self.migration());
        let uid = self
            .user
            .as_ref()
            .map_or_else(|| geteuid().as_raw(), |user| user.uid);
        let mut failures = Vec::new();
        as_user(self.file_user().as_ref(), || {
            replaced.resume(&self.precious, uid);
            for (backup, expected) in self.backups() {
                let mut neighbour = backup.clone();
                let result = self.step("remove", &backup, || {
                    let hidden = HiddenBackup::find(&backup, expected);
                    neighbour
                        .clone_from(hidden.as_ref().map_or(&backup, |hidden| &hidden.directory));
                    let mut dispose = |path: &[u8]| match origins.get(&backup) {
                        Some(origin)
                            if Stamp::of_path(path)?
                                .is_some_and(|found| found.has_version_of(expected)) =>
                        {
                            replaced.gather(path, origin, &neighbour)
                        }
                        _ => drop_backup(path, &backup, expected),
                    };
                    match hidden {
                        Some(hidden) => hidden.take(dispose),
                        None => dispose(&backup),
                    }
                });
                match (result, origins.get(&backup)) {
                    (Err(error), Some(origin)) => failures.push(format!(
                        "the earlier {} stays at {}, since it cannot be set aside: {error}",
                        path_of(origin).display(),
                        path_of(&neighbour).display()
                    )),
                    (result, _) => log_error(result),
                }
            }
        });
        // The logs have a directory of their own in the agent's state directory.
        if let Some(state) = self.file.as_ref().and_then(|file| file.ancestors().nth(2)) {
            failures.extend(replaced.set_aside(&Store::new(state)));
        }
        // Settling the log tries again.
        failures.retain(|failure| !self.failures.contains(failure));
        self.failures.append(&mut failures);
    }

    /// Returns whether a staged file or a backup proves that the log has not been settled.
    pub(crate) fn is_unsettled(&self) -> bool {
        let staged = self
            .staged()
            .flat_map(|entry| [entry.temporary.clone(), entry.backup()]);
        let mut names = staged.chain(self.stale().map(|(.., backup)| backup));
        names.any(|name| {
            matches!(
                credentials::act(self.user.as_ref(), || Stamp::of_path(&name)),
                Ok(Some(_))
            )
        }) || self.backups().any(|(backup, expected)| {
            let find = || Ok(HiddenBackup::find(&backup, expected).is_some());
            matches!(credentials::act(self.user.as_ref(), find), Ok(true))
        })
    }

    /// Undoes as much of the placement as has happened. The caller acts as the log's user.
    pub(super) fn roll_back(&self, failures: &mut Vec<String>) {
        failures.extend(text_of(self.directory_changes.revert()));
        self.unhide_backups(failures);
        for entry in self.staged() {
            let verb = format!("put back {} as", path_of(&entry.backup()).display());
            let result = self.step(&verb, &entry.path, || {
                failures.extend(keep_modified(entry)?);
                put_back(entry)
            });
            failures.extend(text_of(result));
        }
        for (path, _, backup) in self.stale() {
            failures.extend(text_of(self.step("put back", &backup, || {
                Stamp::of_path(&backup)?.map_or(Ok(()), |_| rename_new(&backup, path))
            })));
        }
    }
}

fn text_of(result: Result<(), VesselError>) -> Option<String> {
    result.err().map(|error| error.to_string())
}

/// Renames `path` to the `*.other` beside `backup`, which pmig never removes.
fn keep_aside(path: &[u8], backup: &[u8]) -> io::Result<PathBuf> {
    let aside = path_of(backup).with_extension("other");
    rename_new(path, aside.as_os_str().as_encoded_bytes())?;
    Ok(aside)
}

/// Saves a placed file from the rollback if another process may have written to it. Returns a message if so.
fn keep_modified(entry: &Entry) -> io::Result<Option<String>> {
    let is_modified =
        |now: Stamp| entry.made.is_some() && entry.may_be(&now) && !now.has_version_of(entry.made);
    let is_undone = entry.before.is_none() || Stamp::of_path(&entry.backup())?.is_some();
    if !is_undone || !Stamp::of_path(&entry.path)?.is_some_and(is_modified) {
        return Ok(None);
    }
    let aside = keep_aside(&entry.path, &entry.backup())?;
    Ok(Some(format!(
        "{} may have been modified before the migration was undone; that version is kept as {}",
        path_of(&entry.path).display(),
        aside.display()
    )))
}

fn log_error(result: Result<(), VesselError>) {
    if let Err(error) = result {
        tracing::error!(%error, "a file is left as it is");
    }
}

/// Fails unless the staged file is in place, or can get there without hiding another process's change.
fn check(entry: &Entry, marks_placed: bool) -> io::Result<()> {
    let (staged, current) = (
        Stamp::of_path(&entry.temporary)?,
        Stamp::of_path(&entry.path)?,
    );
    let is_old = current == entry.before;
    let cause = match (staged, current) {
        (Some(_), Some(_)) if !is_old => "it was modified during the migration",
        (Some(_), _) => return Ok(()),
        (None, Some(current)) if entry.may_be(&current) && !(is_old && marks_placed) => {
            return Ok(())
        }
        (None, _) => "its staged copy has been removed",
    };
    Err(io::Error::other(cause))
}

fn replace(entry: &Entry) -> io::Result<()> {
    let Some(staged) = Stamp::of_path(&entry.temporary)? else {
        return Ok(());
    };
    if !entry.may_be(&staged) {
        return Err(io::Error::other("its staged copy has been replaced"));
    }
    if Stamp::of_path(&entry.path)?.is_none() {
        return rename_new(&entry.temporary, &entry.path);
    }
    let (from, to) = (Parent::of(&entry.temporary)?, Parent::of(&entry.path)?);
    let (path, backup) = (to.reach(&entry.path), from.reach(&entry.backup()));
    // With a link the name is never missing. Some file systems have none, and `protected_hardlinks` may forbid it.
    fs::hard_link(&path, &backup).or_else(|_| fs::rename(&path, &backup))?;
    fs::rename(from.reach(&entry.temporary), path)
}

/// Removes `backup`, which is at `path`, if it is the version that admission has agreed to replace. Any other is kept as `*.other`.
fn drop_backup(path: &[u8], backup: &[u8], expected: Option<Stamp>) -> io::Result<()> {
    match Stamp::of_path(path)? {
        None => Ok(()),
        Some(found) if found.has_version_of(expected) => unlink(path),
        Some(_) => {
            let aside = keep_aside(path, backup)?;
            tracing::error!(now = %aside.display(), "a file was created or modified while it was being copied here; it was renamed");
            Ok(())
        }
    }
}

fn put_back(entry: &Entry) -> io::Result<()> {
    let backup = entry.backup();
    match (Stamp::of_path(&backup)?, Stamp::of_path(&entry.path)?) {
        // It was only linked.
        (Some(old), Some(current)) if old.is_same_file(&current) => unlink(&backup),
        (Some(_), Some(current)) if entry.may_be(&current) => rename(&backup, &entry.path),
        (Some(_), _) => rename_new(&backup, &entry.path),
        (None, Some(current))
            if entry.before.is_none()
                && entry.made.is_some_and(|made| made.is_same_file(&current)) =>
        {
            unlink(&entry.path)
        }
        (None, _) => Ok(()),
    }
}
