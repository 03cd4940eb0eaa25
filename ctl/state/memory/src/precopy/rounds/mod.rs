// SPDX-License-Identifier: GPL-2.0
//! Pre-copy rounds: tracks which pages have been sent while the processes run, and which are dirty and must be sent
//! again.

mod layouts;

use crate::cow::capture::shared_pages;
use crate::precopy::dirty_tracking;
use crate::precopy::dirty_tracking::exclusive;
use crate::precopy::dirty_tracking::scan;
use crate::precopy::dirty_tracking::DirtyLog;
use crate::precopy::failures::PrecopyFailures;
use crate::staging;
use pmig_files::held;
use pmig_files::manifest;
use pmig_host::process_tree;
use pmig_image::file::OpenFile;
use pmig_image::page_scan::Scanned;
use pmig_image::parallel;
use pmig_image::parallel::in_background;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_sys::pagemap;
use pmig_sys::procfs;
use pmig_sys::tracker::Tracker;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::pages::PageRange;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;

/// Up to this many bytes of a tree's huge pages are split at once: a pass over their PTEs adds little to the downtime.
const SPLIT_AT_ONCE: u64 = 32 << 20;
/// The pages in the file mappings of a process are pre-copied if they have so many bytes. The destination stores them, so that they
/// exist twice, and installing any takes a thread and a request.
const FILE_BYTES: RangeInclusive<u64> = 128 << 10..=64 << 20;

/// Returns how many bytes of the file mappings of `tree` can be pre-copied.
pub fn file_bytes_bound(tree: &Tree) -> u64 {
    let bound = |image: &Image| ranges::bytes(&written_files(&image.vmas)).min(*FILE_BYTES.end());
    tree.processes.iter().map(bound).sum()
}

/// Returns whether something may write to the tree's memory without dirty tracking noticing. Network file systems do so
/// for `O_DIRECT` reads (fs/nfs/direct.c, for example). Block devices pin the pages instead, which the module detects
/// when it sends them.
pub fn has_untracked_writes(tree: &Tree) -> bool {
    let (uses, places) = (LazyCell::new(|| tree.uses()), held::places(tree));
    let is_local = |of: &OpenFile| {
        let held = held::hold(tree, &uses, &places, of);
        held.is_ok_and(|held| !manifest::is_elsewhere(&held.path()))
    };
    let mut direct = tree.files.iter().filter(|of| of.has(open::DIRECT));
    direct.any(|of| of.kind() != FileKind::Pipe && !is_local(of))
}

/// The pre-copy state of one process.
#[derive(Debug)]
pub struct PrecopyProcess {
    /// PID on this host.
    pub pid: u32,
    /// `None` if its writes are not tracked: all its memory is then sent during the freeze.
    log: Option<DirtyLog>,
    /// Its parent, if that is pre-copied too and runs the same executable.
    parent: Option<u32>,
    /// The pages that this round leaves out, because it shares them with that parent.
    shared: Vec<Range<u64>>,
    /// The mappings of its staged address space, if it has one.
    staged: Option<Vec<Vma>>,
    /// The [excess](staging::plan::Footprint::excess) of that address space.
    excess: u64,
    /// The pages sent so far, in ascending order. They are current unless dirtied since the log was last cleared.
    sent: Vec<Range<u64>>,
    /// The first error of a round.
    failure: Option<io::Error>,
}

/// The pre-copied pages of a frozen process that are still valid.
#[derive(Debug)]
pub struct CleanPages {
    /// In ascending order.
    pub pages: Vec<Range<u64>>,
    /// Whether the destination has a staged address space for the process.
    pub is_staged: bool,
    /// The scan that has found them.
    pub scanned: Scanned,
}

/// Returns the private anonymous mappings of a process.
fn mappings(pid: u32) -> io::Result<Vec<Range<u64>>> {
    let text = procfs::maps::read(pid)?;
    Ok(anonymous(&text))
}

/// Returns the private file mappings among `vmas` that are or were writable, such as the data and the relocations of a library.
fn written_files(vmas: &[Vma]) -> Vec<Range<u64>> {
    let is_written = |mapping: &&Vma| {
        let flags = mapping.flags.get();
        flags & (vma::FILE | vma::SHARED | vma::HUGETLB | vma::DEVICE) == vma::FILE
            && flags & (vma::WRITE | vma::ACCOUNT) != 0
    };
    vmas.iter().filter(is_written).map(Image::range).collect()
}

/// Returns the mappings of both lists in ascending order. Adjacent ones stay apart.
fn both(mut all: Vec<Range<u64>>, others: Vec<Range<u64>>) -> Vec<Range<u64>> {
    all.extend(others);
    all.sort_unstable_by_key(|mapping| mapping.start);
    all
}

/// Returns whether a process with these `maps` can have I/O in flight, and so pinned pages, while it is frozen.
fn has_async_io(maps: &str) -> bool {
    maps.contains("[aio]") || maps.contains("[io_uring]")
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

/// Returns the parent of a process, if that is among `others` and runs the same executable.
fn fork_parent(pid: u32, others: &[u32]) -> Option<u32> {
    let program = |pid: u32| fs::read_link(procfs::path::exe(pid)).ok();
    let parent = process_tree::parent(pid).filter(|parent| others.contains(parent));
    parent.filter(|parent| program(*parent) == program(pid))
}

/// Returns the anonymous pages of a frozen process that can be pre-copied if it migrates together with `others`.
pub(crate) fn trackable_pages(pid: u32, others: &[u32]) -> io::Result<Vec<Range<u64>>> {
    let found = scan(pid, mappings(pid)?, &pagemap::OWN)?;
    match fork_parent(pid, others).is_some() {
        true => exclusive(pid, &found),
        false => Ok(found),
    }
}

impl PrecopyProcess {
    /// Starts tracking a frozen process with its write tracker ([`pmig_sys::kernel::Kernel::track`]). `others` are the other
    /// pre-copied processes. Unless it `splits_all`, a large process keeps the huge pages that it does not write to.
    pub fn start(pid: u32, tracker: OwnedFd, others: &[u32], splits_all: bool) -> io::Result<Self> {
        let tracker = Tracker::new(tracker);
        let mappings = both(mappings(pid)?, written_files(&tracker.mappings()?));
        Ok(Self {
            pid,
            log: Some(DirtyLog::start(
                pid,
                tracker,
                mappings,
                if splits_all {
                    u64::MAX
                } else {
                    SPLIT_AT_ONCE / others.len().max(1) as u64
                },
            )?),
            parent: fork_parent(pid, others),
            shared: Vec::new(),
            staged: None,
            excess: 0,
            sent: Vec::new(),
            failure: None,
        })
    }

    /// Prepares the next round: dirty pages count as unsent, and the dirty bits are cleared. The process must be
    /// frozen, because soft-dirty bits cannot be read and cleared atomically.
    pub fn checkpoint(&mut self) {
        if let Err(error) = self.renew() {
            self.fail(error);
            self.sent.clear();
            self.undo();
        }
    }

    fn renew(&mut self) -> io::Result<()> {
        // Check before reading the bits: no such writer can appear in a frozen process.
        let may_clear = !dirty_tracking::has_unfrozen_writers(self.pid);
        let files = self.file_mappings()?;
        let vmas = both(mappings(self.pid)?, files.clone());
        self.sent = self.without_replaced(self.unchanged(&vmas)?, &files)?;
        let log = self.log.as_mut().filter(|_| may_clear);
        log.map_or(Ok(()), |log| log.renew(vmas, &self.sent))
    }

    /// Returns its file mappings that are pre-copied.
    fn file_mappings(&self) -> io::Result<Vec<Range<u64>>> {
        let log = self.log.as_ref();
        log.map_or(Ok(Vec::new()), |log| Ok(written_files(&log.vmas()?)))
    }

    /// Returns the addresses of its staged mappings. The destination stores its other pages.
    pub fn staged_addresses(&self) -> Vec<Range<u64>> {
        ranges::join(self.staged.iter().flatten().map(Image::range).collect())
    }

    /// Records an error for [`clean_pages`]. If tracking has ended, that is its cause.
    fn fail(&mut self, error: io::Error) {
        let cause = self.log.as_ref().and_then(|log| log.ensure_valid().err());
        self.failure.get_or_insert(cause.unwrap_or(error));
    }

    /// Returns the value, or records the error and returns an empty one.
    fn recorded<T: Default>(&mut self, result: io::Result<T>) -> T {
        result.unwrap_or_else(|error| {
            self.fail(error);
            T::default()
        })
    }

    /// Returns the pages to send in this round; none if the process has exited or called `execve`.
    pub fn advance(&mut self) -> Vec<PageRange> {
        let found = self.unsent();
        let found = self.recorded(found);
        self.sent = ranges::join([self.sent.as_slice(), &found].concat());
        found.iter().map(ranges::wire).collect()
    }

    /// Returns those of `all`, sorted pages of this round, that are still clean. The others are dirty again and would
    /// have to be resent anyway.
    pub fn unwritten(&mut self, all: &[PageRange]) -> Vec<PageRange> {
        let clean = self
            .log
            .as_ref()
            .map_or(Ok(Vec::new()), |log| log.unchanged(&ranges::from_wire(all)));
        let clean = self.recorded(clean);
        let written: Vec<PageRange> = ranges::subtract(all, &clean)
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
        self.sent = ranges::subtract(&self.sent, &ranges::from_wire(pages));
    }

    /// Marks all pages as unsent, and the address space as not staged.
    pub fn start_over(&mut self) {
        (self.sent, self.staged, self.excess) = (Vec::new(), None, 0);
    }

    /// Returns whether it is tracked, and still has the address space in which that began.
    pub fn is_tracked(&self) -> bool {
        self.log
            .as_ref()
            .is_some_and(|log| log.ensure_valid().is_ok())
    }

    /// Returns whether the round should end early, so that [`Self::checkpoint`] splits the huge pages.
    pub fn is_too_coarse(&self) -> bool {
        self.log.as_ref().is_some_and(DirtyLog::is_too_coarse)
            && !dirty_tracking::has_unfrozen_writers(self.pid)
    }

    fn unsent(&mut self) -> io::Result<Vec<Range<u64>>> {
        self.shared.clear();
        let Some(log) = &self.log else {
            return Ok(Vec::new());
        };
        log.ensure_valid()?;
        let maps = procfs::maps::read(self.pid)?;
        let files = ranges::join(self.file_mappings()?);
        let tracked = [anonymous(&maps), files.clone()].concat();
        let present = scan(self.pid, tracked, &pagemap::OWN)?;
        let mut unsent = ranges::subtract(&present, &self.sent);
        if has_async_io(&maps) {
            unsent = log.write_protected(&unsent)?;
        }
        // Pages still shared with the parent since `fork` are sent only once.
        if let Some(parent) = self.parent.filter(|_| self.staged.is_none()) {
            let shared = shared_pages(parent, self.pid, &unsent);
            self.shared = shared.map_err(|error| io::Error::other(error.to_string()))?;
        }
        let unsent = ranges::subtract(&unsent, &self.shared);
        let of_files = |pages: &[Range<u64>]| ranges::bytes(&ranges::intersect(pages, &files));
        Ok(
            match FILE_BYTES.contains(&(of_files(&unsent) + of_files(&self.sent))) {
                true => unsent,
                false => ranges::subtract(&unsent, &files),
            },
        )
    }

    /// Returns the sent pages of the frozen process that are still clean. `vmas` are its tracked ones.
    fn unchanged(&self, vmas: &[Range<u64>]) -> io::Result<Vec<Range<u64>>> {
        dirty_tracking::ensure_reliable(self.pid)?;
        Ok(self.inspect(&ranges::join(vmas.to_vec()), vmas)?.0)
    }

    /// [Inspects](DirtyLog::inspect) the sent pages in `mappings`, parts of its tracked `vmas`. Those of a round were listed while the process
    /// ran, so something else may have been mapped there before the pages were scanned.
    fn inspect(
        &self,
        mappings: &[Range<u64>],
        vmas: &[Range<u64>],
    ) -> io::Result<(Vec<Range<u64>>, Scanned)> {
        let Some(log) = &self.log else {
            return Ok(Default::default());
        };
        log.inspect(&ranges::intersect(&self.sent, mappings), vmas)
    }

    /// Returns `clean` without the pages in the mappings `files` whose entry has been invalidated. The file's page, or a copy
    /// of it for a long-term pin, takes the place of a dropped one without a soft-dirty bit (`wp_page_copy()`, mm/memory.c).
    fn without_replaced(
        &self,
        clean: Vec<Range<u64>>,
        files: &[Range<u64>],
    ) -> io::Result<Vec<Range<u64>>> {
        let suspects = ranges::intersect(&clean, files);
        let Some(log) = self.log.as_ref().filter(|_| !suspects.is_empty()) else {
            return Ok(clean);
        };
        let replaced = ranges::intersect(&suspects, &log.invalidated()?);
        Ok(ranges::subtract(&clean, &replaced))
    }

    /// Returns the valid pages of the frozen process, whose capture is `image`; `None` if there are none.
    /// If the log `is_doubtful`, procfs is asked whether it is reliable.
    fn find_clean(&self, image: &Image, is_doubtful: bool) -> io::Result<Option<CleanPages>> {
        if is_doubtful {
            dirty_tracking::ensure_reliable(self.pid)?;
        }
        let is_anonymous = |one: &&Vma| {
            one.flags.get() & (vma::SHARED | vma::FILE | vma::SPECIAL | vma::HUGETLB) == 0
        };
        let anonymous = image.vmas.iter().filter(is_anonymous).map(Image::range);
        let anonymous = Vec::from_iter(anonymous);
        let files = written_files(&image.vmas);
        let vmas = both(anonymous.clone(), files.clone());
        let kept = staging::mappings::kept(self.staged.as_deref().unwrap_or_default(), &image.vmas);
        let lost = ranges::subtract(
            &self.staged_addresses(),
            &staging::mappings::addresses(&kept),
        );
        let mappings = ranges::subtract(&ranges::join(vmas.clone()), &lost);
        let (pages, scanned) = self.inspect(&mappings, &vmas)?;
        let pages = self.without_replaced(pages, &files)?;
        Ok((!pages.is_empty()).then(|| CleanPages {
            pages,
            is_staged: self.staged.is_some(),
            scanned: scanned.within(&ranges::join(anonymous)),
        }))
    }

    /// Stops tracking processes that have left this host.
    pub fn release(all: Vec<Self>) {
        let logs: Vec<DirtyLog> = all
            .into_iter()
            .filter_map(|mut one| one.log.take())
            .collect();
        in_background(Some(logs).filter(|logs| !logs.is_empty()), drop);
    }

    /// Stops tracking, and returns the sent anonymous pages of the frozen process that are still clean.
    pub fn finish(mut self) -> Vec<Range<u64>> {
        let unchanged = mappings(self.pid)
            .and_then(|vmas| self.unchanged(&vmas))
            .unwrap_or_default();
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

/// Returns how much memory khugepaged has made dirty in the last round. Later kernels than 6.12 collapse write-protected pages too.
pub fn collapsed_bytes(all: &[PrecopyProcess]) -> u64 {
    let logs = all.iter().filter_map(|process| process.log.as_ref());
    logs.map(|log| log.collapsed_bytes).sum()
}

/// Returns the valid pages of the frozen processes in `tree`, by host PID. Adds the errors of all rounds to `failures`.
pub fn clean_pages(
    all: &[PrecopyProcess],
    tree: &Tree,
    failures: &mut PrecopyFailures,
) -> HashMap<u32, CleanPages> {
    let clears_refs = tree.files.iter().any(|of| of.path.ends_with(b"clear_refs"));
    let clean = |one: &PrecopyProcess| {
        // The pages of a shared address space are sent for its first process.
        let is_own =
            |image: &&Image| image.host_pid() == one.pid && image.sharing.memory.get() == 0;
        let image = tree.processes.iter().find(is_own)?;
        // Otherwise the capture proves that the log is reliable, without a walk of procfs.
        Some(one.find_clean(image, clears_refs))
    };
    failures.retain(tree);
    let mut found = HashMap::new();
    for (one, result) in all.iter().zip(parallel::map(all, clean)) {
        let Some(result) = result else { continue };
        for error in one.failure.iter().chain(result.as_ref().err()) {
            failures.add(one.pid, error);
        }
        if let Ok(Some(pages)) = result {
            found.insert(one.pid, pages);
        }
    }
    found
}

/// Removes the pre-copied pages, `known`, from the frozen process's `ranges`, and records them in its image.
pub fn exclude_precopied(image: &mut Image, ranges: &mut Vec<PageRange>, known: &[Range<u64>]) {
    let own = image.vmas.iter().filter(|one| one.page_shift == 0);
    let own: Vec<PageRange> = own.map(|one| ranges::wire(&Image::range(one))).collect();
    let known = known.iter().flat_map(|part| ranges::clip(&own, part));
    let known = ranges::join(known.collect());
    let kept = known.iter().flat_map(|part| ranges::clip(ranges, part));
    image.sent_ahead = ranges::join(kept.collect())
        .iter()
        .map(ranges::wire)
        .collect();
    let rest = ranges::subtract(ranges, &known);
    *ranges = rest.iter().map(ranges::wire).collect();
}

#[cfg(test)]
mod tests {
    use super::*;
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
    fn private_anonymous_mappings_are_told_by_their_lines() {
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
