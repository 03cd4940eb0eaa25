// SPDX-License-Identifier: GPL-2.0
//! Which mappings can be staged, and which keep their pages from one layout to the next. Both hosts must agree on that.

use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::ops::Range;

/// Flags that only `mmap` sets.
const FIXED: u64 = vma::GROWSDOWN | vma::NORESERVE;
/// Flags that `mprotect` sets.
pub(crate) const PROTECTION: u64 = vma::READ | vma::WRITE | vma::EXEC | vma::ACCOUNT;
/// The advice that must precede the pages.
const THP: u64 = vma::HUGEPAGE | vma::NOHUGEPAGE;
/// The flags of a staged mapping.
pub(crate) const STAGED: u64 = FIXED | PROTECTION | THP;
/// Flags that the real vessel can add.
const LATE: u64 = vma::MAY_WRITE
    | vma::LOCKED
    | vma::LOCK_ON_FAULT
    | vma::DONTFORK
    | vma::DONTDUMP
    | vma::WIPEONFORK
    | vma::SEQUENTIAL
    | vma::RANDOM
    | vma::MERGEABLE
    | vma::SEALED
    | vma::MAYBE_GUARD
    | vma::PROTECTION_KEY;

pub(crate) fn is_stageable(vma: &Vma) -> bool {
    let flags = vma.flags.get();
    // The kernel would allocate a protection key for an execute-only mapping.
    flags & !(STAGED | LATE) == 0 && flags & (vma::READ | vma::WRITE | vma::EXEC) != vma::EXEC
}

/// A part of a staged mapping that stays.
#[derive(Debug)]
pub struct Kept {
    /// The part, with its new flags.
    pub(crate) vma: Vma,
    pub(crate) old_flags: u64,
}

/// Returns the parts of the staged mappings `old` that can become parts of `new`, in ascending order.
pub fn kept(old: &[Vma], new: &[Vma]) -> Vec<Kept> {
    let mut all = Vec::new();
    for new in new.iter().filter(|vma| is_stageable(vma)) {
        let first = old.partition_point(|old| old.end <= new.start);
        for old in old[first..].iter().take_while(|old| old.start < new.end) {
            let (old_flags, flags) = (old.flags.get(), new.flags.get());
            let is_lost = |bits: u64| old_flags & bits != 0 && flags & bits == 0;
            if (old_flags ^ flags) & FIXED == 0 && !is_lost(vma::ACCOUNT) && !is_lost(THP) {
                let vma = Vma {
                    start: old.start.max(new.start),
                    end: old.end.min(new.end),
                    ..*new
                };
                all.push(Kept { vma, old_flags });
            }
        }
    }
    all
}

/// Returns the addresses of what [`kept`] has returned.
pub fn addresses(kept: &[Kept]) -> Vec<Range<u64>> {
    ranges::join(kept.iter().map(|part| Image::range(&part.vma)).collect())
}

/// Returns the pre-copied pages of the frozen `image` that lie outside its `staged` mappings, and so are [stored](crate::precopy::receive).
pub fn stored(staged: &[Vma], image: &Image) -> Vec<Range<u64>> {
    let staged = ranges::join(staged.iter().map(Image::range).collect());
    ranges::subtract(&image.sent_ahead, &staged)
}

/// Returns whether the `staged` mappings can become the address space of the frozen `image`, with all pages that were pre-copied into them.
pub fn serve(staged: &[Vma], image: &Image) -> bool {
    let pages = ranges::subtract(&image.sent_ahead, &stored(staged, image));
    let lost = ranges::subtract(&pages, &addresses(&kept(staged, &image.vmas)));
    image.inherited.is_none() && image.sharing.memory.get() == 0 && lost.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::precopy::order::Layout;

    fn vmas(mappings: &[(Range<u64>, u64)]) -> Vec<Vma> {
        let mappings = mappings.to_vec();
        Layout {
            mappings,
            ..Layout::default()
        }
        .vmas()
    }

    #[test]
    fn pages_stay_only_where_system_calls_can_reach_the_new_flags() {
        let plain = vma::READ | vma::WRITE | vma::ACCOUNT;
        let old = vmas(&[(0..600, plain), (600..800, plain | vma::HUGEPAGE)]);
        let new = vmas(&[
            (50..100, vma::READ | vma::ACCOUNT | vma::DONTDUMP),
            (100..200, plain | vma::FILE),
            (200..300, plain | vma::NORESERVE),
            (300..400, vma::READ),
            (400..500, plain | vma::POLICY),
            (500..700, plain),
            (700..900, plain | vma::NOHUGEPAGE),
        ]);
        assert_eq!(addresses(&kept(&old, &new)), [50..100, 500..600, 700..800]);
    }
}
