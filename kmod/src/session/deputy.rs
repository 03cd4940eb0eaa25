// SPDX-License-Identifier: GPL-2.0

//! What a source session leaves on its host: sockets that are relayed, and the deputy that relays them.

use super::Session;
use crate::kx::deputy::Deputy;
use crate::kx::file::FileRef;
use crate::kx::inet::MigratingSocket;
use crate::kx::netlink::Failure;
use crate::kx::park::ParkState;
use crate::kx::park::TaskRequest;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use pmig_core::session::Event;
use pmig_wire::netlink::Role;
use pmig_wire::netlink::SessionState;

/// Maximum number of sockets that stay.
const MAX_STAYING: usize = 65_536;

impl Session {
    /// Leaves an IP socket of the frozen processes out of later captures, except for its description.
    pub(crate) fn stay(&self, socket: &FileRef) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        let is_frozen = self.role == Role::Source && inner.core.state == SessionState::Frozen;
        if !is_frozen || inner.staying.len() >= MAX_STAYING {
            return Err(Failure::new(
                EBUSY,
                format_args!("the session leaves no socket behind"),
            ));
        }
        // One that has been captured already goes on at once.
        let moving = &mut inner.moving;
        if let Ok(index) = moving.binary_search_by_key(&socket.key(), MigratingSocket::key) {
            moving.remove(index).map_err(|_| EINVAL)?.wake(0);
        }
        let (Ok(index) | Err(index)) = inner.staying.binary_search(&socket.key());
        inner.staying.reserve(1, GFP_KERNEL)?;
        let inserted = inner.staying.insert_within_capacity(index, socket.key());
        Ok(inserted.map_err(|_| EINVAL)?)
    }

    /// Kills the processes like [`Session::kill`], except that the one of `leader` executes the deputy that `program`
    /// makes for one of its threads. On failure the session stays committed.
    pub(crate) fn leave_deputy(
        &self,
        leader: &Task,
        program: impl FnOnce(Task) -> Result<Deputy>,
    ) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        if self.role != Role::Source {
            return Err(Failure::new(
                EINVAL,
                format_args!("only a source leaves a deputy"),
            ));
        }
        let (next, action) = inner.ask(Event::Kill)?;
        let parks = &inner.frozen(leader)?.parks;
        let park = match parks.iter().find(|park| park.state() == ParkState::Parked) {
            Some(park) => park.clone(),
            // A thread in a job-control stop cannot run a request.
            None if parks.iter().any(|park| park.state() == ParkState::Queued) => {
                return Err(EAGAIN.into())
            }
            None => return Err(ESRCH.into()),
        };
        park.run_in_task(TaskRequest::Deputy(program(park.task().clone())?))?;
        park.set_deadline(0);
        // Its other threads stay parked until the exec kills them.
        inner.members.retain(|member| member.leader != *leader);
        self.apply(&mut inner, next, action);
        park.release();
        Ok(())
    }
}
