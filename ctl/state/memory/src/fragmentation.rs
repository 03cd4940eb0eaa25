// SPDX-License-Identifier: GPL-2.0
//! Keeps the lists of page ranges in an image within what a destination decodes.

use pmig_image::limits::MAX_RANGES;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_wire::pages::PageRange;

/// For one kind of list in all processes, so that it takes at most a quarter of a record stream.
const MAX_OF_TREE: usize = MAX_RANGES;

/// Moves the smallest ranges of each `list` to the `pages` that are sent in the freeze. Returns their size.
pub fn fit(
    tree: &mut Tree,
    pages: &mut [Vec<PageRange>],
    list: fn(&mut Image) -> &mut Vec<PageRange>,
) -> u64 {
    fit_into(MAX_OF_TREE, tree, pages, list)
}

fn fit_into(
    most: usize,
    tree: &mut Tree,
    pages: &mut [Vec<PageRange>],
    list: fn(&mut Image) -> &mut Vec<PageRange>,
) -> u64 {
    let total: usize = tree
        .processes
        .iter_mut()
        .map(|image| list(image).len())
        .sum();
    if total <= most {
        return 0;
    }
    let mut moved = 0;
    for (image, pages) in tree.processes.iter_mut().zip(pages) {
        let mut kept = ranges::from_wire(list(image));
        let share = (kept.len() as u128 * most as u128 / total as u128) as usize;
        // Stable, so that what is dropped lies together, and merges with the pages between.
        kept.sort_by_key(|range| std::cmp::Reverse(range.end - range.start));
        let mut dropped = kept.split_off(share);
        moved += ranges::bytes(&dropped);
        dropped.extend(ranges::from_wire(pages));
        *pages = ranges::to_wire(&ranges::join(dropped));
        *list(image) = ranges::to_wire(&ranges::join(kept));
    }
    moved
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::PAGE_SIZE;

    fn every_other(first: u64, count: u64) -> Vec<PageRange> {
        let page = |index| (first + 2 * index) * PAGE_SIZE;
        (0..count)
            .map(|index| ranges::wire(&(page(index)..page(index) + PAGE_SIZE)))
            .collect()
    }

    #[test]
    fn every_page_is_sent_once_when_every_other_is_dirty() {
        let (mut tree, mut pages) = (Tree::from(Image::empty(5)), [every_other(1, 100)]);
        tree.processes[0].sent_ahead = every_other(0, 100);
        assert_eq!(
            fit_into(100, &mut tree, &mut pages, |image| &mut image.sent_ahead),
            0
        );
        assert_eq!(
            fit_into(40, &mut tree, &mut pages, |image| &mut image.sent_ahead),
            60 * PAGE_SIZE
        );
        let [ahead, rest] =
            [&tree.processes[0].sent_ahead, &pages[0]].map(|list| ranges::from_wire(list));
        assert_eq!((ahead.len(), rest.len()), (40, 40));
        assert_eq!(
            ranges::bytes(&ahead) + ranges::bytes(&rest),
            200 * PAGE_SIZE
        );
        assert_eq!(
            ranges::join([ahead, rest].concat()),
            Vec::from_iter(Some(0..200 * PAGE_SIZE))
        );
    }
}
