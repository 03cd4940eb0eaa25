// SPDX-License-Identifier: GPL-2.0
//! Computes the layouts of the processes that the destination [stages](crate::staging).

use crate::cow::capture::shared_pages;
use crate::precopy::dirty_tracking::scan;
use crate::precopy::dirty_tracking::DirtyLog;
use crate::precopy::order::Layout;
use crate::precopy::rounds::PrecopyProcess;
use crate::staging::mappings;
use crate::staging::plan::Footprint;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_sys::pagemap;
use pmig_wire::mm::vma;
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
        let due = ranges::from_wire(pages);
        let there = ranges::subtract(&self.sent, &due);
        let due = ranges::intersect(&due, &mapped);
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
            let own = ranges::bytes(&layout.stored) + ranges::bytes(&due);
            let inherited = ranges::bytes(&layout.retained);
            let mut footprint = Footprint {
                own,
                unstageable: ranges::bytes(&self.sent).saturating_sub(own),
                inherited,
                unshared: ranges::bytes(&self.shared) - inherited,
                inherited_mappings: self.parent.map_or(0, |_| others.len() as u64),
                others_excess: earlier.iter().chain(later).map(|other| other.excess).sum(),
            };
            if let Some(parent) = self.parent.filter(|_| footprint.is_worth_staging()) {
                let bytes = self.shared_file_bytes(parent, &others).map(Some);
                footprint.unshared += self.recorded(bytes)?;
            }
            if !footprint.is_worth_staging() {
                return None;
            }
            self.excess = footprint.excess();
        }
        self.sent = ranges::join([due.as_slice(), &layout.retained, &layout.stored].concat());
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

    /// Returns how many bytes of its private file mappings, which are among `vmas`, it shares with `parent`.
    fn shared_file_bytes(&self, parent: u32, vmas: &[Vma]) -> io::Result<u64> {
        let private = vmas
            .iter()
            .filter(|vma| vma.flags.get() & (vma::SHARED | vma::SPECIAL) == 0);
        let pages = scan(self.pid, private.map(Image::range), &pagemap::OWN)?;
        let shared = shared_pages(parent, self.pid, &pages).map_err(io::Error::other)?;
        Ok(ranges::bytes(&shared))
    }
}
