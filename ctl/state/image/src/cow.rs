// SPDX-License-Identifier: GPL-2.0
//! Finds the address ranges in which a forked child may still share copy-on-write pages with its parent.

use crate::process::Image;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::ops::Range;

/// VMA flags that must be equal in parent and child, because they are set when the mapping is created.
const MUST_MATCH: u64 = vma::READ
    | vma::WRITE
    | vma::EXEC
    | vma::SHARED
    | vma::GROWSDOWN
    | vma::NORESERVE
    | vma::FILE
    | vma::DONTDUMP
    | vma::WIPEONFORK
    | vma::SEQUENTIAL
    | vma::RANDOM
    | vma::HUGEPAGE
    | vma::NOHUGEPAGE
    | vma::DROPPABLE;

/// VMA flags that rule out inheritance: the mapping is not copied by `fork`, is shared or special, or gets its pages
/// elsewhere. A mapping keeps the NUMA policy that it was created with.
const NOT_INHERITED: u64 = vma::SHARED
    | vma::DONTFORK
    | vma::WIPEONFORK
    | vma::SPECIAL
    | vma::DEVICE
    | vma::HUGETLB
    | vma::POLICY
    | vma::DROPPABLE;

fn is_inherited(parent: &Vma, child: &Vma) -> bool {
    let (old, new) = (parent.flags.get(), child.flags.get());
    let shift = |one: &Vma| one.offset.get().wrapping_sub(one.start.get());
    old & MUST_MATCH == new & MUST_MATCH
        && (old | new) & NOT_INHERITED == 0
        && parent.file == child.file
        && (old & vma::FILE == 0 || shift(parent) == shift(child))
}

/// Returns the ranges of private mappings that are mapped alike in `parent` and `child`, in ascending order.
pub fn in_common(parent: &Image, child: &Image) -> Vec<Range<u64>> {
    let mut parts: Vec<Range<u64>> = Vec::new();
    let mut others = parent.vmas.iter().peekable();
    for one in &child.vmas {
        let (start, end) = (one.start.get(), one.end.get());
        while others.next_if(|other| other.end.get() <= start).is_some() {}
        for other in others.clone() {
            if other.start.get() >= end {
                break;
            }
            if is_inherited(other, one) {
                let part = start.max(other.start.get())..end.min(other.end.get());
                match parts.last_mut() {
                    Some(last) if last.end == part.start => last.end = part.end,
                    _ => parts.push(part),
                }
            }
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use zerocopy::FromZeros;

    fn image(mappings: &[(u64, u64, u64)]) -> Image {
        let mut image = Image::empty(5);
        for (start, end, flags) in mappings {
            let mut one = Vma::new_zeroed();
            one.start.set(*start);
            one.end.set(*end);
            one.flags.set(*flags);
            image.vmas.push(one);
        }
        image
    }

    #[test]
    fn matching_private_mappings_are_common() {
        let rw = vma::READ | vma::WRITE;
        let parent = image(&[
            (0x1000, 0x9000, rw),
            (0xa000, 0xc000, rw | vma::DONTFORK),
            (0xd000, 0xf000, rw | vma::SHARED),
            (0x10000, 0x12000, vma::READ),
            (0x12000, 0x14000, rw),
            (0x20000, 0x21000, rw | vma::POLICY),
            (
                0x21000,
                0x22000,
                rw | vma::PROTECTION_KEY | vma::MAYBE_GUARD,
            ),
        ]);
        let child = image(&[
            (0x2000, 0x3000, rw),
            (0x3000, 0x4000, vma::READ),
            (0x4000, 0xb000, rw),
            (0xd000, 0xf000, rw | vma::SHARED),
            (0x10000, 0x11000, vma::READ | vma::LOCKED),
            (0x13000, 0x18000, rw),
            (0x20000, 0x22000, rw),
        ]);
        let expected = [
            0x2000..0x3000,
            0x4000..0x9000,
            0x10000..0x11000,
            0x13000..0x14000,
            0x21000..0x22000,
        ];
        assert_eq!(in_common(&parent, &child), expected);
    }

    #[test]
    fn another_part_of_a_file_is_not_common() {
        let mut parent = image(&[(0x1000, 0x3000, vma::READ | vma::FILE)]);
        parent.vmas[0].file.set(1);
        let mut child = parent.clone();
        assert_eq!(in_common(&parent, &child).first(), Some(&(0x1000..0x3000)));
        child.vmas[0].start.set(0x2000);
        child.vmas[0].offset.set(0x1000);
        assert_eq!(in_common(&parent, &child).first(), Some(&(0x2000..0x3000)));
        child.vmas[0].offset.set(0x4000);
        assert_eq!(in_common(&parent, &child), []);
    }
}
