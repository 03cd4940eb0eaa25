// SPDX-License-Identifier: GPL-2.0
//! Plans which process groups the processes inherit and join.

use crate::fork_planner::model::must_inherit_group;
use crate::fork_planner::model::sees;
use crate::fork_planner::model::Node;
use crate::fork_planner::model::PlanProcess;
use crate::fork_planner::model::Step;
use crate::fork_planner::model::COMMON;
use crate::fork_planner::Planner;
use std::collections::BTreeMap;
use std::collections::HashSet;

impl Planner<'_> {
    /// Returns whether `who` can join or create the process group `group`, whose PGID was allocated in `space`.
    pub(crate) fn may_join(&self, who: PlanProcess, group: u32, space: u32) -> bool {
        let own = self.standing(who);
        let mut all = self.standing.values().filter(|other| other.group == group);
        let is_near = all
            .next()
            .map_or(own.pid == group, |other| other.session == own.session);
        is_near
            && (own.session != own.pid || own.pid == 0)
            && who != PlanProcess::RestoreHelper
            && sees(self.nodes, own.space, space)
    }

    /// See [`must_inherit_group`].
    pub(crate) fn must_inherit_group(&self, node: &Node) -> bool {
        must_inherit_group(self.nodes, node)
    }

    /// Computes [`Planner::initial_groups`]. A process that cannot name its group inherits it from its creator.
    pub(crate) fn find_initial_groups(&self) -> Vec<Option<(u32, u32)>> {
        let mut all: Vec<Option<(u32, u32)>> = vec![None; self.nodes.len()];
        if self.nodes.iter().any(|node| self.must_inherit_group(node)) {
            // Children follow their parents in `nodes`.
            for place in (0..self.nodes.len()).rev() {
                let node = self.node(place);
                let own = (node.group, node.group_space);
                let mut below = self.children(place).filter_map(|child| *all.get(child)?);
                let below = below.find(|(_, space)| !sees(self.nodes, node.space, *space));
                if let Some(slot) = all.get_mut(place) {
                    *slot = self.must_inherit_group(&node).then_some(own).or(below);
                }
            }
        }
        all
    }

    /// Orders a node after its siblings if it or a descendant must inherit a process group, since the leader has to
    /// exist first.
    pub(crate) fn defer_group_heirs(&mut self) {
        let mut waits: Vec<bool> = self.initial_groups.iter().map(Option::is_some).collect();
        if !waits.contains(&true) {
            return;
        }
        for place in (0..self.nodes.len()).rev() {
            let home = self.home(place).filter(|_| Self::flag(&waits, place));
            if let Some(slot) = home.and_then(|home| waits.get_mut(home)) {
                *slot = true;
            }
        }
        for list in &mut self.children {
            list.sort_by_key(|child| Self::flag(&waits, *child));
        }
    }

    /// See [`Planner::initial_groups`].
    pub(crate) fn initial_group(&self, place: usize) -> Option<(u32, u32)> {
        self.initial_groups.get(place).copied().flatten()
    }

    /// Returns whether a node cannot join the process group that `child` must inherit: it already leads a session, or
    /// the group has no leader yet.
    pub(crate) fn needs_helper(&self, place: usize, child: usize) -> bool {
        let own = self.node(place).pid;
        let is_other = self
            .initial_group(child)
            .is_some_and(|(group, _)| group != own);
        (is_other && Self::flag(&self.leads, place)) || !self.can_be_forked(child)
    }

    /// Returns whether the node's PID namespace and the process group that it must inherit exist or can be created.
    pub(crate) fn can_be_forked(&self, place: usize) -> bool {
        let node = self.node(place);
        let is_made = |pid: u32| {
            let found = self.leader_of(pid);
            found.is_some_and(|found| Self::flag(&self.made, found))
        };
        let has_space = [0, node.pid].contains(&node.space) || is_made(node.space);
        has_space
            && self.initial_group(place).is_none_or(|(group, _)| {
                let leader = self.leader_of(group);
                self.has_group(group) || leader.is_none_or(|leader| Self::flag(&self.made, leader))
            })
    }

    /// Moves `by` into the process group that the node must inherit.
    pub(crate) fn prepare_clone(&mut self, place: usize, by: PlanProcess) {
        let is_elsewhere = |(group, _): &(u32, u32)| self.standing(by).group != *group;
        let Some((group, space)) = self.initial_group(place).filter(is_elsewhere) else {
            return;
        };
        let leader = match self.leader_of(group) {
            _ if self.has_group(group) => None,
            Some(leader) => Some(PlanProcess::Node(leader)),
            // `setsid` creates the first group of a session.
            None if self.nodes.iter().any(|node| node.session == group) => None,
            None if sees(self.nodes, self.standing(by).space, space) => {
                Some(PlanProcess::Helper(self.helper(by, group)))
            }
            None => None,
        };
        for who in leader.into_iter().chain([by]) {
            // If this is impossible, the final check finds the node in the wrong group.
            if self.standing(who).group != group && self.may_join(who, group, space) {
                let number = group;
                self.step(Step::Group { who, number });
            }
        }
    }

    pub(crate) fn has_group(&self, group: u32) -> bool {
        self.standing.values().any(|own| own.group == group)
    }

    /// Moves all processes into their groups. All must exist.
    pub(crate) fn groups(&mut self) {
        let mut sessions: BTreeMap<u32, u32> = BTreeMap::new();
        for node in self.nodes {
            sessions.entry(node.group).or_insert(node.session);
        }
        for (group, session) in sessions {
            // A session leader leads its first group, and the common group exists from the start.
            if group == session || group == COMMON {
                continue;
            }
            let leader = self
                .nodes
                .iter()
                .position(|node| node.pid == group && node.session == session);
            let who = match leader {
                Some(leader) => PlanProcess::Node(leader),
                None if self.has_group(group) => continue,
                None => {
                    let is_in = |node: &Node| node.group == group && !self.must_inherit_group(node);
                    let by = self.nodes.iter().position(is_in);
                    let by = by.map_or(PlanProcess::RestoreHelper, PlanProcess::Node);
                    PlanProcess::Helper(self.helper(by, group))
                }
            };
            self.step(Step::Group { who, number: group });
        }
        // A leader that belongs to another group moves last, while a helper keeps its target group alive.
        let nodes = self.nodes;
        let moves = |node: &Node| {
            let is_own = node.group == node.pid || node.session == node.pid;
            !is_own && !must_inherit_group(nodes, node) && node.group != COMMON
        };
        let groups: HashSet<u32> = nodes.iter().map(|node| node.group).collect();
        let leads = |node: &Node| groups.contains(&node.pid);
        for (place, node) in nodes.iter().enumerate() {
            if moves(node) && !leads(node) {
                let who = PlanProcess::Node(place);
                let number = node.group;
                self.step(Step::Group { who, number });
            }
        }
        let last = || {
            nodes
                .iter()
                .enumerate()
                .filter(|(_, node)| moves(node) && leads(node))
        };
        for (_, node) in last() {
            let number = node.group;
            let is_held = number == node.session
                || nodes
                    .iter()
                    .any(|other| other.group == number && !leads(other));
            if let (false, Some(leader)) = (is_held, self.leader_of(number)) {
                let who = PlanProcess::Helper(self.helper(PlanProcess::Node(leader), 0));
                self.step(Step::Group { who, number });
            }
        }
        for (place, node) in last() {
            let who = PlanProcess::Node(place);
            let number = node.group;
            self.step(Step::Group { who, number });
        }
    }
}
