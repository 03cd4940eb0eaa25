// SPDX-License-Identifier: GPL-2.0
//! Directories that pmig keeps for a time instead of deleting them.
//!
//! Each has a record `set-aside/ID.json` in the state directory, which is synced before the directory moves. It is renamed
//! to `set-aside/ID`, or else to `.pmig-set-aside/ID` at the top of its own file system, or else copied to the former.
//!
//! The calling thread must be in the host's mount namespace.

pub mod directory;
#[cfg(test)]
mod tests;

use crate::set_aside::directory::Directory;
use nix::fcntl::Flock;
use nix::fcntl::FlockArg;
use pmig_proto::MigrationId;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;
use std::time::SystemTime;

/// The name of the private directory on a file system other than that of the store.
pub const HOLDER: &str = ".pmig-set-aside";
/// How much of the free space a directory may take that is copied to another file system.
const COPY_PERCENT: u64 = 50;
/// How much [`Store::duplicate`] may take, since that copy lasts only for a migration.
pub const SPARE_PERCENT: u64 = 90;

/// A directory to set aside.
#[derive(Debug)]
pub struct Candidate {
    /// Where it is.
    pub directory: Directory,
    /// What it is to its owner, such as `volume data`.
    pub role: String,
    /// How many of its nearest ancestors cannot hold it, because another program manages or deletes them.
    pub managed_ancestors: usize,
    /// Whether it may be copied. Root must not copy a tree that a user can change meanwhile.
    pub may_copy: bool,
}

/// The record of a directory that was set aside.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its name in the store.
    pub id: String,
    /// Whose it was, as the command line names a target.
    pub owner: String,
    /// See [`Candidate::role`].
    pub role: String,
    /// Why it was set aside.
    pub reason: String,
    /// When, in seconds since the epoch.
    pub time: u64,
    /// Where it was.
    pub origin: PathBuf,
    /// Where it is.
    pub path: PathBuf,
    /// The lineage of the workload whose next arrival may overwrite it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<String>,
    /// Whether `origin` was a single file, which the directory holds under its name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_file: bool,
    /// Whether it is a replica that was not completed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// Whether it is exempt from expiry.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
}

impl Stored for Entry {
    const MODE: u32 = 0o666;
}

impl Entry {
    /// Returns an entry with a new ID and the current time.
    pub fn new(owner: &str, origin: &Path) -> io::Result<Self> {
        let id = MigrationId::random().map_err(io::Error::other)?.to_string();
        Ok(Self {
            id: format!("{id:.12}"),
            owner: owner.to_owned(),
            time: now()?,
            origin: origin.to_owned(),
            ..Self::default()
        })
    }

    /// Returns the path of what was at `origin`.
    pub fn content(&self) -> PathBuf {
        match self.origin.file_name() {
            Some(name) if self.is_file => self.path.join(name),
            _ => self.path.clone(),
        }
    }

    /// Returns when it has been kept for `retention`, in seconds since the epoch.
    pub fn expiry(&self, retention: Duration) -> u64 {
        match self.is_held {
            true => u64::MAX,
            false => self.time.saturating_add(retention.as_secs()),
        }
    }

    fn directory(&self) -> io::Result<Directory> {
        Directory::at(&self.path)?.require_private()
    }
}

/// Returns the seconds since the epoch.
pub fn now() -> io::Result<u64> {
    Ok(SystemTime::UNIX_EPOCH
        .elapsed()
        .map_err(io::Error::other)?
        .as_secs())
}

fn create_private(path: &Path) -> io::Result<()> {
    stored::create_private_directory(path)?;
    File::open(path.join(".."))?.sync_all()
}

/// The directories that a host has set aside.
#[derive(Clone, Debug)]
pub struct Store(PathBuf);

impl Store {
    /// Refers to the store in the agent's `state` directory.
    pub fn new(state: &Path) -> Self {
        Self(state.join("set-aside"))
    }

    fn record(&self, entry: &Entry) -> PathBuf {
        self.0.join(&entry.id).with_extension("json")
    }

    /// Records that `entry` will be in `holder`.
    fn announce(&self, entry: &mut Entry, holder: &Path) -> io::Result<Directory> {
        create_private(holder)?;
        entry.path = holder.join(&entry.id);
        let directory = entry.directory()?;
        entry.store(&self.record(entry), Durability::Full)?;
        Ok(directory)
    }

    /// Writes the record of a directory that the caller moves, and creates its private parent.
    pub fn save(&self, entry: &Entry) -> io::Result<()> {
        create_private(&self.0)?;
        let _lock = self.lock()?;
        let holder = entry.path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        self.announce(&mut entry.clone(), holder).map(drop)
    }

    /// Keeps an entry from being held while it expires.
    fn lock(&self) -> io::Result<Flock<File>> {
        Flock::lock(File::open(&self.0)?, FlockArg::LockExclusive)
            .map_err(|(_, errno)| errno.into())
    }

    /// Sets a directory aside, unless it is gone. If it had to be copied, the caller deletes the original.
    pub fn add(&self, candidate: &Candidate, owner: &str, reason: &str) -> io::Result<()> {
        let from = &candidate.directory;
        let Some(device) = from.metadata()?.map(|status| status.dev()) else {
            return Ok(());
        };
        create_private(&self.0)?;
        let central = fs::canonicalize(&self.0)?;
        let is_near = |path: &&Path| fs::metadata(path).is_ok_and(|status| status.dev() == device);
        let top = from
            .path
            .ancestors()
            .skip(1 + candidate.managed_ancestors)
            .take_while(is_near)
            .last();
        let mut entry = Entry {
            role: candidate.role.clone(),
            reason: reason.to_owned(),
            ..Entry::new(owner, &from.path)?
        };
        let mut transfer = || {
            for holder in [Some(central.clone()), top.map(|top| top.join(HOLDER))]
                .iter()
                .flatten()
            {
                if from.rename(&self.announce(&mut entry, holder)?)? {
                    return Ok(());
                }
            }
            if !candidate.may_copy {
                return Err(io::ErrorKind::CrossesDevices.into());
            }
            from.copy(&self.announce(&mut entry, &central)?, COPY_PERCENT)
        };
        let moved = transfer();
        if moved.is_err() && !entry.path.try_exists()? {
            stored::remove(&self.record(&entry))?;
        }
        moved
    }

    /// Returns all records, oldest first. After a crash, one may name a directory that has not moved.
    pub fn entries(&self) -> io::Result<Vec<Entry>> {
        let mut entries: Vec<Entry> = match Entry::load_all(&self.0, "json")
            .into_iter()
            .collect::<io::Result<_>>()
        {
            // A file in its place holds no entries. Only an attempt to add one fails.
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => Vec::new(),
            entries => entries?,
        };
        entries.sort_by_key(|entry| (entry.time, entry.origin.clone()));
        Ok(entries)
    }

    /// Moves a directory out of the store to the absolute path `to`, which must be missing or an empty directory.
    pub fn restore(&self, entry: &Entry, to: &Path) -> io::Result<()> {
        let (from, to) = (entry.directory()?, Directory::at(to)?);
        if entry.is_file && to.path == entry.origin {
            to.link(&entry.content())?;
        } else if !from.rename(&to)? {
            // He could swap the copy for a symlink while root fills it.
            if to.ancestor_owners()?[0] != nix::unistd::geteuid().as_raw() {
                return Err(io::Error::other(
                    "it would have to be copied into another user's directory",
                ));
            }
            from.copy(&to, COPY_PERCENT)?;
        }
        self.remove(entry)
    }

    /// Gives the saved entry `to` the directory of `from`, and leaves a copy in its place, by reflink if possible. `from` is whole
    /// at all times.
    pub fn duplicate(&self, from: &Entry, to: &Entry) -> io::Result<()> {
        let (from, to) = (from.directory()?, to.directory()?);
        from.copy(&to, SPARE_PERCENT)?;
        from.exchange(&to)
    }

    /// Deletes a directory and its record.
    pub fn remove(&self, entry: &Entry) -> io::Result<()> {
        if let Some(directory) = entry.directory().unless_gone()? {
            directory.delete()?;
        }
        stored::remove(&self.record(entry)).map(drop)
    }

    /// Deletes what has been kept for `retention` and `is_spare`. One failure does not keep the others.
    pub fn expire(&self, retention: Duration, is_spare: impl Fn(&Entry) -> bool) -> io::Result<()> {
        let _lock = self.lock().unless_gone()?;
        let (now, mut result) = (now()?, Ok(()));
        for entry in self.entries()? {
            if entry.expiry(retention) <= now && is_spare(&entry) {
                result = result.and(self.remove(&entry));
            }
        }
        result
    }
}
