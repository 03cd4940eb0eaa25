// SPDX-License-Identifier: GPL-2.0
//! Restores the receive queues of unix sockets by resending their messages.

use crate::engine::fdstore::FdStore;
use crate::unix::exchange;
use crate::unix::options::settings;
use crate::unix::restore::TemporaryPeers;
use crate::unix::restore::CLOSE_ON_EXEC;
use crate::unix::socket_paths::enter;
use crate::unix::socket_paths::SocketPaths;
use pmig_host::error::VesselError;
use pmig_image::tree::Tree;
use pmig_image::unix::UnixQueuedMessage;
use pmig_image::unix::UnixSocketImage;
use pmig_vessels::batch::BATCH;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Argument;
use pmig_vessels::syscall_list::Data;
use pmig_vessels::syscall_list::List;
use pmig_vessels::unix_address::address;
use pmig_vessels::vessel::Vessel;
use pmig_wire::unix::message;
use pmig_wire::unix::DATAGRAM;
use std::collections::HashSet;

/// Bytes of data sent by one list.
const BYTES: usize = 1 << 19;
/// Temporary send buffer size: data that fitted on the source may be accounted differently here.
const TEMPORARY_BUFFER_SIZE: u32 = 1 << 29;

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
    exchange::await_queues(tree, store)?;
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
        if receiver.socket.kind.get() == DATAGRAM
            && let Some(sender) = self.tree.unix_socket(sender)
        {
            let number = self.store.fd_of(sender.id())?;
            return Ok(Some((number, sender.peer() != id)));
        }
        if let Some(number) = self.store.states.get::<TemporaryPeers>().0.get(&id) {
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
                let paths = self.store.states.get::<SocketPaths>();
                (name, working) = paths.approach(list, receiver);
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
