// SPDX-License-Identifier: GPL-2.0
//! Finds the pages to send, with `PAGEMAP_SCAN`.

use crate::error::io;
use crate::error::CaptureError;
use crate::process::Image;
use crate::ranges;
use crate::ranges::join;
use crate::ranges::wire;
use pmig_sys::pagemap;
use pmig_sys::pagemap::Region;
use pmig_sys::pagemap::ScanFilter;
use pmig_sys::procfs;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::pages::PageRange;
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsFd;

/// Regions per `PAGEMAP_SCAN` call; few mappings have more, and both sides clear that many for each call.
const REGIONS: usize = 64;
/// Scanning this many bytes costs more than another call.
const SKIPPED: u64 = 512 << 10;
/// VMA flags of mappings whose contents the kernel or a device provides.
const NOT_COPIED: u64 = vma::SPECIAL | vma::DEVICE;

fn has(one: &Vma, flags: u64) -> bool {
    one.flags.get() & flags != 0
}

/// Opens `/proc/PID/pagemap` of a process.
pub fn open(image: &Image) -> Result<File, CaptureError> {
    let path = procfs::path::pagemap(image.host_tid());
    File::open(&path).map_err(io(format!("open {path}")))
}

/// The result of an earlier scan in the same freeze.
#[derive(Debug, Default)]
pub struct Scanned {
    /// The addresses that it has covered, in ascending order.
    pub parts: Vec<Range<u64>>,
    /// The process's own pages in them, likewise.
    pub own: Vec<Range<u64>>,
}

impl Scanned {
    /// Returns what it says of the sorted `parts`.
    pub fn within(&self, parts: &[Range<u64>]) -> Self {
        Self {
            parts: ranges::intersect(&self.parts, parts),
            own: ranges::intersect(&self.own, parts),
        }
    }
}

/// Like [`scan_pages`], without walking the page tables again that are `known`.
pub fn scan(image: &Image, known: &Scanned) -> Result<Vec<PageRange>, CaptureError> {
    let pagemap = open(image)?;
    let (mut skipped, mut ranges) = (known.parts.clone(), known.own.clone());
    skipped.retain(|part| part.end - part.start >= SKIPPED);
    for part in ranges::subtract(&private_parts(&image.vmas), &skipped) {
        scan_private(&pagemap, part, &mut ranges)?;
    }
    Ok(join(ranges).iter().map(wire).collect())
}

/// Returns the size of `ranges` in bytes, excluding hugetlb pages, which come from a separate pool.
pub fn ordinary_bytes(image: &Image, ranges: &[PageRange]) -> u64 {
    let length = |start: u64, end: u64| end.saturating_sub(start);
    let all = ranges.iter();
    let all = all.map(|range| length(range.start.get(), range.end.get()));
    let huge = image.vmas.iter().filter(|one| one.page_shift != 0);
    let huge = huge.map(|one| {
        let (start, end) = (one.start.get(), one.end.get());
        let first = ranges.partition_point(|range| range.end.get() <= start);
        let inside = ranges.get(first..).unwrap_or_default().iter();
        let inside = inside.take_while(|range| range.start.get() < end);
        let inside = inside.map(|range| {
            let (from, to) = (range.start.get(), range.end.get());
            length(from.max(start), to.min(end))
        });
        inside.fold(0, u64::saturating_add)
    });
    let all = all.fold(0, u64::saturating_add);
    all.saturating_sub(huge.fold(0, u64::saturating_add))
}

/// Returns the private mappings with adjacent ones merged, so that each range takes one page table walk.
fn private_parts(vmas: &[Vma]) -> Vec<Range<u64>> {
    let private = vmas
        .iter()
        .filter(|one| !has(one, vma::SHARED | NOT_COPIED));
    join(private.map(Image::range).collect())
}

/// Appends the process's own pages: present or swapped, and neither the zero page nor file-backed.
fn scan_private(
    pagemap: &File,
    part: Range<u64>,
    ranges: &mut Vec<Range<u64>>,
) -> Result<(), CaptureError> {
    scan_for(pagemap, part, &pagemap::OWN, ranges)
}

/// Appends the pages in `part` that match `wanted`.
pub fn scan_for(
    pagemap: &File,
    part: Range<u64>,
    wanted: &ScanFilter,
    ranges: &mut Vec<Range<u64>>,
) -> Result<(), CaptureError> {
    visit(pagemap, part, wanted, wanted.any, |region| {
        ranges.push(region.start..region.end)
    })
}

/// Passes the regions in `part` that match `wanted` to `found`, with those of `categories` that they have.
pub fn visit(
    pagemap: &File,
    part: Range<u64>,
    wanted: &ScanFilter,
    categories: u64,
    mut found: impl FnMut(&Region),
) -> Result<(), CaptureError> {
    let mut regions = [Region::default(); REGIONS];
    let mut from = part.start;
    while from < part.end {
        let (count, next) = pagemap::scan_categories(
            pagemap.as_fd(),
            from..part.end,
            wanted,
            categories,
            &mut regions,
        )
        .map_err(|error| io(format!("scan the pages {from:x}-{:x}", part.end))(error))?;
        regions.iter().take(count).for_each(&mut found);
        if next <= from {
            break;
        }
        from = next;
    }
    Ok(())
}

/// Lists the pages that the process owns in its private mappings, in ascending order. The cost depends on the populated
/// pages, not on the mapped size.
pub fn scan_pages(image: &Image) -> Result<Vec<PageRange>, CaptureError> {
    scan(image, &Scanned::default())
}
