// SPDX-License-Identifier: GPL-2.0
//! Failures of pre-copy. They lose no data but lengthen the pause, so the report names them.

use crate::image::tree::Tree;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io;

/// The host PIDs of the affected processes, by cause.
#[derive(Debug, Default)]
pub struct PrecopyFailures(BTreeMap<String, BTreeSet<u32>>);

impl PrecopyFailures {
    /// Records that `error` has kept memory of the process `pid` from being pre-copied.
    pub fn add(&mut self, pid: u32, error: &io::Error) {
        let cause = match error.raw_os_error() {
            Some(libc::ESTALE) => {
                "execve, or a write to clear_refs, has ended dirty tracking".to_owned()
            }
            _ => error.to_string(),
        };
        if !self.0.contains_key(&cause) {
            tracing::warn!(pid, cause, "pre-copy has failed");
        }
        self.0.entry(cause).or_default().insert(pid);
    }

    /// Records that `tree` [has untracked writes](super::rounds::has_untracked_writes).
    pub fn add_untracked_writes(&mut self, tree: &Tree) {
        let error = io::Error::other("a file on a network file system is open with O_DIRECT");
        for image in &tree.processes {
            self.add(image.host_pid(), &error);
        }
    }

    /// Forgets the processes that are not in `tree`.
    pub(crate) fn retain(&mut self, tree: &Tree) {
        let is_member = |pid: &u32| tree.processes.iter().any(|image| image.host_pid() == *pid);
        self.0.values_mut().for_each(|pids| pids.retain(is_member));
    }

    /// Returns a note for each cause.
    pub fn notes(&self) -> Vec<String> {
        let note = |(cause, pids): (&String, &BTreeSet<u32>)| {
            let first = pids.first()?;
            let others = match pids.len() - 1 {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            Some(format!(
                "pre-copy has failed for process {first}{others}, which left more memory for the freeze: {cause}"
            ))
        };
        self.0.iter().filter_map(note).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_with_one_cause_share_a_note() {
        let mut failures = PrecopyFailures::default();
        for pid in [9, 7, 8, 7] {
            failures.add(pid, &io::Error::other("KSM merges its pages"));
        }
        failures.add(5, &io::Error::from_raw_os_error(libc::ESTALE));
        assert_eq!(
            failures.notes(),
            [
                "pre-copy has failed for process 7 and 2 more, which left more memory for the freeze: KSM merges its pages",
                "pre-copy has failed for process 5, which left more memory for the freeze: execve, or a write to clear_refs, has \
                 ended dirty tracking",
            ]
        );
    }
}
