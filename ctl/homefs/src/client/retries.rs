// SPDX-License-Identifier: GPL-2.0
//! Keeps a system call from acting on what its path led to a moment ago.
//!
//! The kernel may have walked dentries whose invalidation is still on its way. So the server checks them first, and the
//! call gets `ESTALE` if one has changed. The kernel then repeats it once, and looks up each component (`LOOKUP_REVAL`).

use crate::client::Client;
use crate::client::Pending;
use crate::credentials;
use crate::protocol::Dentry;
use crate::protocol::New;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::Target;
use pmig_sys::procfs::tasks;
use std::collections::VecDeque;

/// A `stat` ends after its lookups, so its task stays listed until its next call or until it is this far back.
const MAX_RETRIES: usize = 4096;

/// The tasks that repeat a system call. Their requests are not checked: the kernel would pass on a second `ESTALE`.
/// Each comes with whether a lookup of that call has failed, so that it is over unless it creates the entry.
#[derive(Debug, Default)]
pub(super) struct Retries(VecDeque<(u32, bool)>);

impl Retries {
    pub(super) fn contains(&self, tid: u32) -> bool {
        self.0.contains(&(tid, false))
    }

    fn excuse(&self, tid: u32, request: &Request) -> bool {
        self.contains(tid) || (creates(request) && self.0.contains(&(tid, true)))
    }
}

fn creates(request: &Request) -> bool {
    match request {
        Request::Open { flags, .. } => flags & libc::O_CREAT != 0,
        other => matches!(other, Request::Create(..) | Request::Rename(..)),
    }
}

fn is_lookup(request: &Request) -> bool {
    matches!(request, Request::Stat(Target::Path(place)) if !place.path.is_empty())
}

/// Returns whether a task is in `open` or `execve`. `mkdir` and its kin are not repeated if their last lookup fails.
fn is_opening(tid: u32) -> bool {
    let all = [
        libc::SYS_open,
        libc::SYS_openat,
        libc::SYS_openat2,
        libc::SYS_creat,
        libc::SYS_execve,
        libc::SYS_execveat,
    ];
    let call = credentials::as_root(|| tasks::try_syscall(tid));
    matches!(call, Ok(Some((number, _))) if all.contains(&number))
}

/// Returns whether a request ends a system call that has a path, and is repeated. `bind` is not.
fn acts_by_name(request: &Request) -> bool {
    if let Request::Create(_, New::Node(mode), _) = request {
        return mode & libc::S_IFMT != libc::S_IFSOCK;
    }
    matches!(
        request,
        Request::Open { .. }
            | Request::Create(..)
            | Request::Remove { .. }
            | Request::Rename(..)
            | Request::Change(Target::Path(_), _)
            | Request::SetXattr(Target::Path(_), ..)
    )
}

impl Client {
    /// Returns the cached entries that a request of `tid` may have come through.
    pub(super) fn dentries_of(&self, tid: u32, request: &mut Request) -> Vec<Dentry> {
        if !(is_lookup(request) || acts_by_name(request)) || self.retries.excuse(tid, request) {
            return Vec::new();
        }
        let starts = request
            .places()
            .into_iter()
            .filter_map(|place| self.nodes.with_number(place.root));
        let cached = starts
            .flat_map(|id| self.nodes.lineage(id))
            .filter(|(_, node)| node.cached.may_have_dentry());
        let mut all: Vec<Dentry> = cached
            .filter_map(|(_, node)| {
                let entry = node.entry.as_ref()?;
                Some((
                    self.nodes.get(entry.parent)?.number?,
                    entry.name.clone(),
                    node.number?,
                ))
            })
            .collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns what the kernel is told of an outcome, or `None` if the request is to be sent again unchecked.
    pub(super) fn retry_if_moved(
        &mut self,
        pending: &Pending,
        outcome: Outcome,
    ) -> Option<Outcome> {
        let (tid, all) = (pending.tid, &mut self.retries.0);
        if acts_by_name(&pending.request) {
            all.retain(|(own, _)| *own != tid);
        } else if is_lookup(&pending.request) {
            all.retain(|own| *own != (tid, true));
            for (_, has_failed) in all.iter_mut().filter(|(own, _)| *own == tid) {
                *has_failed = matches!(outcome, Outcome::Failed(_));
            }
        }
        let Outcome::Moved(numbers) = outcome else {
            return Some(outcome);
        };
        for number in numbers {
            if let Some(id) = self.nodes.with_number(number) {
                self.expire_entry_of(id);
            }
        }
        if is_lookup(&pending.request) && !is_opening(tid) {
            // What the call does with the result is checked.
            return None;
        }
        if self.retries.0.len() >= MAX_RETRIES {
            self.retries.0.pop_front();
        }
        self.retries.0.push_back((tid, false));
        Some(Outcome::Failed(libc::ESTALE))
    }
}
