// SPDX-License-Identifier: GPL-2.0
//! Keeps a system call from acting on what its path led to a moment ago.
//!
//! The kernel may have walked dentries whose invalidation is still on its way. So the server checks them first, and the
//! call gets `ESTALE` if one has changed. The kernel then repeats it once, and looks up each component (`LOOKUP_REVAL`).

use crate::client::callers;
use crate::client::nodes::Entry;
use crate::client::state::Client;
use crate::client::state::Pending;
use crate::client::state::Retry;
use crate::client::state::RETRY_TIME;
use crate::protocol::Dentry;
use crate::protocol::New;
use crate::protocol::NodeNumber;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::Target;

/// Likewise after so many lookups.
const MAX_NODES: usize = 256;

/// Returns whether a request ends a system call that has a path, and is repeated. `bind` is not.
fn acts_by_name(request: &Request) -> bool {
    match request {
        Request::Create(_, New::Node(mode), _) => mode & libc::S_IFMT != libc::S_IFSOCK,
        Request::Create(_, New::Socket(..), _) => false,
        Request::Change(target, _) | Request::SetXattr(target, ..) => {
            matches!(target, Target::Path(_))
        }
        other => matches!(
            other,
            Request::Open { .. }
                | Request::Create(..)
                | Request::Remove { .. }
                | Request::Rename(..)
        ),
    }
}

impl Client {
    /// Returns whether a task may be in `open` or `execve`. `mkdir` and its kin are not repeated if their last lookup fails.
    fn is_opening(&mut self, tid: u32) -> bool {
        let all = [
            libc::SYS_open,
            libc::SYS_openat,
            libc::SYS_openat2,
            libc::SYS_creat,
            libc::SYS_execve,
            libc::SYS_execveat,
        ];
        match callers::system_call(tid) {
            Ok(call) => call.is_some_and(|(number, _)| all.contains(&number)),
            // As with `kernel.yama.ptrace_scope=3`. An error is better than a missing file or an old size.
            Err(error) => {
                self.stream.report(&format!("mkdir may give ESTALE after a rename at home: cannot read the system call of a process: {error}"));
                true
            }
        }
    }

    /// Returns the cached entries that a request of `tid` may have come through.
    pub(super) fn dentries_of(&self, tid: u32, request: &mut Request) -> Vec<Dentry> {
        if request.looked_up().is_none() && !acts_by_name(request) {
            return Vec::new();
        }
        let known = self.retries.get(tid).map_or(&[][..], |retry| &retry.nodes);
        let starts = request
            .places()
            .into_iter()
            .filter_map(|place| self.nodes.with_number(place.root));
        let cached = starts
            .flat_map(|id| self.nodes.lineage(id))
            .filter(|(_, node)| node.cached.may_have_dentry());
        let mut all: Vec<Dentry> = cached
            .filter_map(|(_, node)| {
                let (entry, number) = (
                    node.entry.as_ref()?,
                    node.number.filter(|own| !known.contains(own))?,
                );
                Some((
                    self.nodes.get(entry.parent)?.number?,
                    entry.name.clone(),
                    number,
                ))
            })
            .collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns whether a task would repeat its call after `ESTALE`, which it then has to get.
    pub(super) fn ask_for_retry(&mut self, tid: u32, node: Option<NodeNumber>) -> bool {
        let would = self.is_opening(tid);
        if would {
            self.retries.note(tid, node.into_iter().collect());
        }
        would
    }

    /// Returns what the kernel is told of an outcome.
    pub(super) fn retry_if_moved(&mut self, pending: &Pending, outcome: Outcome) -> Outcome {
        let (tid, looked_up) = (pending.tid, pending.request.looked_up());
        let is_current = |retry: &Retry| pending.asked_at < retry.answered_at + RETRY_TIME;
        let last = self
            .retries
            .0
            .remove(&tid)
            .filter(is_current)
            .filter(|_| !acts_by_name(&pending.request));
        let (nodes, outcome) = match outcome {
            Outcome::Moved(moved) => {
                for number in &moved {
                    self.nodes
                        .with_number(*number)
                        .into_iter()
                        .for_each(|id| self.expire_entry_of(id));
                }
                let entry = looked_up.and_then(|place| {
                    Some(Entry {
                        parent: self.nodes.with_number(place.root)?,
                        name: place.path.clone(),
                    })
                });
                // After any error in revalidating a dentry, the kernel drops it and asks again.
                let was_known = entry.is_some_and(|entry| self.nodes.removed(&entry));
                match looked_up.is_some() && (was_known || !self.is_opening(tid)) {
                    true => (last.map(|retry| retry.nodes), Outcome::Failed(libc::ENOENT)),
                    false => (Some(moved), Outcome::Failed(libc::ESTALE)),
                }
            }
            // A process at home has created the file first.
            Outcome::Failed(libc::ESTALE) => (Some(Vec::new()), outcome),
            outcome => {
                let found = outcome
                    .references()
                    .into_iter()
                    .filter(|_| looked_up.is_some());
                (
                    last.map(|retry| retry.nodes.into_iter().chain(found).collect()),
                    outcome,
                )
            }
        };
        if let Some(nodes) = nodes.filter(|nodes: &Vec<_>| nodes.len() < MAX_NODES) {
            self.retries.note(tid, nodes);
        }
        outcome
    }
}
