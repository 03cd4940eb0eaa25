// SPDX-License-Identifier: GPL-2.0
//! The client: a FUSE daemon that ends with its mounts.

mod cache;
pub(crate) mod cached;
mod callers;
mod calls;
mod fallback;
mod fill_in;
mod fuse;
mod intercept;
mod leases;
mod listings;
mod locks;
mod members;
mod nodes;
mod notifier;
mod opens;
mod permissions;
mod pins;
mod queue;
mod read_ahead;
mod replies;
mod retries;
mod sizes;
pub(crate) mod state;
mod writes;

use crate::client::callers::Caller;
use crate::client::callers::Subject;
use crate::client::intercept::Interceptor;
use crate::client::nodes::Nodes;
use crate::client::nodes::Side;
use crate::client::queue::Served;
use crate::client::state::Answered;
use crate::client::state::Client;
use crate::client::state::FillIn;
use crate::client::state::Leases;
use crate::client::state::Members;
use crate::client::state::Pending;
use crate::client::state::ReadAhead;
use crate::client::state::Renewal;
use crate::client::state::Retries;
use crate::client::state::Sender;
use crate::client::state::Sequel;
use crate::client::state::Writes;
use crate::credentials;
use crate::paths::Roots;
use crate::protocol;
use crate::protocol::failed;
use crate::protocol::failure;
use crate::protocol::Answer;
use crate::protocol::Context;
use crate::protocol::LockAction;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::Target;
use crate::protocol::NO_REPLY;
use crate::sockets;
use crate::store::Store;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::resource;
use nix::sys::resource::Resource;
use nix::sys::signal::SigSet;
use pmig_relay::channel_set::ChannelSet;
use pmig_relay::files::ClientOutline;
use pmig_relay::files::ClientSetup;
use pmig_relay::files::ViewSetup;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::message::Message;
use pmig_relay::program::FILE_CLIENT;
use pmig_relay::stream::Incoming;
use pmig_relay::stream::Stream;
use pmig_sys::job;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::time::Duration;
use std::time::Instant;

/// How much later than due the client may wake up.
const TIMER_SLACK: Duration = Duration::from_millis(5);

/// Serves the FUSE connection `device`. `roots` are the directories that its mounts cover. A `view` comes with the
/// connection of its fill-in.
pub(crate) fn run(
    mailbox: &Mailbox,
    setup: ClientSetup,
    view: Option<(ViewSetup, OwnedFd)>,
    roots: Vec<OwnedFd>,
    device: OwnedFd,
) -> io::Result<()> {
    prctl::set_name(FILE_CLIENT)?;
    // At a shutdown the processes may write until they end.
    SigSet::all().thread_block()?;
    // It has one end of each connection with the home node.
    let (_, most) = resource::getrlimit(Resource::RLIMIT_NOFILE)?;
    resource::setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    credentials::become_user(&setup.user)?;
    let (sender, queue) = queue::new(mailbox.entry())?;
    let notifier = fuse::start(device, &sender, setup.user.uid == 0)?;
    let (view, fill_in) = view.unzip();
    let fill_in = fill_in.map(|device| FillIn::start(device, &sender));
    let mut client = Client {
        local_roots: Roots::new(setup.roots.iter().copied().zip(roots)),
        local: Store::default(),
        setup,
        stream: Stream::default(),
        notifier,
        nodes: Nodes::default(),
        fill_in: fill_in.transpose()?,
        interceptor: view
            .as_ref()
            .map(|view| Interceptor::new(sender.clone(), view)),
        channels: ChannelSet::remote(),
        has_connected: false,
        members: Members::new(),
        files: HashMap::new(),
        last_handle: 0,
        leases: Leases::default(),
        read_ahead: view.as_ref().map(|view| ReadAhead::new(view.device)),
        writes: Writes::default(),
        pending: BTreeMap::new(),
        impatient: Vec::new(),
        is_overdue: false,
        renewal: Renewal::default(),
        own_requests: 0,
        retries: Retries::default(),
        pruned_at: Instant::now(),
        origin: None,
        frozen_at: None,
        unlinked_at: None,
        is_welcome: false,
        impersonation: None,
        is_severed: false,
        has_locked: false,
        is_unmounted: false,
        wakes_at: None,
    };
    client.tell(Side::Home, Request::Hello);
    if let Some(view) = &view {
        client.pin(&view.mount_points);
    }
    mailbox.sign(mailbox::STARTED);
    let shared = queue.share(client);
    let lock = || {
        shared
            .lock()
            .map_err(|_| io::Error::other("a thread has panicked"))
    };
    let mut guard = lock()?;
    while !guard.is_done() {
        let client = &mut *guard;
        let timeout = client.prepare_wait();
        client.wakes_at = timeout.map(|time| Instant::now() + time);
        let mut entries = vec![mailbox.entry(), queue.entry()];
        entries.extend(client.stream.entries());
        entries.extend(client.channels.entries(&client.stream));
        drop(guard);
        job::poll(&mut entries, timeout)?;
        guard = lock()?;
        let client = &mut *guard;
        client.channels.serve(&entries[4..], &mut client.stream);
        if Stream::has_input(&entries[2..4]) {
            client.receive();
        }
        if entries[0].revents != 0 {
            client.obey(mailbox, &sender);
        }
        if entries[1].revents != 0 {
            let all = queue.take();
            // The commit was ordered before the processes have made any call.
            while client.origin.is_none() && mailbox.has_order()? {
                client.obey(mailbox, &sender);
            }
            all.into_iter().for_each(|work| work(client));
        }
        for (_, id, answer) in client.local.retry() {
            client.finish(id, Side::Local, answer);
        }
    }
    guard.stream.finish();
    guard.stream.flush_all();
    Ok(())
}

impl Client {
    /// Does what is due, and returns when to look again.
    fn prepare_wait(&mut self) -> Option<Duration> {
        self.prune();
        let timeouts = [
            self.watch_link(),
            self.expire_pinned(),
            self.renew_pinned(),
            self.send_due_writes(),
            self.expire_listings(),
            self.local.timeout(),
        ];
        self.stream.flush();
        timeouts.into_iter().flatten().min()
    }

    /// Returns whether the processes are gone, and the server has all that they have written.
    fn is_done(&mut self) -> bool {
        // A killed process has not waited for its delayed writes.
        if !self.is_unmounted || !self.writes.is_idle() || !self.channels.is_read_out() {
            return false;
        }
        // Its answer follows the data of the connections.
        if std::mem::take(&mut self.has_connected) {
            let (caller, request) = (
                self.own_caller(),
                Request::StatFs(Target::Path(sockets::root())),
            );
            self.is_unmounted = false;
            let sequel = Box::new(|client: &mut Self, _| client.is_unmounted = true);
            self.call(caller, (request, Context::default()), &[], sequel);
        }
        self.is_unmounted
    }

    fn side(&self) -> Side {
        match self.is_severed {
            true => Side::Local,
            false => Side::Home,
        }
    }

    /// Returns whether requests go to a server that has nodes.
    fn has_nodes(&self) -> bool {
        self.is_welcome && !self.is_severed
    }

    /// Returns the caller of a request for which no task waits. The kernel's IDs are even.
    fn own_caller(&mut self) -> Caller {
        let caller = self.next_own_caller();
        self.own_requests += 1;
        caller
    }

    fn next_own_caller(&self) -> Caller {
        Caller {
            id: 2 * self.own_requests + 1,
            tid: 0,
            subject: Subject::Job,
        }
    }

    fn apply_locally(&mut self, id: u64, request: Request, data: &[u8]) -> Option<Answer> {
        self.local.apply(&self.local_roots, (0, id), request, data)
    }

    /// Carries out a request where it belongs, after all writes so far.
    fn call(
        &mut self,
        caller: Caller,
        (mut request, mut context): (Request, Context),
        data: &[u8],
        sequel: Sequel,
    ) {
        self.send_writes();
        let file = request.handle().and_then(|handle| self.files.get(&handle));
        let side = match &request {
            Request::Open {
                target: Target::Path(place),
                ..
            } if request.only_reads() && self.is_twin(place) => Side::Local,
            // See `leave_twin`.
            Request::Lock(lock) if lock.action != LockAction::Test && !self.is_severed => {
                Side::Home
            }
            _ => file.map_or(self.side(), |file| file.side),
        };
        let Caller { id, tid, .. } = caller;
        let credentials = self.credentials_for(caller, &request);
        let answer = match (&credentials, side) {
            (Err(error), _) => {
                self.stream.report(&format!(
                    "file access gives EIO: cannot read the credentials of a process: {error}"
                ));
                Some(failed(Errno::EIO))
            }
            _ if self.is_severed && !self.outlasts_sever(&request) => Some(failed(Errno::EIO)),
            (Ok(own), Side::Local) => {
                // The client of a user's job has no more than his rights on this host.
                let own = own.as_ref().filter(|_| self.checks_permissions());
                credentials::with(own, || self.apply_locally(id, request.clone(), data))
                    .unwrap_or_else(|error| Some(failure(&error)))
            }
            (Ok(own), Side::Home) => {
                context.dentries = self.dentries_of(tid, &mut request);
                match self.is_welcome {
                    true => protocol::send_with(
                        &mut self.stream,
                        id,
                        (own.clone(), context),
                        &request,
                        data,
                    ),
                    false => protocol::send(&mut self.stream, id, &request, data),
                }
                None
            }
        };
        let pending = Pending {
            tid,
            // After an error the request has failed above.
            credentials: credentials.unwrap_or_default(),
            request,
            side,
            asked_at: Instant::now(),
            sequel,
        };
        self.pending.insert(id, pending);
        if let Some(answer) = answer {
            self.finish(id, side, answer);
        }
    }

    /// Carries out a request without an answer, after all writes so far.
    fn tell(&mut self, side: Side, request: Request) {
        self.send_writes();
        if let Request::Close(handle) = request {
            self.forget_lease(handle);
        }
        match side {
            Side::Local => drop(self.apply_locally(NO_REPLY, request, &[])),
            Side::Home if self.is_severed => {}
            Side::Home => protocol::send(&mut self.stream, NO_REPLY, &request, &[]),
        }
    }

    fn finish(&mut self, id: u64, side: Side, (outcome, data): Answer) {
        let Some(pending) = self.pending.remove(&id) else {
            return;
        };
        let is_abandoned = side != pending.side;
        if let (Request::Open { handle, .. }, true) = (&pending.request, is_abandoned) {
            self.tell(pending.side, Request::Close(*handle));
        }
        let outcome = self.retry_if_moved(&pending, outcome);
        let answered = Answered {
            credentials: pending.credentials,
            side,
            asked_at: pending.asked_at,
            outcome,
            data,
        };
        (pending.sequel)(self, answered);
    }

    fn receive(&mut self) {
        for incoming in self.stream.receive() {
            match incoming {
                _ if self.is_severed => {}
                Incoming::Message(Message::File, bytes) => match protocol::parse::<Outcome>(&bytes)
                {
                    Some((id, Some((outcome, data)))) => self.handle(id, outcome, data),
                    Some((id, None)) => self.finish(id, Side::Home, failed(Errno::EIO)),
                    None => {}
                },
                Incoming::Message(Message::Channel(id, event), data) => {
                    self.channels.deliver(id, event, data, &mut self.stream)
                }
                Incoming::Notice(Notice::Severed | Notice::Done) => self.sever(),
                _ => {}
            }
        }
    }

    fn handle(&mut self, id: u64, outcome: Outcome, data: &[u8]) {
        self.is_overdue = false;
        match outcome {
            Outcome::Impersonates(can_differ) => self.impersonation = Some(can_differ),
            Outcome::Welcome(trouble) => {
                self.is_welcome = true;
                if let Some(text) = trouble {
                    let text = format!("served files are not cached, because the home node cannot watch them: {text}");
                    self.stream.notify(&Notice::Failed(text));
                }
            }
            Outcome::Unbound => self.stream.report(
                "since its reboot, the home node no longer reaches the socket files of the process",
            ),
            Outcome::Leased(epoch, dentries) => self.note_lease(id, epoch, dentries),
            Outcome::Recall(epoch) => self.return_leases(epoch),
            Outcome::Signal(pid, signal) => self.signal(pid, signal),
            Outcome::Changed(all) => all.into_iter().for_each(|change| self.invalidate(change)),
            Outcome::Accepted {
                listener,
                channel,
                peer_ids,
            } => {
                if let Some(own) = &self.interceptor {
                    own.accept(listener, channel, peer_ids, &self.setup.user);
                }
            }
            outcome => {
                self.follow_link(id);
                let numbers = outcome.references();
                self.nodes.count_references(&numbers);
                self.finish(id, Side::Home, (outcome, data.to_vec()));
                numbers
                    .into_iter()
                    .for_each(|number| self.nodes.release_unused(number));
            }
        }
    }

    fn obey(&mut self, mailbox: &Mailbox, sender: &Sender) {
        let next = match mailbox.next_with_files() {
            Some((Order::Members(pids), pidfds)) => {
                return self.adopt(pids, pidfds, sender.clone())
            }
            next => next.map(|(order, mut files)| (order, files.pop())),
        };
        match next {
            Some((Order::Link, Some(socket))) => {
                self.stream.attach(socket);
                self.read_ahead.iter_mut().for_each(ReadAhead::restart);
                if self.is_severed {
                    self.stream.notify(&Notice::Done);
                }
                // The server may have been suspended.
                self.ask_for_leases();
                // The last agent may have died before the thaw.
                self.list_ahead();
            }
            Some((Order::Thawed, _)) => self.list_ahead(),
            Some((Order::Direct(_), Some(socket))) => self.stream.attach_direct(socket),
            Some((Order::Frozen, _)) => self.frozen_at = Some(Instant::now()),
            Some((Order::Keep(origin), _)) => {
                self.origin = origin;
                self.ask_for_leases();
                if let Some(own) = self.interceptor.clone().filter(|_| self.origin.is_some()) {
                    own.commit();
                }
            }
            Some((Order::Intercept, Some(listener))) => {
                if let Some(own) = &self.interceptor {
                    own.listen(listener);
                }
            }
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

impl Served for Client {
    fn is_committed(&self) -> bool {
        self.origin.is_some()
    }

    fn needs_own_thread(&mut self) -> bool {
        let due_at = self
            .prepare_wait()
            .map(|time| Instant::now() + time + TIMER_SLACK);
        let is_late = due_at.is_some_and(|due| self.wakes_at.is_none_or(|at| due < at));
        is_late || self.stream.has_output()
    }

    fn report(&mut self, text: &str) {
        self.stream.report(text);
    }
}
