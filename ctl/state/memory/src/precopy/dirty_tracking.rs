// SPDX-License-Identifier: GPL-2.0
//! Dirty page tracking for pre-copy: soft-dirty bits (Documentation/admin-guide/mm/soft-dirty.rst), corrected by the module's tracker.
//!
//! A userfaultfd would be simpler, but makes system calls of the process fail: a registered VMA does not merge with new ones
//! (`is_mergeable_vma()`, mm/vma.c), cannot be moved together with others (`vma_multi_allowed()`, mm/mremap.c), and cannot be registered
//! by the process itself. Soft-dirty bits have no such effect, but alone they are wrong:
//!
//! | when | a page looks | correction |
//! |---|---|---|
//! | its VMA has grown or merged with a new one (`VM_SOFTDIRTY`) | dirty | it is clean if it is write-protected and was not invalidated |
//! | such a VMA has merged into an older one, which on Linux 6.12 drops that flag | clean | the same test |
//! | the same, and the VMA has its old bounds again | clean | the same test, for pages that swap or NUMA balancing may have made writable |
//! | `mremap`, `mprotect`, KSM or khugepaged has changed its entry | clean | the tracker logs it as dirty |
//! | compaction or a THP split had it in a migration entry, which `clear_refs` leaves writable | clean | it is dirty for that round |
//! | it was pinned, so that `clear_refs` has skipped it | clean | it is sent only if it is write-protected |
//! | another process has written to `clear_refs` | clean | the log is stale |
//!
//! Swap and NUMA balancing keep the bits. `MADV_DONTNEED`, `MADV_FREE` and the THP shrinker leave a hole or the zero page, which is never clean.
//! In a file mapping the file's page may follow, so there the caller takes every invalidated page for dirty.

use crate::precopy::failures::limitation;
use pmig_image::limits::ADDRESS_END;
use pmig_image::page_scan::Scanned;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_sys::gone::UnlessGone;
use pmig_sys::pagemap;
use pmig_sys::pagemap::ScanFilter;
use pmig_sys::pagemap::HUGE_PAGE;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::tasks;
use pmig_sys::tracker;
use pmig_sys::tracker::Tracker;
use pmig_wire::mm::Vma;
use pmig_wire::PAGE_SIZE;
use std::fs;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

/// Whole huge pages are all split once more than one in this many is dirty.
const DIRTY_SHARE: u64 = 16;
/// Probing more bytes for write protection costs more than listing the VMAs.
const PROBED_BYTES: u64 = 1 << 20;

/// The size of a `/proc/PID/pagemap` entry, the bytes of memory looked up per read, and the bit in an entry
/// that marks an exclusively mapped page (`PM_MMAP_EXCLUSIVE`, fs/proc/task_mmu.c).
const ENTRY: u64 = 8;
const CHUNK: u64 = 64 << 20;
const EXCLUSIVE: u64 = 1 << 56;
/// The bits of an entry with a swap type from 16 on. Those of migration entries depend on the configuration, but are among the last
/// of 32 (include/linux/swap.h).
const NON_SWAP_ENTRY: u64 = (1 << 62) | 16;

const DIRTY: ScanFilter = ScanFilter {
    all: pagemap::SOFT_DIRTY,
    ..pagemap::OWN
};
/// Like [`pagemap::OWN`], with file pages. The test for those would look up each `struct page`.
const MAPPED: ScanFilter = ScanFilter {
    none: pagemap::ZERO | pagemap::GUARD,
    ..pagemap::OWN
};

const NOT_PRESENT: ScanFilter = ScanFilter {
    any: pagemap::SWAPPED,
    ..MAPPED
};

/// Tells which pages of a process have not changed since the last [`DirtyLog::clear`].
#[derive(Debug)]
pub(crate) struct DirtyLog {
    pid: u32,
    tracker: Tracker,
    /// The transparent huge pages that were split, and the others.
    split: Vec<Range<u64>>,
    whole: Vec<Range<u64>>,
    /// How much of the former khugepaged has collapsed in the last round.
    pub(crate) collapsed_bytes: u64,
    /// The tracked VMAs at the last clear.
    mappings: Vec<Range<u64>>,
    /// The pages that it may have left writable.
    unprotected: Vec<Range<u64>>,
    /// The pages that a read fault may make writable under `VM_SOFTDIRTY` (`do_swap_page()` and `do_numa_page()`, mm/memory.c), besides
    /// those in the log. `None` on a host without swap and NUMA balancing.
    faulting: Option<Vec<Range<u64>>>,
}

impl DirtyLog {
    /// Starts tracking the private `mappings` of a frozen process. Up to `split_limit` bytes of huge pages are split at once.
    pub(crate) fn start(
        pid: u32,
        tracker: Tracker,
        mappings: Vec<Range<u64>>,
        split_limit: u64,
    ) -> io::Result<Self> {
        ensure_reliable(pid)?;
        let (mut whole, mut unprotected) = (Vec::new(), Vec::new());
        let file = File::open(procfs::path::pagemap(pid))?;
        let wanted = ScanFilter {
            any: pagemap::HUGE | pagemap::SWAPPED,
            ..MAPPED
        };
        for part in ranges::join(mappings.clone()) {
            let categories = wanted.any | pagemap::PRESENT;
            pmig_image::page_scan::visit(&file, part, &wanted, categories, |region| {
                if region.categories & pagemap::SWAPPED != 0 {
                    unprotected.push(region.start..region.end);
                } else if region.categories & pagemap::PRESENT != 0 {
                    whole.push(region.start..region.end);
                }
            })
            .map_err(io::Error::other)?;
        }
        let mut log = Self {
            pid,
            tracker,
            split: Vec::new(),
            whole: ranges::join(whole),
            collapsed_bytes: 0,
            mappings,
            faulting: faulting_pages(&unprotected)?,
            unprotected,
        };
        if ranges::bytes(&log.whole) <= split_limit {
            log.split(log.whole.clone())?;
        }
        log.clear(&[])?;
        Ok(log)
    }

    /// Maps huge pages by PTEs, because one write makes a whole one dirty.
    fn split(&mut self, pages: Vec<Range<u64>>) -> io::Result<()> {
        huge_pages(&pages).try_for_each(|address| self.tracker.split(address))?;
        self.whole = ranges::subtract(&self.whole, &pages);
        self.split = ranges::join([std::mem::take(&mut self.split), pages].concat());
        Ok(())
    }

    /// Returns the whole huge pages that are dirty, or all of them if many are.
    fn hot_huge_pages(&self) -> io::Result<Vec<Range<u64>>> {
        let dirty = ranges::subtract(&self.whole, &self.unchanged(&self.whole)?);
        let around =
            |part: &Range<u64>| part.start & !(HUGE_PAGE - 1)..part.end.next_multiple_of(HUGE_PAGE);
        let dirty = ranges::join(dirty.iter().map(around).collect());
        Ok(
            match ranges::bytes(&dirty) > ranges::bytes(&self.whole) / DIRTY_SHARE {
                true => self.whole.clone(),
                false => dirty,
            },
        )
    }

    /// Returns the split huge pages that khugepaged has collapsed again.
    fn collapsed(&self) -> io::Result<Vec<Range<u64>>> {
        let heads = huge_pages(&self.split).map(|address| address..address + PAGE_SIZE);
        let found = scan(self.pid, heads, &pagemap::OWN_HUGE)?;
        Ok(found
            .iter()
            .map(|head| head.start..head.start + HUGE_PAGE)
            .collect())
    }

    /// Returns whether the process writes to so many whole huge pages that sending them is wasted.
    pub(crate) fn is_too_coarse(&self) -> bool {
        !self.whole.is_empty() && self.hot_huge_pages().is_ok_and(|hot| hot == self.whole)
    }

    /// Begins the next round of the frozen process, which has these tracked `mappings` and `clean` pages.
    pub(crate) fn renew(
        &mut self,
        mappings: Vec<Range<u64>>,
        clean: &[Range<u64>],
    ) -> io::Result<()> {
        let collapsed = self.collapsed()?;
        self.collapsed_bytes = ranges::bytes(&collapsed);
        self.split(ranges::join([self.hot_huge_pages()?, collapsed].concat()))?;
        self.mappings = mappings;
        self.clear(clean)
    }

    pub(crate) fn vmas(&self) -> io::Result<Vec<Vma>> {
        self.tracker.mappings()
    }

    /// Marks all pages of the frozen process as clean. Those that were `clean` before are write-protected already.
    fn clear(&mut self, clean: &[Range<u64>]) -> io::Result<()> {
        // A migration entry was there at the last clear, or was made by an invalidation.
        let before = self
            .tracker
            .take()
            .map_err(|error| match error.raw_os_error() {
                Some(libc::ENOTTY) => limitation(
                    "the loaded module is older than the agent and can miss writes; reload it",
                ),
                _ => error,
            })?;
        let suspects = [
            before.dirty,
            before.other,
            std::mem::take(&mut self.unprotected),
        ];
        let suspects = ranges::intersect(&ranges::join(suspects.concat()), &self.mappings);
        let absent = scan(self.pid, suspects, &NOT_PRESENT)?;
        let migrating = with_bits(self.pid, &ranges::subtract(&absent, clean), NON_SWAP_ENTRY)?;
        fs::write(procfs::path::of(self.pid, "clear_refs"), "4")
            .map_err(|error| io::Error::other(format!("cannot write to clear_refs: {error}")))?;
        let during = self.tracker.take()?;
        let unprotected = ranges::join([migrating, during.dirty, during.other].concat());
        self.unprotected = ranges::subtract(&unprotected, clean);
        if let Some(faulting) = &mut self.faulting {
            *faulting = ranges::join([std::mem::take(faulting), absent, unprotected].concat());
        }
        Ok(())
    }

    /// Returns those of the sorted `pages` that cannot be written without a page fault.
    pub(crate) fn write_protected(&self, pages: &[Range<u64>]) -> io::Result<Vec<Range<u64>>> {
        let mut found = Vec::new();
        for piece in ranges::pieces(pages, CHUNK) {
            found.extend(ranges::join(self.tracker.write_protected(&piece)?));
        }
        Ok(ranges::join(found))
    }

    /// Fails unless the log is complete and still refers to the process's address space.
    pub(crate) fn ensure_valid(&self) -> io::Result<()> {
        self.tracker.invalidations().map(drop)
    }

    /// Returns the addresses whose entries may have been replaced since the last clear, in ascending order.
    pub(crate) fn invalidated(&self) -> io::Result<Vec<Range<u64>>> {
        let log = self.tracker.invalidations()?;
        Ok(ranges::join([log.dirty, log.other].concat()))
    }

    /// Estimates the clean pages among `candidates`, both in ascending order.
    pub(crate) fn unchanged(&self, candidates: &[Range<u64>]) -> io::Result<Vec<Range<u64>>> {
        Ok(self.inspect(candidates, &[])?.0)
    }

    /// Returns the parts of the tracked `vmas` in which a write may have set no bit, under a `VM_SOFTDIRTY` that is gone.
    fn doubtful(&self, vmas: &[Range<u64>]) -> io::Result<Vec<Range<u64>>> {
        let mut found = vmas.to_vec();
        found.retain(|vma| !is_within_one(&self.mappings, vma));
        if let Some(faulting) = self.faulting.as_ref().filter(|_| !vmas.is_empty()) {
            let log = self.tracker.invalidations()?;
            let faulting = ranges::join([faulting.as_slice(), &log.other].concat());
            let exposed = beside_new_memory(&self.mappings, vmas, &log.dirty);
            found.extend(ranges::intersect(&exposed, &faulting));
        }
        Ok(ranges::join(found))
    }

    /// Like [`Self::unchanged`], but exact for a frozen process with these tracked `vmas`. Also returns all pages in and between the
    /// candidates. Outside anonymous mappings, those include file pages.
    pub(crate) fn inspect(
        &self,
        candidates: &[Range<u64>],
        vmas: &[Range<u64>],
    ) -> io::Result<(Vec<Range<u64>>, Scanned)> {
        let mut seen = Scanned::default();
        if candidates.is_empty() {
            // A stale log must not be renewed: that would make the log of a process with the same mm stale.
            return self.ensure_valid().map(|()| (Vec::new(), seen));
        }
        let (mut clean, mut dirty, mut unsure) = (Vec::new(), Vec::new(), Vec::new());
        let file = File::open(procfs::path::pagemap(self.pid))?;
        let doubtful = self.doubtful(vmas)?;
        // One scan for candidates that are close to each other.
        for near in candidates.chunk_by(|one, next| next.start - one.end < HUGE_PAGE / 2) {
            let span = near[0].start..near[near.len() - 1].end;
            let categories = pagemap::OWN.any | pagemap::SOFT_DIRTY | pagemap::HUGE;
            seen.parts.push(span.clone());
            let scanned =
                pmig_image::page_scan::visit(&file, span, &MAPPED, categories, |region| {
                    seen.own.push(region.start..region.end);
                    let is_huge = region.categories & pagemap::HUGE != 0;
                    for part in ranges::clip(near, &(region.start..region.end)) {
                        if region.categories & pagemap::SOFT_DIRTY == 0 {
                            unsure
                                .extend(ranges::clip(&doubtful, &part).map(|part| (part, is_huge)));
                            clean.push(part);
                        } else {
                            dirty.push((part, is_huge));
                        }
                    }
                });
            scanned.map_err(|error| io::Error::other(error.to_string()))?;
        }
        let clean = ranges::subtract(&clean, &doubtful);
        // A page that looks dirty only because of `VM_SOFTDIRTY` is still write-protected, and always has been unless
        // the log says otherwise.
        let mut protected = Vec::new();
        if dirty
            .iter()
            .map(|(part, _)| part.end - part.start)
            .sum::<u64>()
            > PROBED_BYTES
        {
            // A VMA with a clean page lacks that flag.
            let mut exact: Vec<_> = self.vmas()?.iter().map(Image::range).collect();
            exact.retain(|vma| ranges::clip(&clean, vma).next().is_some());
            dirty.retain(|(part, _)| !is_within_one(&exact, part));
        }
        for (part, is_huge) in dirty.into_iter().chain(unsure) {
            if !is_huge {
                protected.extend(self.write_protected(&[part])?);
                continue;
            }
            for start in (part.start & !(HUGE_PAGE - 1)..part.end).step_by(HUGE_PAGE as usize) {
                if !self
                    .tracker
                    .write_protected(&(start..start + PAGE_SIZE))?
                    .is_empty()
                {
                    protected.push(start.max(part.start)..part.end.min(start + HUGE_PAGE));
                }
            }
        }
        // Read the log last: an invalidation is logged before it changes a page table.
        let log = self.tracker.invalidations()?;
        let protected = without(protected, log.other);
        let unknown = [log.dirty.as_slice(), &self.unprotected].concat();
        Ok((without([clean, protected].concat(), unknown), seen))
    }

    /// Ends the tracking of a process that stays on this host, and collapses its huge pages again. This may take long.
    pub(crate) fn undo(self) {
        let Ok(pidfd) = process::pidfd_open(self.pid) else {
            return;
        };
        // It may have exited or called `execve`.
        for address in huge_pages(&self.split).take_while(|_| self.ensure_valid().is_ok()) {
            let page = address..address + HUGE_PAGE;
            // A collapse copies, and so would unshare copy-on-write pages.
            if exclusive(self.pid, std::slice::from_ref(&page)).is_ok_and(|own| own.contains(&page))
            {
                // What fails here is left to khugepaged.
                let _ = tracker::collapse(pidfd.as_fd(), &page);
            }
        }
    }
}

fn is_within_one(all: &[Range<u64>], part: &Range<u64>) -> bool {
    ranges::clip(all, part).next().as_ref() == Some(part)
}

/// Returns the runs of adjacent VMAs that `VM_SOFTDIRTY` can have reached. It comes with new memory and spreads by merges, and that
/// memory is either still there or has been `unmapped`.
fn beside_new_memory(
    before: &[Range<u64>],
    now: &[Range<u64>],
    unmapped: &[Range<u64>],
) -> Vec<Range<u64>> {
    let before = ranges::join(before.to_vec());
    let mut runs = ranges::join(now.to_vec());
    runs.retain(|run| {
        let touches = |gone: &Range<u64>| gone.start <= run.end && run.start <= gone.end;
        !is_within_one(&before, run) || unmapped.iter().any(touches)
    });
    runs
}

/// Returns the first value of [`DirtyLog::faulting`]. pagemap does not show which pages wait for a NUMA hinting fault.
fn faulting_pages(swapped: &[Range<u64>]) -> io::Result<Option<Vec<Range<u64>>>> {
    let balancing = procfs::read_to_string("/proc/sys/kernel/numa_balancing").unless_gone()?;
    if balancing.is_some_and(|mode| mode.trim() != "0") {
        return Ok(Some(std::iter::once(0..ADDRESS_END).collect()));
    }
    let swaps = procfs::read_to_string("/proc/swaps").unless_gone()?;
    let has_swap = swaps.is_some_and(|table| table.lines().count() > 1);
    Ok(has_swap.then(|| swapped.to_vec()))
}

/// Returns the pages in `parts` that are mapped exclusively.
pub(crate) fn exclusive(pid: u32, parts: &[Range<u64>]) -> io::Result<Vec<Range<u64>>> {
    with_bits(pid, parts, EXCLUSIVE)
}

/// Returns the pages in `parts` whose pagemap entries have all of `bits`.
fn with_bits(pid: u32, parts: &[Range<u64>], bits: u64) -> io::Result<Vec<Range<u64>>> {
    let mut found = Vec::new();
    if parts.is_empty() {
        return Ok(found);
    }
    let pagemap = File::open(procfs::path::pagemap(pid))?;
    for part in parts {
        for start in part.clone().step_by(CHUNK as usize) {
            let end = part.end.min(start + CHUNK);
            let mut entries = vec![0; ((end - start) / PAGE_SIZE * ENTRY) as usize];
            pagemap.read_exact_at(&mut entries, start / PAGE_SIZE * ENTRY)?;
            let own = |entry: &[u8]| {
                entry
                    .first_chunk()
                    .is_some_and(|bytes| u64::from_le_bytes(*bytes) & bits == bits)
            };
            let all = (start..end).step_by(PAGE_SIZE as usize);
            let all = all.zip(entries.chunks(ENTRY as usize));
            let own = all.filter(|(_, entry)| own(entry));
            found.extend(own.map(|(page, _)| page..page + PAGE_SIZE));
        }
    }
    Ok(ranges::join(found))
}

fn huge_pages(ranges: &[Range<u64>]) -> impl Iterator<Item = u64> + '_ {
    let addresses = |range: &Range<u64>| range.clone().step_by(HUGE_PAGE as usize);
    ranges.iter().flat_map(addresses)
}

/// Subtracts `others` from `ranges`. The result is sorted.
fn without(ranges: Vec<Range<u64>>, others: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges::subtract(&ranges::join(ranges), &ranges::join(others))
}

/// Returns whether the kernel has `CONFIG_MEM_SOFT_DIRTY`. Without it all pages look clean, even the agent's.
fn is_supported() -> io::Result<bool> {
    static SUPPORTED: OnceLock<bool> = OnceLock::new();
    if let Some(known) = SUPPORTED.get() {
        return Ok(*known);
    }
    let dirty = scan(std::process::id(), Some(0..ADDRESS_END), &DIRTY)?;
    Ok(*SUPPORTED.get_or_init(|| !dirty.is_empty()))
}

/// Fails if the process relies on its soft-dirty bits, as some garbage collectors do.
pub(crate) fn ensure_reliable(pid: u32) -> io::Result<()> {
    if !is_supported()? {
        return Err(limitation("the kernel has no soft-dirty bits"));
    }
    for link in fs::read_dir(procfs::path::fds(pid))? {
        let path = fs::read_link(link?.path()).unless_unreadable()?;
        if path.is_some_and(|path| path.ends_with("clear_refs")) {
            return Err(limitation("the process uses its soft-dirty bits itself"));
        }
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
        let scanned = pmig_image::page_scan::scan_for(&pagemap, part, wanted, &mut found);
        scanned.map_err(|error| io::Error::other(error.to_string()))?;
    }
    Ok(ranges::join(found))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_memory_exposes_all_adjacent_vmas() {
        let before = [10..20, 20..30, 40..50, 60..70];
        let now = [10..20, 20..30, 40..50, 50..51, 60..70];
        let exposed = beside_new_memory(&before, &now, &[30..31, 71..72]);
        assert_eq!(exposed, [10..30, 40..51]);
    }
}
