// SPDX-License-Identifier: GPL-2.0
//! The server on the home node. It ends with its last session.

use crate::protocol;
use crate::protocol::failed;
use crate::store::SessionId;
use crate::store::Store;
use nix::errno::Errno;
use nix::sys::prctl;
use pmig_relay::files::FileUser;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::message::Message;
use pmig_relay::program::FILE_SERVER;
use pmig_relay::stream::Incoming;
use pmig_relay::stream::Stream;
use pmig_sys::job;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;

/// Sessions end with their migrations, except on hosts that have crashed and not returned.
const MAX_SESSIONS: usize = 64;
/// A session that leaves this much unacknowledged is ended.
const MAX_BACKLOG: usize = 64 << 20;

struct Server {
    store: Store,
    sessions: BTreeMap<SessionId, Stream>,
    /// Whether the first migration is committed.
    is_kept: bool,
}

/// Serves `roots`. Until the commit it ends with `lease`, so that it holds no lock of a process that stays.
pub(crate) fn run(
    mailbox: &Mailbox,
    user: &FileUser,
    roots: Vec<OwnedFd>,
    lease: &OwnedFd,
) -> io::Result<()> {
    prctl::set_name(FILE_SERVER)?;
    crate::become_user(user)?;
    let mut server = Server {
        store: Store::new((0..).zip(roots)),
        sessions: BTreeMap::new(),
        is_kept: false,
    };
    mailbox.sign(mailbox::STARTED);
    while !server.is_kept || !server.sessions.is_empty() {
        let mut entries = vec![mailbox.entry()];
        for stream in server.sessions.values_mut() {
            stream.flush();
            entries.push(stream.entry());
        }
        entries.extend((!server.is_kept).then(|| mailbox::entry(lease.as_fd(), libc::POLLIN)));
        job::poll(&mut entries, server.store.timeout())?;
        // Orders come first: they were sent before the requests that rely on them, and before the lease has ended.
        if entries[0].revents != 0 {
            server.obey(mailbox);
            continue;
        }
        if !server.is_kept && entries.pop().is_some_and(|lease| lease.revents != 0) {
            break;
        }
        let ready = server.sessions.keys().zip(&entries[1..]);
        let ready = ready.filter(|(_, entry)| entry.revents & !libc::POLLOUT != 0);
        let ready: Vec<SessionId> = ready.map(|(session, _)| *session).collect();
        ready.into_iter().for_each(|session| server.serve(session));
        for (session, id, (outcome, data)) in server.store.retry() {
            if let Some(stream) = server.sessions.get_mut(&session) {
                protocol::send(stream, id, &outcome, &data);
            }
        }
    }
    Ok(())
}

impl Server {
    fn obey(&mut self, mailbox: &Mailbox) {
        let Some((order, mut files)) = mailbox.next_with_files() else {
            return;
        };
        match order {
            Order::Session(session) => {
                let has_room = self.sessions.len() < MAX_SESSIONS;
                let socket = files.pop();
                if let Some(socket) =
                    socket.filter(|_| has_room || self.sessions.contains_key(&session))
                {
                    self.sessions.entry(session).or_default().attach(socket);
                }
            }
            Order::Lend(pids) => self.store.borrow(pids, files),
            Order::Keep(_) => self.is_kept = true,
            _ => {}
        }
    }

    fn serve(&mut self, session: SessionId) {
        let Some(stream) = self.sessions.get_mut(&session) else {
            return;
        };
        for incoming in stream.receive() {
            match incoming {
                Incoming::Message(Message::File, bytes) => {
                    let Some((id, request)) = protocol::parse(&bytes) else {
                        continue;
                    };
                    let answer = match request {
                        _ if stream.unacknowledged() > MAX_BACKLOG => {
                            return self.end(session);
                        }
                        Some((request, data)) => self.store.apply(session, id, request, data),
                        None => Some(failed(Errno::EOPNOTSUPP)),
                    };
                    if let Some((outcome, data)) = answer {
                        protocol::send(stream, id, &outcome, &data);
                    }
                }
                Incoming::Notice(Notice::Done | Notice::Lost) => return self.end(session),
                _ => {}
            }
        }
    }

    fn end(&mut self, session: SessionId) {
        self.store.end(session);
        self.sessions.remove(&session);
    }
}
