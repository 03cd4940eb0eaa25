// SPDX-License-Identifier: GPL-2.0
//! All that the client keeps. The modules above this one have its methods.

use crate::client::intercept::Interceptor;
use crate::client::nodes::NodeId;
use crate::client::nodes::Nodes;
use crate::client::nodes::Side;
use crate::client::notifier;
use crate::client::queue;
use crate::credentials::Credentials;
use crate::paths::Roots;
use crate::protocol::Attributes;
use crate::protocol::Dentry;
use crate::protocol::Epoch;
use crate::protocol::Handle;
use crate::protocol::NodeNumber;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::MAX_DATA;
use crate::store::Store;
use pmig_relay::channel_set::ChannelSet;
use pmig_relay::files::ClientSetup;
use pmig_relay::program::MIN_READ_AHEAD_KIB;
use pmig_relay::spec::Origin;
use pmig_relay::stream::Stream;
use pmig_sys::file::DirectoryEntry;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::collections::HashSet;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

pub(super) type Sender = queue::Sender<Client>;
pub(super) type Notifier = notifier::Notifier<Client>;

/// An answer, and by whom, where and when it was asked for.
pub(super) struct Answered {
    pub(super) credentials: Option<Credentials>,
    pub(super) side: Side,
    pub(super) asked_at: Instant,
    pub(super) outcome: Outcome,
    pub(super) data: Vec<u8>,
}

/// What is done with an answer.
pub(super) type Sequel = Box<dyn FnOnce(&mut Client, Answered) + Send>;

pub(super) struct Pending {
    pub(super) tid: u32,
    pub(super) credentials: Option<Credentials>,
    pub(super) request: Request,
    pub(super) side: Side,
    pub(super) asked_at: Instant,
    pub(super) sequel: Sequel,
}

pub(super) struct Client {
    pub(super) setup: ClientSetup,
    pub(super) stream: Stream,
    /// This host's own directories, which the mounts cover.
    pub(super) local_roots: Roots,
    pub(super) local: Store,
    pub(super) notifier: Notifier,
    pub(super) nodes: Nodes,
    /// `None` unless it serves a view.
    pub(super) fill_in: Option<FillIn>,
    pub(super) interceptor: Option<Arc<Interceptor>>,
    /// The processes' connections with the home node, and whether the server may lack some of their data.
    pub(super) channels: ChannelSet,
    pub(super) has_connected: bool,
    pub(super) members: Members,
    pub(super) files: HashMap<Handle, OpenFile>,
    pub(super) last_handle: Handle,
    pub(super) leases: Leases,
    /// `None` without a view, and after a failure.
    pub(super) read_ahead: Option<ReadAhead>,
    pub(super) writes: Writes,
    pub(super) pending: BTreeMap<u64, Pending>,
    /// The requests among them that end after [`pins::PATIENCE`].
    pub(super) impatient: Vec<u64>,
    /// Whether one of those has ended so, and the server has been silent since.
    pub(super) is_overdue: bool,
    pub(super) renewal: Renewal,
    /// The number of requests so far that are not the kernel's.
    pub(super) own_requests: u64,
    pub(super) retries: Retries,
    pub(super) pruned_at: Instant,
    /// `None` while the processes are restored.
    pub(super) origin: Option<Origin>,
    /// See [`Order::Frozen`].
    pub(super) frozen_at: Option<Instant>,
    pub(super) unlinked_at: Option<Instant>,
    /// Whether the server has nodes, which one of 0.3.0 has not.
    pub(super) is_welcome: bool,
    /// See [`Outcome::Impersonates`], which a server of 0.4.0 does not say.
    pub(super) impersonation: Option<bool>,
    pub(super) is_severed: bool,
    pub(super) has_locked: bool,
    pub(super) is_unmounted: bool,
    /// When its own thread wakes up at the latest.
    pub(super) wakes_at: Option<Instant>,
}

/// The pidfd of each process, by the PID that it knows itself by.
pub(super) type Members = BTreeMap<u32, Arc<OwnedFd>>;

#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) node: NodeId,
    pub(super) side: Side,
    pub(super) opener: Option<Credentials>,
    /// What it was opened as, if only for reading.
    pub(super) read_only: Option<Attributes>,
    /// Whether it goes through the page cache.
    pub(super) is_cached: bool,
    pub(super) is_readable: bool,
    pub(super) was_locked: bool,
    pub(super) pass: Pass,
    /// The error of a delayed write that no `write` has returned yet, and whether there ever was one.
    pub(super) error: Option<i32>,
    pub(super) has_failed: bool,
}

/// Where an open directory gets its entries from.
#[derive(Debug)]
pub(super) enum Pass {
    Unread,
    Repeated(Arc<[DirectoryEntry]>),
    /// They are also repeated after a rewind, which the kernel may do by itself.
    Leased(Arc<[DirectoryEntry]>),
    Asked,
}

/// The open that the server has checked.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) number: NodeNumber,
    pub(super) flags: i32,
    /// Sorted.
    pub(super) dentries: Vec<Dentry>,
    /// The [`Nodes::version`] at which they were last found to cover the path.
    pub(super) checked_at: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    pub(super) epoch: Epoch,
    /// In [`boottime`].
    pub(super) until: Option<Duration>,
    pub(super) granted: HashMap<Handle, Lease>,
    /// Whether an open directory may be [`Pass::Leased`].
    pub(super) has_listings: bool,
    /// Those among them that the processes have closed, and when.
    pub(super) closed: HashMap<NodeNumber, (Handle, OpenFile, Instant)>,
}

/// The renewal of the directories' attributes before the freeze.
#[derive(Debug, Default)]
pub(super) struct Renewal {
    /// Those without a pending request, so that a hung mount holds up no other.
    pub(super) idle: Vec<NodeId>,
    pub(super) asked_at: Option<Instant>,
}

/// A call may end without a request, so it is taken to be over after this long without one.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(2);

/// A system call that is being repeated. The kernel would pass on a second `ESTALE`.
#[derive(Debug)]
pub(super) struct Retry {
    /// The nodes that have failed it or that it has just looked up, whose entries are not checked.
    pub(super) nodes: Vec<NodeNumber>,
    pub(super) answered_at: Instant,
}

/// By TID.
#[derive(Debug, Default)]
pub(super) struct Retries(pub(super) HashMap<u32, Retry>);

impl Retries {
    pub(super) fn get(&self, tid: u32) -> Option<&Retry> {
        self.0
            .get(&tid)
            .filter(|retry| retry.answered_at.elapsed() < RETRY_TIME)
    }

    pub(super) fn contains(&self, tid: u32) -> bool {
        self.get(tid).is_some()
    }

    pub(super) fn note(&mut self, tid: u32, nodes: Vec<NodeNumber>) {
        let answered_at = Instant::now();
        self.0.insert(tid, Retry { nodes, answered_at });
    }

    pub(super) fn prune(&mut self) {
        self.0
            .retain(|_, retry| retry.answered_at.elapsed() < RETRY_TIME);
    }
}

/// A FUSE request to write.
pub(super) struct Write {
    pub(super) handle: Handle,
    /// For an append, where this host's kernel believes the end to be.
    pub(super) offset: u64,
    pub(super) appends: bool,
    pub(super) is_write_back: bool,
    pub(super) is_synchronous: bool,
    /// Whether its task lacks `CAP_FSETID`.
    pub(super) kills_suid: bool,
    pub(super) data: Vec<u8>,
}

impl Write {
    pub(super) fn end(&self) -> u64 {
        self.offset.saturating_add(self.data.len() as u64)
    }

    pub(super) fn continues(&self, last: &Self) -> bool {
        (self.handle, self.appends, self.is_write_back)
            == (last.handle, last.appends, last.is_write_back)
            && (self.appends || self.offset == last.end())
            && last.data.len() + self.data.len() <= MAX_DATA as usize
    }
}

#[derive(Default)]
pub(super) struct Writes {
    /// What is not sent yet, with its node.
    pub(super) unsent: Option<(NodeId, Write)>,
    /// Until when that waits for the rest of an append.
    pub(super) held_until: Option<Instant>,
    /// The bytes that are sent and not answered.
    pub(super) unanswered: usize,
    /// Until when nothing more is sent for its own sake.
    pub(super) quiet_until: Option<Instant>,
    /// The read-only files that the server has yet to close.
    pub(super) closed: Vec<Handle>,
    /// The pending requests that are not sent, each with the writes whose answers it waits for.
    pub(super) flushes: Vec<(u64, Vec<u64>)>,
}

impl Writes {
    pub(super) fn is_idle(&self) -> bool {
        self.unsent.is_none() && self.unanswered == 0
    }
}

/// The entries of a directory at home.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Each name with its inode number and `d_type`, in the home node's order. overlayfs lists its lowest layer first, so a
    /// process that migrates in the middle of a listing can go on with it.
    pub(super) entries: Vec<(Vec<u8>, u64, u8)>,
    pub(super) names: HashSet<Vec<u8>>,
}

#[derive(Debug)]
pub(super) struct Node {
    /// Relative to the root directory.
    pub(super) path: Vec<u8>,
    pub(super) attributes: Attributes,
    /// While it is open, each further open gets that version: they share the page cache.
    pub(super) handles: Vec<Handle>,
}

/// Nodes are never forgotten. There are no more than both hosts have files in those directories.
pub(super) struct FillIn {
    pub(super) notifier: Notifier,
    /// By node ID, which starts at 1.
    pub(super) nodes: Vec<Node>,
    pub(super) by_path: HashMap<Vec<u8>, u64>,
    pub(super) listings: HashMap<Vec<u8>, Arc<Listing>>,
    /// The directories that the user may not read. Their listings are empty, but he may be allowed to search them.
    pub(super) unreadable: HashSet<Vec<u8>>,
}

#[derive(Debug)]
pub(super) struct ReadAhead {
    pub(super) device: u64,
    pub(super) kib: u64,
    /// The least time to an answer on this link.
    pub(super) round_trip: Duration,
}

impl ReadAhead {
    pub(super) fn new(device: u64) -> Self {
        Self {
            device,
            kib: MIN_READ_AHEAD_KIB,
            round_trip: Duration::MAX,
        }
    }

    pub(super) fn restart(&mut self) {
        self.round_trip = Duration::MAX;
    }
}
