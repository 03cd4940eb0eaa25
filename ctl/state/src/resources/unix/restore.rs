// SPDX-License-Identifier: GPL-2.0
//! Restores unix sockets. They are created and connected with the other files, and filled once all processes exist.

use crate::image::tree::Tree;
use crate::resources::files::opener::status_flags;
use crate::resources::syslog;
use crate::resources::unix::address::address;
use crate::resources::unix::image::UnixQueuedMessage;
use crate::resources::unix::image::UnixSocketImage;
use crate::resources::unix::socket_paths::enter;
use crate::restorer::batch::BATCH;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FdStore;
use crate::restorer::fdstore::FileRestorer;
use crate::restorer::syscall_list::args;
use crate::restorer::syscall_list::Argument;
use crate::restorer::syscall_list::Call;
use crate::restorer::syscall_list::Data;
use crate::restorer::syscall_list::List;
use crate::restorer::vessel::Vessel;
use libc::SO_PASSPIDFD;
use pmig_wire::record::Kind;
use pmig_wire::unix::message;
use pmig_wire::unix::property;
use pmig_wire::unix::DATAGRAM;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::collections::HashSet;

/// Bytes of data sent by one list.
const BYTES: usize = 1 << 19;
/// Temporary send buffer size: data that fitted on the source may be accounted differently here.
const TEMPORARY_BUFFER_SIZE: u32 = 1 << 29;
/// Temporary listen backlog during restore.
const BACKLOG: u32 = 4096;
const SO_PASSRIGHTS: i32 = linux_raw_sys::net::SO_PASSRIGHTS as i32;

/// Options that a connection inherits from its listener: the flag, the option, and whether a new socket has it.
const INHERITED: [(u32, i32, bool); 4] = [
    (property::PASS_CREDENTIALS, libc::SO_PASSCRED, false),
    (property::PASS_SECURITY, libc::SO_PASSSEC, false),
    (property::PASS_PIDFD, SO_PASSPIDFD, false),
    (property::PASS_RIGHTS, SO_PASSRIGHTS, true),
];

const CLOSE_ON_EXEC: u32 = libc::SOCK_CLOEXEC as u32;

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

/// See [`crate::restorer::unconnectable_unix_sockets`].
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
    for end in all.iter().filter(|end| end.has(property::LISTENING)) {
        builder.listener(end)?;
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
                .socket_paths
                .borrow_mut()
                .clear(self.restorer.tree, end)?;
            let namer = self.restorer.creator_of(end.id())?;
            let paths = self.restorer.socket_paths.borrow();
            paths.bind(list, socket, end, namer);
        }
        Ok(())
    }

    fn settle(&self, end: &UnixSocketImage) -> Result<(), VesselError> {
        self.restorer
            .socket_paths
            .borrow_mut()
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
        let paths = self.restorer.socket_paths.borrow();
        let (name, working) = paths.approach(list, end);
        let (place, length) = address(list, name);
        let arguments = [socket.into(), place.into(), length.into()];
        list.call("connect a unix socket", libc::SYS_connect, &arguments);
        if let Some(working) = working {
            enter(list, working);
        }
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
        if self.begun.contains(&end.id()) {
            return Ok(());
        }
        let tree = self.restorer.tree;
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
                    .temporary_peers
                    .borrow_mut()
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

/// Resends the queued messages and applies the socket options. The processes must exist, since messages carry their
/// sender's PID.
pub(crate) fn fill(
    restore_helper: &Vessel,
    tree: &Tree,
    store: &FdStore,
) -> Result<(), VesselError> {
    let mut sender = Sender {
        restore_helper,
        tree,
        store,
        batch: Messages::default(),
        enlarged: HashSet::new(),
    };
    for waiting in &tree.unix_messages {
        sender.send(waiting)?;
    }
    sender.flush()?;
    for some in tree.unix_sockets.chunks(BATCH) {
        let mut list = List::new();
        let is_open = |end: &&UnixSocketImage| !tree.socket_states.pending.contains_key(&end.id());
        for end in some.iter().filter(is_open) {
            settings(&mut list, tree, store, end)?;
        }
        restore_helper.run(&list)?;
    }
    Ok(())
}

/// A batch of messages, with the pointers to patch once the list is complete.
#[derive(Default)]
struct Messages {
    list: List,
    pointers: Vec<(Data, usize, Data)>,
    count: usize,
}

struct Sender<'a> {
    restore_helper: &'a Vessel,
    tree: &'a Tree,
    store: &'a FdStore,
    batch: Messages,
    /// The fds whose send buffer has been enlarged.
    enlarged: HashSet<u32>,
}

impl Sender<'_> {
    fn flush(&mut self) -> Result<(), VesselError> {
        let Messages {
            mut list, pointers, ..
        } = std::mem::take(&mut self.batch);
        let base = self.restore_helper.list_address();
        for (header, offset, to) in pointers {
            let address = list.address_of(to, base);
            list.set_word(header, offset, address);
        }
        self.restore_helper.run(&list)?;
        Ok(())
    }

    /// Returns the restore helper's fd of a message's sender, and whether it needs a destination address.
    fn sender(&self, waiting: &UnixQueuedMessage) -> Result<Option<(u32, bool)>, VesselError> {
        let id = waiting.message.file.get();
        let receiver = self.tree.unix_socket(id);
        let (Some(receiver), sender) = (receiver, waiting.message.sender.get()) else {
            return Ok(None);
        };
        if receiver.socket.kind.get() == DATAGRAM {
            if let Some(sender) = self.tree.unix_socket(sender) {
                let number = self.store.fd_of(sender.id())?;
                return Ok(Some((number, sender.peer() != id)));
            }
        }
        if let Some(number) = self.store.temporary_peers.get(&id) {
            return Ok(Some((*number, false)));
        }
        match receiver.peer() {
            0 => Ok(None),
            peer => Ok(Some((self.store.fd_of(peer)?, false))),
        }
    }

    fn send(&mut self, waiting: &UnixQueuedMessage) -> Result<(), VesselError> {
        let sender = self.sender(waiting)?;
        let full = self.batch.list.size() + waiting.bytes.len() > BYTES;
        if full || self.batch.count >= BATCH {
            self.flush()?;
        }
        let list = &mut self.batch.list;
        self.batch.count += 1;
        let mut temporary_sender = None;
        let mut header = vec![0u8; 56];
        let mut to = None;
        let mut number = 0;
        match sender {
            Some((own, names)) => {
                number = own;
                to = names.then_some(());
            }
            None => {
                // The sender was unnamed and is closed.
                let how = DATAGRAM | CLOSE_ON_EXEC;
                let arguments = args![libc::AF_UNIX, how, 0];
                let made = list.call("create a unix socket", libc::SYS_socket, arguments);
                temporary_sender = Some(made);
                to = to.or(Some(()));
            }
        }
        let room = list.data(&TEMPORARY_BUFFER_SIZE.to_le_bytes());
        let force = |list: &mut List, socket: Argument| {
            let arguments = &[
                socket,
                libc::SOL_SOCKET.into(),
                libc::SO_SNDBUFFORCE.into(),
                room.into(),
                4u32.into(),
            ];
            list.call(
                "enlarge the send buffer of a unix socket",
                libc::SYS_setsockopt,
                arguments,
            );
        };
        if let Some(made) = temporary_sender {
            force(list, made.into());
        } else if self.enlarged.insert(number) {
            force(list, number.into());
        }
        let bytes = list.data(&waiting.bytes);
        let vector = list.words(&[0, waiting.bytes.len() as u64]);
        self.batch.pointers.push((vector, 0, bytes));
        let control = control(waiting, self.store)?;
        let mut working = None;
        let name = match to.and(self.tree.unix_socket(waiting.message.file.get())) {
            Some(receiver) => {
                let name;
                (name, working) = self.store.socket_paths.approach(list, receiver);
                let (place, length) = address(list, name);
                if let Some(size) = header.get_mut(8..12) {
                    size.copy_from_slice(&(length as u32).to_le_bytes());
                }
                Some(place)
            }
            None => None,
        };
        for (offset, value) in [(24, 1), (40, control.len() as u64)] {
            if let Some(word) = header.get_mut(offset..offset + 8) {
                word.copy_from_slice(&value.to_le_bytes());
            }
        }
        let header = list.data(&header);
        if let Some(name) = name {
            self.batch.pointers.push((header, 0, name));
        }
        self.batch.pointers.push((header, 16, vector));
        if !control.is_empty() {
            let control = list.data(&control);
            self.batch.pointers.push((header, 32, control));
        }
        // The restore helper must never block, since nothing reads.
        let how = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        let expected = waiting.bytes.len() as u64;
        let what = "fill a unix socket";
        match temporary_sender {
            Some(made) => {
                let arguments = args![made, header, how];
                list.expect(what, libc::SYS_sendmsg, arguments, expected);
                list.call("close a unix socket", libc::SYS_close, args![made]);
            }
            None => {
                let arguments = args![number, header, how];
                list.expect(what, libc::SYS_sendmsg, arguments, expected);
            }
        }
        if let Some(working) = working {
            enter(list, working);
        }
        Ok(())
    }
}

/// Encodes the `SCM_CREDENTIALS` and `SCM_RIGHTS` control messages.
fn control(waiting: &UnixQueuedMessage, store: &FdStore) -> Result<Vec<u8>, VesselError> {
    let mut bytes = Vec::new();
    let mut add = |kind: i32, data: &[u8]| {
        bytes.extend_from_slice(&(16 + data.len() as u64).to_le_bytes());
        bytes.extend_from_slice(&libc::SOL_SOCKET.to_le_bytes());
        bytes.extend_from_slice(&kind.to_le_bytes());
        bytes.extend_from_slice(data);
        bytes.resize(bytes.len().next_multiple_of(8), 0);
    };
    let own = &waiting.message;
    if own.flags.get() & message::CREDENTIALS != 0 {
        let words = [own.pid, own.uid, own.gid].map(|word| word.get().to_le_bytes());
        add(libc::SCM_CREDENTIALS, words.as_flattened());
    }
    if !waiting.rights.is_empty() {
        let mut numbers = Vec::new();
        for right in &waiting.rights {
            numbers.extend_from_slice(&store.fd_of(*right)?.to_le_bytes());
        }
        add(libc::SCM_RIGHTS, &numbers);
    }
    Ok(bytes)
}

fn set_option(list: &mut List, socket: u32, option: i32, value: &[u8]) {
    let place = list.data(value);
    let arguments = args![socket, libc::SOL_SOCKET, option, place, value.len()];
    let what = format!("set option {option} of a unix socket");
    list.call(what, libc::SYS_setsockopt, arguments);
}

/// Appends the calls that restore a socket's options and state. They must follow all sends to or through it.
fn settings(
    list: &mut List,
    tree: &Tree,
    store: &FdStore,
    end: &UnixSocketImage,
) -> Result<(), VesselError> {
    let number = store.fd_of(end.id())?;
    let own = &end.socket;
    let set = |list: &mut List, option: i32, value: &[u8]| set_option(list, number, option, value);
    if end.has(property::RESET) {
        // Its peer resets the connection when it is closed with this byte unread (`unix_release_sock()`).
        let how = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        let arguments = args![number, list.data(&[0]), 1, how, 0, 0];
        list.call("reset a unix socket", libc::SYS_sendto, arguments);
    }
    let half = |size: u32| (size / 2).to_le_bytes();
    set(list, libc::SO_SNDBUFFORCE, &half(own.send_buffer.get()));
    set(list, libc::SO_RCVBUFFORCE, &half(own.receive_buffer.get()));
    if own.low_water.get() != 1 {
        set(list, libc::SO_RCVLOWAT, &own.low_water.get().to_le_bytes());
    }
    for (option, time) in [
        (libc::SO_SNDTIMEO, own.send_timeout.get()),
        (libc::SO_RCVTIMEO, own.receive_timeout.get()),
    ] {
        if time != 0 {
            let parts = [time / 1_000_000, time % 1_000_000].map(u64::to_le_bytes);
            set(list, option, parts.as_flattened());
        }
    }
    let on = |flag: u32| u32::from(end.has(flag)).to_le_bytes();
    set(list, libc::SO_PASSCRED, &on(property::PASS_CREDENTIALS));
    set(list, SO_PASSPIDFD, &on(property::PASS_PIDFD));
    set(list, SO_PASSRIGHTS, &on(property::PASS_RIGHTS));
    if end.has(property::TIME_STAMPS) {
        let option = match end.has(property::FINE_TIME_STAMPS) {
            true => libc::SO_TIMESTAMPNS,
            false => libc::SO_TIMESTAMP,
        };
        set(list, option, &1u32.to_le_bytes());
    }
    if end.has(property::PASS_SECURITY) {
        set(list, libc::SO_PASSSEC, &1u32.to_le_bytes());
    }
    if own.peek_offset.get() != -1 {
        set(
            list,
            libc::SO_PEEK_OFF,
            &own.peek_offset.get().to_le_bytes(),
        );
    }
    if let Some(of) = tree.file(end.id()) {
        let arguments = args![number, libc::F_SETFL, status_flags(of)];
        list.call("set the flags of a unix socket", libc::SYS_fcntl, arguments);
    }
    if end.has(property::LISTENING) {
        let arguments = args![number, own.backlog.get()];
        list.call("listen", libc::SYS_listen, arguments);
    }
    // This includes directions that the peer has shut down or closed.
    let shutdown = own.shutdown.get();
    if shutdown != 0 {
        let arguments = args![number, shutdown - 1];
        list.call("shut down a unix socket", libc::SYS_shutdown, arguments);
    }
    Ok(())
}
