// SPDX-License-Identifier: GPL-2.0
//! Keeps the changes that a host makes to what an absent workload only reads, such as its configuration or a web root.
//!
//! Those items stay in place when the workload leaves its home, which records a *baseline*: a digest of each inode. A return compares
//! three states, by content alone. What only the workload's copy has changed arrives with it. What only this host has changed is
//! linked into that copy after the commit, so the processes meet it as they would any deploy. What both have changed refuses the return.

use crate::disk;
use crate::placement::Change;
use crate::placement::Placement;
use crate::records::Workloads;
use pmig_core::obstacle::data::DATA_CONFLICT;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_host::set_aside::HOLDER;
use pmig_host::workload::DataItem;
use pmig_host::workload::Workload;
use pmig_replica::inode_digest;
use pmig_replica::inode_digests;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::iter;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::path::PathBuf;

/// The file of a baseline has, for each inode, a digest of this length, the absolute path, and a NUL.
const DIGEST_BYTES: usize = 64;

/// The digests of inodes, by their absolute paths.
pub(crate) type Baseline = BTreeMap<PathBuf, String>;

/// Unlike `join`, it adds no slash for an empty `path`.
fn within(root: &Path, path: impl AsRef<Path>) -> PathBuf {
    root.join(path).components().collect()
}

fn digests_of(root: &Path, item: &DataItem) -> io::Result<BTreeMap<PathBuf, String>> {
    let excluded = Vec::from_iter(item.excluded.iter().cloned().chain([HOLDER.into()]));
    inode_digests(root, &excluded)
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", root.display())))
}

fn is_directory(path: &Path) -> io::Result<bool> {
    Ok(disk::exists(path)? && disk::status(path)?.is_some_and(|status| status.is_dir()))
}

impl Workloads {
    fn baseline_path(&self, name: &str) -> PathBuf {
        self.residence_path(name).with_extension("baseline")
    }

    pub(crate) fn save_baseline(&self, name: &str, items: &[&DataItem]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for item in items {
            for (path, digest) in digests_of(&item.path, item)
                .unless_gone()?
                .into_iter()
                .flatten()
            {
                let path = within(&item.path, path);
                bytes.extend([digest.as_bytes(), path.as_os_str().as_bytes(), b"\0"].concat());
            }
        }
        atomic_file::replace(&self.baseline_path(name), &bytes, 0o600, Durability::Full).map(drop)
    }

    pub(crate) fn remove_baseline(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.baseline_path(name))
            .unless_gone()
            .map(drop)
    }

    /// Returns the baseline of a workload that returns, with those of its group: another member may have carried an item away.
    pub(crate) fn baseline(&self, workload: &Workload) -> io::Result<Baseline> {
        let (known, mut baseline) = (self.residence(&workload.name)?, Baseline::new());
        if known.absence.is_none() || known.workload.lineage != workload.lineage {
            return Ok(baseline);
        }
        let group = known.workload.group.iter().map(|member| &member.name);
        for name in group
            .filter(|name| **name != workload.name)
            .chain(iter::once(&workload.name))
        {
            let bytes = fs::read(self.baseline_path(name))
                .unless_gone()?
                .unwrap_or_default();
            for record in bytes
                .split(|byte| *byte == 0)
                .filter(|record| !record.is_empty())
            {
                let (digest, path) = record
                    .split_at_checked(DIGEST_BYTES)
                    .ok_or(io::ErrorKind::InvalidData)?;
                baseline.insert(path_of(path).into(), String::from_utf8_lossy(digest).into());
            }
        }
        Ok(baseline)
    }
}

impl Placement {
    /// Compares this host's copy with the `baseline`. That copy must be displaced, so that it no longer changes.
    pub(crate) fn find_changes(&mut self, baseline: &Baseline) -> io::Result<()> {
        let item = &self.item;
        let Some(displaced) = self
            .displaced
            .as_ref()
            .filter(|_| baseline.contains_key(&item.path))
        else {
            return Ok(());
        };
        let own = digests_of(&displaced.content(), item)?;
        let earlier = baseline.keys().filter(|path| item.covers(path));
        let earlier = earlier.filter_map(|path| path.strip_prefix(&item.path).ok());
        let paths = BTreeSet::from_iter(earlier.chain(own.keys().map(PathBuf::as_path)));
        let changes = paths.into_iter().map(|path| Change {
            path: path.into(),
            base: baseline.get(&within(&item.path, path)).cloned(),
            own: own.get(path).cloned(),
        });
        self.changes = Some(changes.filter(|change| change.base != change.own).collect());
        Ok(())
    }

    /// Refuses each inode that the workload's copy has changed too, and differently.
    pub(crate) fn conflicts(&self) -> io::Result<Vec<Found>> {
        let (Some(changes), Some(displaced)) = (&self.changes, &self.displaced) else {
            return Ok(Vec::new());
        };
        let (root, mut paths) = (&self.item.path, BTreeSet::new());
        let changed = BTreeSet::from_iter(changes.iter().map(|change| within(root, &change.path)));
        for Change { path, base, own } in changes {
            let (target, arrived) = (within(root, path), inode_digest(root, path.as_ref())?);
            if arrived == *own {
                continue;
            }
            let parent = target.parent().ok_or(io::ErrorKind::InvalidData)?;
            if arrived != *base || !(changed.contains(parent) || is_directory(parent)?) {
                paths.insert(target);
            } else if is_directory(&target)? && !is_directory(&within(&displaced.content(), path))?
            {
                // The workload's copy has added these to a directory that this host has removed.
                for entry in fs::read_dir(&target)? {
                    paths.extend(Some(entry?.path()).filter(|child| !changed.contains(child)));
                }
            }
        }
        Ok(paths
            .iter()
            .map(|path| Found::new(&DATA_CONFLICT, path.display()))
            .collect())
    }

    /// Applies this host's changes to the workload's copy. Returns whether that has them all, and so supersedes this host's.
    pub(crate) fn merge(&self) -> io::Result<bool> {
        let (Some(changes), Some(displaced)) = (&self.changes, &self.displaced) else {
            return Ok(false);
        };
        let (root, mut is_complete) = (&self.item.path, true);
        let ends =
            |change: &Change| [root, &displaced.content()].map(|root| within(root, &change.path));
        // Children first, it removes what is not simply replaced.
        let mut pending = Vec::new();
        for change in changes.iter().rev() {
            let ([target, source], current) =
                (ends(change), inode_digest(root, change.path.as_ref())?);
            let (is_old_directory, is_new_directory) =
                (is_directory(&target)?, is_directory(&source)?);
            if current == change.own {
                continue;
            }
            let is_in_the_way =
                current.is_some() && (change.own.is_none() || is_old_directory != is_new_directory);
            let is_newer = match is_old_directory {
                true => is_in_the_way && fs::read_dir(&target)?.next().is_some(),
                false => current.is_some() && current != change.base,
            };
            if is_newer {
                // It has been written since the processes resumed.
                is_complete = false;
                continue;
            }
            match (is_in_the_way, is_old_directory) {
                (true, true) => disk::remove_empty(&target)?,
                (true, false) => disk::unlink(&target)?,
                (false, _) => {}
            }
            pending.extend(
                change
                    .own
                    .is_some()
                    .then_some((target, source, is_new_directory)),
            );
        }
        for (target, source, is_new_directory) in pending.iter().rev() {
            if !is_directory(target.parent().ok_or(io::ErrorKind::InvalidData)?)? {
                is_complete = false;
            } else if *is_new_directory {
                disk::create(target, 0o700)?;
                let directory = disk::open_directory(target)?;
                pmig_replica::copy_attributes(&disk::open_directory(source)?, &directory)?;
                directory.sync_all()?;
            } else {
                disk::link_over(source, target, &displaced.path.with_extension("link"))?;
            }
        }
        Ok(is_complete)
    }
}
