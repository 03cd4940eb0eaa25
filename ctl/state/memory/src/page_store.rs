// SPDX-License-Identifier: GPL-2.0
//! The page store of the flush strategy: memory goes through a directory that both hosts share. Once the processes run
//! on the destination, they do not depend on the source.

use crate::postcopy::request::ProcessMemory;
use crate::postcopy::request::MAX_REQUEST;
use crate::precopy::receive::regions;
use crate::precopy::receive::Region;
use nix::errno::Errno;
use nix::fcntl::open;
use nix::fcntl::openat;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use nix::unistd::unlinkat;
use nix::unistd::UnlinkatFlags;
use pmig_image::ranges;
use pmig_proto::MigrationId;
use pmig_wire::pages::PageRange;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The files of one migration in the shared directory. Dropping it on the source removes them.
#[derive(Debug)]
pub struct PageStore {
    /// The directory, held open because the caller may change its mount namespace.
    store: OwnedFd,
    migration: MigrationId,
    files: HashMap<Region, File>,
    /// Whether this is the source.
    is_source: bool,
}

const MODE: Mode = Mode::S_IRUSR.union(Mode::S_IWUSR);

impl PageStore {
    fn at(store: &Path, migration: MigrationId, is_source: bool) -> io::Result<Self> {
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        Ok(Self {
            store: open(store, flags, Mode::empty())?,
            migration,
            files: HashMap::new(),
            is_source,
        })
    }

    /// Creates a page store in the directory `store`, with a marker file by which the destination finds it.
    pub fn make(store: &Path, migration: MigrationId) -> io::Result<Self> {
        let page_store = Self::at(store, migration, true)?;
        page_store.open(None, OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_WRONLY)?;
        Ok(page_store)
    }

    /// Opens the page store that the source has created in the same directory.
    pub fn find(store: &Path, migration: MigrationId) -> io::Result<Self> {
        let page_store = Self::at(store, migration, false)?;
        page_store.open(None, OFlag::O_RDWR)?;
        Ok(page_store)
    }

    /// Returns the file name of a memory region, or of the empty marker file for `None`.
    fn name(&self, region: Option<Region>) -> String {
        let migration = self.migration;
        match region {
            Some((pid, number)) => format!("pmig-{migration}-{pid}-{number}"),
            None => format!("pmig-{migration}"),
        }
    }

    fn open(&self, region: Option<Region>, flags: OFlag) -> io::Result<File> {
        let flags = flags | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW;
        let file = openat(self.store.as_fd(), self.name(region).as_str(), flags, MODE)?;
        Ok(file.into())
    }

    fn remove(&self, region: Option<Region>) -> io::Result<()> {
        let name = self.name(region);
        match unlinkat(
            self.store.as_fd(),
            name.as_str(),
            UnlinkatFlags::NoRemoveDir,
        ) {
            Ok(()) | Err(Errno::ENOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes `pages` of a process, using their addresses as file offsets. Returns the ranges that could not be read,
    /// because the process may have changed its mappings.
    pub fn put(
        &mut self,
        memory: &ProcessMemory,
        pid: u32,
        pages: &[PageRange],
    ) -> io::Result<Vec<PageRange>> {
        let mut buffer = vec![0; MAX_REQUEST as usize];
        let mut missed = Vec::new();
        for range in pages.iter().map(ranges::range) {
            for start in range.clone().step_by(MAX_REQUEST as usize) {
                let part = start..range.end.min(start.saturating_add(MAX_REQUEST));
                let length = part.end.saturating_sub(part.start) as usize;
                let bytes = buffer.get_mut(..length).unwrap_or_default();
                match memory.read(pid, bytes, start) {
                    Ok(()) => self.write(pid, bytes, &part)?,
                    Err(error) => {
                        tracing::debug!(%error, pid, "cannot read pages; deferring them");
                        missed.push(ranges::wire(&part));
                    }
                }
            }
        }
        Ok(missed)
    }

    fn write(&mut self, pid: u32, mut bytes: &[u8], pages: &Range<u64>) -> io::Result<()> {
        for (region, part) in regions(pid, pages) {
            if !self.files.contains_key(&region) {
                let flags = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_WRONLY;
                let made = self.open(Some(region), flags)?;
                self.files.insert(region, made);
            }
            let (own, rest) = bytes.split_at((part.end - part.start) as usize);
            if let Some(file) = self.files.get(&region) {
                file.write_all_at(own, part.start)?;
            }
            bytes = rest;
        }
        Ok(())
    }

    /// Syncs the files, so that the destination sees all that was written.
    pub fn publish(&self) -> io::Result<()> {
        self.files.values().try_for_each(File::sync_data)
    }

    /// Opens and unlinks the files that hold `pages` of the process with this source `pid`.
    pub fn take(&self, pid: u32, pages: &[PageRange]) -> io::Result<Vec<(Region, File)>> {
        let all = pages.iter().map(ranges::range);
        // The minimum size of each region's file.
        let ends: BTreeMap<Region, u64> = all
            .flat_map(|range| regions(pid, &range))
            .map(|(region, part)| (region, part.end))
            .collect();
        let take = |(region, end): (Region, u64)| {
            let file = self.open(Some(region), OFlag::O_RDWR)?;
            self.remove(Some(region))?;
            match file.metadata()?.len() < end {
                true => Err(io::ErrorKind::UnexpectedEof.into()),
                false => Ok((region, file)),
            }
        };
        ends.into_iter().map(take).collect()
    }
}

impl Drop for PageStore {
    fn drop(&mut self) {
        let made = self.files.keys().copied().map(Some).chain([None]);
        for region in made.filter(|_| self.is_source) {
            if let Err(error) = self.remove(region) {
                tracing::warn!(%error, file = self.name(region), "cannot remove a file from the page store");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::precopy::receive::PrecopiedPages;
    use pmig_wire::PAGE_SIZE;

    #[test]
    fn pages_round_trip_and_no_file_remains() {
        let store = tempfile::tempdir().expect("a directory");
        let migration = MigrationId::random().expect("a name");
        assert!(PageStore::find(store.path(), migration).is_err());
        let mut source = PageStore::make(store.path(), migration).expect("made");
        let destination = PageStore::find(store.path(), migration).expect("found");
        let pid = std::process::id();
        let memory = ProcessMemory::open(&[pid]).expect("memory");
        let page = PAGE_SIZE as usize;
        let mut bytes = vec![0; 3 * page];
        let first = bytes.as_ptr().align_offset(page);
        bytes[first..][..2 * page].fill(7);
        let start = bytes.as_ptr() as u64 + first as u64;
        let own = ranges::wire(&(start..start + 2 * PAGE_SIZE));
        // Nothing is mapped there.
        let nowhere = ranges::wire(&(0..PAGE_SIZE));
        let missed = source.put(&memory, pid, &[nowhere, own]);
        assert_eq!(missed.expect("written"), [nowhere]);
        source.publish().expect("published");
        let taken = destination.take(pid, &[own]).expect("there");
        let read = PrecopiedPages::of(taken).read(pid, &ranges::range(&own));
        assert!(read.expect("read") == bytes[first..][..2 * page]);
        assert!(destination.take(pid, &[own]).is_err());
        drop((source, destination));
        let mut left = std::fs::read_dir(store.path()).expect("a directory");
        assert!(left.next().is_none());
    }
}
