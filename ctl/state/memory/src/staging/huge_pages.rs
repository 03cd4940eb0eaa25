// SPDX-License-Identifier: GPL-2.0
//! Keeps staged transparent huge pages whole. Dropping a stale page would split its huge page, so it is zeroed instead.

use crate::staging::mappings::Kept;
use nix::sys::uio::process_vm_writev;
use nix::sys::uio::RemoteIoVec;
use nix::unistd::Pid;
use pmig_image::page_scan;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_sys::pagemap;
use pmig_sys::pagemap::HUGE_PAGE;
use pmig_sys::procfs;
use pmig_wire::mm::vma;
use pmig_wire::PAGE_SIZE;
use std::cell::LazyCell;
use std::fs::File;
use std::io::IoSlice;
use std::ops::Range;

/// A huge page with more stale bytes is not worth its memory.
const MAX_STALE: u64 = HUGE_PAGE / 8 * 7;

/// Zeroes the pages of the vessel `pid` that are not `valid` and share a huge page with valid ones. Returns them.
pub fn zero_stale(pid: u32, kept: &[Kept], valid: &[Range<u64>]) -> Vec<Range<u64>> {
    let pagemap = LazyCell::new(|| File::open(procfs::path::pagemap(pid)));
    let mut zeroed = Vec::new();
    for part in kept.iter().filter(|part| part.old_flags & vma::WRITE != 0) {
        let Range { start, end } = Image::range(&part.vma);
        // Each of them has an edge of a valid range.
        let edges = ranges::clip(valid, &(start..end)).flat_map(|range| [range.start, range.end]);
        let mut starts: Vec<u64> = edges
            .filter(|edge| edge % HUGE_PAGE != 0)
            .map(|edge| edge - edge % HUGE_PAGE)
            .collect();
        starts.dedup();
        starts.retain(|first| start <= *first && first + HUGE_PAGE <= end);
        for first in starts {
            let whole = first..first + HUGE_PAGE;
            let stale = ranges::subtract(&[whole], valid);
            if ranges::bytes(&stale) <= MAX_STALE
                && pagemap.as_ref().is_ok_and(|file| is_huge(file, first))
                && zero(pid, &stale)
            {
                zeroed.extend(stale);
            }
        }
    }
    zeroed
}

fn is_huge(pagemap: &File, address: u64) -> bool {
    let mut found = Vec::new();
    page_scan::scan_for(
        pagemap,
        address..address + PAGE_SIZE,
        &pagemap::OWN_HUGE,
        &mut found,
    )
    .is_ok()
        && !found.is_empty()
}

/// Returns whether all `parts` of one huge page were zeroed.
fn zero(pid: u32, parts: &[Range<u64>]) -> bool {
    static ZEROS: [u8; PAGE_SIZE as usize] = [0; PAGE_SIZE as usize];
    let remote = |part: &Range<u64>| RemoteIoVec {
        base: part.start as usize,
        len: (part.end - part.start) as usize,
    };
    let remote: Vec<_> = parts.iter().map(remote).collect();
    let bytes = ranges::bytes(parts) as usize;
    let local = vec![IoSlice::new(&ZEROS); bytes / ZEROS.len()];
    process_vm_writev(Pid::from_raw(pid as i32), &local, &remote) == Ok(bytes)
}
