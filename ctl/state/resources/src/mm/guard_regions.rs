// SPDX-License-Identifier: GPL-2.0
//! Captures guard regions (`MADV_GUARD_INSTALL`).

use pmig_compat::kernel_features;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::page_scan;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::pagemap;
use pmig_sys::pagemap::ScanFilter;
use pmig_wire::mm::vma;
use pmig_wire::mm::GuardRegion;
use pmig_wire::mm::Vma;

/// Scans the mappings that may have guard regions, and records those found.
pub fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    if !(kernel_features::GUARD_REGIONS.is_here)().map_err(io("probe guard regions"))? {
        return Ok(());
    }
    let is_unmarked = kernel_features::has_unmarked_guards().map_err(io("probe guard regions"))?;
    let mut all = tree.processes.iter_mut();
    all.try_for_each(|image| describe_process(image, is_unmarked, capture_mode))
}

fn describe_process(
    image: &mut Image,
    is_unmarked: bool,
    capture_mode: CaptureMode,
) -> Result<(), CaptureError> {
    match find(image, is_unmarked) {
        Ok(guards) => {
            for guard in &guards {
                let index = image
                    .vmas
                    .partition_point(|one| one.end.get() <= guard.start.get());
                let overlaps = |one: &&mut Vma| one.start.get() < guard.end.get();
                for one in image.vmas.iter_mut().skip(index).take_while(overlaps) {
                    one.flags |= vma::MAYBE_GUARD;
                }
            }
            image.guards = guards;
        }
        // The process has exited.
        Err(_) if capture_mode == CaptureMode::Running => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

const GUARDED: ScanFilter = ScanFilter {
    any: pagemap::GUARD,
    all: 0,
    none: 0,
    protects: false,
};

/// `is_unmarked` says that the kernel does not mark the mappings that have some.
fn find(image: &Image, is_unmarked: bool) -> Result<Vec<GuardRegion>, CaptureError> {
    let may_hold = |flags: u64| {
        flags & vma::MAYBE_GUARD != 0 || is_unmarked && flags & (vma::SPECIAL | vma::HUGETLB) == 0
    };
    if !image.vmas.iter().any(|one| may_hold(one.flags.get())) {
        return Ok(Vec::new());
    }
    let pagemap = page_scan::open(image)?;
    let mut ranges = Vec::new();
    for one in image.vmas.iter().filter(|one| may_hold(one.flags.get())) {
        let part = Image::range(one);
        page_scan::scan_for(&pagemap, part, &GUARDED, &mut ranges)?;
    }
    let guard = |range: std::ops::Range<u64>| GuardRegion {
        start: range.start.into(),
        end: range.end.into(),
    };
    Ok(ranges.into_iter().map(guard).collect())
}
