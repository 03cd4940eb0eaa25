// SPDX-License-Identifier: GPL-2.0
//! Exchanges a workload's copy of one data item with the host's own.

use crate::disk;
use crate::mount_point;
use pmig_host::set_aside::Entry;
use pmig_host::workload::Ancestor;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use serde::Deserialize;
use serde::Serialize;
use std::ffi::OsString;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A data item, and where its two copies are while they are not at its path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Placement {
    pub(crate) item: DataItem,
    /// The workload's.
    pub(crate) copy: Entry,
    /// The host's own, if it has one.
    pub(crate) displaced: Option<Entry>,
    /// Whether the workload's may be at the path.
    pub(crate) is_installed: bool,
    /// What the host has changed in its own, if the workload's descends from that. Parents come first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) changes: Option<Vec<Change>>,
    /// The owner and mode of the workload's, when that left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) access: Option<Ancestor>,
}

/// An inode that this host has added, changed or removed since the workload left.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Relative to its item.
    pub(crate) path: OsString,
    /// Its digest at the departure.
    pub(crate) base: Option<String>,
    /// Its digest in this host's copy.
    pub(crate) own: Option<String>,
    /// Whether it is a directory there.
    #[serde(default)]
    pub(crate) is_directory: bool,
}

impl Placement {
    pub(crate) fn is_managed(&self) -> bool {
        self.item.treatment == Treatment::Managed
    }

    /// Only a mount point holds its copies itself.
    pub(crate) fn is_mount_point(&self) -> bool {
        !self.is_managed() && self.copy.path.starts_with(&self.item.path)
    }

    /// Completes the step that a crash has interrupted. Only those of a mount point are not atomic.
    pub(crate) fn resume(&self) -> io::Result<()> {
        let entries = self.displaced.iter().chain([&self.copy]);
        entries
            .filter(|_| self.is_mount_point())
            .try_for_each(|entry| mount_point::resume(&self.item.path, &entry.path))
    }

    /// Puts the workload's copy at the path. [`Self::withdraw`] undoes any part of that.
    pub(crate) fn install(&self) -> io::Result<()> {
        let path = &self.item.path;
        match &self.displaced {
            Some(own) => self.set_aside(own)?,
            None => disk::create_parents(path, &self.item.ancestors)?,
        }
        if self.item.is_file {
            return self.relink();
        }
        self.put_in_place(&self.copy.path)
    }

    /// Follows [`Self::install`]: puts the excluded parts of the host's own copy back.
    pub(crate) fn keep_excluded(&self) -> io::Result<()> {
        self.displaced
            .iter()
            .try_for_each(|own| self.return_excluded(&own.path))
    }

    /// Makes the path of a single file a link to what is staged now.
    pub(crate) fn relink(&self) -> io::Result<()> {
        let (staged, path) = (self.copy.content(), &self.item.path);
        let inode = |path| disk::status(path).map(|found| found.map(|status| status.ino()));
        let (new, old) = (inode(&staged)?, inode(path)?);
        if old.is_some() && old != new {
            disk::unlink(path)?;
        }
        if new.is_some() && old != new {
            disk::link(&staged, path)?;
        }
        Ok(())
    }

    /// Sets the workload's copy aside, and puts the host's own back. `is_staged` says that it has never run on that copy.
    pub(crate) fn withdraw(&self, is_staged: bool) -> io::Result<()> {
        self.resume()?;
        let (path, own) = (&self.item.path, self.displaced.as_ref().map(Entry::content));
        // Otherwise the host's own copy is at the path, still or again.
        if own.as_deref().map_or(Ok(true), disk::exists)? {
            match (disk::exists(path)?, disk::exists(&self.copy.content())?) {
                (true, false) => self.set_aside(&self.copy)?,
                (true, true) if is_staged && self.item.is_file => disk::unlink(path)?,
                (true, true) if self.is_mount_point() => {}
                // After a crash between the two renames, systemd-tmpfiles may have created it again.
                (true, true) if own.is_some() && !self.item.is_file => disk::remove_empty(path)?,
                _ => {}
            }
            own.iter().try_for_each(|own| self.put_in_place(own))?;
        }
        self.return_excluded(&self.copy.path)
    }

    /// Creates an empty directory where the workload's data was, as its package once did.
    pub(crate) fn create_empty(&self) -> io::Result<()> {
        let item = &self.item;
        if item.treatment != Treatment::Moved || item.is_file || disk::exists(&item.path)? {
            return Ok(());
        }
        // A record of 0.17.0 has only the copy.
        let Some(access) = self.access.or(disk::access(&self.copy.path)?) else {
            return Ok(());
        };
        disk::create_parents(&item.path, &item.ancestors)?;
        disk::create_as(&item.path, access)
    }

    fn put_in_place(&self, aside: &Path) -> io::Result<()> {
        match self.is_mount_point() {
            true => mount_point::occupy(&self.item.path, aside),
            false => disk::rename(aside, &self.item.path),
        }
    }

    fn set_aside(&self, entry: &Entry) -> io::Result<()> {
        if self.is_mount_point() {
            return mount_point::vacate(&self.item.path, &entry.path);
        }
        if entry.is_file {
            disk::create(&entry.path, 0o700)?;
        }
        disk::rename(&self.item.path, &entry.content())
    }

    /// Moves what stays with this host from the tree `aside` back to its path.
    fn return_excluded(&self, aside: &Path) -> io::Result<()> {
        for excluded in &self.item.excluded {
            let (from, to) = (aside.join(excluded), self.item.path.join(excluded));
            if disk::exists(&from)? && !disk::exists(&to)? {
                disk::create_parents_like(&to, &from)?;
                disk::rename(&from, &to)?;
            }
        }
        Ok(())
    }
}
