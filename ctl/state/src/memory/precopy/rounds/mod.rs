// SPDX-License-Identifier: GPL-2.0
//! Pre-copy rounds: tracks which pages have been sent while the processes run, and which are dirty and must be sent
//! again.

use crate::filesync::manifest;
use crate::host::process_tree;
use crate::image::file::OpenFile;
use crate::image::process::Image;
use crate::image::ranges;
use crate::image::tree::Tree;
use crate::memory::precopy::dirty_tracking;
use crate::memory::precopy::dirty_tracking::scan;
use crate::memory::precopy::dirty_tracking::DirtyLog;
use crate::resources::files;
use pmig_sys::pagemap;
use pmig_sys::procfs;
use pmig_sys::tracker::Tracker;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::pages::PageRange;
use pmig_wire::PAGE_SIZE;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::thread;

/// The size of a `/proc/PID/pagemap` entry, the bytes of memory looked up per read, and the bit in an entry's last byte
/// that marks an exclusively mapped page (`PM_MMAP_EXCLUSIVE`, fs/proc/task_mmu.c).
const ENTRY: u64 = 8;
const CHUNK: u64 = 64 << 20;
const EXCLUSIVE: u8 = 1;

/// Returns whether something may write to the tree's memory without dirty tracking noticing. Network file systems do so
/// for `O_DIRECT` reads (fs/nfs/direct.c, for example). Block devices pin the pages instead, which the module detects
/// when it sends them.
pub fn has_untracked_writes(tree: &Tree) -> bool {
    let (uses, places) = (tree.uses(), files::capture::places(tree));
    let is_local = |of: &OpenFile| {
        let path = CString::new(files::capture::link(tree, &uses, &places, of)?).ok()?;
        Some(!manifest::is_elsewhere(&path))
    };
    let mut direct = tree.files.iter().filter(|of| of.has(open::DIRECT));
    direct.any(|of| of.kind() != FileKind::Pipe && is_local(of) != Some(true))
}

/// The pre-copy state of one process.
#[derive(Debug)]
pub struct PrecopyProcess {
    /// PID on this host.
    pub pid: u32,
    /// `None` if its writes are not tracked: all its memory is then sent during the freeze.
    log: Option<DirtyLog>,
    /// Whether its parent is pre-copied too and runs the same executable.
    is_fork_child: bool,
    /// The pages sent so far, in ascending order. They are current unless dirtied since the log was last cleared.
    sent: Vec<Range<u64>>,
}

/// Returns the mappings of a process that can be tracked: the private anonymous ones.
///
/// When a file-backed page is written again after `MADV_DONTNEED`, there is a moment in which it has been replaced but
/// looks clean (`set_pte_range()`, mm/memory.c).
fn mappings(pid: u32) -> io::Result<Vec<Range<u64>>> {
    let text = procfs::maps::read(pid)?;
    Ok(anonymous(&text))
}

fn anonymous(text: &str) -> Vec<Range<u64>> {
    // Special mappings that the kernel provides.
    let is_special = |name: &str| {
        ["[vvar", "[vdso", "[vsyscall"]
            .iter()
            .any(|own| name.starts_with(own))
    };
    let own = procfs::maps::parse(text)
        .filter(|one| one.is_private && !one.has_file && !is_special(one.name));
    own.map(|one| one.range).collect()
}

/// Returns the pages in `parts` that are mapped exclusively.
fn exclusive(pid: u32, parts: &[Range<u64>]) -> io::Result<Vec<Range<u64>>> {
    let mut found = Vec::new();
    let pagemap = File::open(procfs::path::pagemap(pid))?;
    for part in parts {
        for start in part.clone().step_by(CHUNK as usize) {
            let end = part.end.min(start + CHUNK);
            let mut entries = vec![0; ((end - start) / PAGE_SIZE * ENTRY) as usize];
            pagemap.read_exact_at(&mut entries, start / PAGE_SIZE * ENTRY)?;
            let own = |entry: &[u8]| entry.last().is_some_and(|byte| byte & EXCLUSIVE != 0);
            let all = (start..end).step_by(PAGE_SIZE as usize);
            let all = all.zip(entries.chunks(ENTRY as usize));
            let own = all.filter(|(_, entry)| own(entry));
            found.extend(own.map(|(page, _)| page..page + PAGE_SIZE));
        }
    }
    Ok(ranges::join(found))
}

/// Returns whether the parent of a process is among `others` and runs the same executable.
fn is_fork_child(pid: u32, others: &[u32]) -> bool {
    let program = |pid: u32| fs::read_link(procfs::path::exe(pid)).ok();
    let parent = process_tree::parent(pid).filter(|parent| others.contains(parent));
    parent.is_some_and(|parent| program(parent) == program(pid))
}

/// Returns the pages of a frozen process that can be pre-copied if it migrates together with `others`.
pub fn trackable_pages(pid: u32, others: &[u32]) -> io::Result<Vec<Range<u64>>> {
    let found = scan(pid, mappings(pid)?, &pagemap::OWN)?;
    match is_fork_child(pid, others) {
        true => exclusive(pid, &found),
        false => Ok(found),
    }
}

impl PrecopyProcess {
    /// Starts tracking a frozen process with its write tracker ([`pmig_sys::kernel::Kernel::track`]). `others` are the
    /// other pre-copied processes.
    pub fn with_tracker(pid: u32, tracker: OwnedFd, others: &[u32]) -> io::Result<Self> {
        Ok(Self {
            pid,
            log: Some(DirtyLog::start(pid, Tracker::new(tracker), mappings(pid)?)?),
            is_fork_child: is_fork_child(pid, others),
            sent: Vec::new(),
        })
    }

    /// The constructor of release 0.2.0. Tracking with a userfaultfd can make the process's `mremap` fail, so it is
    /// closed unused: no page is pre-copied, and all are left for the freeze.
    #[deprecated(since = "0.3.0", note = "pre-copies nothing; use `with_tracker`")]
    pub fn new(pid: u32, _userfaultfd: Option<OwnedFd>, others: &[u32]) -> io::Result<Self> {
        Ok(Self {
            pid,
            log: None,
            is_fork_child: is_fork_child(pid, others),
            sent: Vec::new(),
        })
    }

    /// Prepares the next round: dirty pages count as unsent, and the dirty bits are cleared. The process must be
    /// frozen, because soft-dirty bits cannot be read and cleared atomically.
    pub fn checkpoint(&mut self) {
        // Check before reading the bits: no such writer can appear in a frozen process.
        let may_clear = !dirty_tracking::has_unfrozen_writers(self.pid);
        let renewed = self.unchanged().and_then(|unchanged| {
            self.sent = unchanged;
            let log = self.log.as_ref().filter(|_| may_clear);
            log.map_or(Ok(()), DirtyLog::clear)
        });
        if let Err(error) = renewed {
            tracing::debug!(%error, pid = self.pid, "cannot pre-copy; the memory is sent later");
            self.sent.clear();
            self.undo();
        }
    }

    /// Returns the pages to send in this round; none if the process has exited or called `execve`.
    pub fn advance(&mut self) -> Vec<PageRange> {
        let found = self.unsent().unwrap_or_else(|error| {
            tracing::debug!(%error, pid = self.pid, "cannot pre-copy; the memory is sent later");
            Vec::new()
        });
        self.sent = ranges::join([self.sent.as_slice(), &found].concat());
        found.iter().map(ranges::wire).collect()
    }

    /// Returns those of `all`, sorted pages of this round, that are still clean. The others are dirty again and would
    /// have to be resent anyway.
    pub fn unwritten(&mut self, all: &[PageRange]) -> Vec<PageRange> {
        let clean = self.log.as_ref().and_then(|log| log.unchanged(all).ok());
        let clean = clean.unwrap_or_default();
        let written: Vec<PageRange> = ranges::outside(all, &clean)
            .iter()
            .map(ranges::wire)
            .collect();
        self.forget(&written);
        clean.iter().map(ranges::wire).collect()
    }

    /// Marks `pages` as unsent, because some of them could not be sent.
    pub fn forget(&mut self, pages: &[PageRange]) {
        if pages.is_empty() {
            return;
        }
        let pages: Vec<Range<u64>> = pages.iter().map(ranges::range).collect();
        let sent: Vec<PageRange> = self.sent.iter().map(ranges::wire).collect();
        self.sent = ranges::outside(&sent, &pages);
    }

    fn unsent(&self) -> io::Result<Vec<Range<u64>>> {
        if !self.log.as_ref().is_some_and(DirtyLog::is_valid) {
            return Ok(Vec::new());
        }
        let present = scan(self.pid, mappings(self.pid)?, &pagemap::OWN)?;
        let present: Vec<PageRange> = present.iter().map(ranges::wire).collect();
        let unsent = ranges::outside(&present, &self.sent);
        match self.is_fork_child {
            // Pages still shared with the parent since `fork` are sent only once.
            true => exclusive(self.pid, &unsent),
            false => Ok(unsent),
        }
    }

    /// Returns the sent pages of the frozen process that are still clean.
    fn unchanged(&self) -> io::Result<Vec<Range<u64>>> {
        let Some(log) = &self.log else {
            return Ok(Vec::new());
        };
        dirty_tracking::ensure_reliable(self.pid)?;
        let sent: Vec<PageRange> = self.sent.iter().map(ranges::wire).collect();
        // `maps` was read while the process ran, so a file may have been mapped there before the pages were scanned.
        let all = ranges::join(mappings(self.pid)?);
        let sent = all.iter().flat_map(|part| ranges::within(&sent, part));
        log.unchanged(&sent.map(|part| ranges::wire(&part)).collect::<Vec<_>>())
    }

    /// Stops tracking, and returns the sent pages of the frozen process that are still clean.
    pub fn finish(mut self) -> Vec<Range<u64>> {
        let unchanged = self.unchanged().unwrap_or_default();
        in_background(self.log.take(), drop);
        unchanged
    }

    fn undo(&mut self) {
        in_background(self.log.take(), DirtyLog::undo);
    }
}

impl Drop for PrecopyProcess {
    fn drop(&mut self) {
        self.undo();
    }
}

/// Ends a log in another thread, so that a frozen process does not wait for it.
fn in_background(log: Option<DirtyLog>, end: fn(DirtyLog)) {
    if let Some(log) = log {
        // If the thread cannot be spawned, the log is dropped here.
        let _ = thread::Builder::new().spawn(move || end(log));
    }
}

/// Removes the pre-copied pages, `known`, from the frozen process's `ranges`, and records them in its image.
pub fn exclude_precopied(image: &mut Image, ranges: &mut Vec<PageRange>, known: &[Range<u64>]) {
    let own = image.vmas.iter().filter(|one| one.page_shift == 0);
    let own: Vec<PageRange> = own.map(|one| ranges::wire(&Image::range(one))).collect();
    let known = known.iter().flat_map(|part| ranges::within(&own, part));
    let known = ranges::join(known.collect());
    let kept = known.iter().flat_map(|part| ranges::within(ranges, part));
    image.sent_ahead = ranges::join(kept.collect())
        .iter()
        .map(ranges::wire)
        .collect();
    let rest = ranges::outside(ranges, &known);
    *ranges = rest.iter().map(ranges::wire).collect();
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::mm::Vma;
    use zerocopy::FromZeros;

    #[test]
    fn precopied_pages_are_not_sent_again() {
        let range = |(start, end): &(u64, u64)| ranges::wire(&(*start..*end));
        let ranges = |all: &[(u64, u64)]| all.iter().map(range).collect::<Vec<_>>();
        let mut image = Image::empty(7);
        for (start, end, shift) in [(0, 40, 0), (40, 60, 21), (60, 90, 0)] {
            let mut one = Vma::new_zeroed();
            (one.start, one.end, one.page_shift) =
                ((start as u64).into(), (end as u64).into(), shift);
            image.vmas.push(one);
        }
        let mut all = ranges(&[(0, 10), (20, 50), (70, 80)]);
        exclude_precopied(&mut image, &mut all, &[5..30, 35..90]);
        assert_eq!(
            image.sent_ahead,
            ranges(&[(5, 10), (20, 30), (35, 40), (70, 80)])
        );
        // Hugetlb pages are never pre-copied.
        assert_eq!(all, ranges(&[(0, 5), (30, 35), (40, 50)]));
    }

    #[test]
    fn own_mappings_are_found() {
        let found = mappings(std::process::id()).expect("mappings");
        let local = 0u8;
        let address = std::ptr::from_ref(&local) as u64;
        assert!(found.iter().any(|part| part.contains(&address)));
    }

    #[test]
    fn only_private_anonymous_mappings_are_tracked() {
        let text = "1000-2000 r-xp 00000000 fe:00 5 /bin/true
3000-4000 rw-p 00000000 00:00 0 [heap]
5000-6000 rw-p 00000000 00:00 0
8000-9000 rw-s 00000000 00:01 7 /dev/shm/one
a000-b000 r--p 00000000 fe:00 5 /bin/true
c000-d000 rw-p 00000000 00:00 0
d000-e000 rw-p 00000000 00:00 0 [stack]
ffffffffff600000-ffffffffff601000 --xp 00000000 00:00 0 [vsyscall]
";
        let expected = [0x3000, 0x5000, 0xc000, 0xd000].map(|start| start..start + 0x1000);
        assert_eq!(anonymous(text), expected);
    }
}
