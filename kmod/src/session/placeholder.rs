// SPDX-License-Identifier: GPL-2.0

//! A destination session whose first vessel is the placeholder init of a container that its engine has just created.

use super::member::Member;
use super::Session;
use crate::freeze;
use crate::freeze::Parks;
use crate::freeze::Subject;
use crate::kx::deputy::Deputy;
use crate::kx::isolation;
use crate::kx::label;
use crate::kx::netlink::Failure;
use crate::kx::park::TaskRequest;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use pmig_core::validate::Span;
use pmig_wire::netlink::Role;
use pmig_wire::netlink::SessionState;

/// How long a placeholder, which is idle, may take to freeze, in milliseconds.
const DEADLINE: u32 = 10_000;

impl Session {
    /// Makes `leader` execute `vessel`, and adds it as the first vessel. Once it is frozen, any failure kills it. One
    /// that is not trusted needs the mm of a `donor`.
    pub(crate) fn convert(
        &self,
        leader: Task,
        stub: Span,
        vessel: Deputy,
        donor: Option<Task>,
    ) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        let is_new = inner.core.state == SessionState::Open && inner.members.is_empty();
        if self.role != Role::Destination || !is_new {
            return Err(Failure::new(
                EBUSY,
                format_args!("only a new destination session takes a placeholder"),
            ));
        }
        if leader.is_kernel_thread() || leader.own_tgid() != 1 || leader.host_tgid() == 1 {
            return Err(Failure::new(
                EPERM,
                format_args!("only the init of a container is a placeholder"),
            ));
        }
        inner.members.reserve(1, GFP_KERNEL)?;
        self.claim(core::slice::from_ref(&leader))?;
        execute(&leader, vessel, donor).inspect_err(|_| self.keep_claims(&inner))?;
        let member = Member::new(inner.numbered(leader), Parks::new(), Some(stub));
        Ok(inner.members.push(member, GFP_KERNEL)?)
    }
}

/// Its other threads stay parked until the exec kills them, so none runs beside one that has privileges.
fn execute(leader: &Task, vessel: Deputy, donor: Option<Task>) -> Result<(), Failure> {
    let mut subjects = KVec::new();
    for task in [Some(leader), donor.as_ref()].into_iter().flatten() {
        subjects.push(Subject::new(task.clone()), GFP_KERNEL)?;
    }
    freeze::freeze(&mut subjects, DEADLINE)?;
    freeze::refuse_stopped(&subjects)?;
    let start = || {
        let mut parks = subjects.iter().map(|one| one.parks.first().ok_or(ESRCH));
        let park = parks.next().ok_or(ESRCH)??;
        if park.task() != leader || leader.is_traced() {
            return Err(EPERM);
        }
        // An OCI runtime has asked for the container's profile by now.
        label::cancel_transition(&park.hold()?)?;
        if let Some(donor) = parks.next() {
            isolation::elevate(park, donor?)?;
        }
        park.run_in_task(TaskRequest::Deputy(vessel))?;
        park.set_deadline(0);
        park.release();
        Ok(())
    };
    let started = start().inspect_err(|_| leader.kill());
    donor.iter().for_each(Task::kill);
    Ok(started?)
}
