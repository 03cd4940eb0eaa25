// SPDX-License-Identifier: GPL-2.0

//! The frozen vessel that records are restored into: finds its threads by TID, and reports invalid records.

use crate::freeze::Parks;
use crate::kx::netlink::Failure;
use crate::kx::park::Park;
use crate::kx::prelude::*;
use crate::kx::subject::QuiescentTask;
use crate::kx::task::Task;
use kernel::rbtree::RBTree;
use kernel::sync::Arc;
use pmig_core::validate::Reason;
use pmig_wire::record::Kind;

/// What is remembered about the threads of a frozen vessel between record streams.
pub(crate) struct Index {
    /// The index of each TID's park; empty until first used.
    places: RBTree<u32, usize>,
    /// The process's tick-based CPU time so far, in nanoseconds, once it has been read.
    pub(super) ticks: Option<u64>,
}

impl Index {
    /// Creates an empty index.
    pub(crate) fn new() -> Self {
        Self {
            places: RBTree::new(),
            ticks: None,
        }
    }
}

/// Finds parks by TID.
pub(crate) struct Finder<'a> {
    pub(super) parks: &'a Parks,
    pub(super) index: &'a mut Index,
}

impl<'a> Finder<'a> {
    /// Builds `index` if it is still empty.
    pub(crate) fn new(parks: &'a Parks, index: &'a mut Index) -> Result<Self> {
        if index.places.iter().next().is_none() {
            let mut places = RBTree::new();
            for (place, park) in parks.iter().enumerate() {
                places.try_create_and_insert(park.task().own_tid(), place, GFP_KERNEL)?;
            }
            index.places = places;
        }
        Ok(Self { parks, index })
    }

    /// Returns whether the vessel has a parked thread with this TID.
    pub(super) fn has(&self, tid: u32) -> bool {
        self.index.places.get(&tid).is_some()
    }

    /// Returns the thread group leader, if it has exited and has this TID.
    pub(super) fn ended(&self, tid: u32) -> Option<Task> {
        let leader = self.parks.first()?.task().ended_leader()?;
        (leader.own_tid() == tid).then_some(leader)
    }

    /// Returns the thread that has a file descriptor in an unshared table; for 0 the first thread, which has the
    /// process's table.
    pub(super) fn holder(&self, tid: u32) -> Result<&'a Arc<Park>, Failure> {
        match tid {
            0 => Ok(self.parks.first().ok_or(ESRCH)?),
            tid => self.find(tid),
        }
    }

    /// Returns the park of the thread with this TID.
    pub(super) fn find(&self, tid: u32) -> Result<&'a Arc<Park>, Failure> {
        let place = self.index.places.get(&tid);
        place
            .and_then(|place| self.parks.get(*place))
            .ok_or_else(|| Failure::new(ESRCH, format_args!("the vessel has no thread {tid}")))
    }

    /// Runs `body` on the vessel's thread `tid`. If `exited` is not 0, runs it on the zombie with that host TID instead,
    /// which must be the vessel's leader or its child.
    pub(super) fn with_still(
        &self,
        (tid, exited): (u32, u32),
        body: impl FnOnce(&QuiescentTask<'_>) -> Result,
    ) -> Result<(), Failure> {
        if exited == 0 {
            let held = self.find(tid)?.hold()?;
            return Ok(body(&QuiescentTask::frozen(&held))?);
        }
        let leader = self.parks.first().ok_or(ESRCH)?.task().leader();
        let task = Task::find(exited).filter(|task| *task == leader || task.parent() == leader);
        let zombie = task.as_ref().and_then(QuiescentTask::zombie);
        let zombie = zombie.ok_or_else(|| {
            Failure::new(ESRCH, format_args!("the vessel has no zombie {exited}"))
        })?;
        Ok(body(&zombie)?)
    }
}

/// The failure for a record that cannot be parsed.
pub(super) fn malformed(kind: Kind) -> Failure {
    Failure::new(EBADMSG, format_args!("malformed {kind:?} record"))
}

/// The failure for a record that validation has refused.
pub(super) fn bad(reason: Reason) -> Failure {
    Failure::new(EBADMSG, format_args!("{}", reason.message()))
}
