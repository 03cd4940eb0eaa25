// SPDX-License-Identifier: GPL-2.0
//! The page cache of departed processes. If a process migrates back, only the pages that have changed are sent.
//!
//! The kernel reclaims the cache under memory pressure ([`ReclaimableMemory`]). Its digests are sent only to the host that
//! the processes migrated to, which has seen all of that memory.

use crate::digests::send_digests;
use crate::postcopy::request::ProcessMemory;
use crate::postcopy::request::MAX_REQUEST;
use crate::precopy::receive::PrecopiedPages;
use crate::precopy::rounds;
use crate::strategy::BULK_BYTES;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::memory::ReclaimableMemory;
use pmig_sys::procfs::system::available_memory;
use pmig_sys::sync::lock;
use pmig_wire::pages::PageHeader;
use std::collections::VecDeque;
use std::io;
use std::io::Write;
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use zerocopy::IntoBytes;

/// Bytes read at a time before they are marked reclaimable.
const READ_BATCH: u64 = 64 << 20;

/// Identifies a process across migrations by its PID in its own namespace and its randomized stack start. A false match
/// only costs time, because pages are compared by digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ProcessIdentity {
    pid: u32,
    stack: u64,
}

impl ProcessIdentity {
    fn of(image: &Image) -> Self {
        Self {
            pid: image.pid(),
            stack: image.memory.start_stack.get(),
        }
    }
}

/// The memory of a process at the time it left.
#[derive(Debug)]
struct CacheEntry {
    identity: ProcessIdentity,
    /// The host that it migrated to.
    host: String,
    /// The cached ranges in ascending order. They are stored back to back in `memory`.
    pages: Vec<Range<u64>>,
    memory: ReclaimableMemory,
}

/// A departing process: its host PID, its identity and its pages.
type Leaving = (u32, ProcessIdentity, Vec<Range<u64>>);

fn length(pages: &[Range<u64>]) -> u64 {
    pages.iter().map(|part| part.end - part.start).sum()
}

impl CacheEntry {
    /// Splits the pages into pieces of at most `most` bytes, each with its offset in `memory`.
    fn pieces(&self, most: u64) -> impl Iterator<Item = (Range<u64>, usize)> + '_ {
        let cut = move |part: &Range<u64>| {
            let end = part.end;
            let starts = part.clone().step_by(most as usize);
            starts.map(move |start| start..end.min(start + most))
        };
        self.pages.iter().flat_map(cut).scan(0, |next, piece| {
            let length = (piece.end - piece.start) as usize;
            Some((piece, mem::replace(next, *next + length)))
        })
    }

    /// Copies the pages from the frozen process `pid`.
    fn fill(&self, pid: u32) -> io::Result<()> {
        let memory = ProcessMemory::open(&[pid])?;
        let mut pieces = self.pieces(READ_BATCH);
        pieces.try_for_each(|(piece, offset)| memory.save(pid, &piece, &self.memory, offset))
    }

    /// Adds the cached pages to the pre-copied pages in `ahead`, and sends their digests. `pid` is the PID on the
    /// source.
    fn recall(&self, pid: u32, ahead: &mut PrecopiedPages, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(PageHeader::new(pid.into(), 0).as_bytes())?;
        for (piece, offset) in self.pieces(MAX_REQUEST) {
            let bytes = self.memory.read(offset, (piece.end - piece.start) as usize);
            let bytes = bytes.unwrap_or_default();
            if bytes.iter().all(|byte| *byte == 0) {
                // The kernel has reclaimed these pages.
                continue;
            }
            if let Err(error) = ahead.keep(pid, &bytes, piece.start) {
                tracing::debug!(%error, pid, "cannot reuse cached pages; the rest is transferred again");
                break;
            }
            send_digests(to, piece.start, &bytes)?;
        }
        Ok(())
    }
}

/// The page cache of departed processes, oldest entry first.
#[derive(Debug, Default)]
pub struct PageCache {
    /// Maximum size, in percent of the available memory.
    share: u64,
    all: Mutex<VecDeque<Arc<CacheEntry>>>,
}

impl PageCache {
    /// Creates an empty cache that may use `share` percent of the available memory.
    pub fn new(share: u32) -> Self {
        Self {
            share: share.into(),
            ..Self::default()
        }
    }

    fn all(&self) -> MutexGuard<'_, VecDeque<Arc<CacheEntry>>> {
        lock(&self.all)
    }

    /// Returns whether it has pages of a process that went to `host`.
    pub fn expects(&self, host: &str) -> bool {
        self.all().iter().any(|entry| entry.host == host)
    }

    /// Returns whether it has pages of one of the processes of `tree`, which return from `host`.
    pub fn has_any_of(&self, host: &str, tree: &Tree) -> bool {
        let identities = Vec::from_iter(tree.processes.iter().map(ProcessIdentity::of));
        self.all()
            .iter()
            .any(|entry| entry.host == host && identities.contains(&entry.identity))
    }

    /// Allocates entries for processes that migrate to `host`, evicting the oldest. Allocates none if they exceed
    /// `most` bytes or are too small for pre-copy.
    fn reserve(
        &self,
        host: &str,
        leaving: Vec<Leaving>,
        most: u64,
    ) -> io::Result<Vec<(u32, Arc<CacheEntry>)>> {
        let mut all = self.all();
        // Drop stale entries of the same processes.
        all.retain(|one| {
            leaving
                .iter()
                .all(|(_, identity, _)| *identity != one.identity)
        });
        let wanted = leaving.iter().map(|(.., pages)| length(pages)).sum();
        if !(BULK_BYTES..=most).contains(&wanted) {
            return Ok(Vec::new());
        }
        let size = |one: &Arc<CacheEntry>| one.memory.size() as u64;
        while all.iter().map(size).sum::<u64>() > most - wanted {
            all.pop_front();
        }
        let leaving = leaving.into_iter();
        let leaving = leaving.filter(|(.., pages)| !pages.is_empty());
        let entry = |(pid, identity, pages): Leaving| {
            let entry = CacheEntry {
                identity,
                host: host.to_owned(),
                memory: ReclaimableMemory::new(length(&pages) as usize)?,
                pages,
            };
            Ok((pid, Arc::new(entry)))
        };
        let new: Vec<_> = leaving.map(entry).collect::<io::Result<_>>()?;
        all.extend(new.iter().map(|(_, entry)| entry.clone()));
        Ok(new)
    }

    /// Adds the cached pages of `tree`, which arrives from `host`, to the pre-copied pages in `ahead`, and sends their
    /// digests to the source.
    pub fn recall(
        &self,
        host: &str,
        tree: &Tree,
        ahead: &mut PrecopiedPages,
        to: &mut dyn Write,
    ) -> io::Result<()> {
        let mut images: Vec<&Image> = tree.processes.iter().collect();
        images.sort_by_key(|image| image.host_pid());
        for image in images {
            let is_it = |one: &&Arc<CacheEntry>| {
                one.identity == ProcessIdentity::of(image) && one.host == host
            };
            let found = self.all().iter().find(is_it).cloned();
            if let Some(entry) =
                found.filter(|one| PrecopiedPages::has_room(one.memory.size() as u64))
            {
                entry.recall(image.host_pid(), ahead, to)?;
            }
        }
        to.write_all(PageHeader::new(0, 0).as_bytes())
    }
}

/// The processes of an outgoing migration, whose memory is to be cached.
#[derive(Debug, Default)]
pub struct DepartingProcesses {
    page_cache: Arc<PageCache>,
    host: String,
    /// Host PID and identity of each.
    processes: Vec<(u32, ProcessIdentity)>,
}

impl DepartingProcesses {
    /// Creates an empty set whose memory will be cached in `page_cache`.
    pub fn new(page_cache: Arc<PageCache>) -> Self {
        Self {
            page_cache,
            ..Self::default()
        }
    }

    /// Sets the processes to those of `tree`.
    pub fn of(&mut self, tree: &Tree) {
        let name = |image: &Image| (image.host_pid(), ProcessIdentity::of(image));
        self.processes = tree.processes.iter().map(name).collect();
    }

    /// Sets the destination host.
    pub fn to(&mut self, host: String) {
        self.host = host;
    }

    /// Caches the memory of the frozen processes, which run on the destination by now and are about to be killed here.
    pub fn remember(&self) {
        if self.page_cache.share == 0 {
            return;
        }
        let pids: Vec<u32> = self.processes.iter().map(|(pid, _)| *pid).collect();
        let pages = |(pid, identity): &(u32, ProcessIdentity)| {
            // A process that has exited has no pages.
            let pages = rounds::trackable_pages(*pid, &pids);
            (*pid, *identity, pages.unwrap_or_default())
        };
        let leaving: Vec<_> = self.processes.iter().map(pages).collect();
        let most = available_memory().unwrap_or(0) / 100 * self.page_cache.share;
        let reserved = self.page_cache.reserve(&self.host, leaving, most);
        let kept = reserved.and_then(|new| {
            let mut new = new.iter();
            new.try_for_each(|(pid, entry)| entry.fill(*pid))
        });
        if let Err(error) = kept {
            tracing::debug!(%error, "cannot cache the memory of departed processes");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digests::skip_unchanged_pages;
    use pmig_image::ranges;
    use pmig_wire::PAGE_SIZE;

    fn identity(pid: u32) -> ProcessIdentity {
        ProcessIdentity { pid, stack: 7 }
    }

    /// Caches processes with `bytes` of memory each, and returns the PIDs in the cache.
    fn leave(page_cache: &PageCache, pids: &[u32], bytes: u64, most: u64) -> Vec<u32> {
        let pages = || std::iter::once(0..bytes).collect();
        let leaving = pids.iter().map(|pid| (*pid, identity(*pid), pages()));
        let reserved = page_cache.reserve("there", leaving.collect(), most);
        reserved.expect("reserved");
        page_cache
            .all()
            .iter()
            .map(|one| one.identity.pid)
            .collect()
    }

    #[test]
    fn the_oldest_goes_first() {
        const SOME: u64 = BULK_BYTES;
        let page_cache = PageCache::new(1);
        // Too small for pre-copy, and too large.
        assert!(leave(&page_cache, &[1], SOME - PAGE_SIZE, 4 * SOME).is_empty());
        assert!(leave(&page_cache, &[1], 5 * SOME, 4 * SOME).is_empty());
        assert_eq!(leave(&page_cache, &[1, 2], SOME, 4 * SOME), [1, 2]);
        assert_eq!(leave(&page_cache, &[3], 2 * SOME, 4 * SOME), [1, 2, 3]);
        // Replaces the stale entry.
        assert_eq!(leave(&page_cache, &[1], SOME, 4 * SOME), [2, 3, 1]);
        assert_eq!(leave(&page_cache, &[4], SOME, 4 * SOME), [3, 1, 4]);
        assert_eq!(leave(&page_cache, &[5], SOME, 2 * SOME), [4, 5]);
        assert_eq!(leave(&page_cache, &[4], 0, 4 * SOME), [5]);
    }

    #[test]
    fn only_the_former_destination_gets_digests() {
        const PAGE: usize = PAGE_SIZE as usize;
        let bytes: Vec<u8> = (0..600 * PAGE)
            .map(|offset| (offset / 99) as u8 | 1)
            .collect();
        let start = (bytes.as_ptr() as u64).next_multiple_of(PAGE_SIZE);
        let part = |from: u64, to: u64| start + from * PAGE_SIZE..start + to * PAGE_SIZE;
        let pages = vec![part(0, 500), part(510, 599)];
        let pid = std::process::id();
        let entry = CacheEntry {
            identity: identity(pid),
            host: "there".to_owned(),
            memory: ReclaimableMemory::new(length(&pages) as usize).expect("memory"),
            pages,
        };
        entry.fill(pid).expect("read");
        let page_cache = PageCache::new(1);
        page_cache.all().push_back(Arc::new(entry));
        let mut image = Image::empty(pid);
        image.memory.start_stack.set(7);
        let tree = Tree::from(image);
        let recall = |host: &str| {
            let (mut ahead, mut told) = (PrecopiedPages::default(), Vec::new());
            let recalled = page_cache.recall(host, &tree, &mut ahead, &mut told);
            recalled.expect("told");
            let mut wanted = [(pid, vec![ranges::wire(&part(0, 599))])];
            let known = skip_unchanged_pages(&mut told.as_slice(), &mut wanted);
            (ahead, known.expect("heard").memory)
        };
        let (ahead, known) = recall("elsewhere");
        assert!(ahead.is_empty() && known == 0);
        let (ahead, known) = recall("there");
        assert_eq!(known, 589 * PAGE_SIZE);
        let offset = (start - bytes.as_ptr() as u64) as usize + 510 * PAGE;
        let read = ahead.read(pid, &part(510, 599)).expect("read");
        assert!(read == bytes[offset..offset + 89 * PAGE]);
    }
}
