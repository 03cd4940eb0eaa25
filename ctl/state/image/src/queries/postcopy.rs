// SPDX-License-Identifier: GPL-2.0
//! Selects the mappings that are eligible for post-copy.

use crate::process::Image;
use crate::tree::Tree;
use pmig_wire::mm::vma;
use pmig_wire::mm::LOCK_FUTURE;
use std::ops::Range;

/// VMA flags of mappings that a userfaultfd cannot fill, or that must be present from the start.
const NOT_POSTCOPY: u64 = vma::SHARED
    | vma::SHARED_ANONYMOUS
    | vma::FILE
    | vma::SPECIAL
    | vma::DEVICE
    | vma::HUGETLB
    | vma::LOCKED
    | vma::DROPPABLE
    | vma::USERFAULTFD
    | vma::SHADOW_STACK
    | vma::UNKNOWN
    | vma::SYSV
    | vma::RING
    | vma::AIO;

impl Tree {
    /// Returns the mappings of the process at index `place` that are eligible for post-copy, in ascending order. There
    /// are none if another process shares or inherits its memory, or if the kernel needs its pages during the restore.
    pub fn supplied(&self, place: usize) -> Vec<Range<u64>> {
        let Some(image) = self.processes.get(place) else {
            return Vec::new();
        };
        let needs = |(other, one): (usize, &Image)| {
            let parent = self.place_of(one.process.parent_pid.get());
            let inherits = one.inherited.is_some()
                && parent.is_some_and(|parent| self.memory_of(parent) == place);
            other != place && (inherits || self.memory_of(other) == place)
        };
        let is_eligible = image.inherited.is_none()
            && image.sharing.memory.get() == 0
            && image.aio.is_empty()
            && image.memory.lock_flags.get() & LOCK_FUTURE == 0
            && self.rings.is_empty()
            && !self.processes.iter().enumerate().any(needs);
        let own = image.vmas.iter().filter(|_| is_eligible);
        // Pages that the program cannot read are unreadable through procfs too (`mem_rw()`, fs/proc/base.c).
        own.filter(|one| {
            one.flags.get() & (NOT_POSTCOPY | vma::READ) == vma::READ && one.page_shift == 0
        })
        .map(Image::range)
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::mm::Vma;
    use zerocopy::FromZeros;

    fn image(pid: u32) -> Image {
        let mut image = Image::empty(pid);
        let readable = [0, vma::FILE, vma::LOCKED, vma::WRITE].map(|flags| flags | vma::READ);
        for (start, flags) in (1u64..).zip(readable.into_iter().chain([vma::WRITE])) {
            let mut one = Vma::new_zeroed();
            (one.start, one.end) = ((start * 4096).into(), ((start + 1) * 4096).into());
            one.flags.set(flags);
            image.vmas.push(one);
        }
        image
    }

    #[test]
    fn inherited_memory_is_not_post_copied() {
        let mut tree = Tree::from(image(5));
        let own = [4096..8192, 16384..20480];
        assert_eq!(tree.supplied(0), own);
        let mut child = image(6);
        child.process.parent_pid.set(5);
        tree.processes.push(child);
        assert_eq!([tree.supplied(0), tree.supplied(1)], [own.clone(), own]);
        tree.processes[1].inherited = Some(Vec::new());
        assert!(tree.supplied(0).is_empty() && tree.supplied(1).is_empty());
    }
}
