// SPDX-License-Identifier: GPL-2.0
//! Lets the work keep the programs and libraries that its server has upgraded meanwhile.
//!
//! A checkpoint contains the files that are deleted, and only names the others. So the twin's are replaced by copies before the save.
//! To its processes that looks like the upgrade.

use crate::file_systems::FileSystems;
use crate::paths::Place;
use crate::snapshot::Change;
use crate::store::Twin;
use pmig_host::paths::path_of;
use pmig_sys::file::status_of_cached;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::maps;
use pmig_sys::procfs::tasks;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use std::collections::HashSet;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

/// Packages replace their files there, and nothing writes to them.
const OF_PACKAGES: [&str; 3] = ["/etc", "/opt", "/usr"];

/// Returns the numbers of the inodes that this host's processes have open or mapped, but for those that any may write. A number of
/// another file system costs at most a copy.
fn read_inodes() -> io::Result<HashSet<u64>> {
    let (mut read, mut written) = (HashSet::new(), HashSet::new());
    for pid in tasks::processes()? {
        let pid = pid?;
        let text = maps::read(pid).unless_gone()?.unwrap_or_default();
        let mapped = maps::parse(&text).filter(|mapping| mapping.has_file);
        let mapped = mapped.map(|mapping| procfs::path::map_files(pid, mapping.range).into());
        for link in tasks::fd_links(pid)?.into_iter().chain(mapped) {
            // The mode of the link is the access mode of its file. No server of a file system is asked.
            let open = || rustix::fs::open(&link, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
            if let Some(access) = fs::symlink_metadata(&link).unless_unreadable()?
                && let Ok(file) = open()
                    .map_err(io::Error::from)
                    .and_then(|file| status_of_cached(file.as_fd()))
            {
                let all = if access.mode() & libc::S_IWUSR == 0 {
                    &mut read
                } else {
                    &mut written
                };
                all.insert((file.device, file.inode));
            }
        }
    }
    Ok(read.difference(&written).map(|(_, inode)| *inode).collect())
}

impl Twin {
    /// Lists for each writable tree the files of packages that are in use, and as they were at the departure.
    pub fn files_in_use(&self, all: &FileSystems) -> io::Result<Vec<Vec<Change>>> {
        let (inodes, base, mut found) = (read_inodes()?, self.base()?, Vec::new());
        for ((tree, own), copies) in all.writable().zip(&base).zip(self.copies(base.len())?) {
            let mut files = own.unchanged(&File::open(self.root_of(tree))?, &inodes, &copies)?;
            files.retain(|file| {
                let path = tree.point.join(path_of(&file.path));
                OF_PACKAGES.iter().any(|top| path.starts_with(top))
            });
            found.push(files);
        }
        Ok(found)
    }

    /// Replaces some of those by copies, which do not count as changes.
    pub fn detach(&self, all: &FileSystems, files: &[Vec<Change>]) -> io::Result<()> {
        let mut copies = self.copies(files.len())?;
        for (copies, files) in copies.iter_mut().zip(files) {
            copies.extend(files.iter().map(|file| file.path.clone()));
        }
        self.record_copies(&copies)?;
        let missing = || io::Error::from(io::ErrorKind::NotFound);
        let spare = Place::find(File::open(self.directory())?, b"copy")?.ok_or_else(missing)?;
        for (tree, files) in all.writable().zip(files) {
            let root = File::open(self.root_of(tree))?;
            for Change { path, .. } in files {
                Place::find(&root, path)?
                    .ok_or_else(missing)?
                    .renew(&spare)?;
            }
        }
        Ok(())
    }
}
