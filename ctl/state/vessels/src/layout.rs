// SPDX-License-Identifier: GPL-2.0
//! Finds a gap in the program's address space for the stub: the vessel's own code and control memory.

use pmig_image::limits::ADDRESS_END;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_wire::PAGE_SIZE;
use std::ops::Range;

/// Lower addresses are left alone: `vm.mmap_min_addr` and what old programs expect to be unmapped.
const LOWEST: u64 = 1 << 20;
/// Preferred distance from any mapping. The stack guard gap is 256 pages, and a running process may map more before the
/// freeze.
const DISTANCE: u64 = 64 << 20;
/// Fallback distance if there is no larger gap: the stack guard gap.
const GUARD: u64 = 256 * PAGE_SIZE;

/// Returns the address ranges that the processes use or will use, sorted by start. They may overlap.
fn used(tree: &Tree) -> impl Iterator<Item = Range<u64>> + '_ {
    let mut all = Vec::new();
    for image in &tree.processes {
        let memory = &image.memory;
        all.extend(image.vmas.iter().map(Image::range));
        all.push(memory.vvar_start.get()..memory.vdso_end.get());
        // The `brk` heap.
        all.push(memory.start_brk.get()..memory.brk.get());
    }
    all.retain(|range| !range.is_empty());
    all.sort_by_key(|range| range.start);
    all.into_iter()
}

/// Returns the gaps that fit `size` bytes at `distance` from every mapping, largest first.
fn gaps(tree: &Tree, size: u64, distance: u64) -> Vec<Range<u64>> {
    let mut gaps = Vec::new();
    let mut end = LOWEST;
    let end_of_all = ADDRESS_END..ADDRESS_END;
    for range in used(tree).chain(std::iter::once(end_of_all)) {
        let gap =
            end.saturating_add(distance)..range.start.saturating_sub(distance).min(ADDRESS_END);
        if gap.end.saturating_sub(gap.start) >= size {
            gaps.push(gap);
        }
        end = end.max(range.end);
    }
    gaps.sort_by_key(|gap| std::cmp::Reverse(gap.end - gap.start));
    gaps
}

/// Returns candidate addresses for `size` bytes, best first: the middle of each large gap, then other points in it in
/// case the new vessel has a mapping there.
pub fn places(tree: &Tree, size: u64) -> Vec<u64> {
    let mut places = Vec::new();
    for distance in [DISTANCE, GUARD] {
        for gap in gaps(tree, size, distance) {
            let room = gap.end - gap.start - size;
            for share in [8, 4, 12, 2, 14] {
                let place = (gap.start + room / 16 * share) & !(PAGE_SIZE - 1);
                if place >= gap.start {
                    places.push(place);
                }
            }
            if places.len() >= 20 {
                return places;
            }
        }
    }
    places
}

/// Returns an address for the stub of staging vessels, far from all that [`places`] returns.
pub fn staging_address(tree: &Tree, size: u64) -> Option<u64> {
    let gap = gaps(tree, size.max(DISTANCE) * 64, DISTANCE)
        .into_iter()
        .next()?;
    Some((gap.start + (gap.end - gap.start) / 16 * 6) & !(PAGE_SIZE - 1))
}

/// Returns whether `stub` and a guard gap around it are unmapped in all processes.
pub fn is_free(tree: &Tree, stub: &Range<u64>) -> bool {
    let wide = stub.start.saturating_sub(GUARD)..stub.end.saturating_add(GUARD);
    used(tree).all(|range| range.end <= wide.start || range.start >= wide.end)
}

/// Returns an address for a second vDSO: the middle of the largest gap, which heap, stack and `mmap` reach last.
pub fn vdso_address(image: &Image, stub: Range<u64>) -> u64 {
    let used = ranges::join(image.vmas.iter().map(Image::range).chain([stub]).collect());
    let gaps = ranges::subtract(std::slice::from_ref(&(LOWEST..ADDRESS_END)), &used);
    let largest = gaps.into_iter().max_by_key(|gap| gap.end - gap.start);
    largest.map_or(0, |gap| gap.start.midpoint(gap.end) & !(PAGE_SIZE - 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::mm::Vma;
    use zerocopy::FromZeros;

    fn tree(ranges: &[(u64, u64)]) -> Tree {
        let mut image = Image::empty(5);
        for (start, end) in ranges {
            let mut vma = Vma::new_zeroed();
            vma.start.set(*start);
            vma.end.set(*end);
            image.vmas.push(vma);
        }
        image.into()
    }

    #[test]
    fn the_stub_keeps_its_distance() {
        let tree = tree(&[(0x40_0000, 0x50_0000), (0x7fff_0000_0000, 0x7fff_0010_0000)]);
        let size = 5 << 20;
        let places = places(&tree, size);
        assert!(places.len() > 1);
        for place in places {
            assert!(is_free(&tree, &(place..place + size)), "{place:x}");
            assert!(place + size <= ADDRESS_END);
        }
    }

    #[test]
    fn a_full_address_space_has_no_gap() {
        assert!(places(&tree(&[(0, ADDRESS_END)]), 1 << 20).is_empty());
    }

    #[test]
    fn a_small_gap_is_better_than_none() {
        let tree = tree(&[(0, 0x1000_0000), (0x1100_0000, ADDRESS_END)]);
        let places = places(&tree, 1 << 20);
        assert!(places
            .iter()
            .all(|place| (0x1010_0000..0x10f0_0000).contains(place)));
        assert!(!places.is_empty());
    }
}
