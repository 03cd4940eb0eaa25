// SPDX-License-Identifier: GPL-2.0
//! The server on the home node. It ends with its last session.

mod grants;
mod nodes;
mod opens;
mod session;
mod sockets;
pub(crate) mod suspend;
mod tracker;
mod watches;

use crate::credentials;
use crate::server::grants::Grants;
use crate::server::session::Session;
use crate::server::suspend::Saved;
use crate::store::paths::Roots;
use crate::store::SessionId;
use crate::store::Store;
use nix::sys::prctl;
use nix::sys::resource;
use nix::sys::resource::Resource;
use nix::sys::signal::SigSet;
use nix::sys::signal::Signal;
use pmig_relay::files::FileUser;
use pmig_relay::files::Suspended;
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
    user: FileUser,
    roots: Roots,
    store: Store,
    grants: Grants,
    sessions: BTreeMap<SessionId, Session>,
    /// Until the first migration is committed.
    lease: Option<OwnedFd>,
    is_view: bool,
    /// The sockets of agents for which the listeners are [yielded](Order::Yield).
    yields: Vec<OwnedFd>,
}

/// Serves `roots`. Until the commit it ends with `lease`, so that it holds no lock of a process that stays.
pub(crate) fn run(
    mailbox: &Mailbox,
    (user, is_view): (FileUser, bool),
    roots: Vec<OwnedFd>,
    lease: OwnedFd,
) -> io::Result<()> {
    let mut server = Server::new(user, is_view, roots)?;
    server.lease = Some(lease);
    server.run(mailbox)
}

/// Goes on where a server has been suspended.
pub(crate) fn resume(mailbox: &Mailbox, suspended: Suspended, root: OwnedFd) -> io::Result<()> {
    let Saved::First { sessions, store } =
        postcard::from_bytes(&suspended.state).map_err(io::Error::other)?;
    let mut server = Server::new(suspended.user, true, vec![root])?;
    let root = server.roots.find(&crate::sockets::root())?;
    server.store = Store::resume(&root, store)?;
    for (id, saved) in sessions {
        let mut session = Session::new(id, server.roots.clone(), true);
        session.resume(&root, saved, &server.store)?;
        server.sessions.insert(id, session);
    }
    server.run(mailbox)
}

impl Server {
    fn new(user: FileUser, is_view: bool, roots: Vec<OwnedFd>) -> io::Result<Self> {
        prctl::set_name(FILE_SERVER)?;
        // See `file::has_conflicting_open`.
        SigSet::from(Signal::SIGIO).thread_block()?;
        // It has the open files of all processes.
        let (_, most) = resource::getrlimit(Resource::RLIMIT_NOFILE)?;
        resource::setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
        credentials::become_user(&user)?;
        Ok(Self {
            user,
            roots: Roots::new((0..).zip(roots)),
            store: Store::default(),
            grants: Grants::default(),
            sessions: BTreeMap::new(),
            lease: None,
            is_view,
            yields: Vec::new(),
        })
    }

    fn run(mut self, mailbox: &Mailbox) -> io::Result<()> {
        mailbox.sign(mailbox::STARTED);
        while self.lease.is_some() || !self.sessions.is_empty() {
            let mut entries = vec![mailbox.entry()];
            let of_sessions: Vec<_> = self.sessions.values_mut().map(Session::flush).collect();
            entries.extend(of_sessions.iter().flatten());
            let sockets = self.yields.iter().chain(&self.lease);
            entries.extend(sockets.map(|one| mailbox::entry(one.as_fd(), libc::POLLIN)));
            let timeouts = self.sessions.values().map(Session::timeout);
            job::poll(
                &mut entries,
                timeouts.chain([self.store.timeout()]).flatten().min(),
            )?;
            // Orders come first: they were sent before the requests that rely on them, and before the lease has ended.
            if entries[0].revents != 0 {
                self.obey(mailbox);
                continue;
            }
            if self.lease.is_some() && entries.pop().is_some_and(|lease| lease.revents != 0) {
                break;
            }
            self.serve(&entries[1..], of_sessions.iter().map(Vec::len));
        }
        Ok(())
    }

    fn suspend(&mut self) -> io::Result<Suspended> {
        let (root, mut sessions) = (self.roots.find(&crate::sockets::root())?, Vec::new());
        for (id, session) in &mut self.sessions {
            sessions.extend(session.save(&root, &self.grants)?.map(|saved| (*id, saved)));
        }
        let store = self.store.save(&root)?;
        Ok(Suspended {
            user: self.user.clone(),
            state: postcard::to_stdvec(&Saved::First { sessions, store })
                .map_err(io::Error::other)?,
        })
    }

    fn obey(&mut self, mailbox: &Mailbox) {
        let Some((order, mut files)) = mailbox.next_with_files() else {
            return;
        };
        match order {
            Order::Suspend => {
                let state = self.suspend().map_err(|error| error.to_string());
                // The agent takes a closed socket as a failure too.
                files
                    .pop()
                    .map(|agent| mailbox::send(agent.as_fd(), &state, &[]));
                (self.lease, self.sessions) = (None, BTreeMap::new());
            }
            Order::Session(id) => {
                let has_room = self.sessions.len() < MAX_SESSIONS;
                let socket = files.pop();
                if let Some(socket) = socket.filter(|_| has_room || self.sessions.contains_key(&id))
                {
                    let new = || Session::new(id, self.roots.clone(), self.is_view);
                    self.sessions.entry(id).or_insert_with(new).attach(socket);
                }
            }
            Order::Lend(pids) => self.store.borrow(pids, files),
            // After an error the restore fails to open the file.
            Order::Grant(all) => drop(self.grants.add(all, files)),
            Order::Yield => {
                self.yields.extend(files.pop());
                self.update_yielding();
                // The agent takes a closed socket as a failure too.
                self.yields
                    .last()
                    .map(|agent| mailbox::send(agent.as_fd(), &(), &[]));
            }
            Order::Keep(_) => self.lease = None,
            _ => {}
        }
    }

    fn update_yielding(&mut self) {
        let all = self
            .sessions
            .values_mut()
            .filter_map(|one| one.sockets.as_mut());
        all.for_each(|sockets| sockets.set_yielding(!self.yields.is_empty()));
    }

    /// `entries` are those of [`Session::flush`], so many for each session, and then those of the yields.
    fn serve(&mut self, mut entries: &[libc::pollfd], mut counts: impl Iterator<Item = usize>) {
        self.sessions.retain(|_, session| {
            let own = entries.split_off(..counts.next().unwrap_or(0));
            session.serve(&mut self.store, &self.grants, own.unwrap_or_default())
        });
        if entries.iter().any(|entry| entry.revents != 0) {
            let mut entries = entries.iter();
            self.yields
                .retain(|_| entries.next().is_none_or(|entry| entry.revents == 0));
            self.update_yielding();
        }
        for (session, id, answer) in self.store.retry() {
            if let Some(session) = self.sessions.get_mut(&session) {
                session.answer_late(id, &answer);
            }
        }
    }
}
