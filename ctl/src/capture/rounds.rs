// SPDX-License-Identifier: GPL-2.0
//! Memory that is sent while the processes run: it is noticed which pages they write to afterwards, and those are sent again.

use super::files;
use super::offers;
use super::pages;
use super::soft_dirty;
use super::soft_dirty::DirtyLog;
use crate::host::tree;
use crate::image::Image;
use crate::image::OpenFile;
use crate::image::Tree;
use crate::procfs;
use crate::sys::pagemap;
use crate::sys::pagemap::Wanted;
use crate::sys::tracker::Tracker;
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

/// Bytes of an entry of `/proc/PID/pagemap`, how much memory is looked up at a time, and what the last byte of an entry says of a page that
/// is mapped once (`PM_MMAP_EXCLUSIVE` of fs/proc/task_mmu.c).
const ENTRY: u64 = 8;
const CHUNK: u64 = 64 << 20;
const EXCLUSIVE: u8 = 1;

/// Whether something may write to memory of the processes without being noticed. Network file systems do that for those who read past the
/// page cache (fs/nfs/direct.c, say); devices pin the pages meanwhile, which the module sees when it sends them.
pub fn has_unnoticed_writes(tree: &Tree) -> bool {
    let (uses, places) = (tree.uses(), files::places(tree));
    let is_local = |of: &OpenFile| {
        let path = CString::new(files::link(tree, &uses, &places, of)?).ok()?;
        Some(!offers::is_elsewhere(&path))
    };
    let mut direct = tree.files.iter().filter(|of| of.has(open::DIRECT));
    direct.any(|of| of.kind() != FileKind::Pipe && is_local(of) != Some(true))
}

/// A process whose memory is sent ahead.
#[derive(Debug)]
pub struct Watched {
    /// PID on this host.
    pub pid: u32,
    /// None if its writes are not tracked: all its memory is sent at the end.
    log: Option<DirtyLog>,
    /// Its parent, whose memory is sent ahead too, runs the same program.
    is_heir: bool,
    /// The pages that the destination has, unless they have changed since the log was cleared; in ascending order.
    sent: Vec<Range<u64>>,
}

/// The private mappings of a process that may be watched: those without files. When a page of a file is changed anew after
/// `MADV_DONTNEED`, there is a moment in which it is another one and looks as if nobody had written to it (`set_pte_range()`,
/// mm/memory.c).
fn mappings(pid: u32) -> io::Result<Vec<Range<u64>>> {
    let text = procfs::read_to_string(format!("/proc/{pid}/maps"))?;
    Ok(anonymous(&text))
}

fn anonymous(text: &str) -> Vec<Range<u64>> {
    let line = |line: &str| {
        let mut words = line.split_ascii_whitespace();
        let (start, end) = words.next()?.split_once('-')?;
        let is_private = words.next()?.ends_with('p');
        let has_file = words.nth(2) != Some("0");
        let name = words.next().unwrap_or_default();
        // What the kernel provides.
        let is_own = is_private
            && !has_file
            && !["[vvar", "[vdso", "[vsyscall"]
                .iter()
                .any(|own| name.starts_with(own));
        let number = |text| u64::from_str_radix(text, 16).ok();
        is_own.then_some(number(start)?..number(end)?)
    };
    text.lines().filter_map(line).collect()
}

pub(super) fn scan(
    pid: u32,
    parts: impl IntoIterator<Item = Range<u64>>,
    wanted: &Wanted,
) -> io::Result<Vec<Range<u64>>> {
    let mut found = Vec::new();
    // Another program may run in it since the last time.
    let pagemap = File::open(format!("/proc/{pid}/pagemap"))?;
    for part in pages::join(parts.into_iter().collect()) {
        let scanned = pages::scan_for(&pagemap, part, wanted, &mut found);
        scanned.map_err(|error| io::Error::other(error.to_string()))?;
    }
    Ok(pages::join(found))
}

/// The pages in `parts` that nobody else has mapped.
fn exclusive(pid: u32, parts: &[Range<u64>]) -> io::Result<Vec<Range<u64>>> {
    let mut found = Vec::new();
    let pagemap = File::open(format!("/proc/{pid}/pagemap"))?;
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
    Ok(pages::join(found))
}

/// Whether the parent of a process is among `others` and runs the same program.
fn is_heir(pid: u32, others: &[u32]) -> bool {
    let program = |pid: u32| fs::read_link(format!("/proc/{pid}/exe")).ok();
    let parent = tree::parent(pid).filter(|parent| others.contains(parent));
    parent.is_some_and(|parent| program(parent) == program(pid))
}

/// The pages of a frozen process that can be sent ahead, if it is moved with `others`.
pub fn watchable_pages(pid: u32, others: &[u32]) -> io::Result<Vec<Range<u64>>> {
    let found = scan(pid, mappings(pid)?, &pagemap::OWN)?;
    match is_heir(pid, others) {
        true => exclusive(pid, &found),
        false => Ok(found),
    }
}

impl Watched {
    /// Begins with a frozen process and its write tracker ([`crate::kernel::Kernel::track`]); without one, nothing is sent ahead. `others`
    /// are sent ahead too.
    pub fn new(pid: u32, watch: Option<OwnedFd>, others: &[u32]) -> io::Result<Self> {
        let start = |file| DirtyLog::start(pid, Tracker::new(file), mappings(pid)?);
        Ok(Self {
            pid,
            log: watch.map(start).transpose()?,
            is_heir: is_heir(pid, others),
            sent: Vec::new(),
        })
    }

    /// Prepares another round: pages that have changed count as not sent, and all are clean again. The process must be frozen, because
    /// soft-dirty bits cannot be read and cleared in one step.
    pub fn checkpoint(&mut self) {
        // Before the bits are read: no such writer can appear in a frozen process.
        let may_clear = !soft_dirty::has_unfrozen_writers(self.pid);
        let renewed = self.unchanged().and_then(|unchanged| {
            self.sent = unchanged;
            let log = self.log.as_ref().filter(|_| may_clear);
            log.map_or(Ok(()), DirtyLog::clear)
        });
        if let Err(error) = renewed {
            tracing::debug!(%error, pid = self.pid, "its memory is sent later");
            self.sent.clear();
            self.undo();
        }
    }

    /// The pages that have to be sent now. One that has ended, or runs another program, has none.
    pub fn advance(&mut self) -> Vec<PageRange> {
        let found = self.unsent().unwrap_or_else(|error| {
            tracing::debug!(%error, pid = self.pid, "its memory is sent later");
            Vec::new()
        });
        self.sent = pages::join([self.sent.as_slice(), &found].concat());
        found.iter().map(pages::wire).collect()
    }

    /// Those of some pages of this round, in ascending order, that are still worth being sent. The others have been written to again
    /// already, and would be sent once more.
    pub fn unwritten(&mut self, all: &[PageRange]) -> Vec<PageRange> {
        let clean = self.log.as_ref().and_then(|log| log.unchanged(all).ok());
        let clean = clean.unwrap_or_default();
        let written: Vec<PageRange> = pages::outside(all, &clean)
            .iter()
            .map(pages::wire)
            .collect();
        self.forget(&written);
        clean.iter().map(pages::wire).collect()
    }

    /// Some of these pages could not be sent.
    pub fn forget(&mut self, pages: &[PageRange]) {
        if pages.is_empty() {
            return;
        }
        let pages: Vec<Range<u64>> = pages.iter().map(pages::range).collect();
        let sent: Vec<PageRange> = self.sent.iter().map(pages::wire).collect();
        self.sent = pages::outside(&sent, &pages);
    }

    fn unsent(&self) -> io::Result<Vec<Range<u64>>> {
        if !self.log.as_ref().is_some_and(DirtyLog::is_valid) {
            return Ok(Vec::new());
        }
        let present = scan(self.pid, mappings(self.pid)?, &pagemap::OWN)?;
        let present: Vec<PageRange> = present.iter().map(pages::wire).collect();
        let unsent = pages::outside(&present, &self.sent);
        match self.is_heir {
            // What a fork has left shared is sent once.
            true => exclusive(self.pid, &unsent),
            false => Ok(unsent),
        }
    }

    /// The pages of the frozen process that are still what was sent.
    fn unchanged(&self) -> io::Result<Vec<Range<u64>>> {
        let Some(log) = &self.log else {
            return Ok(Vec::new());
        };
        soft_dirty::ensure_reliable(self.pid)?;
        let sent: Vec<PageRange> = self.sent.iter().map(pages::wire).collect();
        // `maps` was read while it ran: a file may have been mapped there by the time that the pages were found.
        let all = pages::join(mappings(self.pid)?);
        let sent = all.iter().flat_map(|part| pages::within(&sent, part));
        log.unchanged(&sent.map(|part| pages::wire(&part)).collect::<Vec<_>>())
    }

    /// The pages of the frozen process that are still what was sent. Nobody watches it any more.
    pub fn finish(mut self) -> Vec<Range<u64>> {
        let unchanged = self.unchanged().unwrap_or_default();
        in_background(self.log.take(), drop);
        unchanged
    }

    fn undo(&mut self) {
        in_background(self.log.take(), DirtyLog::undo);
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.undo();
    }
}

/// Ends a log without making a frozen process wait for it.
fn in_background(log: Option<DirtyLog>, end: fn(DirtyLog)) {
    if let Some(log) = log {
        // Without a thread it is dropped here.
        let _ = thread::Builder::new().spawn(move || end(log));
    }
}

/// Takes out of `ranges`, which the frozen process has, what is `known` to the destination; that is noted in its image.
pub fn leave_out(image: &mut Image, ranges: &mut Vec<PageRange>, known: &[Range<u64>]) {
    let own = image.vmas.iter().filter(|one| one.page_shift == 0);
    let own: Vec<PageRange> = own.map(|one| pages::wire(&Image::range(one))).collect();
    let known = known.iter().flat_map(|part| pages::within(&own, part));
    let known = pages::join(known.collect());
    let kept = known.iter().flat_map(|part| pages::within(ranges, part));
    image.sent_ahead = pages::join(kept.collect())
        .iter()
        .map(pages::wire)
        .collect();
    let rest = pages::outside(ranges, &known);
    *ranges = rest.iter().map(pages::wire).collect();
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::mm::Vma;
    use zerocopy::FromZeros;

    #[test]
    fn what_is_known_is_not_sent_again() {
        let range = |(start, end): &(u64, u64)| pages::wire(&(*start..*end));
        let ranges = |all: &[(u64, u64)]| all.iter().map(range).collect::<Vec<_>>();
        let mut image = Image::empty(7);
        for (start, end, shift) in [(0, 40, 0), (40, 60, 21), (60, 90, 0)] {
            let mut one = Vma::new_zeroed();
            (one.start, one.end, one.page_shift) =
                ((start as u64).into(), (end as u64).into(), shift);
            image.vmas.push(one);
        }
        let mut all = ranges(&[(0, 10), (20, 50), (70, 80)]);
        leave_out(&mut image, &mut all, &[5..30, 35..90]);
        assert_eq!(
            image.sent_ahead,
            ranges(&[(5, 10), (20, 30), (35, 40), (70, 80)])
        );
        // Huge pages are sent whole.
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
