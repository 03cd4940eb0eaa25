// SPDX-License-Identifier: GPL-2.0
//! The queues of the requests that a hung mount or a slow automounter can block.
//!
//! A [worker](super::workers) carries out each request that touches a network file system or FUSE, or that crosses a mount
//! point. Those of one file system stay in order.
//!
//! While an append to a file that is open with `O_RDWR` waits in a lane, no lock of the job is released, since any may guard it. A mount
//! that hangs within seconds of covering a directory in use, or a direct automount that is pending there, still blocks the server.

use crate::credentials::Credentials;
use crate::paths::Inode;
use crate::protocol::Context;
use crate::protocol::Handle;
use crate::protocol::NodeNumber;
use crate::protocol::Request;
use crate::protocol::NO_REPLY;
use std::collections::HashMap;
use std::collections::HashSet;
use std::collections::VecDeque;

/// Names a queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lane {
    /// That of a file system.
    Device(u64),
    /// That of a path below a node.
    Place(Inode, Vec<u8>),
    /// For the requests that must follow the [delayed](Call::is_delayed) writes of all lanes.
    Barrier,
}

/// What a request needs next, once it is the first of its lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Nothing: it only has to follow others.
    Follow,
    /// The automount of a node.
    Mount(NodeNumber),
    /// Its system calls, with what the store has of this inode.
    Run(Option<Inode>),
}

/// A request, and all that has come with it.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) id: u64,
    pub(super) caller: Option<Credentials>,
    pub(super) context: Context,
    pub(super) request: Request,
    pub(super) data: Vec<u8>,
    /// Its place in the session's stream.
    pub(super) number: u64,
    /// Whether it is a write of which some may have returned to its task already.
    pub(super) is_delayed: bool,
    /// The nodes whose automount it has had.
    pub(super) mounted: Vec<NodeNumber>,
    /// Whether a worker has found a mount point on its path.
    pub(super) crosses_mount: bool,
}

impl Call {
    pub(super) fn new(id: u64, request: Request) -> Self {
        Self {
            id,
            caller: None,
            context: Context::default(),
            request,
            data: Vec::new(),
            number: 0,
            is_delayed: false,
            mounted: Vec::new(),
            crosses_mount: false,
        }
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.data.len()
    }
}

#[derive(Debug, Default)]
struct Queue {
    /// Its worker has its data.
    running: Option<Call>,
    waiting: VecDeque<Call>,
}

#[derive(Debug, Default)]
pub(super) struct Lanes {
    all: HashMap<Lane, Queue>,
    /// About how much memory the waiting requests take.
    bytes: usize,
}

impl Lanes {
    pub(super) fn push(&mut self, lane: Lane, call: Call) {
        self.bytes += call.size();
        self.all.entry(lane).or_default().waiting.push_back(call);
    }

    /// Undoes [`Self::next`].
    pub(super) fn put_back(&mut self, lane: Lane, call: Call) {
        self.bytes += call.size();
        self.all.entry(lane).or_default().waiting.push_front(call);
    }

    /// Takes the first request of a lane, unless one runs.
    pub(super) fn next(&mut self, lane: &Lane) -> Option<Call> {
        let queue = self.all.get_mut(lane).filter(|own| own.running.is_none())?;
        let call = queue.waiting.pop_front();
        if queue.waiting.is_empty() {
            self.all.remove(lane);
        }
        call.inspect(|call| self.bytes -= call.size())
    }

    /// Holds up a lane until [`Self::finish`].
    pub(super) fn start(&mut self, lane: Lane, call: Call) {
        self.all.entry(lane).or_default().running = Some(call);
    }

    pub(super) fn finish(&mut self, lane: &Lane) -> Option<Call> {
        let queue = self.all.get_mut(lane)?;
        let call = queue.running.take();
        if queue.waiting.is_empty() {
            self.all.remove(lane);
        }
        call
    }

    /// Returns the lanes in which nothing runs. [`Lane::Barrier`] is the first.
    pub(super) fn idle(&self) -> Vec<Lane> {
        let idle = self.all.iter().filter(|(_, own)| own.running.is_none());
        let mut idle = Vec::from_iter(idle.map(|(lane, _)| lane.clone()));
        idle.sort_by_key(|lane| *lane != Lane::Barrier);
        idle
    }

    pub(super) fn calls(&self) -> impl Iterator<Item = (&Lane, &Call)> {
        self.all.iter().flat_map(|(lane, own)| {
            let calls = own.running.iter().chain(&own.waiting);
            calls.map(move |call| (lane, call))
        })
    }

    /// Returns whether a delayed write precedes a request.
    pub(super) fn has_delayed_before(&self, later: &Call) -> bool {
        self.calls()
            .any(|(_, call)| call.is_delayed && call.number < later.number)
    }

    /// Returns the lane of the open that makes a handle, if that is not answered yet.
    pub(super) fn opening(&self, wanted: Handle) -> Option<Lane> {
        self.calls().find_map(|(lane, call)| match call.request {
            Request::Open { handle, .. } if handle == wanted => Some(lane.clone()),
            _ => None,
        })
    }

    /// Drops the other waiting requests.
    pub(super) fn retain(&mut self, stays: impl Fn(&Call) -> bool) {
        self.all.retain(|_, own| {
            own.waiting.retain(&stays);
            own.running.is_some() || !own.waiting.is_empty()
        });
        let waiting = self.all.values().flat_map(|own| &own.waiting);
        self.bytes = waiting.map(Call::size).sum();
    }

    /// Takes those out of the nodes of a [`Request::Forget`] that a request in a lane names. They are forgotten after it.
    pub(super) fn postpone(&mut self, forgotten: &mut Vec<(NodeNumber, u64)>) {
        for queue in self.all.values_mut() {
            let calls = queue.running.iter_mut().chain(&mut queue.waiting);
            let places = calls.flat_map(|call| call.request.places());
            let named: HashSet<NodeNumber> = places.map(|place| place.root).collect();
            let later;
            (later, *forgotten) = forgotten.iter().partition(|one| named.contains(&one.0));
            if !Vec::is_empty(&later) {
                let call = Call::new(NO_REPLY, Request::Forget(later));
                self.bytes += call.size();
                queue.waiting.push_back(call);
            }
        }
    }

    /// Makes the waiting request `id` one that does nothing and has no answer. Returns whether there is one.
    pub(super) fn cancel(&mut self, id: u64) -> bool {
        let mut calls = self.all.values_mut().flat_map(|own| &mut own.waiting);
        let found = calls.find(|call| call.id == id && matches!(call.request, Request::Lock(_)));
        found
            .map(|call| (call.id, call.request) = (NO_REPLY, Request::Forget(Vec::new())))
            .is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Target;
    use pmig_relay::files::Place;

    #[test]
    fn what_depends_on_a_running_open_stays_behind_it() {
        let open = Request::Open {
            handle: 3,
            target: Target::Path(Place {
                root: 7,
                path: Vec::new(),
            }),
            flags: 0,
            mode: 0,
            creator: (0, 0),
        };
        let (mut lanes, lane) = (Lanes::default(), Lane::Device(1));
        lanes.start(lane.clone(), Call::new(2, open.clone()));
        let ahead = [3, 4].map(|handle| lanes.opening(handle));
        assert_eq!(ahead, [Some(lane.clone()), None]);
        let mut forgotten = vec![(7, 1), (8, 1)];
        lanes.postpone(&mut forgotten);
        assert_eq!(forgotten, [(8, 1)]);
        assert!(lanes.next(&lane).is_none() && lanes.idle().is_empty());
        assert_eq!(lanes.finish(&lane).map(|call| call.request), Some(open));
        let next = lanes.next(&lane).map(|call| call.request);
        assert_eq!(next, Some(Request::Forget(vec![(7, 1)])));
        assert_eq!((lanes.is_empty(), lanes.bytes()), (true, 0));
    }
}
