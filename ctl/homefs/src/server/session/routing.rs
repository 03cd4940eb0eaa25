// SPDX-License-Identifier: GPL-2.0
//! Decides which requests of a session wait in a [lane](crate::server::lanes), and when they go on.

use crate::protocol::failed;
use crate::protocol::Request;
use crate::protocol::SocketRequest;
use crate::protocol::NO_REPLY;
use crate::server::grants::Grants;
use crate::server::lanes::Call;
use crate::server::lanes::Lane;
use crate::server::lanes::Step;
use crate::server::session::Session;
use crate::server::workers::Workers;
use crate::store::Store;
use crate::store::LOCK_INTERVAL;
use nix::errno::Errno;
use std::sync::Arc;

/// Returns whether a request changes what a lock may guard.
fn is_guarded(call: &Call) -> bool {
    use Request::{Allocate, Change, Create, Open, Remove, Rename, SetXattr, Write};
    match &call.request {
        request @ Open { .. } => !request.only_reads(),
        Write(..) | Allocate(..) | Change(..) | SetXattr(..) => true,
        Create(..) | Remove { .. } | Rename(..) => true,
        _ => false,
    }
}

impl Session {
    /// Carries out a request, or queues it in its lane.
    pub(super) fn submit(
        &mut self,
        (store, grants): (&mut Store, &Grants),
        mut call: Call,
        data: &[u8],
    ) {
        let claimed = call.caller.take().or_else(|| match &call.request {
            Request::Socket(
                SocketRequest::Connect { user, .. } | SocketRequest::Kill { user, .. },
            ) => Some(user.clone().into()),
            _ => None,
        });
        call.caller = claimed.map(|claimed| grants.rights.bound(claimed));
        if let Request::Cancel(waiting) = call.request
            && self.lanes.cancel(waiting)
        {
            return self.answer(waiting, &failed(Errno::EINTR));
        }
        self.submitted += 1;
        call.number = self.submitted;
        let tracker = self.tracker.as_ref().filter(|_| self.error.is_none());
        call.is_delayed = tracker.is_some_and(|own| own.may_be_delayed(&call.request));
        if let Request::Write(handle, _) = call.request {
            self.losses.note_write(call.id, handle, data.len());
        }
        let route = match !self.lanes.is_empty() && self.needs_barrier(store, &call) {
            true => Some((Lane::Barrier, Step::Follow)),
            false => self.route(store, &mut call, None),
        };
        match route {
            Some((lane, _)) => {
                call.data = data.to_vec();
                self.lanes.push(lane, call);
            }
            None => self.apply_now((store, grants), call, data),
        }
    }

    /// A write must not land after the lock that guards it is released, and the locks of a file stay in order.
    fn needs_barrier(&self, store: &Store, call: &Call) -> bool {
        let inode = |call: &Call| store.inode_of(self.id, call.request.handle()?);
        match call.request {
            Request::Socket(SocketRequest::Sync) => self.lanes.has_delayed_before(call),
            Request::Lock(_) | Request::Flush(..) | Request::Close(_) => {
                inode(call).is_some_and(|own| {
                    let mut calls = self.lanes.calls();
                    calls.any(|(lane, other)| *lane == Lane::Barrier && inode(other) == Some(own))
                        || store.may_be_locked(own) && self.lanes.has_delayed_before(call)
                })
            }
            _ => false,
        }
    }

    /// Returns where a request has to wait next, and for what. It is the first of the lane `at`, if any.
    fn route(&mut self, store: &Store, call: &mut Call, at: Option<&Lane>) -> Option<(Lane, Step)> {
        if let Request::Forget(all) = &mut call.request {
            self.lanes.postpone(all);
        }
        let handle = call.request.handle();
        let opening = handle.and_then(|handle| self.lanes.opening(handle));
        if let Some(lane) = opening.filter(|lane| Some(lane) != at) {
            return Some((lane, Step::Follow));
        }
        if self.error.is_some() && !call.is_delayed && !matches!(call.request, Request::Close(_)) {
            return None;
        }
        let of_places = self.tracker.as_mut().and_then(|own| own.route(call));
        let open = handle.and_then(|handle| store.remote_inode(self.id, handle));
        match (of_places, open) {
            (route @ Some((_, Step::Mount(_))), _) => route,
            (_, Some(inode)) => Some((Lane::Device(inode.0), Step::Run(Some(inode)))),
            // A link to a local file in a remote directory only fails.
            (route, None) => route.filter(|_| handle.is_none()),
        }
    }

    /// Starts what no longer has to wait. While the window is full, only if the server `is_ending`.
    pub(in crate::server) fn advance(
        &mut self,
        store: &mut Store,
        grants: &Arc<Grants>,
        is_ending: bool,
    ) {
        self.settle_kill(store);
        self.advance_lanes(store, grants, is_ending);
        if self.release(store) {
            self.advance_lanes(store, grants, is_ending);
        }
        // Last, since a lane's worker tries them too.
        if !is_ending && self.retried_at.elapsed() >= LOCK_INTERVAL {
            self.start_retries(store);
        }
        if let Some(error) = self.workers.as_mut().and_then(|own| own.failure.take()) {
            self.report(&format!("one slow file can hold up all others, because the home node cannot start a thread: {error}"));
        }
    }

    fn advance_lanes(&mut self, store: &mut Store, grants: &Arc<Grants>, is_ending: bool) {
        let mut lanes = self.lanes.idle();
        // The answers after an error are small.
        let is_unlimited = is_ending || self.error.is_some();
        while let Some(lane) = lanes.pop().filter(|_| is_unlimited || self.has_room()) {
            // Only these can be many. The end of a worker wakes the server.
            if matches!(lane, Lane::Place(..))
                && self.workers.as_ref().is_some_and(Workers::is_half_full)
            {
                continue;
            }
            let Some(mut call) = self.lanes.next(&lane) else {
                continue;
            };
            if lane == Lane::Barrier && self.lanes.has_delayed_before(&call) {
                self.lanes.put_back(lane, call);
                continue;
            }
            match self.route(store, &mut call, Some(&lane)) {
                Some((next, _)) if next != lane => {
                    self.lanes.push(next.clone(), call);
                    lanes.push(next);
                }
                // Its return wakes the server.
                Some((_, Step::Run(Some(inode)))) if store.is_lent(inode) => {
                    self.lanes.put_back(lane, call);
                    continue;
                }
                Some((_, step)) if !call.request.is_sync() => {
                    self.start((store, grants), lane.clone(), call, step)
                }
                _ => {
                    let data = std::mem::take(&mut call.data);
                    self.apply_now((store, grants), call, &data);
                }
            }
            lanes.push(lane);
        }
    }

    /// Closes the files of a session that has ended or lost its locks, once no change that these may guard is under way.
    /// Returns whether it has.
    pub(super) fn release(&mut self, store: &mut Store) -> bool {
        if !self.has_to_release || self.lanes.calls().any(|(_, call)| is_guarded(call)) {
            return false;
        }
        self.has_to_release = false;
        for handle in store.end(self.id) {
            if let Some((device, _)) = store.remote_inode(self.id, handle) {
                let close = Call::new(NO_REPLY, Request::Close(handle));
                self.lanes.push(Lane::Device(device), close);
            }
        }
        true
    }
}
