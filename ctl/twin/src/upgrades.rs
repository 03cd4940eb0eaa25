// SPDX-License-Identifier: GPL-2.0
//! Settles the files that the work has in use, and that only its server has changed meanwhile. A restore would not accept them.
//!
//! The work keeps the files of packages that it only reads, as after any upgrade. A checkpoint contains the files that are deleted, and
//! only names the others, so the twin's are replaced by copies before the save. Any other becomes a conflict.

use crate::file_systems::FileSystems;
use crate::paths::Place;
use crate::snapshot::Change;
use crate::store::Twin;
use pmig_sys::file::status_of_cached;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::maps;
use pmig_sys::procfs::tasks;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::fs;
use std::fs::File;
use std::fs::FileTimes;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

/// Returns whether packages replace the file at `path`, so that nothing writes to it.
pub fn is_of_packages(path: &Path) -> bool {
    ["/etc", "/opt", "/usr"]
        .iter()
        .any(|top| path.starts_with(top))
}

/// Returns whether a process of this host may write to it, for each device and inode number that one has open or mapped.
fn inodes_in_use() -> io::Result<HashMap<(u64, u64), bool>> {
    let mut all = HashMap::new();
    for pid in tasks::processes()? {
        let pid = pid?;
        let text = maps::read(pid).unless_gone()?.unwrap_or_default();
        let mapped = maps::parse(&text).filter(|mapping| mapping.has_file);
        let mapped = mapped.map(|mapping| procfs::path::map_files(pid, mapping.range).into());
        for link in tasks::fd_links(pid)?.into_iter().chain(mapped) {
            // No server of a file system is asked. What fails nonetheless is on none that is local.
            let status = || {
                let file = rustix::fs::open(&link, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
                status_of_cached(file.as_fd())
            };
            if let Some(access) = fs::symlink_metadata(&link).unless_unreadable()?
                && let Some(file) = status().unless_unreadable()?
            {
                // The mode of the link is the access mode of its file.
                *all.entry((file.device, file.inode)).or_default() |=
                    access.mode() & libc::S_IWUSR != 0;
            }
        }
    }
    Ok(all)
}

impl Twin {
    /// Lists for each writable tree the files that are as at the departure, and that are in use: only for reading, and for writing.
    pub fn files_in_use(&self, all: &FileSystems) -> io::Result<[Vec<Vec<Change>>; 2]> {
        let (in_use, base) = (inodes_in_use()?, self.base()?);
        let [mut read, mut written] = [Vec::new(), Vec::new()];
        for ((tree, own), copies) in all.writable().zip(&base).zip(self.copies(base.len())?) {
            let root = File::open(self.root_of(tree))?;
            let device = status_of_cached(root.as_fd())?.device;
            let is_written = |inode| in_use.get(&(device, inode)).copied();
            read.push(own.unchanged(&root, |inode| is_written(inode) == Some(false), &copies)?);
            let none = BTreeSet::new();
            written.push(own.unchanged(&root, |inode| is_written(inode) == Some(true), &none)?);
        }
        Ok([read, written])
    }

    /// Returns those of the `changes` of each writable tree that are in use.
    pub fn changes_in_use(
        &self,
        all: &FileSystems,
        changes: &[Vec<Change>],
    ) -> io::Result<Vec<Vec<Change>>> {
        let (in_use, mut found) = (inodes_in_use()?, Vec::new());
        for (tree, changes) in all.writable().zip(changes) {
            let (root, mut used) = (File::open(self.root_of(tree))?, Vec::new());
            let device = status_of_cached(root.as_fd())?.device;
            for change in changes {
                if let Some(place) = Place::find(&root, &change.path)?
                    && let Some(inode) = fs::symlink_metadata(&place.path).unless_gone()?
                    && inode.is_file()
                    && in_use.contains_key(&(device, inode.ino()))
                {
                    used.push(change.clone());
                }
            }
            found.push(used);
        }
        Ok(found)
    }

    /// Replaces some of the unchanged files by copies, which do not count as changes.
    pub fn detach(&self, all: &FileSystems, files: &[Vec<Change>]) -> io::Result<()> {
        let mut copies = self.copies(files.len())?;
        for (copies, files) in copies.iter_mut().zip(files) {
            copies.extend(files.iter().map(|file| file.path.clone()));
        }
        self.record_copies(&copies)?;
        let spare = Place::find(File::open(self.directory())?, b"copy")?;
        let spare = spare.ok_or(io::ErrorKind::NotFound)?;
        self.with_each(all, files, |place| place.renew(&spare))
    }

    /// Lets some of those count as changed, by a new ctime.
    pub fn touch(&self, all: &FileSystems, files: &[Vec<Change>]) -> io::Result<()> {
        let times = FileTimes::new().set_accessed(SystemTime::now());
        self.with_each(all, files, |place| {
            place.open(OFlags::RDONLY)?.set_times(times)
        })
    }

    fn with_each(
        &self,
        all: &FileSystems,
        files: &[Vec<Change>],
        change: impl Fn(Place) -> io::Result<()>,
    ) -> io::Result<()> {
        for (tree, files) in all.writable().zip(files) {
            let root = File::open(self.root_of(tree))?;
            for Change { path, .. } in files {
                change(Place::find(&root, path)?.ok_or(io::ErrorKind::NotFound)?)?;
            }
        }
        Ok(())
    }
}
