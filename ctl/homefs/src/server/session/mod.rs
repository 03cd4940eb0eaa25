// SPDX-License-Identifier: GPL-2.0
//! The stream of one client: the order of its requests and answers, and back-pressure.

mod losses;
mod routing;
mod working;

use crate::credentials;
use crate::paths::Roots;
use crate::protocol;
use crate::protocol::failed;
use crate::protocol::failure;
use crate::protocol::Answer;
use crate::protocol::Context;
use crate::protocol::New;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::SessionId;
use crate::protocol::NO_REPLY;
use crate::server::grants::Grants;
use crate::server::lanes::Call;
use crate::server::lanes::Lanes;
use crate::server::nodes::SavedNodes;
use crate::server::session::losses::Losses;
use crate::server::session::working::Finished;
use crate::server::sockets::SavedListeners;
use crate::server::sockets::Sockets;
use crate::server::tracker::Tracker;
use crate::server::workers::Workers;
use crate::store::Store;
use crate::trail::Renewed;
use crate::trail::Trail;
use nix::errno::Errno;
use pmig_relay::frame::Notice;
use pmig_relay::message::Message;
use pmig_relay::stream::Backlog;
use pmig_relay::stream::Incoming;
use pmig_relay::stream::Stream;
use serde::Deserialize;
use serde::Serialize;
use std::collections::HashSet;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;
use std::time::Instant;

/// While this much is unacknowledged, requests with large answers wait.
const WINDOW: usize = 8 << 20;
/// A client's kernel has one request for each task, so only a client that breaks the protocol reaches these.
const MAX_DEFERRED: usize = 1 << 18;
const MAX_BACKLOG: usize = 64 << 20;
const MAX_WAITING_BYTES: usize = 16 << 30;

pub(super) struct Session {
    id: SessionId,
    roots: Roots,
    stream: Stream,
    /// A [`Request::As`] applies to the one after it.
    deferred: VecDeque<(u64, Request)>,
    lanes: Lanes,
    losses: Losses,
    /// When a worker has last begun a request of a lane, and when one has last tried a lock that is waited for.
    pub(super) started_at: Instant,
    retried_at: Instant,
    /// See [`Self::release`].
    has_to_release: bool,
    /// See [`Self::settle_kill`].
    is_killed: bool,
    /// How many requests it has had.
    submitted: u64,
    /// `None` only with an error.
    workers: Option<Workers<Finished>>,
    /// `None` unless it is of a view.
    pub(super) sockets: Option<Sockets>,
    /// See [`Request::Members`]; and whether they have changed since the server last looked.
    pub(super) members: HashSet<u32>,
    pub(super) has_new_members: bool,
    /// Whether the client is gone. What it has written to its connections is still delivered.
    pub(super) is_over: bool,
    /// `None` for a client of 0.3.0, which knows only paths and caches nothing.
    tracker: Option<Tracker>,
    /// What each request fails with: why there is no tracker for a client that has asked for one, or that it has lost its locks.
    error: Option<io::Error>,
}

/// A session of a [suspended](super::suspend) server.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedSession {
    backlog: Backlog,
    deferred: VecDeque<(u64, Request)>,
    nodes: Option<SavedNodes>,
    listeners: Option<SavedListeners>,
    has_failed: bool,
}

impl SavedSession {
    /// Returns the files that the client knows.
    pub(super) fn trails(&self) -> impl Iterator<Item = &Trail> {
        self.nodes
            .iter()
            .flat_map(|(_, all)| all)
            .map(|(_, _, trail)| trail)
    }
}

impl Session {
    /// Returns `None` if its client is gone.
    pub(super) fn save(
        &mut self,
        root: &File,
        grants: &Grants,
    ) -> io::Result<Option<SavedSession>> {
        let listeners = self.sockets.as_mut().map(|own| own.save(&mut self.stream));
        let nodes = self.tracker.as_mut().map(|own| own.save(root, grants));
        let saved = SavedSession {
            backlog: self.stream.backlog(),
            deferred: self.deferred.clone(),
            nodes: nodes.transpose()?,
            listeners,
            has_failed: self.error.is_some(),
        };
        Ok((!self.is_over).then_some(saved))
    }

    pub(super) fn resume(
        &mut self,
        root: &File,
        renewed: &Renewed,
        saved: SavedSession,
        store: &Store,
    ) -> io::Result<()> {
        (self.stream, self.deferred) = (saved.backlog.into(), saved.deferred);
        self.error = self
            .error
            .take()
            .or(saved.has_failed.then(|| Errno::EIO.into()));
        if let Some(nodes) = saved.nodes {
            let tracker = self.tracker.insert(Tracker::new(self.id, &self.roots)?.0);
            tracker.resume(root, renewed, nodes, store)?;
        }
        if let Some((sockets, listeners)) = self.sockets.as_mut().zip(saved.listeners) {
            sockets.resume(listeners);
        }
        self.send_changes();
        if let count @ 1.. = store.lost_by(self.id) {
            let cause =
                "were removed, or locked by another process, during the reboot of the home node";
            self.stream
                .report(&format!("{count} open files give EIO: they {cause}"));
        }
        Ok(())
    }

    pub(super) fn new(id: SessionId, roots: Roots, is_view: bool) -> Self {
        let new = || Ok((is_view.then(Sockets::new).transpose()?, Workers::new()?));
        let (sockets, workers, error) = match new() {
            Ok((sockets, workers)) => (sockets, Some(workers), None),
            Err(error) => (None, None, Some(error)),
        };
        Self {
            id,
            roots,
            stream: Stream::default(),
            deferred: VecDeque::new(),
            lanes: Lanes::default(),
            losses: Losses::default(),
            started_at: Instant::now(),
            retried_at: Instant::now(),
            has_to_release: false,
            is_killed: false,
            submitted: 0,
            workers,
            tracker: None,
            error,
            sockets,
            members: HashSet::new(),
            has_new_members: false,
            is_over: false,
        }
    }

    pub(super) fn attach(&mut self, socket: OwnedFd) {
        if !self.is_over {
            self.stream.attach(socket);
        }
    }

    pub(super) fn attach_direct(&mut self, socket: OwnedFd) {
        self.stream.attach_direct(socket);
    }

    /// Writes what the link takes, and returns what to wait for.
    pub(super) fn flush(&mut self) -> Vec<libc::pollfd> {
        self.stream.flush();
        let changes = libc::pollfd {
            fd: self.tracker.as_ref().and_then(Tracker::fd).unwrap_or(-1),
            events: libc::POLLIN,
            revents: 0,
        };
        let none = libc::pollfd { fd: -1, ..changes };
        let work = self.workers.as_ref().map_or(none, Workers::entry);
        let leases = self.tracker.as_ref().and_then(|own| own.leases.entry());
        let sockets = self.sockets.as_mut().map(|own| own.entries(&self.stream));
        [
            vec![changes, work, leases.unwrap_or(none)],
            self.stream.entries().to_vec(),
            sockets.unwrap_or_default(),
        ]
        .concat()
    }

    /// Returns when [`Self::serve`] is due without an event.
    pub(super) fn timeout(&self) -> Option<Duration> {
        let of_tracker = self.tracker.as_ref().and_then(Tracker::timeout);
        of_tracker
            .into_iter()
            .chain(self.sockets.as_ref().and_then(Sockets::timeout))
            .min()
    }

    /// Handles the events of [`Self::flush`].
    pub(super) fn serve(&mut self, store: &mut Store, grants: &Grants, entries: &[libc::pollfd]) {
        let Some((own @ [_, work, ..], others)) = entries.split_first_chunk::<5>() else {
            return;
        };
        if let Some(sockets) = &mut self.sockets {
            sockets.serve(others, &mut self.stream);
        }
        if let Some(workers) = self.workers.as_mut().filter(|_| work.revents != 0) {
            let all = workers.take();
            all.into_iter().for_each(|one| self.finish(store, one));
        }
        if !self.is_over && !self.serve_client(store, grants, own) {
            self.lanes.retain(|call| call.is_delayed);
            self.losses.end(&self.stream, self.tracker.as_mut());
            (self.is_over, self.tracker, self.stream) = (true, None, Stream::default());
            self.sockets.iter_mut().for_each(Sockets::end);
            (self.members, self.has_new_members) = (HashSet::new(), true);
            self.has_to_release = true;
        }
        self.release(store);
    }

    /// Returns whether the server has to keep running for it. Once its files are closed, a lookup that hangs is no reason.
    pub(super) fn is_needed(&self) -> bool {
        let is_close = |call: &Call| matches!(call.request, Request::Close(_));
        !self.is_over
            || self.has_to_release
            || self.lanes.calls().any(|(_, call)| is_close(call))
            || (self.sockets.iter()).any(|own| !own.channels.is_flushed())
    }

    fn serve_client(
        &mut self,
        store: &mut Store,
        grants: &Grants,
        [changes, _, leases, links @ ..]: &[libc::pollfd; 5],
    ) -> bool {
        if let Some(tracker) = &mut self.tracker {
            tracker.expire();
            if leases.revents != 0 {
                tracker.leases.check();
            }
        }
        self.send_recall();
        if changes.revents != 0 {
            self.collect_changes();
        }
        let received = Stream::has_input(links).then(|| self.stream.receive());
        for incoming in received.into_iter().flatten() {
            match incoming {
                Incoming::Message(Message::File, bytes) => self.receive(store, grants, &bytes),
                Incoming::Message(Message::Channel(id, event), data) => {
                    if let Some(sockets) = &mut self.sockets {
                        sockets.channels.deliver(id, event, data, &mut self.stream);
                    }
                }
                Incoming::Notice(Notice::Done | Notice::Lost) => return false,
                _ => {}
            }
            if self.deferred.len() > MAX_DEFERRED
                || self.stream.unacknowledged() > MAX_BACKLOG
                || self.lanes.bytes() > MAX_WAITING_BYTES
            {
                return false;
            }
        }
        let mut caller = None;
        while let Some((id, request)) = self.has_room().then(|| self.deferred.pop_front()).flatten()
        {
            match request {
                Request::As(claimed) => caller = Some(claimed),
                request => {
                    let call = Call {
                        caller: caller.take(),
                        ..Call::new(id, request)
                    };
                    self.submit((store, grants), call, &[])
                }
            }
        }
        true
    }

    /// Answers a request that has waited for a lock. Its last holder may have changed the file.
    pub(super) fn answer_late(&mut self, id: u64, answer: &Answer) {
        self.collect_changes();
        self.answer(id, answer);
    }

    /// Passes on the signal of a stand-in, if this client has its process.
    pub(super) fn signal(&mut self, pid: u32, signal: i32) {
        match self.stream.unacknowledged() < MAX_BACKLOG / 2 {
            _ if !self.members.contains(&pid) => {}
            true => protocol::send(
                &mut self.stream,
                NO_REPLY,
                &Outcome::Signal(pid, signal),
                &[],
            ),
            false => self
                .report("signals were dropped: too many have waited for the host of the process"),
        }
    }

    pub(super) fn report(&mut self, text: &str) {
        self.stream.report(text);
    }

    /// See [`pmig_relay::mailbox::Order::DropLocks`].
    pub(super) fn drop_locks(&mut self) {
        self.is_killed = true;
    }

    /// Carries out [`Self::drop_locks`] once it is known whether there are any.
    fn settle_kill(&mut self, store: &Store) {
        self.is_killed &= !self.stream.is_linked();
        let Some(found) = self
            .is_killed
            .then(|| store.has_locks(self.id).transpose())
            .flatten()
        else {
            return;
        };
        self.is_killed = false;
        match found {
            Ok(true) => {
                // Another process may now use what the locks have guarded.
                (self.error, self.has_to_release) = (Some(Errno::EIO.into()), true);
                self.report("file access gives EIO: the process was killed with its locks while its host was unreachable");
            }
            Ok(false) => {}
            Err(error) => self.report(&format!(
                "cannot release the locks of the killed process: {error}"
            )),
        }
    }

    fn has_room(&self) -> bool {
        self.stream.unacknowledged() < WINDOW
    }

    fn receive(&mut self, store: &mut Store, grants: &Grants, bytes: &[u8]) {
        let Some((id, body)) = protocol::parse(bytes) else {
            return;
        };
        let (caller, body) = match body {
            Some((Request::As(caller), rest)) => {
                (Some(caller), postcard::take_from_bytes(rest).ok())
            }
            body => (None, body),
        };
        let (mut context, body) = match body {
            Some((Request::With(context), rest)) => (context, postcard::take_from_bytes(rest).ok()),
            body => (Context::default(), body),
        };
        context.wants_content &= self.has_room();
        match body {
            None => self.answer(id, &failed(Errno::EOPNOTSUPP)),
            Some((Request::Hello, _)) => self.welcome(grants),
            Some((Request::WantLeases, _)) => self
                .tracker
                .iter_mut()
                .for_each(|own| own.leases.are_wanted = true),
            Some((Request::Return(epoch), _)) => self
                .tracker
                .iter_mut()
                .for_each(|own| own.leases.take_back(epoch)),
            Some((Request::Members(all), _)) => {
                (self.members, self.has_new_members) = (all.into_iter().collect(), true)
            }
            Some((
                request @ (Request::Read(..)
                | Request::List(..)
                | Request::Names(..)
                | Request::GetXattr(..)
                | Request::Prefetch(_)),
                _,
            )) if !self.has_room() || !self.deferred.is_empty() => {
                self.deferred
                    .extend(caller.map(|caller| (id, Request::As(caller))));
                self.deferred.push_back((id, request));
            }
            Some((request, data)) => {
                let call = Call {
                    caller,
                    context,
                    ..Call::new(id, request)
                };
                self.submit((store, grants), call, data)
            }
        }
    }

    fn welcome(&mut self, grants: &Grants) {
        match Tracker::new(self.id, &self.roots) {
            Ok((tracker, trouble)) => {
                self.tracker.get_or_insert(tracker);
                let offer = Outcome::Impersonates(grants.rights.can_differ());
                protocol::send(&mut self.stream, NO_REPLY, &offer, &[]);
                let outcome = Outcome::Welcome(trouble.map(|error| error.to_string()));
                protocol::send(&mut self.stream, NO_REPLY, &outcome, &[]);
            }
            Err(error) => self.error = Some(error),
        }
    }

    /// Carries out a request with the credentials of its caller, so that this host's kernel decides as it would have.
    fn apply_now(&mut self, with: (&mut Store, &Grants), mut call: Call, data: &[u8]) {
        let (id, caller) = (call.id, call.caller.take());
        if let Err(error) = credentials::with(caller.as_ref(), || self.apply(with, call, data)) {
            self.answer(id, &failure(&error));
        }
    }

    fn apply(&mut self, (store, grants): (&mut Store, &Grants), call: Call, data: &[u8]) {
        let (id, request) = (call.id, call.request.clone());
        if let Some(error) = &self.error {
            return self.answer(id, &failure(error));
        }
        if let (Request::Socket(request), Some(sockets)) = (&request, &mut self.sockets) {
            return match sockets.apply(&self.roots, id, request.clone()) {
                Ok(None) => {}
                Ok(Some(outcome)) => self.answer(id, &(outcome, Vec::new())),
                Err(error) => self.answer(id, &failure(&error)),
            };
        }
        if self.start_sync(store, id, &request) {
            return;
        }
        let Some(tracker) = &mut self.tracker else {
            let answer = store.apply(&self.roots, (self.id, id), request, data);
            return self.conclude(store, call, false, Ok(answer));
        };
        let is_covered = tracker.cover(&call.context, &request);
        let answer = tracker.apply((store, grants), id, call.context.clone(), request, data);
        self.conclude(store, call, is_covered, answer);
    }

    /// Sends what has to precede the answer to a request, and then that.
    fn conclude(
        &mut self,
        store: &mut Store,
        call: Call,
        is_covered: bool,
        answer: io::Result<Option<Answer>>,
    ) {
        let answer = answer.unwrap_or_else(|error| Some(failure(&error)));
        if let (Some(socket), Request::Create(_, New::Socket(.., listener), _), Some(sockets)) =
            (store.bound.take(), &call.request, &mut self.sockets)
        {
            sockets.add_bound(*listener, socket);
        }
        if let Some(text) = self.tracker.as_mut().and_then(|own| own.warning.take()) {
            self.report(&text);
        }
        self.send_changes();
        if let Some(leases) = self.tracker.as_mut().map(|own| &mut own.leases) {
            // The server's own changes do not wait, so their recall precedes their answer.
            if !call.request.only_reads() && !matches!(call.request, Request::Close(_)) {
                leases.check();
            }
            let status = answer.as_ref().and_then(|(outcome, _)| outcome.status());
            let is_calm = status.is_some_and(|own| match own.attributes.is_directory() {
                true => own.is_watched,
                false => own.is_exclusive && !own.has_writer,
            });
            if let Some(epoch) = (is_covered && is_calm).then(|| leases.grant()).flatten() {
                let outcome = Outcome::Leased(epoch, call.context.dentries);
                protocol::send(&mut self.stream, call.id, &outcome, &[]);
            }
        }
        self.send_recall();
        if let Some(answer) = answer {
            self.answer(call.id, &answer);
        }
    }

    fn answer(&mut self, id: u64, (outcome, data): &Answer) {
        self.losses
            .note_answer((id, outcome), &self.stream, self.tracker.as_mut());
        if id != NO_REPLY && !self.is_over {
            protocol::send(&mut self.stream, id, outcome, data);
        }
    }

    /// Notes whether the server has other sessions.
    pub(super) fn set_shared(&mut self, is_shared: bool) {
        if let Some(tracker) = &mut self.tracker {
            tracker.leases.set_shared(is_shared);
        }
        self.send_recall();
    }

    fn send_recall(&mut self) {
        let Some(leases) = self.tracker.as_mut().map(|own| &mut own.leases) else {
            return;
        };
        if let Some(epoch) = leases.recall.take() {
            protocol::send(&mut self.stream, NO_REPLY, &Outcome::Recall(epoch), &[]);
        }
        if let Some(error) = leases.failure.take() {
            self.report(&format!(
                "each open asks the home node, which cannot grant leases: {error}"
            ));
        }
    }

    fn collect_changes(&mut self) {
        if let Some(tracker) = &mut self.tracker {
            tracker.collect(None);
        }
        self.send_changes();
    }

    fn send_changes(&mut self) {
        /// So many names fit a frame.
        const BATCH: usize = 4096;
        let all = self.tracker.as_mut().map(Tracker::take_changes);
        for some in all.unwrap_or_default().chunks(BATCH) {
            protocol::send(
                &mut self.stream,
                NO_REPLY,
                &Outcome::Changed(some.to_vec()),
                &[],
            );
        }
    }
}
