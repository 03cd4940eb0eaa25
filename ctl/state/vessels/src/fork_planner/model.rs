// SPDX-License-Identifier: GPL-2.0
//! The input and output of the fork planner.

use pmig_wire::process::MAX_INNER_NUMBERS;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::HashMap;

/// A process in the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum PlanProcess {
    /// The restore helper, from which all others descend during restore.
    RestoreHelper,
    /// A process of the tree, by index. Zombies are indexed after the live processes.
    Node(usize),
    /// A temporary helper that exits before the thaw.
    Helper(usize),
}

/// One step of the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// `by` forks a process with this PID, or any PID if 0.
    Make {
        who: PlanProcess,
        by: PlanProcess,
        pid: u32,
    },
    /// The process calls `setsid`.
    Lead(PlanProcess),
    /// A helper exits and its child is reparented to `adopter`, or to a reaper outside the tree if `None`.
    Adopt {
        helper: usize,
        child: usize,
        adopter: Option<usize>,
    },
    /// The process gets its memory.
    Fill(usize),
    /// The process joins or creates the process group `number`.
    Group { who: PlanProcess, number: u32 },
}

/// The steps in their order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// The creator of each helper that lives until all steps are done.
    pub helpers: BTreeMap<usize, PlanProcess>,
}

impl Plan {
    /// Returns the indices of the processes that can inherit memory: those forked by their parent, directly or through
    /// helpers.
    pub fn cow_children(&self, nodes: &[Node]) -> BTreeSet<usize> {
        let mut makers: HashMap<PlanProcess, PlanProcess> = HashMap::new();
        for step in &self.steps {
            if let Step::Make { who, by, .. } = *step {
                makers.insert(who, by);
            }
        }
        // Heirs are forked late, which could delay a group leader that other processes wait for.
        let is_free = !nodes.iter().any(|node| must_inherit_group(nodes, node));
        let is_heir = |place: &usize| {
            let mut restorer = makers.get(&PlanProcess::Node(*place)).copied();
            while let Some(helper @ PlanProcess::Helper(_)) = restorer {
                restorer = makers.get(&helper).copied();
            }
            let parent = nodes.get(*place).and_then(|node| node.parent);
            is_free && parent.is_some() && restorer == parent.map(PlanProcess::Node)
        };
        (0..nodes.len()).filter(is_heir).collect()
    }

    /// Returns the helpers between the restore helper and the process at `index`, or `None` if a process of the tree is there too.
    pub fn helpers_above(&self, index: usize) -> Option<Vec<PlanProcess>> {
        let (mut helpers, mut lowest) = (Vec::new(), PlanProcess::Node(index));
        for step in self.steps.iter().rev() {
            match *step {
                Step::Make { who, by, .. } if who == lowest => match by {
                    PlanProcess::RestoreHelper => return Some(helpers),
                    PlanProcess::Node(_) => return None,
                    PlanProcess::Helper(_) => {
                        helpers.push(by);
                        lowest = by;
                    }
                },
                _ => {}
            }
        }
        None
    }

    /// Returns the process indices in the order in which they get their memory.
    pub fn fills(&self) -> impl Iterator<Item = usize> + '_ {
        self.steps.iter().filter_map(|step| match step {
            Step::Fill(place) => Some(*place),
            _ => None,
        })
    }
}

/// The attributes of a process that the planner needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Node {
    pub pid: u32,
    /// Index of the parent, or `None` if it is outside the tree.
    pub parent: Option<usize>,
    pub session: u32,
    pub group: u32,
    /// [`pmig_wire::process::SESSION_OUTSIDE`], [`pmig_wire::process::GROUP_OUTSIDE`].
    pub outside: u8,
    /// Whether it is a subreaper or the init of a PID namespace.
    pub subreaper: bool,
    /// Whether it inherits pages from its parent.
    pub late: bool,
    /// Its PID namespace, identified by the PID of that namespace's init; 0 for the namespace of the tree's root.
    pub space: u32,
    /// The PID namespaces in which its PGID and SID were allocated.
    pub group_space: u32,
    pub session_space: u32,
}

/// Returns whether IDs allocated in the PID namespace `space` are visible in `viewer`, that is, `space` is `viewer` or
/// a descendant. Both are as in [`Node::space`].
pub(crate) fn sees(nodes: &[Node], viewer: u32, space: u32) -> bool {
    let around = |space: &u32| {
        let init = nodes.iter().find(|node| node.pid == *space)?;
        let restorer = init.parent.and_then(|restorer| nodes.get(restorer));
        Some(restorer.map_or(0, |restorer| restorer.space))
    };
    let all = std::iter::successors(Some(space), around);
    viewer == 0 || all.take(MAX_INNER_NUMBERS).any(|space| space == viewer)
}

/// Returns whether a node cannot name its process group, and so must inherit it at fork.
pub(crate) fn must_inherit_group(nodes: &[Node], node: &Node) -> bool {
    node.group != COMMON && !sees(nodes, node.space, node.group_space)
}

/// The session and process group of the restore helper, which stand in for those led from outside the tree.
pub(crate) const COMMON: u32 = 0;
