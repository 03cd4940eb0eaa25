// SPDX-License-Identifier: GPL-2.0
//! The server on the home node. It ends with its last session.

mod nodes;
mod opens;
mod session;
mod tracker;
mod watches;

use crate::credentials;
use crate::server::session::Session;
use crate::store::paths::Roots;
use crate::store::SessionId;
use crate::store::Store;
use nix::sys::prctl;
use nix::sys::resource;
use nix::sys::resource::Resource;
use nix::sys::signal::SigSet;
use nix::sys::signal::Signal;
use pmig_relay::files::FileUser;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program::FILE_SERVER;
use pmig_sys::job;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;

/// Sessions end with their migrations, except on hosts that have crashed and not returned.
const MAX_SESSIONS: usize = 64;

struct Server {
    roots: Roots,
    store: Store,
    sessions: BTreeMap<SessionId, Session>,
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
    // See `file::has_conflicting_open`.
    SigSet::from(Signal::SIGIO).thread_block()?;
    // It has the open files of all processes.
    let (_, most) = resource::getrlimit(Resource::RLIMIT_NOFILE)?;
    resource::setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    credentials::become_user(user)?;
    let mut server = Server {
        roots: Roots::new((0..).zip(roots)),
        store: Store::default(),
        sessions: BTreeMap::new(),
        is_kept: false,
    };
    mailbox.sign(mailbox::STARTED);
    while !server.is_kept || !server.sessions.is_empty() {
        let mut entries = vec![mailbox.entry()];
        entries.extend(server.sessions.values_mut().flat_map(Session::flush));
        entries.extend((!server.is_kept).then(|| mailbox::entry(lease.as_fd(), libc::POLLIN)));
        let timeouts = server.sessions.values().map(Session::timeout);
        job::poll(
            &mut entries,
            timeouts.chain([server.store.timeout()]).flatten().min(),
        )?;
        // Orders come first: they were sent before the requests that rely on them, and before the lease has ended.
        if entries[0].revents != 0 {
            server.obey(mailbox);
            continue;
        }
        if !server.is_kept && entries.pop().is_some_and(|lease| lease.revents != 0) {
            break;
        }
        server.serve(&entries[1..]);
    }
    Ok(())
}

impl Server {
    fn obey(&mut self, mailbox: &Mailbox) {
        let Some((order, mut files)) = mailbox.next_with_files() else {
            return;
        };
        match order {
            Order::Session(id) => {
                let has_room = self.sessions.len() < MAX_SESSIONS;
                let socket = files.pop();
                if let Some(socket) = socket.filter(|_| has_room || self.sessions.contains_key(&id))
                {
                    let new = || Session::new(id, self.roots.clone());
                    self.sessions.entry(id).or_insert_with(new).attach(socket);
                }
            }
            Order::Lend(pids) => self.store.borrow(pids, files),
            Order::Keep(_) => self.is_kept = true,
            _ => {}
        }
    }

    /// `entries` are those of [`Session::flush`], for all sessions.
    fn serve(&mut self, entries: &[libc::pollfd]) {
        let mut entries = entries.as_chunks().0.iter();
        self.sessions.retain(|id, session| {
            let goes_on = entries
                .next()
                .is_none_or(|own| session.serve(&mut self.store, own));
            if !goes_on {
                self.store.end(*id);
            }
            goes_on
        });
        for (session, id, answer) in self.store.retry() {
            if let Some(session) = self.sessions.get_mut(&session) {
                session.answer_late(id, &answer);
            }
        }
    }
}
