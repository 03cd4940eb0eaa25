// SPDX-License-Identifier: GPL-2.0
//! Tests that the fork plan recreates any reachable process tree, in a model of the kernel's rules for parents,
//! sessions and groups.

use pmig_image::process;
use pmig_image::tree;
use pmig_vessels::fork_planner::model::Node;
use pmig_vessels::fork_planner::model::Plan;
use pmig_vessels::fork_planner::model::PlanProcess;
use pmig_vessels::fork_planner::model::Step;
use pmig_vessels::plan::nodes;
use pmig_vessels::plan::plan;
use pmig_wire::process::GROUP_OUTSIDE;
use pmig_wire::process::SESSION_OUTSIDE;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::HashMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Task {
    parent: u32,
    session: u32,
    group: u32,
    is_zombie: bool,
    is_subreaper: bool,
    /// Its PID namespace, identified by the PID of its init; 0 for the host's.
    space: u32,
}

/// Processes by PID. 1 is init; 50 is a shell that never migrates.
#[derive(Debug, Clone, Default)]
struct World {
    tasks: BTreeMap<u32, Task>,
    /// The PID namespace in which each PID was allocated, even if its process has exited.
    homes: BTreeMap<u32, u32>,
    /// The parent of each PID namespace.
    around: BTreeMap<u32, u32>,
}

const INIT: u32 = 1;
const SHELL: u32 = 50;

impl World {
    fn new() -> Self {
        let mut world = Self::default();
        for pid in [INIT, SHELL] {
            let task = Task {
                parent: 0,
                session: pid,
                group: pid,
                is_zombie: false,
                is_subreaper: pid == INIT,
                space: 0,
            };
            world.tasks.insert(pid, task);
        }
        world
    }

    fn task(&mut self, pid: u32) -> &mut Task {
        self.tasks.get_mut(&pid).expect("there")
    }

    fn is_free(&self, number: u32) -> bool {
        !self.tasks.contains_key(&number)
            && self
                .tasks
                .values()
                .all(|task| task.session != number && task.group != number)
    }

    fn fork(&mut self, by: u32, pid: u32) {
        self.fork_into(by, pid, self.tasks[&by].space);
    }

    /// Forks into a descendant PID namespace, which is new if `space` equals `pid`.
    fn fork_into(&mut self, by: u32, pid: u32, space: u32) {
        assert!(self.is_free(pid), "{pid} is taken");
        let parent = self.tasks[&by];
        assert!(!parent.is_zombie);
        if space == pid {
            self.around.insert(space, parent.space);
        }
        assert!(space == 0 || self.tasks.contains_key(&space) || space == pid);
        let task = Task {
            parent: by,
            is_subreaper: space == pid,
            space,
            ..parent
        };
        self.tasks.insert(pid, task);
        self.homes.insert(pid, space);
        assert!(self.sees(parent.space, pid));
    }

    /// Returns whether the ID `number` is visible in the PID namespace `space`.
    fn sees(&self, space: u32, number: u32) -> bool {
        let home = self.homes.get(&number).copied().unwrap_or(0);
        let mut all = std::iter::successors(Some(home), |space| self.around.get(space).copied());
        all.any(|around| around == space)
    }

    /// Forks with `CLONE_PARENT`.
    fn fork_sibling(&mut self, by: u32, pid: u32) {
        self.fork(by, pid);
        self.task(pid).parent = self.tasks[&by].parent;
    }

    fn has_group(&self, group: u32) -> bool {
        self.tasks.values().any(|task| task.group == group)
    }

    fn may_lead(&self, pid: u32) -> bool {
        !self.has_group(pid)
    }

    fn lead(&mut self, pid: u32) {
        assert!(self.may_lead(pid), "{pid} leads a group");
        let task = self.task(pid);
        (task.session, task.group) = (pid, pid);
    }

    fn may_join(&self, pid: u32, group: u32) -> bool {
        let own = self.tasks[&pid];
        let is_there = |task: &Task| task.group == group && task.session == own.session;
        let is_free = own.session != pid && self.sees(own.space, group);
        is_free && (group == pid || self.tasks.values().any(is_there))
    }

    fn join(&mut self, pid: u32, group: u32) {
        assert!(self.may_join(pid, group), "{pid} cannot join {group}");
        self.task(pid).group = group;
    }

    /// Exits a process and reparents its children.
    fn exit(&mut self, pid: u32) {
        let space = self.tasks[&pid].space;
        if space == pid {
            // All processes of the namespace die with its init.
            let inside = |other: &u32| *other != pid && self.sees(pid, *other);
            let inside: Vec<u32> = self.tasks.keys().copied().filter(inside).collect();
            inside.into_iter().for_each(|pid| self.reap(pid));
            // The remaining IDs exist only in the parent namespace.
            let outside = self.around[&pid];
            let numbers = self.homes.keys().copied();
            let numbers: Vec<u32> = numbers.filter(|number| self.sees(pid, *number)).collect();
            let numbers = numbers.into_iter().map(|number| (number, outside));
            self.homes.extend(numbers);
            self.task(pid).space = outside;
        }
        let space = self.tasks[&pid].space;
        let mut reaper = self.tasks[&pid].parent;
        let is_passed = |reaper: u32| {
            let task = &self.tasks[&reaper];
            task.space == space && (!task.is_subreaper || task.is_zombie)
        };
        while reaper != 0 && is_passed(reaper) {
            reaper = self.tasks[&reaper].parent;
        }
        let is_near = reaper != 0 && self.tasks[&reaper].space == space;
        let reaper = match space {
            _ if is_near => reaper,
            0 => INIT,
            init => init,
        };
        let mut gone = Vec::new();
        for (child, task) in &mut self.tasks {
            if task.parent == pid {
                task.parent = reaper;
                if reaper == INIT && task.is_zombie {
                    gone.push(*child);
                }
            }
        }
        self.task(pid).is_zombie = true;
        for pid in gone {
            self.reap(pid);
        }
        if [INIT, SHELL].contains(&self.tasks[&pid].parent) {
            self.reap(pid);
        }
    }

    fn reap(&mut self, pid: u32) {
        self.tasks.remove(&pid);
    }

    /// Returns the processes to migrate: the subtree of `root`, or all.
    fn members(&self, root: Option<u32>) -> Vec<u32> {
        let below = |pid: u32| {
            let mut at = pid;
            while at != 0 {
                if Some(at) == root {
                    return true;
                }
                at = self.tasks[&at].parent;
            }
            root.is_none()
        };
        let mut members: Vec<u32> = self
            .tasks
            .keys()
            .copied()
            .filter(|pid| ![INIT, SHELL].contains(pid) && below(*pid))
            .collect();
        let depth = |pid: &u32| {
            let mut depth = 0;
            let mut at = *pid;
            while at != 0 {
                at = self.tasks[&at].parent;
                depth += 1;
            }
            depth
        };
        members.sort_by_key(depth);
        // Zombies come last.
        members.sort_by_key(|pid| self.tasks[pid].is_zombie);
        members
    }

    /// Returns the PID namespace of the first member.
    fn first_space(&self, members: &[u32]) -> u32 {
        members.first().map_or(0, |first| self.tasks[first].space)
    }

    /// Returns the PID namespace of each ID that `members` see. As in [`nodes`], 0 stands for theirs, and for one whose init stays.
    fn homes_of(&self, members: &[u32]) -> BTreeMap<u32, u32> {
        let first = self.first_space(members);
        let own = |space: u32| match space != first && members.contains(&space) {
            true => space,
            false => 0,
        };
        let all = self
            .homes
            .iter()
            .filter(|(number, _)| self.sees(first, **number));
        all.map(|(number, space)| (*number, own(*space))).collect()
    }

    fn nodes(&self, members: &[u32], late: &dyn Fn(u32) -> bool) -> Vec<Node> {
        let place = |pid: u32| members.iter().position(|member| *member == pid);
        let first = self.first_space(members);
        let space = |number: u32| self.homes_of(members).get(&number).copied().unwrap_or(0);
        let seen = |number: u32| if self.sees(first, number) { number } else { 0 };
        let leads_outside =
            |number: u32| self.tasks.contains_key(&number) && place(number).is_none();
        let node = |pid: &u32| {
            let task = self.tasks[pid];
            let mut outside = 0;
            if leads_outside(task.session) {
                outside |= SESSION_OUTSIDE;
            }
            if leads_outside(task.group) {
                outside |= GROUP_OUTSIDE;
            }
            Node {
                pid: *pid,
                parent: place(task.parent),
                session: seen(task.session),
                group: seen(task.group),
                outside,
                subreaper: task.is_subreaper,
                late: !task.is_zombie && late(*pid),
                space: space(*pid),
                group_space: space(task.group),
                session_space: space(task.session),
            }
        };
        members.iter().map(node).collect()
    }
}

#[derive(Debug, Clone, Copy)]
enum Operation {
    Fork(usize),
    ForkNewPidNamespace(usize),
    Sibling(usize),
    Lead(usize),
    Join(usize, usize),
    Exit(usize),
    Reap(usize),
    Subreaper(usize, bool),
}

fn any_operation() -> impl Strategy<Value = Operation> {
    let who = 0usize..64;
    prop_oneof![
        6 => who.clone().prop_map(Operation::Fork),
        1 => who.clone().prop_map(Operation::ForkNewPidNamespace),
        1 => who.clone().prop_map(Operation::Sibling),
        2 => who.clone().prop_map(Operation::Lead),
        2 => (who.clone(), who.clone()).prop_map(|(who, group)| Operation::Join(who, group)),
        3 => who.clone().prop_map(Operation::Exit),
        1 => who.clone().prop_map(Operation::Reap),
        2 => (who, any::<bool>()).prop_map(|(who, on)| Operation::Subreaper(who, on)),
    ]
}

/// Returns the world after a process that the shell started has run `operations`.
fn simulate(operations: &[Operation]) -> World {
    let mut world = World::new();
    let mut next = 100;
    world.fork(SHELL, next);
    for operation in operations {
        let living: Vec<u32> = world
            .tasks
            .iter()
            .filter(|(pid, task)| **pid >= 100 && !task.is_zombie)
            .map(|(pid, _)| *pid)
            .collect();
        let pick = |index: usize| living.get(index % living.len().max(1)).copied();
        match *operation {
            Operation::Fork(who) => {
                if let Some(by) = pick(who) {
                    next += 1;
                    world.fork(by, next);
                }
            }
            Operation::ForkNewPidNamespace(who) => {
                if let Some(by) = pick(who) {
                    next += 1;
                    world.fork_into(by, next, next);
                }
            }
            Operation::Sibling(who) => {
                let is_init = |pid: &u32| world.tasks[pid].space == *pid;
                if let Some(by) = pick(who).filter(|pid| !is_init(pid)) {
                    next += 1;
                    world.fork_sibling(by, next);
                }
            }
            Operation::Lead(who) => {
                if let Some(pid) = pick(who).filter(|pid| world.may_lead(*pid)) {
                    world.lead(pid);
                }
            }
            Operation::Join(who, group) => {
                let groups: BTreeSet<u32> = world.tasks.values().map(|task| task.group).collect();
                let groups: Vec<u32> = groups.into_iter().collect();
                if let Some(pid) = pick(who) {
                    let all = groups.len() + 1;
                    let group = groups.get(group % all).copied().unwrap_or(pid);
                    if world.may_join(pid, group) {
                        world.join(pid, group);
                    }
                }
            }
            Operation::Exit(who) => {
                if let Some(pid) = pick(who).filter(|_| living.len() > 1) {
                    world.exit(pid);
                }
            }
            Operation::Reap(who) => {
                let ended: Vec<u32> = world
                    .tasks
                    .iter()
                    .filter(|(_, task)| task.is_zombie)
                    .map(|(pid, _)| *pid)
                    .collect();
                if let Some(pid) = ended.get(who % ended.len().max(1)) {
                    world.reap(*pid);
                }
            }
            Operation::Subreaper(who, on) => {
                if let Some(pid) = pick(who) {
                    world.task(pid).is_subreaper = on;
                }
            }
        }
    }
    world
}

/// Returns the processes whose memory a child of `who` would inherit.
fn has(
    inherited: &HashMap<PlanProcess, BTreeSet<usize>>,
    filled: &BTreeSet<usize>,
    who: PlanProcess,
) -> BTreeSet<usize> {
    match who {
        PlanProcess::Node(place) => filled
            .contains(&place)
            .then_some(place)
            .into_iter()
            .collect(),
        _ => inherited.get(&who).cloned().unwrap_or_default(),
    }
}

/// Executes a plan in an empty world, as vessels do.
fn execute(nodes: &[Node], alive: usize, plan: &Plan, homes: &BTreeMap<u32, u32>) -> World {
    const RESTORE_HELPER: u32 = 10_000;
    let mut world = World::new();
    world.fork(INIT, RESTORE_HELPER);
    world.lead(RESTORE_HELPER);
    let mut pids: HashMap<PlanProcess, u32> =
        HashMap::from([(PlanProcess::RestoreHelper, RESTORE_HELPER)]);
    let mut next = RESTORE_HELPER;
    let mut filled = BTreeSet::new();
    let cow_children = plan.cow_children(nodes);
    // Whose memory each process has inherited, directly or indirectly.
    let mut inherited: HashMap<PlanProcess, BTreeSet<usize>> =
        HashMap::from([(PlanProcess::RestoreHelper, BTreeSet::new())]);
    for step in &plan.steps {
        match *step {
            Step::Make { who, by, pid } => {
                if let PlanProcess::Node(place) = who {
                    let is_late = nodes[place].late;
                    let parent = nodes[place].parent.unwrap_or(0);
                    assert!(!is_late || cow_children.contains(&place));
                    assert!(
                        !is_late || has(&inherited, &filled, by).contains(&parent),
                        "{pid} inherits nothing"
                    );
                }
                let all = has(&inherited, &filled, by);
                inherited.insert(who, all);
                next += 1;
                let restorer = pids[&by];
                let space = homes.get(&pid).copied();
                let pid = if pid == 0 { next } else { pid };
                match space {
                    Some(space) => world.fork_into(restorer, pid, space),
                    None => world.fork(restorer, pid),
                }
                pids.insert(who, pid);
            }
            Step::Lead(who) => world.lead(pids[&who]),
            Step::Adopt {
                helper,
                child,
                adopter,
            } => {
                let adopter = adopter.map(|place| nodes[place].pid);
                if let Some(adopter) = adopter {
                    world.task(adopter).is_subreaper = true;
                }
                let pid = pids[&PlanProcess::Helper(helper)];
                world.exit(pid);
                world.reap(pid);
                if let Some(adopter) = adopter {
                    world.task(adopter).is_subreaper = false;
                }
                let parent = world.tasks[&nodes[child].pid].parent;
                assert_eq!(parent, adopter.unwrap_or(INIT));
            }
            Step::Fill(place) => assert!(filled.insert(place)),
            Step::Group { who, number } => world.join(pids[&who], number),
        }
    }
    assert_eq!(filled.len(), alive);
    for helper in plan.helpers.keys() {
        let pid = pids[&PlanProcess::Helper(*helper)];
        world.exit(pid);
        world.reap(pid);
    }
    for zombie in &nodes[alive..] {
        world.task(zombie.pid).is_zombie = true;
    }
    world.exit(RESTORE_HELPER);
    world.reap(RESTORE_HELPER);
    world
}

fn check(world: &World, root: Option<u32>, late: &dyn Fn(u32) -> bool) {
    let members = world.members(root);
    let alive = members
        .iter()
        .filter(|pid| !world.tasks[pid].is_zombie)
        .count();
    let nodes = world.nodes(&members, &|_| false);
    let early = match plan(&nodes, alive) {
        // About one in thousands of trees with nested PID namespaces has no plan, and is refused.
        Err(_) if nodes.iter().any(|node| node.space != 0) => return,
        early => early.expect("a plan"),
    };
    // Any subset of the heirs that a capture computes must be restorable as heirs.
    let cow_children = early.cow_children(&world.nodes(&members, &|_| false));
    let place = |pid| members.iter().position(|member| *member == pid);
    let is_heir = |pid| place(pid).is_some_and(|place| cow_children.contains(&place));
    let nodes = world.nodes(&members, &|pid| late(pid) && is_heir(pid));
    let plan = plan(&nodes, alive).expect("a plan, as there is one without heirs");
    let made = execute(&nodes, alive, &plan, &world.homes_of(&members));
    assert_eq!(made.tasks.len(), members.len() + 2, "{made:?}");
    for (node, pid) in nodes.iter().zip(&members) {
        let (then, now) = (world.tasks[pid], made.tasks[pid]);
        assert_eq!(now.is_zombie, then.is_zombie);
        match node.parent {
            Some(_) => assert_eq!(now.parent, then.parent),
            None => assert_eq!(now.parent, INIT),
        }
        if node.outside & SESSION_OUTSIDE == 0 && node.session != 0 {
            assert_eq!(now.session, then.session, "session of {pid}");
        }
        if node.outside & GROUP_OUTSIDE == 0 && node.group != 0 && now.session != *pid {
            assert_eq!(now.group, then.group, "group of {pid}");
        }
        assert!(made
            .tasks
            .values()
            .all(|task| task.session != SHELL || task.parent == 0));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn every_reachable_tree_is_recreated(
        operations in prop::collection::vec(any_operation(), 0..60),
        all: bool,
        late: u64,
    ) {
        let world = simulate(&operations);
        let root = world.tasks.iter().find(|(pid, task)| **pid >= 100 && !task.is_zombie);
        let root = root.map(|(pid, _)| *pid).filter(|_| !all);
        check(&world, root, &|pid| late >> (pid % 64) & 1 != 0);
    }
}

#[test]
fn one_process_is_forked_by_the_restore_helper() {
    let tree = tree::Tree::from(process::Image::empty(77));
    let nodes = nodes(&tree, &BTreeSet::new());
    let plan = plan(&nodes, 1).expect("a plan");
    let who = PlanProcess::Node(0);
    let make = Step::Make {
        who,
        by: PlanProcess::RestoreHelper,
        pid: 77,
    };
    assert_eq!(plan.steps, [make, Step::Lead(who), Step::Fill(0)]);
}

#[test]
fn a_chain_may_be_longer_than_a_stack_is_deep() {
    let node = |place: usize| Node {
        pid: place as u32 + 1,
        parent: place.checked_sub(1),
        session: 1,
        group: 1,
        outside: 0,
        subreaper: false,
        late: false,
        space: 0,
        group_space: 0,
        session_space: 0,
    };
    let nodes: Vec<Node> = (0..50_000).map(node).collect();
    let plan = plan(&nodes, nodes.len()).expect("a plan");
    assert!(plan.fills().eq(0..nodes.len()));
}

/// A helper that leads a session must be forked after the parent has its memory if its child inherits that memory, even
/// if the child leads its own session.
#[test]
fn a_session_leader_inherits_memory_too() {
    use Operation::*;
    let mut operations = vec![Fork(0); 5];
    operations.extend([
        Subreaper(6, true),
        Exit(1),
        Fork(0),
        Reap(0),
        Fork(0),
        Lead(8),
        Fork(0),
        Fork(57),
    ]);
    operations.extend([
        Fork(2),
        Fork(0),
        Fork(0),
        Fork(13),
        Exit(14),
        Fork(0),
        Fork(12),
        Exit(15),
    ]);
    operations.extend([
        Reap(44),
        Exit(14),
        Fork(17),
        Exit(58),
        Fork(0),
        Fork(0),
        Fork(0),
        Lead(20),
    ]);
    let late = |pid| 9_117_713_367_472_013_312_u64 >> (pid % 64) & 1 != 0;
    let world = simulate(&operations);
    let root = world
        .tasks
        .keys()
        .copied()
        .find(|pid| *pid >= 100 && !world.tasks[pid].is_zombie);
    check(&world, root, &late);
}

/// Models `unshare --pid --fork` in a shell job, or in a script that has exited.
#[test]
fn a_namespace_init_keeps_the_group_of_its_creator() {
    use Operation::*;
    // 101 is the job and 102 the namespace's init, which forks 103 with its own group and 104 with its own session.
    let job = [
        Lead(0),
        Fork(0),
        Join(1, 99),
        ForkNewPidNamespace(1),
        Fork(2),
        Join(3, 99),
        Fork(2),
        Lead(4),
    ];
    let world = simulate(&job);
    let groups = [101, 102, 103, 104].map(|pid| world.tasks[&pid].group);
    assert_eq!(groups, [101, 101, 103, 104]);
    let members = world.members(None);
    for root in [100, 101] {
        let nodes = world.nodes(&world.members(Some(root)), &|_| false);
        plan(&nodes, nodes.len()).expect("a plan");
        check(&world, Some(root), &|_| false);
    }
    let mut world = world;
    world.exit(100);
    let nodes = world.nodes(&world.members(Some(101)), &|_| false);
    plan(&nodes, members.len() - 1).expect("a plan");
    check(&world, Some(101), &|_| false);
}

/// The leaders' parents have exited, and the processes that adopted from their sessions are no longer subreapers.
#[test]
fn leaders_leave_those_who_adopted_from_their_sessions() {
    use Operation::*;
    // 100 adopts 104 from the session of 102, which init adopts when 101 exits.
    let operations = [
        Subreaper(0, true),
        Fork(0),
        Fork(1),
        Lead(2),
        Fork(2),
        Fork(3),
        Exit(3),
        Subreaper(0, false),
        Exit(1),
    ];
    let world = simulate(&operations);
    let [leader, orphan] = [102, 104].map(|pid| world.tasks[&pid]);
    assert_eq!(
        (leader.parent, orphan.parent, orphan.session),
        (INIT, 100, 102)
    );
    check(&world, None, &|_| false);
}

#[test]
fn a_group_may_be_of_a_pid_namespace_that_stays() {
    use Operation::*;
    // 101 joins the group of 103, which is in the namespace of 102 and then exits.
    let operations = [
        Fork(0),
        ForkNewPidNamespace(0),
        Fork(2),
        Join(3, 2),
        Join(1, 2),
        Exit(3),
        Reap(0),
    ];
    let world = simulate(&operations);
    assert_eq!(world.tasks[&101].group, 103);
    check(&world, Some(101), &|_| false);
}
