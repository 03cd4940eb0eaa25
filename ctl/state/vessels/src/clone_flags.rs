// SPDX-License-Identifier: GPL-2.0
//! Chooses `CLONE_VM` and `CLONE_SIGHAND` for each restored process.
//!
//! A process that shares them with a process other than its creator starts with its own. Once all processes exist, the
//! owner clones helpers, and the module swaps their `mm_struct` and `sighand_struct` into the process. The module also
//! sets up all other sharing between tasks, whoever created them ([`Tree::shares`]). A task that is to receive a
//! structure this way first shares its creator's, because only the kernel could free a private one.

use crate::clone::share;
use crate::fork_planner::model::Plan;
use crate::fork_planner::model::PlanProcess;
use crate::fork_planner::model::Step;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use std::collections::BTreeSet;

/// The clone flags of a helper: `CLONE_FILES | CLONE_FS`.
pub const HELPER_CLONE_FLAGS: u64 = share::DESCRIPTORS | share::DIRECTORIES;

/// Returns the PIDs of the first processes that have this process's address space and signal handlers.
fn owners(image: &Image) -> [u32; 2] {
    let sharing = &image.sharing;
    [sharing.memory.get(), sharing.actions.get()].map(|first| match first {
        0 => image.pid(),
        first => first,
    })
}

/// Returns the indices of the processes whose shared address space cannot come from their creator.
pub(crate) fn apart(tree: &Tree, plan: &Plan) -> BTreeSet<usize> {
    let mut apart = BTreeSet::new();
    for step in &plan.steps {
        let Step::Make {
            who: PlanProcess::Node(place),
            by,
            ..
        } = *step
        else {
            continue;
        };
        let shares = |image: &&Image| image.sharing.memory.get() != 0;
        let Some(image) = tree.processes.get(place).filter(shares) else {
            continue;
        };
        let restorer = match by {
            PlanProcess::Node(restorer) if !apart.contains(&restorer) => {
                tree.processes.get(restorer)
            }
            _ => None,
        };
        let gives = |restorer: &Image| {
            let [memory, actions] = owners(restorer);
            let own = image.sharing.actions.get();
            memory == image.sharing.memory.get() && (own == 0 || own == actions)
        };
        if !restorer.is_some_and(gives) {
            apart.insert(place);
        }
    }
    apart
}

/// Returns the [`share`] flags with which a process is cloned.
pub fn shares(image: &Image, is_apart: bool) -> u64 {
    let sharing = &image.sharing;
    let all = [
        (sharing.memory.get() != 0 && !is_apart, share::MEMORY),
        (sharing.actions.get() != 0 && !is_apart, share::ACTIONS),
        (sharing.directories.get() != 0, share::DIRECTORIES),
    ];
    let all = all.into_iter().filter(|(is_shared, _)| *is_shared);
    all.fold(share::DESCRIPTORS, |flags, (_, flag)| flags | flag)
}

/// Returns the maximum number of helpers needed for `CLONE_VM` sharing: one per thread.
pub fn helpers(tree: &Tree) -> usize {
    let shares = |image: &&Image| image.sharing.memory.get() != 0;
    let all = tree.processes.iter().filter(shares);
    all.map(|image| image.threads.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan;

    /// Builds processes with PIDs from 1, the first being the root. Each tuple is the parent, the owner of the address
    /// space and the owner of the signal handlers.
    fn unshared_of(all: &[(u32, u32, u32)]) -> Vec<usize> {
        let mut tree = Tree::default();
        for (pid, (parent, memory, actions)) in (1..).zip(all) {
            let mut image = Image::empty(pid);
            image.process.parent_pid.set(*parent);
            image.process.parent_tid.set(*parent);
            image.process.session.set(1);
            image.process.group.set(1);
            let of = |first: u32| if first == pid { 0 } else { first };
            image.sharing.memory.set(of(*memory));
            image.sharing.actions.set(of(*actions));
            tree.processes.push(image);
        }
        let nodes = plan::nodes(&tree, &BTreeSet::new());
        let plan = plan::plan(&nodes, tree.processes.len()).expect("possible");
        apart(&tree, &plan).into_iter().collect()
    }

    #[test]
    fn memory_comes_from_the_parent() {
        let all = [(0, 1, 1), (1, 1, 2), (2, 1, 2), (1, 4, 4)];
        assert!(unshared_of(&all).is_empty());
    }

    #[test]
    fn memory_of_another_process_is_shared_later() {
        // The parent has since called `execve`; a child shares with such a process.
        let program = [(0, 1, 1), (1, 2, 2), (2, 1, 3), (3, 1, 4)];
        assert_eq!(unshared_of(&program), [2, 3]);
        // One shares its memory with a sibling; another shares the parent's memory but a sibling's signal handlers.
        let siblings = [(0, 1, 1), (1, 2, 2), (1, 2, 3), (1, 1, 4), (1, 1, 4)];
        assert_eq!(unshared_of(&siblings), [2, 4]);
    }
}
