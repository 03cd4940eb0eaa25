// SPDX-License-Identifier: GPL-2.0
//! Memory that is sent while the processes run: it is noticed which pages they write to afterwards, and those are sent again.

use super::files;
use super::offers;
use super::pages;
use super::soft_dirty;
use crate::host::tree;
use crate::image::Image;
use crate::image::OpenFile;
use crate::image::Tree;
use crate::image::ADDRESS_END;
use crate::procfs;
use crate::sys::pagemap;
use crate::sys::pagemap::Wanted;
use crate::sys::userfaultfd;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::pages::PageRange;
use pmig_wire::PAGE_SIZE;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

/// Those that were written to since the last time, which begins here.
const WRITTEN: Wanted = Wanted {
    all: pagemap::WRITTEN,
    protects: true,
    ..pagemap::OWN
};

/// Those that were not. What nobody watches is not known.
const UNWRITTEN: Wanted = Wanted {
    all: pagemap::WATCHED,
    none: pagemap::OWN.none | pagemap::WRITTEN,
    ..pagemap::OWN
};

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
    /// Its userfaultfd; see [`soft_dirty`] for those that have none.
    watch: Option<OwnedFd>,
    /// A round has begun.
    has_begun: bool,
    /// Its parent, whose memory is sent ahead too, runs the same program.
    is_heir: bool,
    /// What was sent at some time, in ascending order.
    sent: Vec<Range<u64>>,
}

/// Mappings that lie between others which cannot be watched.
#[derive(Debug, Default, PartialEq, Eq)]
struct Neighbours {
    /// From one of those others to the next.
    room: Range<u64>,
    mappings: Vec<Range<u64>>,
}

/// The private mappings of a process that may be watched: those without files. When a page of a file is changed anew after
/// `MADV_DONTNEED`, there is a moment in which it is another one and looks as if nobody had written to it (`set_pte_range()`,
/// mm/memory.c).
fn mappings(pid: u32) -> io::Result<Vec<Neighbours>> {
    let text = procfs::read_to_string(format!("/proc/{pid}/maps"))?;
    Ok(neighbours(&text))
}

fn neighbours(text: &str) -> Vec<Neighbours> {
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
        Some((number(start)?..number(end)?, is_own))
    };
    let mut all = vec![Neighbours::default()];
    for (mapping, is_own) in text.lines().filter_map(line) {
        let Some(last) = all.last_mut() else { break };
        if is_own {
            last.mappings.push(mapping);
            continue;
        }
        last.room.end = mapping.start.min(ADDRESS_END);
        let room = mapping.end..mapping.end;
        all.push(Neighbours {
            room,
            mappings: Vec::new(),
        });
    }
    if let Some(last) = all.last_mut() {
        last.room.end = ADDRESS_END.max(last.room.start);
    }
    all.retain(|one| !one.mappings.is_empty());
    all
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
    let all = mappings(pid)?.into_iter().flat_map(|one| one.mappings);
    let found = scan(pid, all, &pagemap::OWN)?;
    match is_heir(pid, others) {
        true => exclusive(pid, &found),
        false => Ok(found),
    }
}

impl Watched {
    /// Begins with a frozen process, and the userfaultfd that it has made if it could. `others` are sent ahead too.
    pub fn new(pid: u32, watch: Option<OwnedFd>, others: &[u32]) -> io::Result<Self> {
        match &watch {
            Some(watch) => userfaultfd::begin_watching(watch.as_fd())?,
            None => soft_dirty::clear(pid)?,
        }
        Ok(Self {
            pid,
            watch,
            has_begun: false,
            is_heir: is_heir(pid, others),
            sent: Vec::new(),
        })
    }

    /// The pages that have to be sent now. One that has ended, or runs another program, has none.
    pub fn advance(&mut self) -> Vec<PageRange> {
        let found = self.written();
        found.unwrap_or_else(|error| {
            tracing::debug!(%error, pid = self.pid, "its memory is sent later");
            self.sent.clear();
            Vec::new()
        })
    }

    /// The mappings that nobody else watches. Some are new. Those that cannot be watched are sent at the end.
    ///
    /// The process may change them at any time, and what is watched is apart from what is not: where a mapping ended a moment ago there may
    /// be the middle of another one, which `mremap(2)` would not take for one any more. So all are watched that are in the same room.
    fn mappings(&self) -> io::Result<Vec<Range<u64>>> {
        let watch = |part: &Range<u64>| {
            let own = self.watch.as_ref();
            own.is_none_or(|own| userfaultfd::watch(own.as_fd(), part).is_ok())
        };
        let mut found = Vec::new();
        for one in mappings(self.pid)? {
            let is_whole = watch(&one.room);
            let own = one.mappings.into_iter();
            found.extend(own.filter(|part| is_whole || watch(part)));
        }
        Ok(found)
    }

    /// What says of a page that nobody has written to it since the round began.
    fn clean(&self) -> &'static Wanted {
        self.watch
            .as_ref()
            .map_or(&soft_dirty::CLEAN, |_| &UNWRITTEN)
    }

    /// Those of some pages of this round, in ascending order, that are still worth being sent. The others have been written to again
    /// already, and would be sent once more.
    pub fn unwritten(&mut self, all: &[PageRange]) -> Vec<PageRange> {
        let ends = all.first().zip(all.last());
        let span = ends.map(|(first, last)| first.start.get()..last.end.get());
        let clean = scan(self.pid, span, self.clean()).unwrap_or_default();
        let written: Vec<PageRange> = pages::outside(all, &clean)
            .iter()
            .map(pages::wire)
            .collect();
        self.forget(&written);
        let rest = clean.iter().flat_map(|part| pages::within(all, part));
        rest.map(|part| pages::wire(&part)).collect()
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

    fn written(&mut self) -> io::Result<Vec<PageRange>> {
        let which = match (&self.watch, std::mem::replace(&mut self.has_begun, true)) {
            (Some(_), _) => &WRITTEN,
            (None, false) => &soft_dirty::CLEAN,
            (None, true) => return Ok(Vec::new()),
        };
        let found = scan(self.pid, self.mappings()?, which)?;
        let wanted = match self.is_heir {
            // What a fork has left shared is sent once.
            true => exclusive(self.pid, &found)?,
            false => found.clone(),
        };
        let before: Vec<PageRange> = self.sent.iter().map(pages::wire).collect();
        let still = pages::outside(&before, &found);
        self.sent = pages::join([still, wanted.clone()].concat());
        Ok(wanted.iter().map(pages::wire).collect())
    }

    /// The pages of the frozen process that are still what was sent. Nobody watches it any more.
    pub fn finish(self) -> Vec<Range<u64>> {
        if self.watch.is_none() && soft_dirty::ensure_reliable(self.pid).is_err() {
            return Vec::new();
        }
        let clean = self
            .mappings()
            .and_then(|all| scan(self.pid, all, self.clean()));
        let clean = clean.unwrap_or_default();
        let sent: Vec<PageRange> = self.sent.iter().map(pages::wire).collect();
        let clean = clean.iter().flat_map(|part| pages::within(&sent, part));
        clean.collect()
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
        let mut all = found.iter().flat_map(|one| &one.mappings);
        assert!(all.any(|part| part.contains(&address)));
    }

    #[test]
    fn mappings_are_watched_with_the_room_around_them() {
        let text = "1000-2000 r-xp 00000000 fe:00 5 /bin/true
3000-4000 rw-p 00000000 00:00 0 [heap]
5000-6000 rw-p 00000000 00:00 0
8000-9000 rw-s 00000000 00:01 7 /dev/shm/one
a000-b000 r--p 00000000 fe:00 5 /bin/true
c000-d000 rw-p 00000000 00:00 0
d000-e000 rw-p 00000000 00:00 0 [stack]
ffffffffff600000-ffffffffff601000 --xp 00000000 00:00 0 [vsyscall]
";
        let expected = [
            (0x2000..0x8000, vec![0x3000..0x4000, 0x5000..0x6000]),
            (0xb000..ADDRESS_END, vec![0xc000..0xd000, 0xd000..0xe000]),
        ];
        let expected = expected.map(|(room, mappings)| Neighbours { room, mappings });
        assert_eq!(neighbours(text), expected);
    }
}
