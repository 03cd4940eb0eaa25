// SPDX-License-Identifier: GPL-2.0
//! Finds the processes that can be forked before all other steps of the fork plan.

use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_vessels::fork_planner::model::Plan;
use pmig_vessels::fork_planner::model::PlanProcess;
use pmig_vessels::fork_planner::model::Step;
use pmig_wire::process::Sharing;
use std::collections::HashSet;
use zerocopy::FromZeros;

/// All that a vessel gets at its fork and cannot change later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fork {
    pub(crate) pid: u32,
    /// The PID on the source, which names its staged memory.
    pub(crate) source_pid: u32,
    /// The PID and TID of its parent, unless that is the restore helper.
    pub(crate) parent: Option<(u32, u32)>,
    pub(crate) exit_signal: u32,
    /// Whether it calls `setsid` before it forks.
    pub(crate) leads: bool,
}

/// Returns whether a process shares no kernel structure with another, and all with its threads.
pub(crate) fn is_self_contained(image: &Image) -> bool {
    image.sharing == Sharing::new_zeroed() && image.apart.is_empty()
}

/// Returns whether the restore helper has from its start all that the processes inherit, except files.
fn is_plain(tree: &Tree) -> bool {
    let has_namespaces = !tree.inner_numbers.is_empty()
        || !tree.spaces.is_empty()
        || match tree.container {
            // Its engine has created the others.
            Some(_) => tree.place_of(1).is_none(),
            None => {
                tree.place_of(1).is_some()
                    || tree.host_names.is_some()
                    || tree.cgroup_namespace.is_some()
            }
        };
    let has_terminals = !tree.terminals.is_empty()
        || tree.has_console()
        || tree
            .ties
            .image
            .as_ref()
            .is_some_and(|ties| ties.leader != 0);
    !has_namespaces && !has_terminals && tree.groups.len() <= 1
}

/// Returns the early forks of `plan`, parents first. Leaves out those that `is_wanted` rejects, and their descendants.
pub(crate) fn early<'a>(
    tree: &'a Tree,
    plan: &Plan,
    is_wanted: impl Fn(&Fork, &Image) -> bool,
) -> Vec<(Fork, &'a Image)> {
    if !is_plain(tree) {
        return Vec::new();
    }
    let (mut parents, mut leaders, mut late_leaders) =
        (HashSet::new(), HashSet::new(), HashSet::new());
    for step in &plan.steps {
        match *step {
            Step::Make { by, .. } => parents.insert(by),
            Step::Lead(who) if parents.contains(&who) => late_leaders.insert(who),
            Step::Lead(who) => leaders.insert(who),
            _ => false,
        };
    }
    let image_of = |who| match who {
        PlanProcess::Node(index) => tree.processes.get(index),
        _ => None,
    };
    let mut forked = HashSet::from([PlanProcess::RestoreHelper]);
    let fork = |step: &Step| {
        let Step::Make { who, by, pid } = *step else {
            return None;
        };
        let image =
            image_of(who).filter(|image| is_self_contained(image) && image.inherited.is_none())?;
        let fork = Fork {
            pid,
            source_pid: image.host_pid(),
            parent: image_of(by).map(|parent| (parent.pid(), image.process.parent_tid.get())),
            exit_signal: image.process.exit_signal.get(),
            leads: leaders.contains(&who),
        };
        let is_early =
            forked.contains(&by) && !late_leaders.contains(&who) && is_wanted(&fork, image);
        (is_early && forked.insert(who)).then_some((fork, image))
    };
    plan.steps.iter().filter_map(fork).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_vessels::restore_plan::RestorePlan;

    /// Returns the PID and `leads` of the early forks among processes that are given as PID, parent and session.
    fn early_of(all: &[[u32; 3]], unwanted: u32) -> Vec<(u32, bool)> {
        early_in(Tree::default(), all, unwanted)
    }

    fn early_in(mut tree: Tree, all: &[[u32; 3]], unwanted: u32) -> Vec<(u32, bool)> {
        for [pid, parent, session] in all {
            let mut image = Image::empty(*pid);
            image.process.parent_pid.set(*parent);
            image.process.session.set(*session);
            image.process.group.set(*session);
            tree.processes.push(image);
        }
        let plan = RestorePlan::of(&tree).expect("possible").plan;
        let forks = early(&tree, &plan, |fork, _| fork.pid != unwanted);
        forks
            .iter()
            .map(|(fork, _)| (fork.pid, fork.leads))
            .collect()
    }

    #[test]
    fn a_process_is_early_only_if_its_parent_is() {
        let tree = [[2, 0, 2], [3, 2, 2], [4, 3, 4]];
        assert_eq!(early_of(&tree, 0), [(2, true), (3, false), (4, true)]);
        assert_eq!(early_of(&tree, 3), [(2, true)]);
    }

    #[test]
    fn an_init_is_early_only_in_the_namespaces_of_an_engine() {
        let all = [[1, 0, 1], [2, 1, 1]];
        let container = Tree {
            container: Some(Default::default()),
            ..Tree::default()
        };
        assert_eq!(early_in(container, &all, 0), [(1, true), (2, false)]);
        assert_eq!(early_of(&all, 0), []);
    }

    #[test]
    fn a_leader_with_a_child_from_before_its_setsid_waits() {
        assert_eq!(early_of(&[[2, 0, 2], [3, 2, 3], [4, 3, 2]], 0), [(2, true)]);
    }
}
