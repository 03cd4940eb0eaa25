// SPDX-License-Identifier: GPL-2.0
//! The fork plan: the order in which processes are created so that each gets its parent, session and process group.
//!
//! A session is inherited at fork, and only its leader can create it, so a leader forks some children before `setsid`
//! and others after. An orphan is forked by a temporary helper, which then exits. A helper also stands in for a session
//! or group leader that has exited.
//!
//! Some children share copy-on-write pages with their parent. They are forked late, once the parent has its pages, and
//! inherit them.

use crate::fork_planner::model::Node;
use crate::fork_planner::model::Plan;
use crate::fork_planner::model::COMMON;
use crate::fork_planner::Planner;
use pmig_host::error::VesselError;
use pmig_host::unit_name;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_wire::process::GROUP_OUTSIDE;
use pmig_wire::process::SESSION_OUTSIDE;
use std::collections::BTreeSet;
use std::collections::HashMap;

/// Returns the nodes of a tree: its processes, then its zombies. `late` has the indices that inherit memory.
pub fn nodes(tree: &Tree, late: &BTreeSet<usize>) -> Vec<Node> {
    let places: HashMap<u32, usize> = tree
        .processes
        .iter()
        .enumerate()
        .map(|(place, image)| (image.pid(), place))
        .collect();
    let spaces = tree.inits();
    let space = |pid: u32| {
        let inner = tree.inner_numbers(pid).last();
        let init = inner.and_then(|one| spaces.get(&one.namespace.get()));
        init.copied().unwrap_or(0)
    };
    let alive = tree.processes.iter().enumerate().map(|(place, image)| {
        let process = &image.process;
        let (pid, group) = (image.pid(), process.group.get());
        Node {
            pid,
            parent: places.get(&process.parent_pid.get()).copied(),
            session: process.session.get(),
            group,
            outside: process.outside,
            subreaper: process.subreaper != 0 || tree.is_init(pid),
            late: late.contains(&place),
            space: space(pid),
            group_space: space(group),
            session_space: space(process.session.get()),
        }
    });
    let ended = tree.zombies.iter().map(|zombie| Node {
        pid: zombie.pid.get(),
        parent: places.get(&zombie.parent_pid.get()).copied(),
        session: zombie.session.get(),
        group: zombie.group.get(),
        outside: zombie.outside,
        subreaper: false,
        late: false,
        space: space(zombie.pid.get()),
        group_space: space(zombie.group.get()),
        session_space: space(zombie.session.get()),
    });
    alive.chain(ended).collect()
}

/// Returns the PID of the main process of a system service if it must be systemd's child in a new PID namespace, or else 0.
pub fn outer_child(tree: &Tree) -> u32 {
    let is_orphan = |image: &Image| tree.place_of(image.process.parent_pid.get()).is_none();
    let service = tree.service().filter(|service| {
        unit_name::split(&service.name).0.is_none()
            && tree.place_of(1).is_none()
            && tree.ties.of_job().is_none()
            && tree
                .place_of(service.main)
                .is_some_and(|index| is_orphan(&tree.processes[index]))
    });
    service.map_or(0, |service| service.main)
}

/// Returns all PIDs, TIDs, SIDs and PGIDs of the tree that must be free on this host.
pub fn numbers(tree: &Tree) -> BTreeSet<u32> {
    let mut numbers: BTreeSet<u32> = tree.numbers().collect();
    let nodes = nodes(tree, &BTreeSet::new());
    for node in settled(&nodes) {
        numbers.extend([node.session, node.group]);
    }
    numbers.remove(&COMMON);
    if let Some(deputy) = &tree.ties.place {
        numbers.remove(&deputy.pid);
    }
    numbers
}

/// Computes the plan. Fails, naming a process, if no order is found.
pub fn plan(nodes: &[Node], alive: usize) -> Result<Plan, VesselError> {
    let nodes = settled(nodes);
    // The subreaper flags may have changed since the orphans were adopted. Each of these guesses finds plans that the
    // others do not.
    let with = |subreaper: Option<bool>| {
        let guess = |node: &Node| Node {
            subreaper: subreaper.unwrap_or(node.subreaper),
            ..*node
        };
        let nodes: Vec<Node> = nodes.iter().map(guess).collect();
        let mut planner = Planner::new(&nodes, alive);
        planner.run()?;
        Ok(planner.plan)
    };
    with(None)
        .or_else(|_: VesselError| with(Some(false)))
        .or_else(|_: VesselError| with(Some(true)))
}

/// Replaces the sessions and groups that are led from outside the tree.
fn settled(nodes: &[Node]) -> Vec<Node> {
    let settle = |node: &Node| {
        let mut node = *node;
        if node.outside & SESSION_OUTSIDE != 0 {
            node.session = COMMON;
        }
        if node.outside & GROUP_OUTSIDE != 0 {
            let is_common = node.session == COMMON;
            node.group = if is_common { COMMON } else { node.pid };
            node.group_space = node.space;
        }
        node
    };
    nodes.iter().map(settle).collect()
}
