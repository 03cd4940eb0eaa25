// SPDX-License-Identifier: GPL-2.0
//! Lends all that a store has of one inode to a worker, as a store of its own.
//!
//! The server's thread thus need not use or close a remote file: one whose file system may hang.

use crate::paths::Inode;
use crate::protocol::Handle;
use crate::protocol::Request;
use crate::protocol::SessionId;
use crate::store::OpenFile;
use crate::store::Store;
use std::collections::HashSet;
use std::io;

/// What the lender knows of a loan, and what has happened meanwhile.
#[derive(Debug, Default)]
pub(super) struct Loan {
    handles: HashSet<(SessionId, Handle)>,
    /// The sessions that had a lock owner.
    lockers: HashSet<SessionId>,
    /// The waits to end: one request's, or all of a session.
    cancelled: Vec<(SessionId, Option<u64>)>,
}

impl Store {
    /// Returns one whose remote files are left to workers.
    pub(crate) fn with_workers() -> Self {
        Self {
            has_workers: true,
            ..Self::default()
        }
    }

    /// Returns the inode of an open file that is remote.
    pub(crate) fn remote_inode(&self, session: SessionId, handle: Handle) -> Option<Inode> {
        match self.files.get(&(session, handle)) {
            Some(own) => own.is_remote.then_some(own.inode),
            None => {
                let mut all = self.loans.iter();
                all.find(|(_, loan)| loan.handles.contains(&(session, handle)))
                    .map(|(inode, _)| *inode)
            }
        }
    }

    pub(crate) fn is_lent(&self, inode: Inode) -> bool {
        self.loans.contains_key(&inode)
    }

    pub(crate) fn inode_of(&self, session: SessionId, handle: Handle) -> Option<Inode> {
        let own = self.files.get(&(session, handle)).map(|own| own.inode);
        own.or_else(|| self.remote_inode(session, handle))
    }

    /// Returns whether a file has a lock owner.
    pub(crate) fn may_be_locked(&self, inode: Inode) -> bool {
        let loan = self.loans.get(&inode);
        self.locks.has_holder(inode) || loan.is_some_and(|loan| !loan.lockers.is_empty())
    }

    /// Returns whether a session holds a lock, or `None` if only a part that is lent can tell.
    pub(crate) fn has_locks(&self, session: SessionId) -> io::Result<Option<bool>> {
        let is_sure = self
            .loans
            .values()
            .all(|loan| !loan.lockers.contains(&session));
        Ok(Some(self.locks.has_locks(session)?).filter(|has_any| *has_any || is_sure))
    }

    /// Returns the part of an inode that is not lent already, or an empty store for new files.
    pub(crate) fn lend(&mut self, inode: Option<Inode>) -> Self {
        let part = self.split_off(|own| Some(own) == inode);
        if let Some(inode) = inode {
            let loan = Loan {
                handles: part.files.keys().copied().collect(),
                lockers: part.locks.sessions().collect(),
                cancelled: Vec::new(),
            };
            self.loans.insert(inode, loan);
        }
        part
    }

    pub(crate) fn take_back(&mut self, inode: Option<Inode>, mut part: Self) {
        let loan = inode.and_then(|inode| self.loans.remove(&inode));
        for (session, id) in loan.into_iter().flat_map(|loan| loan.cancelled) {
            part.cancel(session, id);
        }
        self.merge(part);
    }

    /// Ends the wait of a request, or all of a session.
    pub(super) fn cancel(&mut self, session: SessionId, id: Option<u64>) {
        for (own, waiter, request) in &mut self.waiting {
            if *own == session && id.is_none_or(|id| id == *waiter) {
                *request = Request::Cancel(*waiter);
            }
        }
        for loan in self.loans.values_mut() {
            loan.cancelled.push((session, id));
        }
    }

    /// Ends the waits of a session, and closes its files. Returns the remote ones, which workers have to close.
    pub(crate) fn end(&mut self, session: SessionId) -> Vec<Handle> {
        self.cancel(session, None);
        let remote = self.files.values().filter(|own| own.is_remote);
        let remote = HashSet::<Inode>::from_iter(remote.map(|own| own.inode));
        let remote = self.split_off(|inode| remote.contains(&inode));
        self.files.retain(|(own, _), _| *own != session);
        self.lost.retain(|(own, _)| *own != session);
        self.bases.retain(|(own, _), _| *own != session);
        self.locks.end(session);
        self.merge(remote);
        let lent = self.loans.values().flat_map(|loan| &loan.handles);
        let left = self.files.keys().chain(lent);
        left.filter_map(|(own, handle)| (*own == session).then_some(*handle))
            .collect()
    }

    fn split_off(&mut self, is_wanted: impl Fn(Inode) -> bool) -> Self {
        let is_taken = |_: &_, own: &mut OpenFile| is_wanted(own.inode);
        let mut part = Self {
            files: self.files.extract_if(is_taken).collect(),
            bases: self.bases.extract_if(|key, _| is_wanted(key.1)).collect(),
            frozen: self.frozen.clone(),
            ..Self::with_workers()
        };
        let has = |session, handle| part.files.contains_key(&(session, handle));
        part.locks = self.locks.split_off(&is_wanted, has);
        let waiting = self.waiting.extract_if(.., |(session, _, request)| {
            request.handle().is_some_and(|handle| has(*session, handle))
        });
        part.waiting = waiting.collect();
        part.other_copies = self.copies();
        part
    }

    fn merge(&mut self, part: Self) {
        self.files.extend(part.files);
        for (key, base) in part.bases {
            self.bases.entry(key).or_default().absorb(base);
        }
        self.locks.merge(part.locks);
        self.waiting.extend(part.waiting);
        self.answers.extend(part.answers);
        self.bound = part.bound.or(self.bound.take());
    }
}
