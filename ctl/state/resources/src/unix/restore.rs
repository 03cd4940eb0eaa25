// SPDX-License-Identifier: GPL-2.0
//! Creates, binds and connects unix sockets, when the other files are restored.

use crate::engine::fdstore::FileRestorer;
use crate::service::activation;
use crate::syslog;
use crate::unix::options::set_option;
use crate::unix::options::INHERITED;
use crate::unix::socket_paths::SocketPaths;
use pmig_host::error::VesselError;
use pmig_image::siblings;
use pmig_image::socket_states::Link;
use pmig_image::tree::Tree;
use pmig_image::unix::UnixSocketImage;
use pmig_vessels::batch::BATCH;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Argument;
use pmig_vessels::syscall_list::Call;
use pmig_vessels::syscall_list::List;
use pmig_wire::record::Kind;
use pmig_wire::unix::property;
use pmig_wire::unix::DATAGRAM;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::collections::HashSet;

/// Temporary listen backlog during restore.
const BACKLOG: u32 = 4096;

pub(super) const CLOSE_ON_EXEC: u32 = libc::SOCK_CLOEXEC as u32;

/// The type of a socket, its name, and the path of its file.
type Binding<'a> = (u32, &'a [u8], &'a [u8]);

/// Creates unix sockets in the restore helper.
struct Builder<'a> {
    restorer: &'a FileRestorer<'a>,
    /// The fd of each listener and the socket that it was bound as. Listeners that no process has are temporary.
    listeners: HashMap<Binding<'a>, (u32, &'a UnixSocketImage)>,
    made: HashMap<u32, u32>,
    /// Sockets that are created or queued in `pairs`.
    begun: HashSet<u32>,
    /// Socket pairs that are queued for creation.
    pairs: Vec<(&'a UnixSocketImage, Option<&'a UnixSocketImage>)>,
}

/// Returns the open file IDs of unix sockets that cannot be reconnected, because their peers are unnamed and connected
/// to other sockets.
pub(crate) fn one_sided(tree: &Tree) -> Vec<u32> {
    let is_one_sided = |end: &&UnixSocketImage| {
        end.socket.kind.get() == DATAGRAM
            && tree.unix_socket(end.peer()).is_some_and(|peer| {
                let is_pair = peer.peer() == end.id() && peer.id() != end.id();
                !is_pair && peer.name.is_empty()
            })
    };
    let all = tree.unix_sockets.iter().filter(is_one_sided);
    let mut all: Vec<u32> = all.map(UnixSocketImage::id).collect();
    if !tree.socket_states.pending.is_empty() {
        // The module sets `SO_PEERCRED` of a pending connection through a descriptor of its client or its listener.
        let uses = LazyCell::new(|| tree.uses());
        let is_closed = |id: u32| uses.descriptors(id).is_empty();
        let pending = tree.socket_states.pending.iter();
        all.extend(pending.filter_map(|(id, listener)| {
            let client = tree.unix_socket(*id)?.peer();
            (is_closed(client) && is_closed(*listener)).then_some(*listener)
        }));
    }
    all
}

/// Creates all unix sockets.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    let mut builder = Builder {
        restorer,
        listeners: HashMap::new(),
        made: HashMap::new(),
        begun: HashSet::new(),
        pairs: Vec::new(),
    };
    let all = &restorer.tree.unix_sockets;
    for end in all {
        if activation::is_activated(restorer.tree, end.id()) {
            // New clients may be in its queue, so its accepted sockets come from a temporary listener.
            builder.keep(end, activation::adopt_unix(restorer, end)?);
        } else if end.has(property::LISTENING) {
            builder.listener(end)?;
        }
    }
    let pending = &restorer.tree.socket_states.pending;
    let is_pending = |end: &UnixSocketImage| {
        pending.contains_key(&end.id()) || pending.contains_key(&end.peer())
    };
    for end in all.iter().filter(|end| !is_pending(end)) {
        builder.end(end)?;
    }
    builder.make_pairs()?;
    // Last, because the others are accepted from the same queues.
    for (id, listener) in pending {
        builder.pending(*id, *listener)?;
    }
    // Datagram sockets connect by name, once all named sockets exist.
    for end in all.iter().filter(|end| end.socket.kind.get() == DATAGRAM) {
        builder.connect(end)?;
    }
    for own in &restorer.tree.logs {
        if let Some(number) = builder.made.get(&own.file.get()) {
            syslog::restore::connect(restorer, own, *number)?;
        }
    }
    builder.finish()
}

impl<'a> Builder<'a> {
    fn keep(&mut self, end: &UnixSocketImage, number: u32) {
        self.begun.insert(end.id());
        self.made.insert(end.id(), number);
        self.restorer.keep(end.id(), number);
    }

    /// Appends the creation of an unbound socket for `end`.
    fn socket(&self, list: &mut List, end: &UnixSocketImage) -> Result<Call, VesselError> {
        let opener = self.restorer.opener_of(end.id())?;
        let how = end.socket.kind.get() | CLOSE_ON_EXEC;
        opener.begin(list);
        let arguments = args![libc::AF_UNIX, how, 0];
        let made = list.call("create a unix socket", libc::SYS_socket, arguments);
        opener.end(list);
        Ok(self.restorer.lift(list, made))
    }

    /// Appends `bind` if `end` has a name. Its file is set up afterwards.
    fn bind(
        &self,
        list: &mut List,
        socket: Call,
        end: &UnixSocketImage,
    ) -> Result<(), VesselError> {
        if !end.name.is_empty() {
            self.restorer
                .states
                .get_mut::<SocketPaths>()
                .clear(self.restorer.tree, end)?;
            let namer = self.restorer.creator_of(end.id())?;
            let paths = self.restorer.states.get::<SocketPaths>();
            paths.bind(list, socket, end, namer);
        }
        Ok(())
    }

    fn settle(&self, end: &UnixSocketImage) -> Result<(), VesselError> {
        self.restorer
            .states
            .get_mut::<SocketPaths>()
            .settle(self.restorer.tree, end)
    }

    /// Runs a list that creates and binds one socket. Returns its fd.
    fn run(&self, list: &List, made: Call, end: &UnixSocketImage) -> Result<u32, VesselError> {
        let number = self.restorer.restore_helper.run(list)?.of(made) as u32;
        self.settle(end)?;
        Ok(number)
    }

    /// Appends `connect` to the socket that was bound as `end`.
    fn join(&self, list: &mut List, socket: impl Into<Argument>, end: &UnixSocketImage) {
        let paths = self.restorer.states.get::<SocketPaths>();
        paths.connect(list, socket, end);
    }

    /// Returns the key that a listener shares with the sockets that it accepted.
    fn key(&self, end: &'a UnixSocketImage) -> Binding<'a> {
        let path = self.restorer.tree.unix_path(end);
        (end.socket.kind.get(), &end.name, path)
    }

    /// Creates a listener.
    fn listener(&mut self, end: &'a UnixSocketImage) -> Result<u32, VesselError> {
        let mut list = List::new();
        let made = self.socket(&mut list, end)?;
        self.bind(&mut list, made, end)?;
        let arguments = args![made, BACKLOG];
        list.call("listen", libc::SYS_listen, arguments);
        let number = self.run(&list, made, end)?;
        self.listeners.insert(self.key(end), (number, end));
        if end.has(property::LISTENING) {
            self.keep(end, number);
        }
        Ok(number)
    }

    /// Creates a socket together with its peer.
    fn end(&mut self, end: &'a UnixSocketImage) -> Result<(), VesselError> {
        let tree = self.restorer.tree;
        let is_taken = matches!(siblings::link(tree, end.id()), Some(Link::Takes(_)));
        if is_taken || self.begun.contains(&end.id()) {
            return Ok(());
        }
        let peer = tree.unix_socket(end.peer());
        let is_closed = end.has(property::PEER_CLOSED);
        if end.socket.kind.get() == DATAGRAM {
            let is_pair = peer.is_some_and(|peer| peer.peer() == end.id() && peer.id() != end.id());
            return match peer.filter(|_| is_pair) {
                Some(peer) => self.pair(end, Some(peer)),
                None if is_closed => self.pair(end, None),
                None => self.single(end),
            };
        }
        match (peer, is_closed) {
            (None, false) => self.single(end),
            (None, true) if end.name.is_empty() || end.has(property::OWN_NAME) => {
                self.pair(end, None)
            }
            (None, true) => self.accepted(end, None),
            (Some(peer), _) => match (end.name.is_empty(), peer.name.is_empty()) {
                (true, true) => self.pair(end, Some(peer)),
                (false, true) => self.accepted(end, Some(peer)),
                (true, false) => self.accepted(peer, Some(end)),
                // The accepted end has the listener's name.
                (false, false) if end.has(property::OWN_NAME) => self.accepted(peer, Some(end)),
                (false, false) => self.accepted(end, Some(peer)),
            },
        }
    }

    /// Creates a socket that is unconnected, or is connected by name later.
    fn single(&mut self, end: &UnixSocketImage) -> Result<(), VesselError> {
        let mut list = List::new();
        let made = self.socket(&mut list, end)?;
        self.bind(&mut list, made, end)?;
        let number = self.run(&list, made, end)?;
        self.keep(end, number);
        Ok(())
    }

    /// Queues a `socketpair`. If `peer` is `None`, the other end stays open until it has resent its data.
    fn pair(
        &mut self,
        end: &'a UnixSocketImage,
        peer: Option<&'a UnixSocketImage>,
    ) -> Result<(), VesselError> {
        let has_name = |end: &UnixSocketImage| !end.name.is_empty();
        // Named sockets are set up one at a time. A batch must have one owner, because sockets record the restore
        // helper's supplementary groups.
        let place = |end: &UnixSocketImage| self.restorer.place_of(end.id());
        let is_other = |(first, _): &(&UnixSocketImage, _)| place(first) != place(end);
        let is_alone = has_name(end) || peer.is_some_and(has_name);
        if is_alone || self.pairs.len() >= BATCH || self.pairs.first().is_some_and(is_other) {
            self.make_pairs()?;
        }
        self.begun.insert(end.id());
        self.begun.extend(peer.map(UnixSocketImage::id));
        self.pairs.push((end, peer));
        match is_alone {
            true => self.make_pairs(),
            false => Ok(()),
        }
    }

    /// Creates the queued pairs.
    fn make_pairs(&mut self) -> Result<(), VesselError> {
        let pairs = std::mem::take(&mut self.pairs);
        let mut list = List::new();
        let mut rooms = Vec::with_capacity(pairs.len());
        for (end, _) in &pairs {
            let opener = self.restorer.opener_of(end.id())?;
            let room = list.room(8);
            rooms.push(room);
            let how = end.socket.kind.get() | CLOSE_ON_EXEC;
            opener.begin(&mut list);
            let arguments = args![libc::AF_UNIX, how, 0, room];
            list.call("create a socket pair", libc::SYS_socketpair, arguments);
            opener.end(&mut list);
        }
        let answers = self.restorer.restore_helper.run(&list)?;
        let mut list = List::new();
        let mut lifted = Vec::with_capacity(pairs.len());
        for ((end, peer), room) in pairs.iter().zip(rooms) {
            let ends = answers.two(room);
            let [one, other] = ends.map(|end| self.restorer.lift(&mut list, end));
            self.bind(&mut list, one, end)?;
            if let Some(peer) = peer {
                self.bind(&mut list, other, peer)?;
            }
            lifted.push([one, other]);
        }
        let answers = self.restorer.restore_helper.run(&list)?;
        for ((end, peer), [one, other]) in pairs.into_iter().zip(lifted) {
            self.settle(end)?;
            peer.map_or(Ok(()), |peer| self.settle(peer))?;
            self.keep(end, answers.of(one) as u32);
            self.keep_other(end, peer, answers.of(other) as u32);
        }
        Ok(())
    }

    fn keep_other(&mut self, end: &UnixSocketImage, peer: Option<&UnixSocketImage>, number: u32) {
        match peer {
            Some(peer) => self.keep(peer, number),
            None => drop(
                self.restorer
                    .states
                    .get_mut::<TemporaryPeers>()
                    .0
                    .insert(end.id(), number),
            ),
        }
    }

    /// Creates an accepted socket and its client.
    fn accepted(
        &mut self,
        end: &'a UnixSocketImage,
        peer: Option<&UnixSocketImage>,
    ) -> Result<(), VesselError> {
        let (listener, bound) = match self.listeners.get(&self.key(end)) {
            Some(found) => *found,
            None => (self.listener(end)?, end),
        };
        let mut list = List::new();
        let client = self.socket(&mut list, peer.unwrap_or(end))?;
        if let Some(peer) = peer {
            self.bind(&mut list, client, peer)?;
        }
        self.join(&mut list, client, bound);
        let opener = self.restorer.opener_of(end.id())?;
        opener.begin(&mut list);
        let arguments = args![listener, 0, 0, libc::SOCK_CLOEXEC];
        let server = list.call("accept a connection", libc::SYS_accept4, arguments);
        opener.end(&mut list);
        let server = self.restorer.lift(&mut list, server);
        let answers = self.restorer.restore_helper.run(&list)?;
        peer.map_or(Ok(()), |peer| self.settle(peer))?;
        self.keep(end, answers.of(server) as u32);
        self.keep_other(end, peer, answers.of(client) as u32);
        Ok(())
    }

    /// Creates the client of the connection `id`, which stays in the accept queue of `listener`.
    fn pending(&mut self, id: u32, listener: u32) -> Result<(), VesselError> {
        let tree = self.restorer.tree;
        let (Some(end), Some(bound), Some(number)) = (
            tree.unix_socket(id),
            tree.unix_socket(listener),
            self.made.get(&listener).copied(),
        ) else {
            return Err(VesselError::Incomplete(Kind::UnixPending));
        };
        let peer = tree.unix_socket(end.peer());
        let mut list = List::new();
        let client = self.socket(&mut list, peer.unwrap_or(bound))?;
        if let Some(peer) = peer {
            self.bind(&mut list, client, peer)?;
        }
        // The restore helper must not block if `somaxconn` is smaller here.
        let arguments = args![client, libc::F_SETFL, libc::O_NONBLOCK];
        list.call("set the flags of a unix socket", libc::SYS_fcntl, arguments);
        // The connection inherits these options from its listener in `connect`.
        let changed = INHERITED.iter();
        let changed = changed.filter(|(flag, _, default)| end.has(*flag) != *default);
        for (_, option, default) in changed.clone() {
            set_option(
                &mut list,
                number,
                *option,
                &u32::from(!default).to_le_bytes(),
            );
        }
        self.join(&mut list, client, bound);
        for (_, option, default) in changed {
            set_option(
                &mut list,
                number,
                *option,
                &u32::from(*default).to_le_bytes(),
            );
        }
        let answers = self.restorer.restore_helper.run(&list)?;
        peer.map_or(Ok(()), |peer| self.settle(peer))?;
        self.keep_other(end, peer, answers.of(client) as u32);
        Ok(())
    }

    /// Connects a datagram socket to a peer that is not connected back to it.
    fn connect(&self, end: &UnixSocketImage) -> Result<(), VesselError> {
        let Some(peer) = self.restorer.tree.unix_socket(end.peer()) else {
            return Ok(());
        };
        if peer.peer() == end.id() && peer.id() != end.id() {
            return Ok(());
        }
        let (Some(number), false) = (self.made.get(&end.id()), peer.name.is_empty()) else {
            let object = "a unix socket whose peer has no name and is not connected to it";
            return Err(VesselError::Unsupported {
                object: object.to_owned(),
            });
        };
        let mut list = List::new();
        self.join(&mut list, *number, peer);
        self.restorer.restore_helper.run(&list)?;
        Ok(())
    }

    /// Closes the temporary listeners.
    fn finish(self) -> Result<(), VesselError> {
        let mut list = List::new();
        let made: HashSet<u32> = self.made.into_values().collect();
        for (number, _) in self.listeners.values() {
            if !made.contains(number) {
                list.call("close a unix socket", libc::SYS_close, args![*number]);
            }
        }
        self.restorer.restore_helper.run(&list)?;
        Ok(())
    }
}

/// The restore helper's fds of temporary peers, by the ID of the socket whose real peer is closed or a sibling's.
#[derive(Default)]
pub(crate) struct TemporaryPeers(pub(crate) HashMap<u32, u32>);
