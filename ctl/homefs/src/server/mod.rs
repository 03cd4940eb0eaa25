// SPDX-License-Identifier: GPL-2.0
//! The server on the home node. It ends with its last session.

mod grants;
mod lanes;
mod leases;
mod nodes;
mod opens;
mod operation;
mod rights;
mod session;
mod sockets;
mod stand_ins;
pub(crate) mod suspend;
mod tracker;
mod volatile;
mod watches;
mod workers;
mod writers;

use crate::paths::Roots;
use crate::protocol::SessionId;
use crate::server::grants::Grants;
use crate::server::session::SavedSession;
use crate::server::session::Session;
use crate::server::stand_ins::StandIns;
use crate::server::suspend::Saved;
use crate::server::volatile::VolatileFiles;
use crate::store::Store;
use nix::sys::prctl;
use nix::sys::resource;
use nix::sys::resource::Resource;
use nix::sys::signal::SigSet;
use nix::sys::signal::Signal;
use pmig_relay::files::FileUser;
use pmig_relay::files::JobRights;
use pmig_relay::files::Suspended;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::poll;
use pmig_relay::program::FILE_SERVER;
use pmig_sys::job;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// Sessions end with their migrations, except on hosts that have crashed and not returned.
const MAX_SESSIONS: usize = 64;
/// How often it looks whether the agent has read its last signs.
const LINGER_INTERVAL: Duration = Duration::from_millis(200);

struct Server {
    roots: Roots,
    store: Store,
    /// Workers share them.
    grants: Arc<Grants>,
    sessions: BTreeMap<SessionId, Session>,
    /// Until the first migration is committed.
    lease: Option<OwnedFd>,
    is_view: bool,
    is_suspended: bool,
    stand_ins: StandIns,
    /// The sockets of agents, each with its [`Order::Yield`] or [`Order::YieldPids`].
    yields: Vec<(Order, OwnedFd)>,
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
    let mut files = VolatileFiles::default();
    let (sessions, store, rights, bases) =
        match postcard::from_bytes(&suspended.state).map_err(io::Error::other)? {
            Saved::First { sessions, store } => (sessions, store, None, Vec::new()),
            Saved::Second {
                sessions,
                store,
                rights,
            } => (sessions, store, Some(rights), Vec::new()),
            Saved::Third {
                sessions,
                store,
                rights,
                bases,
            } => (sessions, store, Some(rights), bases),
            Saved::Fourth {
                sessions,
                store,
                rights,
                bases,
                volatile,
            } => {
                files = volatile;
                (sessions, store, Some(rights), bases)
            }
        };
    drop(suspended.state);
    let mut server = Server::new(suspended.user, true, vec![root])?;
    if let Some(rights) = rights {
        server.limit(rights)?;
    }
    let root = server.roots.find(&crate::sockets::root())?;
    let (renewed, failure) = files.restore(&root);
    server.store = Store::resume(&root, &renewed, store)?;
    server.store.resume_bases(&bases)?;
    for (id, saved) in sessions {
        let mut session = Session::new(id, server.roots.clone(), true);
        session.resume(&root, &renewed, saved, &server.store)?;
        if let Some(text) = &failure {
            session.report(text);
        }
        server.sessions.insert(id, session);
    }
    drop(renewed);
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
        let grants = Grants::new(user);
        grants.rights.usual().assume()?;
        Ok(Self {
            roots: Roots::new((0..).zip(roots)),
            store: Store::with_workers(),
            grants: Arc::new(grants),
            sessions: BTreeMap::new(),
            lease: None,
            is_view,
            is_suspended: false,
            stand_ins: StandIns::new()?,
            yields: Vec::new(),
        })
    }

    fn limit(&mut self, rights: JobRights) -> io::Result<()> {
        Arc::make_mut(&mut self.grants).rights.job = rights;
        self.grants.rights.usual().assume()
    }

    fn run(mut self, mailbox: &Mailbox) -> io::Result<()> {
        mailbox.sign(mailbox::STARTED);
        loop {
            let is_needed = self.lease.is_some() || self.sessions.values().any(Session::is_needed);
            if !is_needed && (self.is_suspended || !mailbox.has_unread_loss()?) {
                break;
            }
            let is_shared = self.sessions.values().filter(|own| !own.is_over).count() > 1;
            let all = self.sessions.values_mut();
            all.for_each(|session| session.set_shared(is_shared));
            let mut entries = self.stand_ins.entries();
            let first = entries.len();
            let of_sessions: Vec<_> = self.sessions.values_mut().map(Session::flush).collect();
            entries.extend(of_sessions.iter().flatten());
            let sockets = self.yields.iter().map(|(_, one)| one).chain(&self.lease);
            entries.extend(sockets.map(|one| poll::entry(one.as_fd(), libc::POLLIN)));
            // Last, since `poll` looks at one after another: it then shows every order that was sent before another event.
            entries.push(mailbox.entry());
            let timeouts = self.sessions.values().map(Session::timeout);
            job::poll(
                &mut entries,
                timeouts
                    .chain([self.store.timeout(), self.stand_ins.timeout()])
                    .chain([(!is_needed).then_some(LINGER_INTERVAL)])
                    .flatten()
                    .min(),
            )?;
            // Orders come first: they were sent before the requests that rely on them, and before the lease has ended.
            if entries.pop().is_some_and(|orders| orders.revents != 0) {
                self.obey(mailbox)?;
                continue;
            }
            if self.lease.is_some() && entries.pop().is_some_and(|lease| lease.revents != 0) {
                break;
            }
            self.serve_stand_ins(entries[..first].iter().any(|entry| entry.revents != 0));
            self.serve(&entries[first..], of_sessions.iter().map(Vec::len));
        }
        self.stand_ins.want(|_| false);
        Ok(())
    }

    fn suspend(&mut self) -> io::Result<Suspended> {
        let (root, mut sessions) = (self.roots.find(&crate::sockets::root())?, Vec::new());
        // What a worker has cannot be saved.
        while self.sessions.values().any(Session::is_busy) {
            for session in self.sessions.values_mut() {
                session.advance(&mut self.store, &self.grants, true);
                session.wait_for_worker(&mut self.store);
            }
        }
        self.answer_waiters();
        for (id, session) in &mut self.sessions {
            sessions.extend(session.save(&root, &self.grants)?.map(|saved| (*id, saved)));
        }
        let store = self.store.save(&root)?;
        let open = self.sessions.keys().flat_map(|id| self.store.files_of(*id));
        let known = sessions
            .iter()
            .flat_map(|(_, saved)| SavedSession::trails(saved));
        let volatile = VolatileFiles::save(&root, open.map(|(_, file)| file), known)?;
        let rights = self.grants.rights.job.clone();
        Ok(Suspended {
            user: self.grants.rights.user.clone(),
            state: postcard::to_vec(&Saved::Fourth {
                sessions,
                store,
                rights,
                bases: self.store.take_bases(),
                volatile,
            })
            .map_err(io::Error::other)?,
        })
    }

    fn obey(&mut self, mailbox: &Mailbox) -> io::Result<()> {
        let Some((order, mut files)) = mailbox.next_with_files() else {
            return Ok(());
        };
        match order {
            Order::Suspend => {
                let state = self.suspend().map_err(|error| error.to_string());
                if let Some(agent) = files.pop() {
                    // The agent takes a closed socket as a failure too.
                    let _ = mailbox::send(agent.as_fd(), &state, &[]);
                }
                (self.lease, self.sessions, self.is_suspended) = (None, BTreeMap::new(), true);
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
            Order::Direct(id) => {
                if let Some((session, socket)) = self.sessions.get_mut(&id).zip(files.pop()) {
                    session.attach_direct(socket);
                }
            }
            // It precedes the first commit. Without one of these files, a lock would be free for a moment.
            Order::Lend(pids) => self.store.borrow(pids, files)?,
            // After an error the restore fails to open the file.
            Order::Grant(all) => drop(Arc::make_mut(&mut self.grants).add(all, files)),
            Order::Yield | Order::YieldPids => {
                self.yields.extend(files.pop().map(|agent| (order, agent)));
                self.update_yielding();
                if let Some((_, agent)) = self.yields.last() {
                    // The agent takes a closed socket as a failure too.
                    let _ = mailbox::send(agent.as_fd(), &(), &[]);
                }
            }
            Order::StandIns(all) => {
                self.stand_ins.add(all);
                self.update_stand_ins();
            }
            Order::DropLocks => {
                for session in self.sessions.values_mut() {
                    session.drop_locks();
                    session.advance(&mut self.store, &self.grants, false);
                }
            }
            Order::Limit(rights) => self.limit(rights)?,
            Order::Keep(_) => self.lease = None,
            _ => {}
        }
        Ok(())
    }

    fn has_yielded(&self, what: &Order) -> bool {
        self.yields.iter().any(|(order, _)| order == what)
    }

    fn update_yielding(&mut self) {
        let is_yielding = self.has_yielded(&Order::Yield);
        let all = self
            .sessions
            .values_mut()
            .filter_map(|one| one.sockets.as_mut());
        all.for_each(|sockets| sockets.set_yielding(is_yielding));
        self.update_stand_ins();
    }

    fn update_stand_ins(&mut self) {
        let is_yielding = self.has_yielded(&Order::YieldPids);
        self.stand_ins.want(|pid| {
            !is_yielding && self.sessions.values().any(|one| one.members.contains(&pid))
        });
    }

    /// During a further migration two clients have a process, and only one of those copies goes on.
    fn serve_stand_ins(&mut self, has_events: bool) {
        let mut all = if has_events {
            self.stand_ins.take_signals()
        } else {
            Vec::new()
        };
        all.extend(self.stand_ins.start_next().err().map(Err));
        for found in all {
            self.sessions.values_mut().for_each(|session| match &found {
                Ok((pid, signal)) => session.signal(*pid, *signal),
                Err(error) => {
                    session.report(&format!("the home node does not show a process: {error}"))
                }
            });
        }
    }

    /// `entries` are those of [`Session::flush`], so many for each session, and then those of the yields.
    fn serve(&mut self, mut entries: &[libc::pollfd], mut counts: impl Iterator<Item = usize>) {
        let mut has_new_members = false;
        for session in self.sessions.values_mut() {
            let own = entries.split_off(..counts.next().unwrap_or(0));
            session.serve(&mut self.store, &self.grants, own.unwrap_or_default());
            has_new_members |= std::mem::take(&mut session.has_new_members);
        }
        // Before the next loans, which hide locks from the search for deadlocks.
        self.answer_waiters();
        // They take turns at an inode that both need.
        let mut sessions = Vec::from_iter(self.sessions.values_mut());
        sessions.sort_by_key(|session| session.started_at);
        for session in sessions {
            session.advance(&mut self.store, &self.grants, false);
        }
        self.sessions
            .retain(|_, session| session.is_needed() || session.is_busy());
        if has_new_members {
            self.update_stand_ins();
        }
        if entries.iter().any(|entry| entry.revents != 0) {
            let mut entries = entries.iter();
            self.yields
                .retain(|_| entries.next().is_none_or(|entry| entry.revents == 0));
            self.update_yielding();
        }
    }

    fn answer_waiters(&mut self) {
        for (session, id, answer) in self.store.retry() {
            if let Some(session) = self.sessions.get_mut(&session) {
                session.answer_late(id, &answer);
            }
        }
    }
}
