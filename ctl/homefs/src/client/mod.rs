// SPDX-License-Identifier: GPL-2.0
//! The client: a FUSE daemon that ends with its mounts.

mod calls;
mod fallback;
mod fuse;
mod nodes;
mod queue;
mod replies;

use crate::client::nodes::NodeId;
use crate::client::nodes::Nodes;
use crate::client::nodes::Side;
use crate::protocol;
use crate::protocol::failed;
use crate::protocol::Answer;
use crate::protocol::Attributes;
use crate::protocol::Handle;
use crate::protocol::LockAction;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::Target;
use crate::store::Store;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::SigSet;
use pmig_relay::files::ClientOutline;
use pmig_relay::files::ClientSetup;
use pmig_relay::files::Place;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::message::Message;
use pmig_relay::program::FILE_CLIENT;
use pmig_relay::spec::Origin;
use pmig_relay::stream::Incoming;
use pmig_relay::stream::Stream;
use pmig_sys::job;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::time::Instant;

/// The ID of requests whose answer nobody waits for. FUSE never uses it.
const NO_REPLY: u64 = 0;

/// The FUSE request and the TID of its task.
type Caller = (u64, u32);

/// What is done with an answer.
type Sequel = Box<dyn FnOnce(&mut Client, Side, &Request, Answer)>;

struct Pending {
    tid: u32,
    request: Request,
    side: Side,
    sequel: Sequel,
}

#[derive(Debug)]
struct OpenFile {
    node: NodeId,
    side: Side,
    /// What it was opened as, if only for reading.
    read_only: Option<Attributes>,
    was_locked: bool,
}

struct Client {
    setup: ClientSetup,
    stream: Stream,
    local: Store,
    nodes: Nodes,
    files: HashMap<Handle, OpenFile>,
    last_handle: Handle,
    pending: BTreeMap<u64, Pending>,
    /// `None` while the processes are restored.
    origin: Option<Origin>,
    unlinked_at: Option<Instant>,
    is_severed: bool,
    /// Whether the processes have changed something at home, or opened a file that this host does not have.
    needs_home: bool,
    has_locked: bool,
    is_unmounted: bool,
}

/// Serves the FUSE connection `device`. `roots` are the directories that its mounts cover.
pub(crate) fn run(
    mailbox: &Mailbox,
    setup: ClientSetup,
    roots: Vec<OwnedFd>,
    device: OwnedFd,
) -> io::Result<()> {
    prctl::set_name(FILE_CLIENT)?;
    // At a shutdown the processes may write until they end.
    SigSet::all().thread_block()?;
    crate::become_user(&setup.user)?;
    let queue = fuse::start(device)?;
    let mut client = Client {
        local: Store::new(setup.roots.iter().copied().zip(roots)),
        setup,
        stream: Stream::default(),
        nodes: Nodes::default(),
        files: HashMap::new(),
        last_handle: 0,
        pending: BTreeMap::new(),
        origin: None,
        unlinked_at: None,
        is_severed: false,
        needs_home: false,
        has_locked: false,
        is_unmounted: false,
    };
    mailbox.sign(mailbox::STARTED);
    while !client.is_unmounted {
        let timeouts = [client.watch_link(), client.local.timeout()];
        client.stream.flush();
        let mut entries = [mailbox.entry(), client.stream.entry(), queue.entry()];
        job::poll(&mut entries, timeouts.into_iter().flatten().min())?;
        if entries[1].revents & !libc::POLLOUT != 0 {
            client.receive();
        }
        if entries[0].revents != 0 {
            client.obey(mailbox);
        }
        if entries[2].revents != 0 {
            queue.take().for_each(|work| work(&mut client));
        }
        for (_, id, answer) in client.local.retry() {
            client.finish(id, Side::Local, answer);
        }
    }
    client.stream.notify(&Notice::Done);
    client.stream.flush_all();
    Ok(())
}

impl Client {
    fn side(&self) -> Side {
        match self.is_severed {
            true => Side::Local,
            false => Side::Home,
        }
    }

    /// Returns how a node is reached. An open file is still right after a rename or an unlink at home.
    fn target(&self, id: NodeId) -> Option<Target> {
        let node = self.nodes.get(id)?;
        let on = |side: Side| {
            let mut all = node.handles.iter().copied();
            all.find(|handle| self.files.get(handle).is_some_and(|own| own.side == side))
        };
        let path = || node.place.clone().map(Target::Path);
        let open = |side| on(side).map(Target::Open);
        open(self.side())
            .or_else(path)
            .or_else(|| open(Side::Local))
    }

    /// Returns how a node is opened. The restore knows the twins by their paths.
    fn target_to_open(&self, id: NodeId) -> Option<Target> {
        let place = self.nodes.get(id)?.place.clone();
        let twin = place.filter(|place| self.is_twin(place));
        twin.map(Target::Path).or_else(|| self.target(id))
    }

    fn is_twin(&self, place: &Place) -> bool {
        self.origin.is_none() && self.setup.twins.contains(place)
    }

    /// Carries out a request where it belongs.
    fn call(&mut self, (id, tid): Caller, request: Request, data: &[u8], sequel: Sequel) {
        let file = request.handle().and_then(|handle| self.files.get(&handle));
        let side = match &request {
            Request::Open {
                target: Target::Path(place),
                ..
            } if request.only_reads() && self.is_twin(place) => Side::Local,
            _ => file.map_or(self.side(), |file| file.side),
        };
        let mut answer = None;
        match side {
            Side::Local => answer = self.local.apply(0, id, request.clone(), data),
            Side::Home if self.is_severed => answer = Some(failed(Errno::EIO)),
            Side::Home => {
                self.needs_home |= !request.only_reads();
                protocol::send(&mut self.stream, id, &request, data);
            }
        }
        let pending = Pending {
            tid,
            request,
            side,
            sequel,
        };
        self.pending.insert(id, pending);
        if let Some(answer) = answer {
            self.finish(id, side, answer);
        }
    }

    /// Carries out a request without an answer.
    fn tell(&mut self, side: Side, request: Request) {
        match side {
            Side::Local => drop(self.local.apply(0, NO_REPLY, request, &[])),
            Side::Home if self.is_severed => {}
            Side::Home => protocol::send(&mut self.stream, NO_REPLY, &request, &[]),
        }
    }

    fn finish(&mut self, id: u64, side: Side, answer: Answer) {
        let Some(pending) = self.pending.remove(&id) else {
            return;
        };
        let is_abandoned = side != pending.side;
        if let (Request::Open { handle, .. }, true) = (&pending.request, is_abandoned) {
            self.tell(pending.side, Request::Close(*handle));
        }
        (pending.sequel)(self, side, &pending.request, answer);
    }

    fn new_handle(&mut self) -> Handle {
        self.last_handle += 1;
        self.last_handle
    }

    fn opened(&mut self, handle: Handle, file: OpenFile) {
        if let Some(node) = self.nodes.get_mut(file.node) {
            node.handles.push(handle);
        }
        self.needs_home =
            self.needs_home || (file.side == Side::Home && self.twin(&file).is_none());
        self.files.insert(handle, file);
    }

    /// Releases the POSIX locks of `owner`, which has closed a file descriptor of `handle`.
    fn flush(&mut self, node: NodeId, handle: Handle, owner: u64) {
        let mut all = self
            .nodes
            .get(node)
            .into_iter()
            .flat_map(|node| &node.handles);
        let is_locked = all.any(|own| self.files.get(own).is_some_and(|file| file.was_locked));
        if let Some(side) = self
            .files
            .get(&handle)
            .filter(|_| is_locked)
            .map(|file| file.side)
        {
            self.tell(side, Request::Flush(handle, owner));
        }
    }

    fn close(&mut self, handle: Handle) {
        let Some(file) = self.files.remove(&handle) else {
            return;
        };
        if let Some(node) = self.nodes.get_mut(file.node) {
            node.handles.retain(|own| *own != handle);
        }
        self.tell(file.side, Request::Close(handle));
    }

    /// Ends the wait for a lock, because its task has a signal. Other requests are as uninterruptible as on a disk.
    fn interrupt(&mut self, id: u64) {
        let waits = |own: &&Pending| matches!(own.request, Request::Lock(lock) if lock.action == LockAction::Wait);
        if let Some(side) = self.pending.get(&id).filter(waits).map(|own| own.side) {
            self.tell(side, Request::Cancel(id));
        }
    }

    fn receive(&mut self) {
        for incoming in self.stream.receive() {
            match incoming {
                _ if self.is_severed => {}
                Incoming::Message(Message::File, bytes) => {
                    if let Some((id, answer)) = protocol::parse::<Outcome>(&bytes) {
                        let answer = answer.map(|(outcome, data)| (outcome, data.to_vec()));
                        self.finish(id, Side::Home, answer.unwrap_or(failed(Errno::EIO)));
                    }
                }
                Incoming::Notice(Notice::Severed | Notice::Done) => self.sever(),
                _ => {}
            }
        }
    }

    fn obey(&mut self, mailbox: &Mailbox) {
        match mailbox.next() {
            Some((Order::Link, Some(socket))) => {
                self.stream.attach(socket);
                if self.is_severed {
                    self.stream.notify(&Notice::Done);
                }
            }
            Some((Order::Keep(origin), _)) => self.origin = origin,
            Some((Order::Sever, _)) => self.sever(),
            Some((Order::Describe { .. }, Some(agent))) => {
                let outline = ClientOutline {
                    image: self.setup.image.clone(),
                    origin: self.origin.clone(),
                    is_linked: self.stream.is_linked(),
                    is_severed: self.is_severed,
                    has_locked: self.has_locked,
                    locked_files: self.files.values().filter(|own| own.was_locked).count() as u32,
                };
                // The agent takes a closed socket as a failure too.
                let _ = mailbox::send(agent.as_fd(), &outline, &[]);
            }
            _ => {}
        }
    }
}
