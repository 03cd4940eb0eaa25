// SPDX-License-Identifier: GPL-2.0

//! A destination session whose first vessel is the deputy of the arriving process.
//!
//! Its parent waits for that task, so it must not die with the session: it executes the deputy's program again.

use super::member::Member;
use super::Inner;
use super::Session;
use crate::freeze::Parks;
use crate::kx::deputy::Deputy;
use crate::kx::file::FileRef;
use crate::kx::identity::StartTime;
use crate::kx::netlink::Failure;
use crate::kx::park::Park;
use crate::kx::park::ParkState;
use crate::kx::park::TaskRequest;
use crate::kx::prelude::*;
use crate::kx::requeue::Requeue;
use crate::kx::task::Task;
use kernel::sync::Arc;
use kernel::time::Msecs;
use pmig_core::validate::Span;
use pmig_wire::netlink::Role;
use pmig_wire::netlink::SessionState;

/// How long a deputy may take to park. It waits for the agent.
const PARK_LIMIT: Msecs = 5000;
/// Maximum number of bytes that are requeued, counting at least a page for each request.
const MAX_REQUEUED: usize = 512 << 20;

/// What a session keeps for a deputy that it has recalled.
pub(super) struct Homecoming {
    leader: Task,
    fallback: Deputy,
    start_time: StartTime,
    requeues: KVVec<Requeue>,
    requeued: usize,
}

impl Homecoming {
    /// Kills `members`, except for the deputy, which executes its program again.
    pub(super) fn fall_back(self, members: &[Member]) {
        let (own, others) = (
            members.iter().filter(|one| one.leader == self.leader),
            members.iter().filter(|one| one.leader != self.leader),
        );
        others.for_each(|one| one.leader.kill());
        let is_usable = |park: &&Arc<Park>| {
            *park.task() == self.leader
                && matches!(park.state(), ParkState::Parked | ParkState::Queued)
        };
        let park = own.flat_map(|one| one.parks.iter()).find(is_usable);
        // Its other threads stay as they are until the exec kills them.
        match park.map_or_else(|| Park::queue(self.leader.clone()), |park| Ok(park.clone())) {
            Ok(park) => park.release_into(self.fallback),
            Err(_) => self.leader.kill(),
        }
    }

    /// Before the thaw.
    pub(super) fn complete(self) {
        self.requeues.into_iter().for_each(Requeue::apply);
    }
}

impl Inner {
    /// Undoes what restoring the usage counters has done to the start time of a recalled deputy.
    pub(crate) fn keep_start_time(&self) {
        if let Some(own) = &self.homecoming {
            own.start_time.set(&own.leader);
        }
    }
}

impl Session {
    /// Makes the single thread `leader` execute `vessel`, and adds it as the first vessel. On failure it goes on, or
    /// executes `fallback`.
    pub(crate) fn recall(
        &self,
        leader: Task,
        stub: Span,
        vessel: Deputy,
        fallback: Deputy,
    ) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        let is_new = inner.core.state == SessionState::Open && inner.members.is_empty();
        if self.role != Role::Destination || !is_new {
            return Err(Failure::new(
                EBUSY,
                format_args!("only a new destination session recalls a deputy"),
            ));
        }
        inner.members.reserve(1, GFP_KERNEL)?;
        self.claim(core::slice::from_ref(&leader))?;
        let park = park_alone(&leader).inspect_err(|_| self.keep_claims(&inner))?;
        if let Err(error) = park.run_in_task(TaskRequest::Deputy(vessel)) {
            park.release_into(fallback);
            self.keep_claims(&inner);
            return Err(error.into());
        }
        inner.homecoming = Some(Homecoming {
            leader: leader.clone(),
            fallback,
            start_time: StartTime::of(&leader),
            requeues: KVVec::new(),
            requeued: 0,
        });
        park.set_deadline(0);
        park.release();
        let member = Member::new(leader, Parks::new(), Some(stub));
        Ok(inner.members.push(member, GFP_KERNEL)?)
    }

    /// Has the thaw put `bytes` into `file`, after those of earlier calls.
    pub(crate) fn requeue(
        &self,
        file: FileRef,
        is_last: bool,
        bytes: &[u8],
    ) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        let is_open = inner.core.state == SessionState::Open;
        let own = inner.homecoming.as_mut();
        let Some(own) = own.filter(|own| is_open && own.requeued < MAX_REQUEUED) else {
            return Err(Failure::new(
                EBUSY,
                format_args!("the session requeues no data"),
            ));
        };
        let cost = bytes.len().max(kernel::page::PAGE_SIZE);
        own.requeued = own.requeued.saturating_add(cost);
        let last = own.requeues.last();
        if !last.is_some_and(|last| last.is_for(&file, is_last)) {
            own.requeues
                .push(Requeue::new(file, is_last)?, GFP_KERNEL)?;
        }
        Ok(own.requeues.last_mut().ok_or(EINVAL)?.push(bytes)?)
    }
}

/// Parks a process that is about to get privileges, unless another task could make use of those.
fn park_alone(leader: &Task) -> Result<Arc<Park>> {
    if leader.is_kernel_thread() {
        return Err(EPERM);
    }
    let park = Park::queue(leader.clone())?;
    let parked = park.wait_parked(PARK_LIMIT).and_then(|()| {
        let is_alone = leader.thread_count() == 1 && !leader.is_traced();
        match park.state() {
            ParkState::Parked if is_alone => Ok(()),
            ParkState::Parked => Err(EPERM),
            _ => Err(EAGAIN),
        }
    });
    parked.inspect_err(|_| park.release())?;
    Ok(park)
}
