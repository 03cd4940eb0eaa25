// SPDX-License-Identifier: GPL-2.0
//! Handles the system calls that the [filter](pmig_relay::filter) of a view intercepts.
//!
//! Reading a task's memory or resolving its path may need the client's own file system. So each call has a thread, which
//! has root's rights and asks the client's thread for what it needs of the server.
//!
//! A job cannot be frozen while it waits here for a lock on a directory, or for a connection at home. A signal just before
//! the client has the call can fail it with `EINTR`. The filter keeps the job from installing a seccomp listener or
//! entering strict mode. `kill` reaches at most 2,000 processes and groups at home, the user's first.

mod connect;
mod datagrams;
mod dispatch;
mod files;
mod job;
pub(crate) mod known;
mod landlock;
pub(super) mod listeners;
mod overlays;
mod watches;

use crate::client::callers::Caller;
use crate::client::callers::Subject;
use crate::client::intercept::job::Holder;
use crate::client::intercept::job::Job;
use crate::client::intercept::known::EarlySender;
use crate::client::intercept::known::Listeners;
use crate::client::intercept::known::Route;
use crate::client::intercept::landlock::Sandboxed;
use crate::client::intercept::overlays::Overlays;
use crate::client::state::Answered;
use crate::client::state::Client;
use crate::client::state::Sender;
use crate::protocol::Context;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::SocketRequest;
use crate::protocol::FIRST_ACCEPTED;
use nix::errno::Errno;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt;
use pmig_relay::files::ViewSetup;
use pmig_relay::spec::ChannelId;
use pmig_sys::process;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::sync::Arc;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

/// How often the listeners are checked, so that the home node closes those that are gone.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a thread is created again.
const SPAWN_PAUSE: Duration = Duration::from_millis(20);

/// What the threads share.
pub(super) struct Interceptor {
    client: Sender,
    job: Job,
    is_confined: bool,
    is_committed: AtomicBool,
    overlays: Overlays,
    listeners: Mutex<Listeners>,
    routes: Mutex<Vec<Route>>,
    early_senders: Mutex<Vec<EarlySender>>,
    /// Where an abstract datagram socket of the processes was last found, which saves a search.
    last_receiver: Mutex<Option<Holder>>,
    sandboxed: Mutex<Sandboxed>,
    connections: AtomicU32,
}

/// Runs `work` in a thread with root's rights. Without a thread a call would wait for good, so this waits for one.
fn spawn(work: impl FnOnce() + Send + 'static) {
    let (sender, receiver) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
    let receiver = Arc::new(Mutex::new(receiver));
    // The receiver is still here.
    let _ = sender.send(Box::new(work));
    let run = move || {
        // After an error the work fails, and says so.
        let _ = process::set_thread_effective_ids(0, 0);
        let work = receiver.lock().ok().and_then(|own| own.try_recv().ok());
        work.into_iter().for_each(|work| work());
    };
    while thread::Builder::new().spawn(run.clone()).is_err() {
        thread::sleep(SPAWN_PAUSE);
    }
}

impl Interceptor {
    pub(super) fn new(client: Sender, view: &ViewSetup) -> Arc<Self> {
        Arc::new(Self {
            client,
            job: Job::new(view.device),
            is_confined: view.is_confined,
            is_committed: AtomicBool::new(false),
            overlays: Overlays::new(),
            listeners: Mutex::default(),
            routes: Mutex::default(),
            early_senders: Mutex::default(),
            last_receiver: Mutex::default(),
            sandboxed: Mutex::default(),
            connections: AtomicU32::new(0),
        })
    }

    /// After the commit: offers the listeners of the processes at home, for as long as they exist.
    ///
    /// The first search cannot wait for the thaw: a socket file refuses its clients until then, and a running job can hide a listener from it.
    pub(super) fn commit(self: &Arc<Self>) {
        if self.is_committed.swap(true, Ordering::AcqRel) {
            return;
        }
        let own = self.clone();
        let mut overlays = self.overlays;
        spawn(move || loop {
            own.report(
                "changes of /usr and /etc may not be seen",
                overlays.refresh(&own.job),
            );
            own.report(
                "the home node may not reach a listener",
                own.check_listeners(),
            );
            own.report("a relayed UDP socket may stay open", own.check_routes());
            own.check_early_senders();
            thread::sleep(CHECK_INTERVAL);
        });
    }

    fn report(&self, effect: &'static str, result: io::Result<()>) {
        if let Err(error) = result {
            self.client
                .push(move |client| client.stream.report(&format!("{effect}: {error}")));
        }
    }

    /// Returns what `work` sends from the client's thread, at once or later.
    fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Client, mpsc::Sender<T>) + Send + 'static,
    ) -> io::Result<T> {
        let (sender, receiver) = mpsc::channel();
        self.client.push(move |client| work(client, sender));
        receiver.recv().map_err(|_| Errno::EIO.into())
    }

    /// Returns the server's answer for the task `tid`, or `None` once the tie is severed.
    fn call(&self, tid: u32, request: SocketRequest) -> io::Result<Option<Outcome>> {
        let outcome = self.ask(move |client, sender| {
            let sequel = move |client: &mut Client, answer: Answered| {
                // The receiver waits for it.
                let _ = sender.send((!client.is_severed).then_some(answer.outcome));
            };
            let caller = Caller {
                tid,
                subject: Subject::Task,
                ..client.own_caller()
            };
            client.call(
                caller,
                (Request::Socket(request), Context::default()),
                &[],
                Box::new(sequel),
            );
        })?;
        match outcome {
            Some(Outcome::Failed(number)) => Err(io::Error::from_raw_os_error(number)),
            outcome => Ok(outcome),
        }
    }

    fn tell(&self, request: SocketRequest) {
        self.client
            .push(move |client| client.tell(client.side(), Request::Socket(request)));
    }

    fn new_channel(&self) -> ChannelId {
        self.connections.fetch_add(1, Ordering::Relaxed) % FIRST_ACCEPTED
    }

    /// Relays a connection that the server has, or without a `socket` closes it. The IDs are those of its peer at home.
    fn take(&self, channel: ChannelId, socket: Option<(OwnedFd, [u32; 2])>) {
        self.client.push(move |client| {
            if let Some((own, _)) = socket.as_ref().filter(|_| client.is_severed) {
                // A reset, where a close would be the end of the peer's data. Every socket takes this option.
                let _ = setsockopt(
                    own,
                    sockopt::Linger,
                    &libc::linger {
                        l_onoff: 1,
                        l_linger: 0,
                    },
                );
            }
            let socket = socket.filter(|_| !client.is_severed);
            let added = socket.map(|(own, ids)| client.channels.add_socket(channel, own, ids));
            if let Some(Err(error)) = &added {
                client.stream.report(&format!(
                    "a connection with the home node was closed: {error}"
                ));
            }
            let is_taken = matches!(added, Some(Ok(())));
            client.has_connected |= is_taken;
            client.tell(
                client.side(),
                Request::Socket(SocketRequest::Take(channel, is_taken)),
            );
        });
    }
}
