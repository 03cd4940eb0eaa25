// SPDX-License-Identifier: GPL-2.0
//! Keeps a hung mount or a slow automounter from holding up the requests that do not need it.
//!
//! A request that touches a network file system, FUSE or a mount point waits until a [worker](super::workers) has got an answer
//! from there. Those of one file system stay in order. The worker itself carries out most reads and writes, and the write-back
//! of a close. A mount that hangs between its answer and any other request still blocks all.

use crate::credentials::Credentials;
use crate::protocol::Context;
use crate::protocol::NodeNumber;
use crate::protocol::Request;
use crate::protocol::SocketRequest;
use crate::protocol::NO_REPLY;
use crate::server::automount;
use crate::store::paths;
use crate::store::paths::Inode;
use nix::sys::statfs;
use std::collections::HashMap;
use std::collections::HashSet;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::OnceLock;

/// What has to answer before a request is carried out.
#[derive(Clone, Debug)]
pub(super) enum Probe {
    /// The file system of a file.
    FileSystem(Arc<File>),
    /// Those on a path below a directory, and the automounter of an indirect map.
    Lookup(Arc<File>, Vec<u8>),
    /// The automounter of a directory.
    Trigger(Arc<File>),
    /// The file system of an open file, which writes that back at each `close`.
    Flush(Arc<File>),
}

impl Probe {
    /// Only an automounter's error counts, since it may take as long again. The request finds any other itself.
    pub(super) fn run(&self) -> io::Result<()> {
        match self {
            Self::FileSystem(file) => drop(statfs::fstatfs(file)),
            Self::Flush(file) => drop(file.try_clone()),
            // That calls `fstatfs` behind a mount point.
            Self::Lookup(directory, path) => drop(paths::resolve(directory, path)),
            Self::Trigger(directory) => drop(automount::mount(directory)?),
        }
        Ok(())
    }
}

/// Names a queue: by the device of a file system, or by a node and a path below it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lane {
    Device(u64),
    Place(Inode, Vec<u8>),
}

/// A request, and all that has come with it.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) id: u64,
    pub(super) caller: Option<Credentials>,
    pub(super) context: Context,
    pub(super) request: Request,
    pub(super) data: Vec<u8>,
    /// The other lanes that it has to pass through.
    pub(super) further: Vec<Lane>,
    /// Present if a worker carries it out, and set once that has.
    pub(super) transfer: Option<Arc<OnceLock<()>>>,
}

/// The requests that wait. The probes of each lane's first are running.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    all: HashMap<Lane, VecDeque<(Call, Vec<Probe>)>>,
    bytes: usize,
}

impl Lanes {
    /// Returns whether `call` is the first of its lane.
    pub(super) fn push(&mut self, lane: Lane, call: Call, probes: Vec<Probe>) -> bool {
        self.bytes += size(&call);
        let queue = self.all.entry(lane).or_default();
        queue.push_back((call, probes));
        queue.len() == 1
    }

    pub(super) fn first(&mut self, lane: &Lane) -> Option<&mut (Call, Vec<Probe>)> {
        self.all.get_mut(lane)?.front_mut()
    }

    /// Removes the first request of a lane, and returns it unless it goes on to another.
    pub(super) fn pop(&mut self, lane: &Lane) -> Option<Call> {
        let queue = self.all.get_mut(lane)?;
        let (mut call, _) = queue.pop_front()?;
        if queue.is_empty() {
            self.all.remove(lane);
        }
        while let Some(next) = call.further.pop() {
            if let Some(queue) = self.all.get_mut(&next) {
                queue.push_back((call, Vec::new()));
                return None;
            }
        }
        self.bytes -= size(&call);
        Some(call)
    }

    /// Returns the lanes of the earlier requests that the client has not waited for, and that `request` must follow.
    pub(super) fn ahead_of(&self, request: &Request) -> Vec<Lane> {
        let precedes = |other: &Request| match (request, other) {
            // Only appends are delayed on such a file system.
            (Request::Socket(SocketRequest::Sync), Request::Write(_, None)) => true,
            (_, Request::Open { handle, .. }) => request.handle() == Some(*handle),
            _ => false,
        };
        let all = self.all.iter();
        let found = all.filter(|(_, queue)| queue.iter().any(|(call, _)| precedes(&call.request)));
        found.map(|(lane, _)| lane.clone()).collect()
    }

    /// Returns the requests of each lane.
    pub(super) fn into_queues(self) -> impl Iterator<Item = Vec<Call>> {
        let queues = self.all.into_values();
        queues.map(|queue| queue.into_iter().map(|(call, _)| call).collect())
    }

    /// Takes those out of the nodes of a [`Request::Forget`] that a waiting request names. They are forgotten after it.
    pub(super) fn postpone(&mut self, forgotten: &mut Vec<(NodeNumber, u64)>) {
        for queue in self.all.values_mut() {
            let places = queue.iter_mut().flat_map(|(call, _)| call.request.places());
            let named: HashSet<NodeNumber> = places.map(|place| place.root).collect();
            let later;
            (later, *forgotten) = forgotten.iter().partition(|one| named.contains(&one.0));
            if !Vec::is_empty(&later) {
                let call = Call {
                    id: NO_REPLY,
                    caller: None,
                    context: Context::default(),
                    request: Request::Forget(later),
                    data: Vec::new(),
                    further: Vec::new(),
                    transfer: None,
                };
                self.bytes += size(&call);
                queue.push_back((call, Vec::new()));
            }
        }
    }

    /// Makes the waiting request `id` one that does nothing and has no answer. Returns whether there is one.
    pub(super) fn cancel(&mut self, id: u64) -> bool {
        let mut calls = self.all.values_mut().flatten().map(|(call, _)| call);
        let found = calls.find(|call| call.id == id && matches!(call.request, Request::Lock(_)));
        found
            .map(|call| (call.id, call.request) = (NO_REPLY, Request::Forget(Vec::new())))
            .is_some()
    }

    /// Returns about how much memory they take.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

fn size(call: &Call) -> usize {
    size_of::<Call>() + call.data.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Target;
    use pmig_relay::files::Place;

    fn call(request: Request) -> Call {
        Call {
            id: 2,
            caller: None,
            context: Context::default(),
            request,
            data: Vec::new(),
            further: Vec::new(),
            transfer: None,
        }
    }

    #[test]
    fn a_sync_follows_the_appends_of_every_lane() {
        let (mut lanes, sync) = (Lanes::default(), Request::Socket(SocketRequest::Sync));
        let append = Request::Write(3, None);
        for device in [1, 2] {
            lanes.push(Lane::Device(device), call(append.clone()), Vec::new());
        }
        let [first, second] = <[Lane; 2]>::try_from(lanes.ahead_of(&sync)).expect("two lanes");
        let waiting = Call {
            further: vec![second.clone()],
            ..call(sync.clone())
        };
        lanes.push(first.clone(), waiting, Vec::new());
        let order = [&first, &first, &second, &second].map(|lane| Some(lanes.pop(lane)?.request));
        assert_eq!(
            order,
            [Some(append.clone()), None, Some(append), Some(sync)]
        );
        assert_eq!(lanes.bytes(), 0);
    }

    #[test]
    fn what_depends_on_a_waiting_open_stays_behind_it() {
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
        assert!(lanes.push(lane.clone(), call(open.clone()), Vec::new()));
        let ahead = [3, 4].map(|handle| lanes.ahead_of(&Request::Close(handle)));
        assert_eq!(ahead, [vec![lane.clone()], vec![]]);
        let mut forgotten = vec![(7, 1), (8, 1)];
        lanes.postpone(&mut forgotten);
        assert_eq!(forgotten, [(8, 1)]);
        let order: Vec<_> = std::iter::from_fn(|| Some(lanes.pop(&lane)?.request)).collect();
        assert_eq!(order, [open, Request::Forget(vec![(7, 1)])]);
        assert_eq!(lanes.bytes(), 0);
    }
}
