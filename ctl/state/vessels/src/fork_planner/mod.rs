// SPDX-License-Identifier: GPL-2.0
//! Computes the steps of the fork plan.

pub mod model;
pub(crate) mod process_groups;

use crate::fork_planner::model::sees;
use crate::fork_planner::model::Node;
use crate::fork_planner::model::Plan;
use crate::fork_planner::model::PlanProcess;
use crate::fork_planner::model::Step;
use crate::fork_planner::model::COMMON;
use pmig_host::error::VesselError;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::HashMap;

/// Returns the session that each node must be forked in, or `None` where any will do.
fn fork_sessions(nodes: &[Node], children: &[Vec<usize>]) -> Vec<Option<u32>> {
    // A child may also be an orphan from another session, but only a subreaper adopts from a session without a leader
    // below it.
    let is_older = |place: usize, node: &Node, session: &u32| match nodes
        .iter()
        .position(|other| other.pid == *session)
    {
        // A PID namespace is no older than its init.
        _ if node.space == node.pid => is_of_outside(nodes, node, *session),
        _ if is_of_outside(nodes, node, *session) => true,
        None => *session == COMMON || !node.subreaper,
        Some(leader) => !is_below(nodes, leader, place),
    };
    // A leader with children from before its `setsid` was forked in the session of one of them. Children follow their
    // parents in `nodes`.
    let mut candidates: Vec<BTreeSet<u32>> = vec![BTreeSet::new(); nodes.len()];
    let mut needs = candidates.clone();
    for (place, node) in nodes.iter().enumerate().rev() {
        let mut own = BTreeSet::new();
        if node.session != node.pid {
            own.insert(node.session);
        } else {
            let children = children.get(place).into_iter().flatten();
            own.extend(children.filter_map(|child| needs.get(*child)).flatten());
            own.remove(&node.pid);
        }
        if let Some(slot) = candidates.get_mut(place) {
            slot.clone_from(&own);
        }
        own.retain(|session| node.session != node.pid || is_older(place, node, session));
        if let Some(slot) = needs.get_mut(place) {
            *slot = own;
        }
    }
    let mut fork_sessions: Vec<Option<u32>> = vec![None; nodes.len()];
    for (place, node) in nodes.iter().enumerate() {
        let own = || candidates.get(place).into_iter().flatten().copied();
        let initial_session = node
            .parent
            .and_then(|parent| fork_sessions.get(parent).copied());
        let parent = node.parent.and_then(|parent| nodes.get(parent));
        // The parent's current and original sessions.
        let is_near = |session: &u32| {
            initial_session.flatten() == Some(*session)
                || parent.is_some_and(|parent| parent.pid == *session)
        };
        let found = if node.session != node.pid {
            Some(node.session)
        } else {
            own()
                .find(is_near)
                .or_else(|| own().find(|session| is_older(place, node, session)))
        };
        if let Some(slot) = fork_sessions.get_mut(place) {
            *slot = match node.parent {
                None => found.or(Some(COMMON)),
                Some(_) => found,
            };
        }
    }
    fork_sessions
}

/// Returns whether a session entered the node's PID namespace from outside, with its init.
fn is_of_outside(nodes: &[Node], node: &Node, session: u32) -> bool {
    let any = |session: u32| nodes.iter().find(|other| other.session == session);
    node.space != 0 && any(session).is_some_and(|one| !sees(nodes, node.space, one.session_space))
}

/// Returns whether `place` is `ancestor` or a descendant of it.
fn is_below(nodes: &[Node], place: usize, ancestor: usize) -> bool {
    let mut at = Some(place);
    while let Some(place) = at {
        if place == ancestor {
            return true;
        }
        // Parents precede their children, so this terminates.
        at = nodes.get(place).and_then(|node| node.parent);
    }
    false
}

/// A work item. An explicit stack replaces recursion, which a long chain of processes would overflow.
#[derive(Debug, Clone, Copy)]
enum Task {
    /// Fork a node from the given process.
    Make(usize, PlanProcess),
    /// Fork the children that belong to the node's original session. The flag says whether the node has its memory.
    Before(usize, bool),
    /// Call `setsid` and fork the children that belong to the new session.
    After(usize, bool),
    /// Queue the remaining children for adoption.
    Leave(usize),
}

/// The simulated state of a created process.
#[derive(Debug, Clone, Copy, Default)]
struct TaskState {
    pid: u32,
    /// As [`Node::space`].
    space: u32,
    session: u32,
    group: u32,
}

pub(crate) struct Planner<'a> {
    nodes: &'a [Node],
    /// Number of nodes that are live processes.
    alive: usize,
    children: Vec<Vec<usize>>,
    /// The session that each node must be forked in, or `None` where any will do.
    initial_session: Vec<Option<u32>>,
    /// The node below which each is created: its parent, or a temporary ancestor.
    homes: Vec<Option<usize>>,
    /// Pairs of a helper and its child, which leaves its temporary ancestor when the helper exits at the end.
    guests: Vec<(usize, usize)>,
    made: Vec<bool>,
    leads: Vec<bool>,
    filled: Vec<bool>,
    /// Nodes that wait to be forked by a process other than their parent.
    adopted: Vec<usize>,
    /// Helpers that lead a session or a group, by SID or PGID.
    leaders: HashMap<u32, usize>,
    next_helper: usize,
    /// For each node, the process group that its creator must be in, if any, and [`Node::group_space`].
    initial_groups: Vec<Option<(u32, u32)>>,
    /// The current state of each created process.
    standing: HashMap<PlanProcess, TaskState>,
    pub(crate) plan: Plan,
}

impl<'a> Planner<'a> {
    pub(crate) fn new(nodes: &'a [Node], alive: usize) -> Self {
        let mut children = vec![Vec::new(); nodes.len()];
        for (place, node) in nodes.iter().enumerate() {
            if let Some(list) = node.parent.and_then(|parent| children.get_mut(parent)) {
                list.push(place);
            }
        }
        let initial_session = fork_sessions(nodes, &children);
        let mut planner = Self {
            nodes,
            alive,
            children,
            initial_session,
            homes: nodes.iter().map(|node| node.parent).collect(),
            guests: Vec::new(),
            made: vec![false; nodes.len()],
            leads: vec![false; nodes.len()],
            filled: vec![false; nodes.len()],
            adopted: Vec::new(),
            leaders: HashMap::new(),
            next_helper: 0,
            initial_groups: Vec::new(),
            standing: HashMap::new(),
            plan: Plan::default(),
        };
        planner.find_homes();
        planner.initial_groups = planner.find_initial_groups();
        planner.defer_group_heirs();
        planner
    }

    /// Finds the nodes that need a temporary ancestor. A process that adopted from a session was an ancestor of all of
    /// it, but the leader or its ancestors may have been reparented since.
    fn find_homes(&mut self) {
        // By session: the node that must descend from all adopters of the session.
        let mut lowest: BTreeMap<u32, usize> = BTreeMap::new();
        for place in 0..self.nodes.len() {
            let Some((session, adopter)) = self.adoption(place) else {
                // An orphan that was adopted outside the tree was forked in its session too.
                let initial_session = self
                    .initial_session(place)
                    .filter(|_| self.home(place).is_none());
                let leader = initial_session.and_then(|session| self.leader_of(session));
                let is_apart = |leader: &usize| !self.is_at_home_below(*leader, place);
                if let Some(leader) = leader.filter(is_apart) {
                    self.move_below(place, leader);
                }
                continue;
            };
            let leader = self.leader_of(session);
            let low = *lowest.entry(session).or_insert(leader.unwrap_or(adopter));
            if self.is_at_home_below(adopter, low) {
                if leader.is_none() {
                    lowest.insert(session, adopter);
                }
            } else if !self.is_at_home_below(low, adopter) {
                self.move_below(low, adopter);
            }
        }
    }

    /// Returns the session that a node is adopted from, and its adopter.
    fn adoption(&self, place: usize) -> Option<(u32, usize)> {
        let session = self
            .initial_session(place)
            .filter(|session| *session != COMMON)?;
        let adopter = self.node(place).parent?;
        let is_adopted =
            self.initial_session(adopter) != Some(session) && self.node(adopter).pid != session;
        is_adopted.then_some((session, adopter))
    }

    /// Moves a node below `home`, together with those of its ancestors that are not ancestors of `home`.
    fn move_below(&mut self, mut place: usize, home: usize) {
        while let Some(above) = self.home(place) {
            if self.is_at_home_below(home, above) {
                break;
            }
            place = above;
        }
        let is_before = |child| self.initial_session(child) == self.initial_session(place);
        let is_free = self.is_leader(place) && !self.children(place).any(is_before);
        if let Some(slot) = self.initial_session.get_mut(place).filter(|_| is_free) {
            *slot = None;
        }
        if let Some(list) = self.home(place).and_then(|old| self.children.get_mut(old)) {
            list.retain(|child| *child != place);
        }
        if let Some(list) = self.children.get_mut(home) {
            list.push(place);
        }
        if let Some(slot) = self.homes.get_mut(place) {
            *slot = Some(home);
        }
    }

    /// Returns whether `place` is `ancestor` or is created below it.
    fn is_at_home_below(&self, place: usize, ancestor: usize) -> bool {
        let mut at = Some(place);
        while let Some(place) = at {
            if place == ancestor {
                return true;
            }
            at = self.home(place);
        }
        false
    }

    /// See [`Planner::homes`].
    fn home(&self, place: usize) -> Option<usize> {
        self.homes.get(place).copied().flatten()
    }

    /// Returns whether a node is created below a temporary ancestor.
    fn has_temporary_ancestor(&self, place: usize) -> bool {
        self.home(place) != self.node(place).parent
    }

    fn node(&self, place: usize) -> Node {
        self.nodes.get(place).copied().unwrap_or(Node {
            pid: 0,
            parent: None,
            session: 0,
            group: 0,
            outside: 0,
            subreaper: false,
            late: false,
            space: 0,
            group_space: 0,
            session_space: 0,
        })
    }

    fn flag(list: &[bool], place: usize) -> bool {
        list.get(place).copied().unwrap_or(false)
    }

    fn step(&mut self, step: Step) {
        let next = match step {
            Step::Make { who, by, pid } => {
                let restorer = self.standing(by);
                let space = match who {
                    PlanProcess::Node(place) => self.node(place).space,
                    _ => restorer.space,
                };
                let own = TaskState {
                    pid,
                    space,
                    ..restorer
                };
                Some((who, own))
            }
            Step::Lead(who) => {
                let own = self.standing(who);
                let (session, group) = (own.pid, own.pid);
                let own = TaskState {
                    session,
                    group,
                    ..own
                };
                Some((who, own))
            }
            Step::Group { who, number: group } => {
                let own = self.standing(who);
                Some((who, TaskState { group, ..own }))
            }
            Step::Adopt { .. } | Step::Fill(_) => None,
        };
        self.standing.extend(next);
        self.plan.steps.push(step);
    }

    /// Returns the current state of a process. The restore helper is in [`COMMON`].
    fn standing(&self, who: PlanProcess) -> TaskState {
        self.standing.get(&who).copied().unwrap_or_default()
    }

    fn is_leader(&self, place: usize) -> bool {
        let node = self.node(place);
        node.session == node.pid
    }

    fn initial_session(&self, place: usize) -> Option<u32> {
        self.initial_session.get(place).copied().flatten()
    }

    pub(crate) fn run(&mut self) -> Result<(), VesselError> {
        let roots: Vec<usize> = (0..self.nodes.len())
            .filter(|place| self.home(*place).is_none())
            .collect();
        for root in roots {
            match self.initial_session(root) {
                None | Some(COMMON)
                    if self.initial_group(root).is_none() && self.can_be_forked(root) =>
                {
                    self.make(root, PlanProcess::RestoreHelper)
                }
                _ => self.adopted.push(root),
            }
        }
        // All nodes before this index have their memory.
        let mut first = 0;
        loop {
            self.adopt()?;
            while Self::flag(&self.filled, first) {
                first += 1;
            }
            let next = (first..self.alive)
                .find(|place| Self::flag(&self.made, *place) && !Self::flag(&self.filled, *place));
            match next {
                Some(place) => self.fill(place),
                None => break,
            }
        }
        match self.made.iter().position(|made| !made) {
            Some(place) => Err(self.impossible(place)),
            None => {
                self.leave_temporary_ancestors();
                self.groups();
                let is_in_wrong_group = |place: &usize| {
                    let (node, own) = (self.node(*place), self.standing(PlanProcess::Node(*place)));
                    self.must_inherit_group(&node) && own.group != node.group
                };
                match (0..self.nodes.len()).find(is_in_wrong_group) {
                    Some(place) => Err(self.impossible(place)),
                    None => Ok(()),
                }
            }
        }
    }

    fn impossible(&self, place: usize) -> VesselError {
        let node = self.node(place);
        let object = format!("process {} in session {}", node.pid, node.session);
        VesselError::Unsupported { object }
    }

    /// Forks a node, and the descendants that do not need its memory.
    fn make(&mut self, place: usize, by: PlanProcess) {
        self.work(Task::Make(place, by));
    }

    fn fill(&mut self, place: usize) {
        self.step(Step::Fill(place));
        if let Some(filled) = self.filled.get_mut(place) {
            *filled = true;
        }
        self.work(Task::Before(place, true));
    }

    /// Runs a work item and all that follow from it.
    fn work(&mut self, first: Task) {
        let mut tasks = vec![first];
        while let Some(task) = tasks.pop() {
            let next = match task {
                Task::Make(place, by) => self.make_one(place, by),
                Task::Before(place, is_filled) => {
                    let mut next = self.due(place, is_filled, Self::is_before);
                    next.push(Task::After(place, is_filled));
                    next
                }
                Task::After(place, is_filled) => self.lead(place, is_filled),
                Task::Leave(place) => self.leave(place),
            };
            tasks.extend(next.into_iter().rev());
        }
    }

    fn make_one(&mut self, place: usize, by: PlanProcess) -> Vec<Task> {
        let pid = self.node(place).pid;
        let who = PlanProcess::Node(place);
        let by = match self.has_temporary_ancestor(place) {
            true => {
                let helper = self.helper(by, 0);
                self.plan.helpers.remove(&helper);
                self.guests.push((helper, place));
                PlanProcess::Helper(helper)
            }
            false => by,
        };
        self.prepare_clone(place, by);
        self.step(Step::Make { who, by, pid });
        if let Some(made) = self.made.get_mut(place) {
            *made = true;
        }
        vec![Task::Before(place, false)]
    }

    fn children(&self, place: usize) -> impl Iterator<Item = usize> + '_ {
        self.children.get(place).into_iter().flatten().copied()
    }

    /// Returns whether a node forks `child` in its original session.
    fn is_before(&self, place: usize, child: usize) -> bool {
        let initial_session = self.initial_session(child);
        match self.is_leader(place) {
            true => initial_session.is_some() && initial_session == self.initial_session(place),
            false => initial_session.is_none() || initial_session == self.initial_session(place),
        }
    }

    /// Returns whether a node forks `child` in the session that it leads.
    fn is_after(&self, place: usize, child: usize) -> bool {
        let own = self.node(place).pid;
        self.is_leader(place)
            && self
                .initial_session(child)
                .is_none_or(|initial_session| initial_session == own)
    }

    /// Returns work items for the children that satisfy `fits` and can be forked now.
    fn due(
        &self,
        place: usize,
        is_filled: bool,
        fits: fn(&Self, usize, usize) -> bool,
    ) -> Vec<Task> {
        let is_due = |child: &usize| {
            let is_own = fits(self, place, *child) && !self.needs_helper(place, *child);
            is_own && self.is_due(*child, is_filled)
        };
        let due = self.children(place).filter(is_due);
        due.map(|child| Task::Make(child, PlanProcess::Node(place)))
            .collect()
    }

    /// Calls `setsid` once all children of the original session exist, then forks those of the new one.
    fn lead(&mut self, place: usize, is_filled: bool) -> Vec<Task> {
        let is_waited_for =
            |child: usize| self.is_before(place, child) && !Self::flag(&self.made, child);
        if self.is_leader(place)
            && !Self::flag(&self.leads, place)
            && !self.children(place).any(is_waited_for)
        {
            self.step(Step::Lead(PlanProcess::Node(place)));
            if let Some(leads) = self.leads.get_mut(place) {
                *leads = true;
            }
        }
        let mut next = match Self::flag(&self.leads, place) {
            true => self.due(place, is_filled, Self::is_after),
            false => Vec::new(),
        };
        next.push(Task::Leave(place));
        next
    }

    /// Queues for adoption the children that a node cannot fork itself.
    fn leave(&mut self, place: usize) -> Vec<Task> {
        let is_other = |child: &usize| {
            let is_own = self.is_before(place, *child) || self.is_after(place, *child);
            (!is_own || self.needs_helper(place, *child))
                && !Self::flag(&self.made, *child)
                && !self.adopted.contains(child)
        };
        let others: Vec<usize> = self.children(place).filter(is_other).collect();
        self.adopted.extend(others);
        Vec::new()
    }

    fn is_due(&self, child: usize, is_filled: bool) -> bool {
        !Self::flag(&self.made, child) && (is_filled || !self.node(child).late)
    }

    /// Forks the queued orphans through helpers, as far as a member of their session exists.
    fn adopt(&mut self) -> Result<(), VesselError> {
        loop {
            let ready = self.adopted.iter().position(|place| {
                let parent = self.home(*place);
                let is_late = self.node(*place).late;
                let is_made = parent.is_none_or(|parent| {
                    let list = if is_late { &self.filled } else { &self.made };
                    Self::flag(list, parent)
                });
                let initial_session = self.initial_session(*place);
                let is_free = initial_session.is_none_or(|session| self.is_anchored(session));
                is_made && is_free && self.can_be_forked(*place)
            });
            let Some(index) = ready else { return Ok(()) };
            let place = self.adopted.swap_remove(index);
            let home = self.home(place);
            let anchor = match self.initial_session(place) {
                Some(session) => self.anchor(session),
                None => home.map_or(PlanProcess::RestoreHelper, PlanProcess::Node),
            };
            if home.is_some_and(|home| !self.descends(anchor, home)) {
                return Err(self.impossible(place));
            }
            let helper = self.helper(anchor, 0);
            self.plan.helpers.remove(&helper);
            let who = PlanProcess::Node(place);
            let pid = self.node(place).pid;
            let by = PlanProcess::Helper(helper);
            self.prepare_clone(place, by);
            self.step(Step::Make { who, by, pid });
            if let Some(made) = self.made.get_mut(place) {
                *made = true;
            }
            match self.has_temporary_ancestor(place) {
                true => self.guests.push((helper, place)),
                false => self.give(helper, place),
            }
            self.work(Task::Before(place, false));
        }
    }

    /// Reparents the child of a helper to its real parent.
    fn give(&mut self, helper: usize, child: usize) {
        let adopter = self.node(child).parent;
        self.step(Step::Adopt {
            helper,
            child,
            adopter,
        });
    }

    /// Reparents the nodes with temporary ancestors, after all other adoptions. The latest come first, since they may
    /// be below earlier ones.
    fn leave_temporary_ancestors(&mut self) {
        while let Some((helper, place)) = self.guests.pop() {
            self.give(helper, place);
        }
    }

    /// Returns the node that leads a session.
    fn leader_of(&self, session: u32) -> Option<usize> {
        self.nodes.iter().position(|node| node.pid == session)
    }

    /// Returns whether a member of this session exists or can be created.
    fn is_anchored(&self, session: u32) -> bool {
        match self.leader_of(session) {
            _ if session == COMMON => true,
            Some(leader) => Self::flag(&self.leads, leader),
            // A helper leads it, so all adopters from this session must exist first.
            None => {
                // The helper passes its inherited memory on to its children, whatever their final session.
                let mut cow_children = self.nodes.iter().enumerate();
                let is_late = cow_children
                    .any(|(place, node)| node.late && self.initial_session(place) == Some(session));
                let deepest = self.deepest_adopter(session);
                let is_filled = deepest.is_none_or(|place| Self::flag(&self.filled, place));
                let mut adopters = self.adopters(session);
                adopters.all(|adopter| Self::flag(&self.made, adopter)) && (!is_late || is_filled)
            }
        }
    }

    /// Returns all nodes that adopt from a session, including those that already have.
    fn adopters(&self, session: u32) -> impl Iterator<Item = usize> + '_ {
        let is_adopted = move |place: &usize| {
            self.initial_session(*place) == Some(session)
                && self.node(*place).parent.is_some_and(|parent| {
                    self.initial_session(parent) != Some(session)
                        && self.node(parent).pid != session
                })
        };
        let adopted = (0..self.nodes.len()).filter(is_adopted);
        adopted.filter_map(|place| self.node(place).parent)
    }

    fn deepest_adopter(&self, session: u32) -> Option<usize> {
        self.adopters(session)
            .max_by_key(|adopter| self.depth(*adopter))
    }

    /// Returns a member of this session, creating a helper as its leader if necessary.
    fn anchor(&mut self, session: u32) -> PlanProcess {
        if session == COMMON {
            return PlanProcess::RestoreHelper;
        }
        if let Some(leader) = self.leader_of(session) {
            return PlanProcess::Node(leader);
        }
        if let Some(helper) = self.leaders.get(&session) {
            return PlanProcess::Helper(*helper);
        }
        // The helper must descend from all adopters.
        let deepest = self.deepest_adopter(session);
        let by = deepest.map_or(PlanProcess::RestoreHelper, PlanProcess::Node);
        let helper = self.helper(by, session);
        self.step(Step::Lead(PlanProcess::Helper(helper)));
        self.leaders.insert(session, helper);
        PlanProcess::Helper(helper)
    }

    fn helper(&mut self, by: PlanProcess, pid: u32) -> usize {
        let helper = self.next_helper;
        self.next_helper += 1;
        self.plan.helpers.insert(helper, by);
        let who = PlanProcess::Helper(helper);
        self.step(Step::Make { who, by, pid });
        helper
    }

    fn depth(&self, place: usize) -> usize {
        let mut depth = 0;
        let mut at = place;
        while let Some(home) = self.home(at) {
            at = home;
            depth += 1;
        }
        depth
    }

    /// Returns whether `who` is `ancestor` or a descendant of it.
    fn descends(&self, who: PlanProcess, ancestor: usize) -> bool {
        match who {
            // The restore helper is a child of PID 1 if that is in the tree.
            PlanProcess::RestoreHelper => self.node(ancestor).pid == 1,
            PlanProcess::Node(place) => self.is_at_home_below(place, ancestor),
            PlanProcess::Helper(helper) => {
                let by = self.plan.helpers.get(&helper);
                by.is_some_and(|by| self.descends(*by, ancestor))
            }
        }
    }
}
