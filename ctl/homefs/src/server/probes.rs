// SPDX-License-Identifier: GPL-2.0
//! Keeps a hung mount or a slow automounter from holding up the requests that do not need it.
//!
//! A request that touches a network file system, FUSE or a mount point waits until a [worker](super::workers) has got an answer
//! from there. Those of one file system stay in order. A mount that hangs between that answer and the request still blocks all.

use crate::credentials::Credentials;
use crate::protocol::Context;
use crate::protocol::Request;
use crate::server::automount;
use crate::store::paths;
use crate::store::paths::Inode;
use nix::sys::statfs;
use std::collections::HashMap;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::sync::Arc;

/// What has to answer before a request is carried out.
#[derive(Clone, Debug)]
pub(super) enum Probe {
    /// The file system of a file.
    FileSystem(Arc<File>),
    /// That of a path below a directory.
    MountPoint(Arc<File>, Vec<u8>),
    /// The automounter of a directory.
    Trigger(Arc<File>),
}

impl Probe {
    /// Only an automounter's error counts, since it may take as long again. The request finds any other itself.
    pub(super) fn run(&self) -> io::Result<()> {
        match self {
            Self::FileSystem(file) => drop(statfs::fstatfs(file)),
            // That calls `fstatfs` behind a mount point.
            Self::MountPoint(directory, path) => drop(paths::resolve(directory, path)),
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

    pub(super) fn first(&self, lane: &Lane) -> Option<&(Call, Vec<Probe>)> {
        self.all.get(lane)?.front()
    }

    pub(super) fn pop(&mut self, lane: &Lane) -> Option<Call> {
        let queue = self.all.get_mut(lane)?;
        let (call, _) = queue.pop_front()?;
        if queue.is_empty() {
            self.all.remove(lane);
        }
        self.bytes -= size(&call);
        Some(call)
    }

    /// Makes the waiting request `id` one that does nothing and has no answer. Returns whether there is one.
    pub(super) fn cancel(&mut self, id: u64) -> bool {
        let mut calls = self.all.values_mut().flatten().map(|(call, _)| call);
        let found = calls.find(|call| call.id == id && matches!(call.request, Request::Lock(_)));
        found
            .map(|call| {
                (call.id, call.request) = (crate::protocol::NO_REPLY, Request::Forget(Vec::new()))
            })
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
