// SPDX-License-Identifier: GPL-2.0
//! Computes the layouts of the processes that the destination [stages](crate::staging).

use crate::precopy::dirty_tracking::DirtyLog;
use crate::precopy::order::Layout;
use crate::precopy::rounds::written_files;
use crate::precopy::rounds::PrecopyProcess;
use crate::staging::mappings;
use crate::staging::plan::Footprint;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_wire::mm::Vma;
use pmig_wire::pages::PageRange;
use std::io;
use std::ops::Range;

impl PrecopyProcess {
    /// Returns the layout that must precede `pages`, those of this round, if the process is or becomes staged. Removes the
    /// pages that it has no room for. The processes `earlier` have had their turn, and those that are `later` have not.
    pub fn lay_out(
        &mut self,
        pages: &mut Vec<PageRange>,
        [earlier, later]: [&[Self]; 2],
    ) -> Option<Layout> {
        let all = self.log.as_ref().map_or(Ok(Vec::new()), DirtyLog::vmas);
        let (vmas, others): (Vec<Vma>, Vec<Vma>) = self
            .recorded(all)
            .into_iter()
            .partition(mappings::is_stageable);
        let mapped = ranges::join(vmas.iter().map(Image::range).collect());
        let files = ranges::join(written_files(&others));
        let due = ranges::from_wire(pages);
        let there = ranges::subtract(&self.sent, &due);
        let due = ranges::intersect(&due, &ranges::join([&mapped[..], &files].concat()));
        let mut layout = Layout {
            pid: self.pid,
            mappings: vmas
                .iter()
                .map(|vma| (Image::range(vma), vma.flags.get()))
                .collect(),
            ..Layout::default()
        };
        if let Some(old) = &self.staged {
            let kept = mappings::addresses(&mappings::kept(old, &vmas));
            // Pages that are about to be overwritten stay too, so that their huge pages are not split.
            layout.retained = ranges::intersect(&self.sent, &kept);
        } else {
            let parent = earlier.iter().find(|other| Some(other.pid) == self.parent);
            let inherited =
                parent.map_or(Ok(Vec::new()), |parent| parent.bequest(&self.shared, &vmas));
            layout.retained = self.recorded(inherited);
            layout.parent = self.parent.filter(|_| !layout.retained.is_empty());
            layout.stored = ranges::intersect(&there, &mapped);
            let own = ranges::bytes(&ranges::intersect(&self.sent, &mapped));
            let of_files = ranges::bytes(&ranges::intersect(&self.sent, &files));
            let inherited = ranges::bytes(&layout.retained);
            let footprint = Footprint {
                own,
                unstageable: ranges::bytes(&self.sent).saturating_sub(own + of_files),
                inherited,
                unshared: ranges::bytes(&self.shared) - inherited,
                inherited_mappings: self.parent.map_or(0, |_| others.len() as u64),
                others_excess: earlier.iter().chain(later).map(|other| other.excess).sum(),
            };
            if !footprint.is_worth_staging() {
                return None;
            }
            self.excess = footprint.excess();
        }
        let stored = ranges::subtract(&ranges::intersect(&there, &files), &self.staged_addresses());
        self.sent = ranges::join([&due[..], &layout.retained, &layout.stored, &stored].concat());
        self.staged = Some(vmas);
        *pages = ranges::to_wire(&due);
        Some(layout)
    }

    /// Returns which of `shared` a child with the mappings `vmas` gets by a fork of this staged address space.
    ///
    /// The child had the same page frames at some time in this round. So it has what was sent of them, if neither process
    /// has changed them since the round began.
    fn bequest(&self, shared: &[Range<u64>], vmas: &[Vma]) -> io::Result<Vec<Range<u64>>> {
        let (Some(staged), Some(log)) = (&self.staged, &self.log) else {
            return Ok(Vec::new());
        };
        let kept = mappings::addresses(&mappings::kept(staged, vmas));
        let sent = ranges::intersect(&ranges::intersect(&self.sent, shared), &kept);
        let current: Vec<_> = log.vmas()?.iter().map(Image::range).collect();
        Ok(log.inspect(&sent, &current)?.0)
    }
}
