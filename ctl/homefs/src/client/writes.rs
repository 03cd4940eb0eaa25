// SPDX-License-Identifier: GPL-2.0
//! Delays the writes to files that nobody else has open.
//!
//! Such a write returns at once. It is sent at once too, unless another is on its way or was just sent: then those that
//! follow each other are sent as one. Every other request comes after them. An error is that of the next `write`, and until then of each
//! `fsync` and `close`.

use crate::client::callers::Subject;
use crate::client::nodes::NodeId;
use crate::client::nodes::Side;
use crate::client::notifier::Stale;
use crate::client::replies::errno;
use crate::client::state::Answered;
use crate::client::state::Client;
use crate::client::state::Pending;
use crate::client::state::Sequel;
use crate::client::state::Write;
use crate::client::Caller;
use crate::protocol;
use crate::protocol::Changes;
use crate::protocol::Context;
use crate::protocol::Handle;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::Target;
use fuser::Errno;
use fuser::ReplyEmpty;
use fuser::ReplyWrite;
use std::io;
use std::time::Duration;
use std::time::Instant;

/// With so many bytes on their way, a write waits for its answer.
const WINDOW: usize = 8 << 20;
/// The kernel splits a write through the page cache at the end of its first page (`fuse_fill_write_pages()`). An append
/// that ends there waits so long for its rest, so that no other process's line comes in between.
const FRAGMENT_TIME: Duration = Duration::from_millis(50);
/// Each request wakes four threads on two hosts, so writes, closes and forgotten nodes are sent at most this often.
const INTERVAL: Duration = Duration::from_millis(40);
const PAGE_SIZE: u64 = 4096;
/// So many forgotten nodes fit a frame.
const FORGET_BATCH: usize = 1 << 16;

/// A write that has not returned yet, and its length.
type Waiter = (Caller, ReplyWrite, usize);

impl Client {
    pub(super) fn write(&mut self, caller: Caller, write: Write, reply: ReplyWrite) {
        if write.kills_suid && self.setup.user.uid == 0 {
            self.kill_suid(write.handle);
        }
        if self
            .writes
            .unsent
            .as_ref()
            .is_some_and(|(_, last)| !write.continues(last))
        {
            self.send_writes();
        }
        let is_reachable = self.stream.is_linked() && !self.is_severed;
        let Some(file) = self.files.get_mut(&write.handle) else {
            return reply.error(Errno::EBADF);
        };
        if let Some(error) = file.error.take_if(|_| !write.is_write_back) {
            self.notifier.invalidate(file.node, Stale::Pages);
            return reply.error(errno(error));
        }
        let Some(cached) = self.nodes.get_mut(file.node).map(|node| &mut node.cached) else {
            return reply.error(Errno::EBADF);
        };
        let may_delay = is_reachable
            && file.side == Side::Home
            && !file.has_failed
            && !write.is_write_back
            && !write.is_synchronous;
        let is_fragment = file.is_cached
            && write.appends
            && write.end().is_multiple_of(PAGE_SIZE)
            && self.writes.held_until.is_none();
        let is_delayed =
            may_delay && (is_fragment || cached.is_exclusive) && self.writes.unanswered < WINDOW;
        let length = write.data.len();
        cached.outdate();
        cached.has_pages |= file.is_cached;
        // The server does not report this write, and the file's stamp may stay the same.
        cached.pages.take_if(|_| !file.is_cached);
        cached.size = cached.size.max(write.end());
        match &mut self.writes.unsent {
            Some((_, last)) => last.data.extend(write.data),
            None => {
                cached.writes += 1;
                self.writes.unsent = Some((file.node, write));
            }
        }
        if !is_delayed {
            return self.send_unsent(Some((caller, reply, length)));
        }
        self.writes.held_until = is_fragment.then(|| Instant::now() + FRAGMENT_TIME);
        reply.written(length as u32);
    }

    /// Clears the setuid and setgid bits of a file, which the home node's kernel keeps if root has opened it.
    fn kill_suid(&mut self, handle: Handle) {
        let Some(file) = self.files.get(&handle) else {
            return;
        };
        let Some(own) = self
            .nodes
            .get_mut(file.node)
            .map(|node| &mut node.attributes)
        else {
            return;
        };
        let bits = libc::S_ISUID
            | if own.mode & libc::S_IXGRP != 0 {
                libc::S_ISGID
            } else {
                0
            };
        if own.mode & bits != 0 {
            own.mode &= !bits;
            let changes = Changes {
                mode: Some(own.mode),
                ..Changes::default()
            };
            self.notifier.invalidate(file.node, Stale::Attributes);
            let caller = self.own_caller();
            self.call(
                caller,
                (
                    Request::Change(Target::Open(handle), changes),
                    Context::default(),
                ),
                &[],
                Box::new(|_, _| ()),
            );
        }
    }

    /// Sends all that has waited for another request.
    pub(super) fn send_writes(&mut self) {
        self.send_unsent(None);
        let (closed, released) = (
            std::mem::take(&mut self.writes.closed),
            self.nodes.take_released(),
        );
        let forgets = released
            .chunks(FORGET_BATCH)
            .map(|some| Request::Forget(some.to_vec()));
        let all = closed.into_iter().map(Request::Close).chain(forgets);
        for request in all.filter(|_| !self.is_severed) {
            protocol::send(&mut self.stream, protocol::NO_REPLY, &request, &[]);
        }
    }

    /// Lets what follows wait a moment for another request.
    pub(super) fn keep_quiet(&mut self) {
        self.writes.quiet_until = Some(Instant::now() + INTERVAL);
    }

    /// Closes a file at home with the next request.
    pub(super) fn close_later(&mut self, handle: Handle) {
        self.writes.closed.push(handle);
        self.keep_quiet();
    }

    /// Sends what has nothing to wait for. Returns when to look again, unless an answer comes.
    pub(super) fn send_due_writes(&mut self) -> Option<Duration> {
        // Also with nothing to send: the client's thread then need not be woken for each write and close, to set its timer.
        let held = self
            .writes
            .held_until
            .max(self.writes.quiet_until)
            .and_then(|end| end.checked_duration_since(Instant::now()));
        if held.is_none() && self.writes.unanswered == 0 {
            self.send_writes();
        }
        held
    }

    fn send_unsent(&mut self, waiter: Option<Waiter>) {
        let Some((node, write)) = self.writes.unsent.take() else {
            return;
        };
        let total = write.data.len();
        (self.writes.held_until, self.writes.quiet_until) = (None, Some(Instant::now() + INTERVAL));
        self.writes.unanswered += total;
        let mut caller = waiter
            .as_ref()
            .map_or_else(|| self.own_caller(), |waiter| waiter.0);
        caller.subject = Subject::Opener;
        // This kernel does not know what others have appended.
        let request = Request::Write(write.handle, (!write.appends).then_some(write.offset));
        let context = Context {
            is_write_back: write.is_write_back,
            ..Context::default()
        };
        let sequel = move |client: &mut Self, answer: Answered| {
            client.written(node, (total, write.is_write_back), answer.outcome, waiter);
            client.end_flushes();
        };
        self.call(caller, (request, context), &write.data, Box::new(sequel));
    }

    fn written(
        &mut self,
        id: NodeId,
        (total, is_write_back): (usize, bool),
        outcome: Outcome,
        waiter: Option<Waiter>,
    ) {
        self.writes.unanswered -= total;
        let (count, error, is_exclusive) = match outcome {
            Outcome::Stored(count, is_exclusive) => (count as usize, libc::ENOSPC, is_exclusive),
            Outcome::Written(count) => (count as usize, libc::ENOSPC, false),
            Outcome::Failed(error) => (0, error, false),
            _ => (0, libc::EIO, false),
        };
        let delayed = total - waiter.as_ref().map_or(0, |waiter| waiter.2);
        if let Some(node) = self.nodes.get_mut(id) {
            node.cached.writes = node.cached.writes.saturating_sub(1);
            node.cached.is_exclusive = is_exclusive && self.origin.is_some();
            for handle in node.handles.iter().filter(|_| count < delayed) {
                if let Some(file) = self
                    .files
                    .get_mut(handle)
                    .filter(|file| file.read_only.is_none())
                {
                    (file.error, file.has_failed) = (Some(error), true);
                }
            }
        }
        if count >= total {
            return waiter
                .into_iter()
                .for_each(|(_, reply, length)| reply.written(length as u32));
        }
        // The process may never call `fsync` or `close` again.
        if (is_write_back || count < delayed) && !self.is_severed {
            let path = self
                .nodes
                .path(id)
                .map(|place| format!("/{}", String::from_utf8_lossy(&place.path)));
            let cause = match error {
                libc::EBUSY if is_write_back => {
                    "a process there has written to the same page of the mapping".to_owned()
                }
                _ => io::Error::from_raw_os_error(error).to_string(),
            };
            self.stream.report(&format!(
                "a write to {} has not reached the home node: {cause}",
                path.as_deref().unwrap_or("a removed file")
            ));
        }
        // The page cache has what the file lacks.
        self.notifier.invalidate(id, Stale::Pages);
        match waiter {
            // The kernel ignores the count of a write-back (`fuse_writepage_end()`).
            Some((_, reply, _)) if count > delayed && !is_write_back => {
                reply.written((count - delayed) as u32)
            }
            Some((_, reply, _)) => reply.error(errno(error)),
            None => {}
        }
    }

    /// Finishes `flush` without the server, once the writes so far to the open files `handles` are answered. It is pending like
    /// any request, so its task can be killed while the server is unreachable.
    pub(super) fn await_writes(
        &mut self,
        caller: Caller,
        flush: Request,
        handles: Vec<Handle>,
        sequel: Sequel,
    ) {
        self.send_writes();
        let writes = self
            .pending
            .iter()
            .filter_map(|(id, own)| match own.request {
                Request::Write(handle, _) if handles.contains(&handle) => Some(*id),
                _ => None,
            });
        self.writes.flushes.push((caller.id, writes.collect()));
        let pending = Pending {
            tid: caller.tid,
            credentials: None,
            request: flush,
            side: Side::Home,
            asked_at: Instant::now(),
            sequel,
        };
        self.pending.insert(caller.id, pending);
        self.end_flushes();
    }

    fn end_flushes(&mut self) {
        let is_due =
            |(_, writes): &mut (_, Vec<_>)| !writes.iter().any(|id| self.pending.contains_key(id));
        for (id, _) in Vec::from_iter(self.writes.flushes.extract_if(.., is_due)) {
            self.finish(id, Side::Home, (Outcome::Done, Vec::new()));
        }
    }

    /// Ends a `close` or an `fsync` whose writes are all answered.
    pub(super) fn report_writes(&self, handle: Handle, reply: ReplyEmpty) {
        match self.files.get(&handle).and_then(|file| file.error) {
            Some(error) => reply.error(errno(error)),
            None => reply.ok(),
        }
    }
}
