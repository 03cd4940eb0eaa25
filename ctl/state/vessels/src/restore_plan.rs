// SPDX-License-Identifier: GPL-2.0
//! Derives the restore order from a tree. Source and destination compute the same result.

use crate::clone_flags;
use crate::fork_planner::model::Plan;
use crate::plan;
use pmig_host::error::VesselError;
use pmig_image::io_uring::RingImage;
use pmig_image::tree::Tree;
use std::cell::LazyCell;
use std::collections::BTreeSet;

/// How the processes of a tree are created.
#[derive(Debug)]
pub struct RestorePlan {
    pub plan: Plan,
    /// Indices of the processes that share an address space with a process other than their creator.
    pub apart: BTreeSet<usize>,
    /// Indices of the processes that can inherit pages: their parent forks them after it has its memory.
    pub cow_children: BTreeSet<usize>,
}

impl RestorePlan {
    /// Computes the outline of a tree. Processes that inherit pages are created later than others.
    pub fn of(tree: &Tree) -> Result<Self, VesselError> {
        let alive = tree.processes.len();
        let images = tree.processes.iter().enumerate();
        let late = images.filter(|(_, image)| image.inherited.is_some());
        let nodes = plan::nodes(tree, &late.map(|(place, _)| place).collect());
        let plan = plan::plan(&nodes, alive)?;
        let apart = clone_flags::apart(tree, &plan);
        let mut cow_children = plan.cow_children(&nodes);
        cow_children.retain(|place| {
            let parent = nodes.get(*place).and_then(|node| node.parent);
            *place < alive && parent.is_none_or(|parent| !apart.contains(&parent))
        });
        Ok(Self {
            plan,
            apart,
            cow_children,
        })
    }

    /// Returns the process indices in the order in which their pages are sent and received.
    pub fn order(&self) -> impl Iterator<Item = usize> + '_ {
        self.plan.fills()
    }

    /// Returns the open file IDs of `SQPOLL` rings whose process gets its address space too late to create them.
    pub fn early_rings(&self, tree: &Tree) -> Vec<u32> {
        let uses = LazyCell::new(|| tree.uses());
        let is_early = |one: &&RingImage| {
            let first = uses.descriptors(one.id()).first();
            one.poller.is_some() && first.is_some_and(|first| self.apart.contains(&first.place))
        };
        let early = tree.rings.iter().filter(is_early);
        early.map(RingImage::id).collect()
    }
}
