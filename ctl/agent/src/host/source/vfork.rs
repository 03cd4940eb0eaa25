// SPDX-License-Identifier: GPL-2.0
//! Tracks `vfork` children that have not called `execve` yet. Their parents cannot be frozen until they do.

use pmig_image::tree::Tree;
use pmig_wire::process::facts;
use pmig_wire::process::Process;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// A child that has not called `execve` after this long may never do so.
const EXEC_LIMIT: Duration = Duration::from_secs(1);
/// The pause between two surveys.
const PAUSE: Duration = Duration::from_millis(10);

/// The `vfork` children that persist across surveys.
#[derive(Debug)]
pub(crate) struct VforkChildren {
    since: Instant,
    /// Host PIDs of those that every survey has found; `None` before the first.
    lasting: Option<BTreeSet<u32>>,
}

impl VforkChildren {
    /// Starts tracking, before the first survey.
    pub(crate) fn new() -> Self {
        Self {
            since: Instant::now(),
            lasting: None,
        }
    }

    /// Returns whether any persist, in which case their parents cannot be frozen.
    pub(crate) fn last(&self) -> bool {
        self.lasting.as_ref().is_some_and(|all| !all.is_empty())
    }

    /// Records the children in a survey. Returns `true`, after a pause, if another survey is needed to tell whether
    /// they persist.
    pub(crate) fn look(&mut self, records: &[u8]) -> bool {
        let mut now = of_records(records);
        if let Some(before) = &self.lasting {
            now.retain(|pid| before.contains(pid));
        }
        let is_open = !now.is_empty() && self.since.elapsed() < EXEC_LIMIT;
        self.lasting = Some(now);
        if is_open {
            thread::sleep(PAUSE);
        }
        is_open
    }

    /// Keeps `VFORK_CHILD` only on the children that persist, and sets `VFORK_PARENT` on their parents.
    pub(crate) fn mark(&self, tree: &mut Tree) {
        let lasts = |pid: u32| self.lasting.as_ref().is_some_and(|all| all.contains(&pid));
        let mut parents = BTreeSet::new();
        for image in &mut tree.processes {
            let facts = image.process.facts.get();
            if lasts(image.process.host_pid.get()) {
                parents.insert(image.process.parent_pid.get());
            } else {
                image.process.facts.set(facts & !facts::VFORK_CHILD);
            }
        }
        for image in &mut tree.processes {
            if parents.contains(&image.process.pid.get()) {
                let facts = image.process.facts.get();
                image.process.facts.set(facts | facts::VFORK_PARENT);
            }
        }
    }
}

fn of_records(records: &[u8]) -> BTreeSet<u32> {
    let mut found = BTreeSet::new();
    for record in Reader::new(records).map_while(Result::ok) {
        if record.kind != Kind::Process {
            continue;
        }
        if let Ok((process, _)) = record.parse::<Process>()
            && process.facts.get() & facts::VFORK_CHILD != 0
        {
            found.insert(process.host_pid.get());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::process::Image;
    use pmig_resources::codec::tree::TreeCodec;

    fn family(is_child: bool) -> Tree {
        let mut child = Image::empty(8);
        child.process.host_pid.set(8);
        child.process.parent_pid.set(7);
        if is_child {
            child.process.facts.set(facts::VFORK_CHILD);
        }
        let mut tree = Tree::from(Image::empty(7));
        tree.processes[0].process.host_pid.set(7);
        tree.processes.push(child);
        tree
    }

    fn facts_of(tree: &Tree) -> Vec<u64> {
        let facts = |image: &Image| image.process.facts.get();
        tree.processes.iter().map(facts).collect()
    }

    #[test]
    fn a_child_that_execs_in_time_is_no_obstacle() {
        let mut children = VforkChildren::new();
        assert!(children.look(&family(true).to_records()));
        assert!(!children.look(&family(false).to_records()));
        let mut tree = family(true);
        children.mark(&mut tree);
        assert_eq!(facts_of(&tree), [0, 0]);
    }

    #[test]
    fn a_child_that_never_execs_is_marked_with_its_parent() {
        let mut children = VforkChildren::new();
        while children.look(&family(true).to_records()) {}
        assert!(children.since.elapsed() >= EXEC_LIMIT);
        let mut tree = family(true);
        children.mark(&mut tree);
        assert_eq!(facts_of(&tree), [facts::VFORK_PARENT, facts::VFORK_CHILD]);
    }
}
