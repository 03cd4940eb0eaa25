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
use crate::usage::mount_of;
use pmig_core::obstacle::data::DATA_CONFLICT;
use pmig_host::found::Found;
use pmig_host::set_aside::Entry;
use pmig_host::set_aside::HOLDER;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_replica::inode_digest;
use pmig_replica::inode_digests;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::id_map::IdMap;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::system::boot_id;
use pmig_sys::setns;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::iter;
use std::path::Path;
use std::path::PathBuf;

/// The digests of inodes, by their absolute paths.
pub(crate) type Baseline = BTreeMap<PathBuf, String>;

/// The stored baseline of one item.
#[derive(Serialize, Deserialize)]
struct Snapshot {
    root: PathBuf,
    file_system: FileSystem,
    /// By the paths relative to `root`.
    digests: Vec<(OsString, String)>,
}

impl Stored for Snapshot {
    const SCHEMA: Option<pmig_proto::Schema> = None;
}

/// Tells files that were deleted from those of a disk that is not mounted, or of a tmpfs after a reboot.
#[derive(PartialEq, Serialize, Deserialize)]
struct FileSystem {
    mount_point: Vec<u8>,
    /// The boot with which it ends, if it is in memory.
    boot_id: Option<String>,
}

impl FileSystem {
    /// Returns the one that has `path`, or would have it.
    fn at(path: &Path) -> io::Result<Self> {
        let mounts = mountinfo::of("self")?;
        let mount = mount_of(&mounts, path)?;
        let is_in_memory = ["tmpfs", "ramfs"].contains(&mount.kind.as_str());
        Ok(Self {
            mount_point: mount.point.clone(),
            boot_id: is_in_memory.then(boot_id).transpose()?,
        })
    }
}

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
        let mut snapshots = Vec::new();
        for item in items {
            let digests = digests_of(&item.path, item).unless_gone()?;
            let digests = digests.into_iter().flatten();
            snapshots.push(Snapshot {
                root: item.path.clone(),
                file_system: FileSystem::at(&item.path)?,
                digests: Vec::from_iter(digests.map(|(path, digest)| (path.into(), digest))),
            });
        }
        snapshots.store(&self.baseline_path(name), Durability::Full)
    }

    pub(crate) fn remove_baseline(&self, name: &str) -> io::Result<()> {
        stored::remove(&self.baseline_path(name)).map(drop)
    }

    /// Returns the baseline of a workload that returns, with those of its group: another member may have carried an item away.
    pub(crate) fn baseline(&self, workload: &Workload) -> io::Result<Baseline> {
        let (known, mut baseline) = (self.residence(&workload.name)?, Baseline::new());
        if known.absence.is_none() || known.workload.lineage != workload.lineage {
            return Ok(baseline);
        }
        let residences = self.residences()?;
        let group = known.workload.group.iter().map(|member| &member.name);
        for name in group
            .filter(|name| **name != workload.name)
            .chain(iter::once(&workload.name))
        {
            let snapshots = Vec::load(&self.baseline_path(name))?.unwrap_or_default();
            for Snapshot {
                root,
                file_system,
                digests,
            } in snapshots
            {
                // Nor has it been deleted if another workload has taken it along.
                let mut left = residences.iter().flat_map(|other| &other.left);
                if file_system == FileSystem::at(&root)?
                    && !left.any(|left| left.item.covers(&root))
                {
                    let digests = digests.into_iter();
                    baseline.extend(digests.map(|(path, digest)| (within(&root, path), digest)));
                }
            }
        }
        Ok(baseline)
    }

    /// Returns what this host has changed in each item of a `workload` that would return. It changes nothing.
    pub fn changes(&self, workload: &Workload) -> io::Result<Vec<Vec<Change>>> {
        setns::outside(|| {
            let (baseline, mut all) = (self.baseline(workload)?, Vec::new());
            for item in &workload.items {
                let copy = disk::exists(&item.path)?.then_some(item.path.as_path());
                all.push(changes(&baseline, item, copy)?.unwrap_or_default());
            }
            Ok(all)
        })
    }
}

/// Compares this host's `copy` of `item`, which it may have deleted, with the `baseline`, if that has the item.
fn changes(
    baseline: &Baseline,
    item: &DataItem,
    copy: Option<&Path>,
) -> io::Result<Option<Vec<Change>>> {
    let own = match copy {
        _ if !baseline.contains_key(&item.path) => return Ok(None),
        Some(copy) => digests_of(copy, item)?,
        None if item.treatment == Treatment::Copied => BTreeMap::new(),
        // The workload has come to write there.
        None => return Ok(None),
    };
    let earlier = baseline.keys().filter(|path| item.covers(path));
    let earlier = earlier.filter_map(|path| path.strip_prefix(&item.path).ok());
    let mut changes = Vec::new();
    for path in BTreeSet::from_iter(earlier.chain(own.keys().map(PathBuf::as_path))) {
        let (base, own) = (baseline.get(&within(&item.path, path)), own.get(path));
        if base != own {
            changes.push(Change {
                path: path.into(),
                base: base.cloned(),
                own: own.cloned(),
                is_directory: copy.map_or(Ok(false), |copy| is_directory(&within(copy, path)))?,
            });
        }
    }
    Ok(Some(changes))
}

/// Refuses each inode among its home's `changes` that the workload's copy of `item`, which is at its path, has changed too, and
/// differently. `ids` translates the owners of that copy to those at home.
pub fn conflicts(item: &DataItem, changes: &[Change], ids: &IdMap) -> io::Result<Vec<Found>> {
    let (root, mut paths) = (&item.path, BTreeSet::new());
    let changed = BTreeSet::from_iter(changes.iter().map(|change| within(root, &change.path)));
    for change in changes {
        let target = within(root, &change.path);
        let arrived = inode_digest(root, change.path.as_ref(), ids)?;
        if arrived == change.own {
            continue;
        }
        let parent = target.parent().ok_or(io::ErrorKind::InvalidData)?;
        if arrived != change.base || !(changed.contains(parent) || is_directory(parent)?) {
            paths.insert(target);
        } else if is_directory(&target)? && !change.is_directory {
            // The workload's copy has added these to a directory that its home has removed.
            for entry in fs::read_dir(&target)? {
                let is_added = |child: &PathBuf| {
                    !changed.contains(child) && item.covers(child) && !child.ends_with(HOLDER)
                };
                paths.extend(Some(entry?.path()).filter(is_added));
            }
        }
    }
    Ok(paths
        .iter()
        .map(|path| Found::new(&DATA_CONFLICT, path.display()))
        .collect())
}

impl Placement {
    /// Compares this host's copy with the `baseline`. That copy must be displaced, so that it no longer changes.
    pub(crate) fn find_changes(&mut self, baseline: &Baseline) -> io::Result<()> {
        if self.is_installed {
            let copy = self.displaced.as_ref().map(Entry::content);
            self.changes = changes(baseline, &self.item, copy.as_deref())?;
        }
        Ok(())
    }

    pub(crate) fn conflicts(&self) -> io::Result<Vec<Found>> {
        let changes = self.changes.as_deref().unwrap_or_default();
        conflicts(&self.item, changes, &IdMap::default())
    }

    /// Applies this host's changes to the workload's copy. Returns whether that has them all, and so supersedes this host's.
    pub(crate) fn merge(&self) -> io::Result<bool> {
        let Some(changes) = &self.changes else {
            return Ok(false);
        };
        let (root, mut is_complete) = (&self.item.path, true);
        // Children first, it removes what is not simply replaced.
        let mut pending = Vec::new();
        for change in changes.iter().rev() {
            let target = within(root, &change.path);
            let current = inode_digest(root, change.path.as_ref(), &IdMap::default())?;
            let is_old_directory = is_directory(&target)?;
            if current == change.own {
                continue;
            }
            let is_in_the_way = current.is_some()
                && (change.own.is_none() || is_old_directory != change.is_directory);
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
            pending.extend(change.own.is_some().then_some(change));
        }
        for change in pending.iter().rev() {
            let displaced = self.displaced.as_ref().ok_or(io::ErrorKind::InvalidData)?;
            let [target, source] =
                &[root, &displaced.content()].map(|root| within(root, &change.path));
            if !is_directory(target.parent().ok_or(io::ErrorKind::InvalidData)?)? {
                is_complete = false;
            } else if change.is_directory {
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
