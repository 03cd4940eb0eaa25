// SPDX-License-Identifier: GPL-2.0
//! Finds the staged pages to drop. A heap may have a gap after each allocation, and most gaps never had a page.

use crate::image::ranges;
use crate::page_scan;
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
pub(super) fn to_drop(pid: u32, gaps: &[Range<u64>]) -> io::Result<Vec<Range<u64>>> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restorer::testing::*;
    use crate::vessels::spawn_options::SpawnOptions;
    use pmig_wire::mm::vma;
    use std::os::unix::fs::FileExt;

    #[test]
    #[ignore = "needs root"]
    fn of_many_gaps_only_those_with_a_page_are_dropped() {
        require_root();
        let start = 0x1000_0000_0000;
        let gap = |page: u64| start + page * PAGE_SIZE..start + (page + 2) * PAGE_SIZE;
        let mut image = image(free_pid(1));
        let flags = vma::READ | vma::WRITE | vma::MAY_WRITE | vma::NOHUGEPAGE;
        add_vma(&mut image, start, 2000, flags);
        let mut vessel = vessel(&image, &SpawnOptions::default());
        vessel.build(&image).expect("build");
        let path = procfs::path::of(vessel.pid(), "mem");
        let memory = File::options().read(true).write(true).open(path);
        let memory = memory.expect("mem");
        for page in (2..1000).step_by(4).chain([0, 401, 996]) {
            memory.write_all_at(b"x", gap(page).start).expect("write");
        }
        // This maps the zero page.
        let read = memory.read_exact_at(&mut [0], gap(800).start);
        read.expect("read");
        let gaps: Vec<_> = (0..1000).step_by(4).chain([1500]).map(gap).collect();
        let found = to_drop(vessel.pid(), &gaps).expect("scanned");
        assert_eq!(found, [0, 400, 800, 996, 1500].map(gap));
    }
}
