// SPDX-License-Identifier: GPL-2.0
//! Finds the unix sockets whose peer is in another member.
//!
//! Such a socket is described as one whose peer is closed. That is restored with a temporary peer, which the sibling keeps.

use crate::siblings::census::FrozenGroup;
use crate::siblings::census::Snapshot;
use crate::siblings::unix_diag;
use crate::siblings::unix_diag::UnixFacts;
use pmig_image::siblings;
use pmig_image::socket_states::Link;
use pmig_image::socket_states::Links;
use pmig_image::tree::Tree;
use pmig_image::unix::UnixSocketImage;
use pmig_wire::unix::message;
use pmig_wire::unix::property;
use pmig_wire::unix::DATAGRAM;
use std::collections::HashMap;
use std::collections::HashSet;
use std::io;

const ELSEWHERE: u32 = property::PEER_OUTSIDE | property::PEER_PENDING;

struct Peers<'a> {
    snapshot: &'a Snapshot<(u64, UnixFacts)>,
    sockets: HashMap<u64, &'a UnixFacts>,
    /// The listener of each client that waits to be accepted.
    listeners: HashMap<u64, u64>,
}

impl<'a> Peers<'a> {
    fn of(snapshot: &'a Snapshot<(u64, UnixFacts)>) -> Self {
        let (mut sockets, mut listeners) = (HashMap::new(), HashMap::new());
        for (inode, facts) in &snapshot.sockets {
            sockets.insert(*inode, facts);
            listeners.extend(facts.clients.iter().map(|client| (*client, *inode)));
        }
        Self {
            snapshot,
            sockets,
            listeners,
        }
    }

    fn link(&self, end: &UnixSocketImage, inode: u64) -> Option<Link> {
        let snapshot = self.snapshot;
        // A survey is never restored, so any link will do for a connection that has ended meanwhile.
        let ended = snapshot.is_running().then_some(Link::Takes(inode));
        if let Some(listener) = self.listeners.get(&inode) {
            return snapshot.is_inside(*listener).then_some(Link::Takes(inode));
        }
        let peer = match self.sockets.get(&inode) {
            None => return ended.filter(|_| !snapshot.census.has(inode)),
            Some(own) if own.peer == 0 => return ended,
            Some(own) => own.peer,
        };
        let is_datagram = end.socket.kind.get() == DATAGRAM;
        let facts = match self.sockets.get(&peer) {
            // Both ends of a stream are in one network namespace.
            None => return ended.filter(|_| !is_datagram),
            found => found.filter(|_| snapshot.is_inside(peer))?,
        };
        if is_datagram && facts.peer != inode {
            return facts.has_name.then_some(Link::SendsTo(peer));
        }
        // An accepted socket inherits its name, so it must come from its listener.
        let creates = match (is_datagram, !end.name.is_empty(), facts.has_name) {
            (true, ..) | (_, false, false) => inode < peer,
            (_, true, true) => !end.has(property::OWN_NAME),
            (_, has_name, _) => has_name,
        };
        Some(if creates {
            Link::Creates(peer)
        } else {
            Link::Takes(inode)
        })
    }

    /// Links the connections in an accept queue. Returns whether no client stays behind.
    fn link_queue(&self, tree: &Tree, (id, inode): (u32, u64), links: &mut Links) -> bool {
        let clients = self
            .sockets
            .get(&inode)
            .map_or(&[][..], |facts| &facts.clients);
        let is_inside = |client: &u64| self.snapshot.is_inside(*client);
        if self.snapshot.is_running() {
            return clients.iter().all(is_inside);
        }
        let queue = tree
            .socket_states
            .pending
            .iter()
            .filter(|(_, listener)| **listener == id);
        let queue: Vec<_> = queue.filter_map(|(id, _)| tree.unix_socket(*id)).collect();
        if queue.len() != clients.len() {
            return false;
        }
        let foreign = queue
            .iter()
            .zip(clients)
            .filter(|(end, _)| end.has(property::PEER_OUTSIDE));
        let (inside, outside): (Vec<_>, Vec<_>) =
            foreign.partition(|(_, client)| is_inside(client));
        links.extend(
            inside
                .into_iter()
                .map(|(end, client)| (end.id(), Link::Creates(*client))),
        );
        outside.is_empty()
    }
}

pub(super) fn link(tree: &mut Tree, frozen: Option<&FrozenGroup>) -> io::Result<()> {
    let (mut links, mut complete) = (Links::new(), HashSet::new());
    let is_open =
        |end: &&UnixSocketImage| end.socket.flags.get() & (ELSEWHERE | property::PENDING) != 0;
    let open: Vec<_> = tree.unix_sockets.iter().filter(is_open).collect();
    if !open.is_empty() {
        let snapshot = Snapshot::take(
            siblings::group(tree),
            frozen,
            |census| census.list(unix_diag::all),
            |socket| socket.0,
        )?;
        let peers = Peers::of(&snapshot);
        for end in open {
            let Some(inode) = tree.file(end.id()).map(|of| of.file.inode.get()) else {
                continue;
            };
            if !end.has(property::LISTENING) {
                links.extend(peers.link(end, inode).map(|link| (end.id(), link)));
            } else if peers.link_queue(tree, (end.id(), inode), &mut links) {
                complete.insert(end.id());
            }
        }
    }
    for end in &mut tree.unix_sockets {
        let flags = end.socket.flags.get();
        end.socket.flags.set(match links.get(&end.id()) {
            Some(Link::SendsTo(_)) => flags & !ELSEWHERE,
            Some(_) => flags & !ELSEWHERE | property::PEER_CLOSED,
            None if complete.contains(&end.id()) => flags & !property::PENDING,
            None => flags,
        });
    }
    tree.socket_links.extend(links);
    adopt_messages(tree);
    Ok(())
}

/// Lets the data that a sibling has sent over a connection be sent again, even if it has closed its end since.
fn adopt_messages(tree: &mut Tree) {
    let (pids, root): (HashSet<u32>, _) = (tree.numbers().collect(), tree.pid());
    let mut messages = std::mem::take(&mut tree.unix_messages);
    for queued in messages.iter_mut().map(|queued| &mut queued.message) {
        let is_connection = |end: &&UnixSocketImage| {
            end.has(property::PEER_CLOSED)
                && (end.socket.kind.get() != DATAGRAM || siblings::link(tree, end.id()).is_some())
        };
        let Some(end) = tree.unix_socket(queued.file.get()).filter(is_connection) else {
            continue;
        };
        queued.flags &= !message::SENDER_OUTSIDE;
        // All that is sent before `accept` has credentials. The restore helper can name only a PID of its own tree, which
        // will do for a receiver that does not ask for it.
        let asks = end.has(property::PASS_CREDENTIALS) || end.has(property::PASS_PIDFD);
        if queued.flags.get() & message::CREDENTIALS != 0
            && !asks
            && !pids.contains(&queued.pid.get())
        {
            queued.pid.set(root);
        }
    }
    tree.unix_messages = messages;
}

/// Drops the unaccepted connections whose clients stay. Their listeners have [`property::PENDING`].
pub(super) fn drop_foreign_pending(tree: &mut Tree) {
    let is_foreign = |id: &u32| {
        tree.unix_socket(*id)
            .is_some_and(|end| end.has(property::PEER_OUTSIDE))
    };
    let foreign: HashSet<u32> = tree
        .socket_states
        .pending
        .keys()
        .copied()
        .filter(is_foreign)
        .collect();
    tree.socket_states
        .pending
        .retain(|id, _| !foreign.contains(id));
    tree.unix_sockets.retain(|end| !foreign.contains(&end.id()));
    tree.unix_messages
        .retain(|queued| !foreign.contains(&queued.message.file.get()));
}
