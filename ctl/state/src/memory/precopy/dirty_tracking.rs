// SPDX-License-Identifier: GPL-2.0
//! Dirty page tracking for pre-copy: soft-dirty bits (Documentation/admin-guide/mm/soft-dirty.rst), corrected by the module's tracker.
//!
//! A userfaultfd would be simpler, but makes system calls of the process fail: a registered VMA does not merge with new ones
//! (`is_mergeable_vma()`, mm/vma.c), cannot be moved together with others (`vma_multi_allowed()`, mm/mremap.c), and cannot be registered
//! by the process itself. Soft-dirty bits have no such effect, but alone they are wrong in three ways:
//!
//! - All pages of a VMA look dirty once it has grown or merged with a new one (`VM_SOFTDIRTY`).
//! - Pages look clean that `mremap` has moved together with their page table (`move_normal_pmd()`, mm/mremap.c).
//! - All pages look clean after another write to `clear_refs`.

use crate::image::limits::ADDRESS_END;
use crate::image::ranges;
use pmig_sys::pagemap;
use pmig_sys::pagemap::ScanFilter;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::tasks;
use pmig_sys::tracker;
use pmig_sys::tracker::Tracker;
use pmig_wire::pages::PageRange;
use std::fs;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::OnceLock;

const HUGE_PAGE: u64 = 2 << 20;

const CLEAN: ScanFilter = ScanFilter {
    none: pagemap::OWN.none | pagemap::SOFT_DIRTY,
    ..pagemap::OWN
};
const DIRTY: ScanFilter = ScanFilter {
    all: pagemap::SOFT_DIRTY,
    ..pagemap::OWN
};
const HUGE: ScanFilter = ScanFilter {
    all: pagemap::HUGE,
    ..pagemap::OWN
};

/// Tells which pages of a process have not changed since the last [`DirtyLog::clear`].
#[derive(Debug)]
pub(crate) struct DirtyLog {
    pid: u32,
    tracker: Tracker,
    /// A pidfd of the process and the ranges whose transparent huge pages were split, if any were.
    split: Option<(OwnedFd, Vec<Range<u64>>)>,
}

impl DirtyLog {
    /// Starts tracking the anonymous `mappings` of a frozen process.
    pub(crate) fn start(pid: u32, tracker: Tracker, mappings: Vec<Range<u64>>) -> io::Result<Self> {
        ensure_reliable(pid)?;
        // One write would make a whole huge page dirty.
        let huge = scan(pid, mappings, &HUGE)?;
        huge_pages(&huge).try_for_each(|address| tracker.split(address))?;
        let pidfd = (!huge.is_empty()).then(|| process::pidfd_open(pid));
        let log = Self {
            pid,
            tracker,
            split: pidfd.and_then(Result::ok).map(|pidfd| (pidfd, huge)),
        };
        log.clear()?;
        Ok(log)
    }

    /// Marks all pages of the frozen process as clean.
    pub(crate) fn clear(&self) -> io::Result<()> {
        fs::write(procfs::path::of(self.pid, "clear_refs"), "4")?;
        self.tracker.reset()
    }

    /// Returns whether the log is complete and still refers to the process's address space.
    pub(crate) fn is_valid(&self) -> bool {
        self.tracker.invalidations().is_ok()
    }

    /// Returns the clean pages among `candidates`, both in ascending order. The result is exact only while the process
    /// is frozen.
    pub(crate) fn unchanged(&self, candidates: &[PageRange]) -> io::Result<Vec<Range<u64>>> {
        let ends = candidates.first().zip(candidates.last());
        let span = ends.map(|(first, last)| first.start.get()..last.end.get());
        let find = |wanted| -> io::Result<Vec<Range<u64>>> {
            let found = scan(self.pid, span.clone(), wanted)?;
            let parts = found
                .iter()
                .flat_map(|part| ranges::within(candidates, part));
            Ok(parts.collect())
        };
        let clean = find(&CLEAN)?;
        // A page that looks dirty only because of `VM_SOFTDIRTY` is still write-protected, and always has been unless
        // the log says otherwise.
        let mut protected = Vec::new();
        for part in find(&DIRTY)? {
            protected.extend(ranges::join(self.tracker.write_protected(&part)?));
        }
        // Read the log last: an invalidation is logged before it changes a page table.
        let log = self.tracker.invalidations()?;
        let protected = without(protected, log.other);
        Ok(without([clean, protected].concat(), log.unmapped))
    }

    /// Ends the tracking of a process that stays on this host, and collapses its huge pages again. This may take long.
    pub(crate) fn undo(self) {
        let Some((pidfd, huge)) = &self.split else {
            return;
        };
        // It may have called `execve`.
        for address in huge_pages(huge).take_while(|_| self.is_valid()) {
            // What fails here is left to khugepaged.
            let _ = tracker::collapse(pidfd.as_fd(), &(address..address + HUGE_PAGE));
        }
    }
}

fn huge_pages(ranges: &[Range<u64>]) -> impl Iterator<Item = u64> + '_ {
    let addresses = |range: &Range<u64>| range.clone().step_by(HUGE_PAGE as usize);
    ranges.iter().flat_map(addresses)
}

/// Subtracts `others` from `ranges`. The result is sorted.
fn without(ranges: Vec<Range<u64>>, others: Vec<Range<u64>>) -> Vec<Range<u64>> {
    let ranges: Vec<PageRange> = ranges::join(ranges).iter().map(ranges::wire).collect();
    ranges::outside(&ranges, &ranges::join(others))
}

/// Returns whether the kernel has `CONFIG_MEM_SOFT_DIRTY`. Without it all pages look clean, even the agent's.
fn is_supported() -> bool {
    static SUPPORTED: OnceLock<bool> = OnceLock::new();
    let own = || scan(std::process::id(), Some(0..ADDRESS_END), &DIRTY);
    *SUPPORTED.get_or_init(|| own().is_ok_and(|dirty| !dirty.is_empty()))
}

/// Fails if the process relies on its soft-dirty bits, as some garbage collectors do, or if KSM may drop them (`replace_page()`, mm/ksm.c).
pub(crate) fn ensure_reliable(pid: u32) -> io::Result<()> {
    if !is_supported() {
        return Err(io::Error::other("the kernel has no soft-dirty bits"));
    }
    let links = fs::read_dir(procfs::path::fds(pid))?.flatten();
    let mut paths = links.flat_map(|link| fs::read_link(link.path()));
    if paths.any(|path| path.ends_with("clear_refs")) {
        return Err(io::Error::other(
            "the process uses its soft-dirty bits itself",
        ));
    }
    let text = |path: &str| procfs::read_to_string(path).unwrap_or_default();
    let is_merged = || {
        let status = text(&procfs::path::of(pid, "ksm_stat"));
        status.lines().any(|line| line == "ksm_mergeable: yes")
    };
    if text("/sys/kernel/mm/ksm/run").trim() == "1" && is_merged() {
        return Err(io::Error::other("KSM merges its pages"));
    }
    Ok(())
}

/// Returns whether a thread may write to memory although its process is frozen: an io_uring worker, or an exiting
/// thread that has yet to clear its `clear_child_tid`. A write between reading and clearing the bits would be lost.
pub(crate) fn has_unfrozen_writers(pid: u32) -> bool {
    let is_unfrozen = |tid: io::Result<u32>| {
        let line = procfs::read(procfs::path::of_thread(pid, tid.ok()?, "stat")).ok()?;
        Stat::from(line).has_any_flag(libc::PF_EXITING | libc::PF_IO_WORKER)
    };
    let Ok(mut threads) = tasks::threads(pid) else {
        return true;
    };
    threads.any(|tid| is_unfrozen(tid).unwrap_or(true))
}

pub(crate) fn scan(
    pid: u32,
    parts: impl IntoIterator<Item = Range<u64>>,
    wanted: &ScanFilter,
) -> io::Result<Vec<Range<u64>>> {
    let mut found = Vec::new();
    // Reopen pagemap: the process may have called `execve` since the last scan.
    let pagemap = File::open(procfs::path::pagemap(pid))?;
    for part in ranges::join(parts.into_iter().collect()) {
        let scanned = crate::memory::scan::scan_for(&pagemap, part, wanted, &mut found);
        scanned.map_err(|error| io::Error::other(error.to_string()))?;
    }
    Ok(ranges::join(found))
}
