// SPDX-License-Identifier: GPL-2.0
//! Finds the copy-on-write pages that a child still shares with its parent.

use pmig_image::cow::in_common;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::page_scan;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::ranges::clip;
use pmig_image::ranges::subtract;
use pmig_image::ranges::wire;
use pmig_sys::procfs;
use pmig_wire::pages::PageRange;
use pmig_wire::PAGE_SIZE;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// The bits of a `/proc/PID/pagemap` entry that locate a page: present, swapped, and the PFN or swap entry.
const LOCATION_BITS: u64 = (1 << 63) | (1 << 62) | ((1 << 55) - 1);
/// `PM_MMAP_EXCLUSIVE`. Two entries are read at different times, and compaction may give a frame to another page in between.
const EXCLUSIVE: u64 = 1 << 56;
/// Pagemap entries per read.
const ENTRIES: usize = 4096;

/// For a child that shares pages with its parent: the pages to send, and the inheritable ranges that differ.
pub struct Share {
    pub ranges: Vec<PageRange>,
    pub apart: Vec<PageRange>,
}

/// Compares the pages of `child` (`own`) with those of `parent` (`theirs`). Returns `None` if they share none.
pub fn share(
    (parent, theirs): (&Image, &[PageRange]),
    (child, own): (&Image, &[PageRange]),
) -> Result<Option<Share>, CaptureError> {
    let common = in_common(parent, child);
    if common.is_empty() {
        return Ok(None);
    }
    let either = ranges::join(
        common
            .iter()
            .flat_map(|part| clip(own, part).chain(clip(theirs, part)))
            .collect(),
    );
    let (old, new) = (page_scan::open(parent)?, page_scan::open(child)?);
    let mut apart: Vec<Range<u64>> = Vec::new();
    let mut is_shared = false;
    for range in &either {
        compare(&old, &new, range, &mut apart, &mut is_shared)?;
    }
    if !is_shared {
        return Ok(None);
    }
    // Send the pages that differ from the parent's, and those outside the inheritable ranges.
    let mut ranges: Vec<Range<u64>> = apart.iter().flat_map(|part| clip(own, part)).collect();
    ranges.extend(subtract(own, &common));
    Ok(Some(Share {
        ranges: ranges::join(ranges).iter().map(wire).collect(),
        apart: apart.iter().map(wire).collect(),
    }))
}

/// Returns those of the sorted `pages` of the running process `child` that are also its parent's.
pub(crate) fn shared_pages(
    parent: u32,
    child: u32,
    pages: &[Range<u64>],
) -> Result<Vec<Range<u64>>, CaptureError> {
    let open = |pid| File::open(procfs::path::pagemap(pid)).map_err(io("open pagemap"));
    let (old, new) = (open(parent)?, open(child)?);
    let mut apart = Vec::new();
    for range in pages {
        compare(&old, &new, range, &mut apart, &mut false)?;
    }
    Ok(ranges::subtract(pages, &apart))
}

/// Compares the page frames that two processes map in `range`.
fn compare(
    old: &File,
    new: &File,
    range: &Range<u64>,
    apart: &mut Vec<Range<u64>>,
    is_shared: &mut bool,
) -> Result<(), CaptureError> {
    let mut at = range.start;
    let size = ENTRIES.min(((range.end - at) / PAGE_SIZE) as usize) * 8;
    let mut buffers = [vec![0; size], vec![0; size]];
    while at < range.end {
        let count = usize::try_from((range.end - at) / PAGE_SIZE).unwrap_or(ENTRIES);
        let count = count.min(ENTRIES);
        for (file, buffer) in [old, new].into_iter().zip(&mut buffers) {
            let piece = buffer.get_mut(..count * 8).unwrap_or_default();
            file.read_exact_at(piece, at / PAGE_SIZE * 8)
                .map_err(|error| io(format!("read pagemap at {at:x}"))(error))?;
        }
        let [old, new] = buffers.each_ref().map(|bytes| bytes.as_chunks().0);
        for (index, (old, new)) in old.iter().zip(new).enumerate() {
            if index >= count {
                break;
            }
            let place = |bytes: &[u8; 8]| u64::from_le_bytes(*bytes) & (LOCATION_BITS | EXCLUSIVE);
            if place(old) == place(new) && place(new) != 0 && place(new) & EXCLUSIVE == 0 {
                *is_shared = true;
                continue;
            }
            let start = at + index as u64 * PAGE_SIZE;
            match apart.last_mut() {
                Some(last) if last.end == start => last.end = start + PAGE_SIZE,
                _ => apart.push(start..start + PAGE_SIZE),
            }
        }
        at += count as u64 * PAGE_SIZE;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(all: &[(u64, u64)]) -> Vec<PageRange> {
        all.iter()
            .map(|(start, end)| wire(&(*start..*end)))
            .collect()
    }

    #[test]
    fn ranges_are_cut_by_parts() {
        let all = ranges(&[(0, 10), (20, 30), (40, 50)]);
        let inside: Vec<_> = clip(&all, &(5..45)).collect();
        assert_eq!(inside, [5..10, 20..30, 40..45]);
        assert_eq!(clip(&all, &(10..20)).count(), 0);
        let apart = subtract(&all, &[5..25, 41..42]);
        assert_eq!(apart, [0..5, 25..30, 40..41, 42..50]);
    }
}
