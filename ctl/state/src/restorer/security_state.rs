// SPDX-License-Identifier: GPL-2.0
//! Builds the records with which the module assigns Landlock domains and audit sessions to tasks.

use crate::codec::records::Buffer;
use crate::image::tree::Tree;
use crate::resources::landlock::restore::Domains;
use crate::resources::membership::loginuid::Logins;
use crate::restorer::task::Task;

/// The Landlock domains and audit sessions that the agent has created for a tree.
#[derive(Debug, Default)]
pub(crate) struct SecurityState {
    pub(crate) domains: Domains,
    pub(crate) logins: Logins,
}

impl SecurityState {
    /// Adds these records around the other `records` of the process at index `place`. `pid` maps the index of a process
    /// or zombie to its host PID.
    pub(crate) fn around(
        &self,
        tree: &Tree,
        place: usize,
        pid: impl Fn(usize) -> Option<u32>,
        records: &[u8],
    ) -> Option<Vec<u8>> {
        let image = tree.processes.get(place)?;
        let mut tasks = Vec::new();
        for one in &image.threads {
            let exited = if one.ended.is_some() { pid(place)? } else { 0 };
            tasks.push(Task {
                tid: one.tid(),
                exited,
            });
        }
        for (one, place) in tree.zombies.iter().zip(tree.processes.len()..) {
            if one.parent_pid == image.process.pid {
                let (tid, exited) = (one.pid.get(), pid(place)?);
                tasks.push(Task { tid, exited });
            }
        }
        // Tasks come first, since io_uring instances and procfs files get their credentials.
        let mut buffer = Buffer::default();
        for task in tasks {
            if let Some(one) = self.domains.of_task(task) {
                buffer.record(&one, &[]);
            }
            if let Some(one) = self.logins.of_task(task) {
                buffer.record(&one, &[]);
            }
        }
        buffer.0.extend_from_slice(records);
        // Open files come last, when no other record replaces their credentials.
        if place + 1 == tree.processes.len() {
            for one in &tree.landlock.files {
                buffer.record(&self.domains.of_file(one), &[]);
            }
        }
        Some(buffer.0)
    }
}
