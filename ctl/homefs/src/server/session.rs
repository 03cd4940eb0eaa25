// SPDX-License-Identifier: GPL-2.0
//! The stream of one client: the order of its requests and answers, and back-pressure.

use crate::protocol;
use crate::protocol::failed;
use crate::protocol::failure;
use crate::protocol::Answer;
use crate::protocol::Context;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::NO_REPLY;
use crate::server::tracker::Tracker;
use crate::store::paths::Roots;
use crate::store::SessionId;
use crate::store::Store;
use nix::errno::Errno;
use pmig_relay::frame::Notice;
use pmig_relay::message::Message;
use pmig_relay::stream::Incoming;
use pmig_relay::stream::Stream;
use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// While this much is unacknowledged, requests with large answers wait.
const WINDOW: usize = 8 << 20;
/// A client's kernel has one request for each task, so only a client that breaks the protocol reaches these.
const MAX_DEFERRED: usize = 1 << 18;
const MAX_BACKLOG: usize = 64 << 20;

pub(super) struct Session {
    id: SessionId,
    roots: Roots,
    stream: Stream,
    deferred: VecDeque<(u64, Request)>,
    /// `None` for a client of 0.3.0, which knows only paths and caches nothing.
    tracker: Option<Tracker>,
    /// Why there is no tracker for a client that has asked for one. It fails each request, and so the restore.
    error: Option<io::Error>,
}

impl Session {
    pub(super) fn new(id: SessionId, roots: Roots) -> Self {
        Self {
            id,
            roots,
            stream: Stream::default(),
            deferred: VecDeque::new(),
            tracker: None,
            error: None,
        }
    }

    pub(super) fn attach(&mut self, socket: OwnedFd) {
        self.stream.attach(socket);
    }

    /// Writes what the link takes, and returns what to wait for.
    pub(super) fn flush(&mut self) -> [libc::pollfd; 2] {
        self.stream.flush();
        let changes = libc::pollfd {
            fd: self.tracker.as_ref().and_then(Tracker::fd).unwrap_or(-1),
            events: libc::POLLIN,
            revents: 0,
        };
        [self.stream.entry(), changes]
    }

    /// Returns when [`Self::serve`] is due without an event.
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.tracker.as_ref()?.timeout()
    }

    /// Handles the events of [`Self::flush`]. Returns whether the session goes on.
    pub(super) fn serve(&mut self, store: &mut Store, [link, changes]: &[libc::pollfd; 2]) -> bool {
        if let Some(tracker) = &mut self.tracker {
            tracker.expire();
        }
        if changes.revents != 0 {
            self.collect_changes();
        }
        if link.revents & !libc::POLLOUT == 0 {
            return true;
        }
        for incoming in self.stream.receive() {
            match incoming {
                Incoming::Message(Message::File, bytes) => self.receive(store, &bytes),
                Incoming::Notice(Notice::Done | Notice::Lost) => return false,
                _ => {}
            }
            if self.deferred.len() > MAX_DEFERRED || self.stream.unacknowledged() > MAX_BACKLOG {
                return false;
            }
        }
        while let Some((id, request)) = self.has_room().then(|| self.deferred.pop_front()).flatten()
        {
            self.apply(store, id, Context::default(), request, &[]);
        }
        true
    }

    /// Answers a request that has waited for a lock. Its last holder may have changed the file.
    pub(super) fn answer_late(&mut self, id: u64, (outcome, data): &Answer) {
        self.collect_changes();
        protocol::send(&mut self.stream, id, outcome, data);
    }

    fn has_room(&self) -> bool {
        self.stream.unacknowledged() < WINDOW
    }

    fn receive(&mut self, store: &mut Store, bytes: &[u8]) {
        let Some((id, body)) = protocol::parse(bytes) else {
            return;
        };
        let (mut context, body) = match body {
            Some((Request::With(context), rest)) => (context, postcard::take_from_bytes(rest).ok()),
            body => (Context::default(), body),
        };
        context.wants_content &= self.has_room();
        match body {
            None => self.answer(id, &failed(Errno::EOPNOTSUPP)),
            Some((Request::Hello, _)) => self.welcome(),
            Some((
                request @ (Request::Read(..)
                | Request::List(..)
                | Request::GetXattr(..)
                | Request::Prefetch(_)),
                _,
            )) if !self.has_room() || !self.deferred.is_empty() => {
                self.deferred.push_back((id, request));
            }
            Some((request, data)) => self.apply(store, id, context, request, data),
        }
    }

    fn welcome(&mut self) {
        match Tracker::new(self.id, &self.roots) {
            Ok((tracker, trouble)) => {
                self.tracker.get_or_insert(tracker);
                let outcome = Outcome::Welcome(trouble.map(|error| error.to_string()));
                protocol::send(&mut self.stream, NO_REPLY, &outcome, &[]);
            }
            Err(error) => self.error = Some(error),
        }
    }

    fn apply(
        &mut self,
        store: &mut Store,
        id: u64,
        context: Context,
        request: Request,
        data: &[u8],
    ) {
        if let Some(error) = &self.error {
            return self.answer(id, &failure(error));
        }
        let answer = match &mut self.tracker {
            Some(tracker) => tracker
                .apply(store, id, &context, request, data)
                .unwrap_or_else(|error| Some(failure(&error))),
            None => store.apply(&self.roots, (self.id, id), request, data),
        };
        self.send_changes();
        if let Some(answer) = answer {
            self.answer(id, &answer);
        }
    }

    fn answer(&mut self, id: u64, (outcome, data): &Answer) {
        if id != NO_REPLY {
            protocol::send(&mut self.stream, id, outcome, data);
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
