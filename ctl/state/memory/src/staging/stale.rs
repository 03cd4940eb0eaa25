// SPDX-License-Identifier: GPL-2.0
//! Finds the staged pages to drop. A heap may have a gap after each allocation, and most gaps never had a page.

use pmig_image::page_scan;
use pmig_image::ranges;
use pmig_sys::pagemap;
use pmig_sys::pagemap::ScanFilter;
use pmig_sys::procfs;
use pmig_wire::PAGE_SIZE;
use std::fs::File;
use std::io;
use std::ops::Range;

/// Scanning this many bytes costs about as much as one `madvise` by a vessel.
const NEAR: u64 = 64 * PAGE_SIZE;
/// Fewer gaps in a row are not worth a scan.
const MIN_GAPS: usize = 8;
/// The zero page too, which post-copy would take for present.
const POPULATED: ScanFilter = ScanFilter {
    none: 0,
    ..pagemap::OWN
};

/// Returns those of the sorted `gaps` in which the process `pid` may have a page.
pub fn to_drop(pid: u32, gaps: &[Range<u64>]) -> io::Result<Vec<Range<u64>>> {
    let mut found = Vec::new();
    for near in gaps.chunk_by(|one, next| next.start - one.end < NEAR) {
        if near.len() < MIN_GAPS {
            found.extend_from_slice(near);
            continue;
        }
        let pagemap = File::open(procfs::path::pagemap(pid))?;
        let span = near[0].start..near[near.len() - 1].end;
        let mut pages = Vec::new();
        page_scan::scan_for(&pagemap, span, &POPULATED, &mut pages).map_err(io::Error::other)?;
        let is_populated = |gap: &&Range<u64>| ranges::clip(&pages, gap).next().is_some();
        found.extend(near.iter().filter(is_populated).cloned());
    }
    Ok(found)
}
