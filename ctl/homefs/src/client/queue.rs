// SPDX-License-Identifier: GPL-2.0
//! Shares the client between its own thread, which waits in `poll`, and the others.

use nix::sys::eventfd::EfdFlags;
use nix::sys::eventfd::EventFd;
use pmig_relay::poll;
use pmig_sys::job;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::OnceLock;
use std::time::Duration;

/// What the other threads need of the client.
pub(super) trait Served: Send + 'static {
    /// Whether the order of the commit has been read.
    fn is_committed(&self) -> bool;

    /// After the work of another thread: returns whether the client's own waits for too little, or for too long.
    fn needs_own_thread(&mut self) -> bool;

    /// Tells the agent of a failure.
    fn report(&mut self, text: &str);
}

pub(super) type Work<C> = Box<dyn FnOnce(&mut C) + Send>;

struct Shared<C> {
    event: EventFd,
    /// Polls the mailbox, which outlives the threads.
    orders: libc::pollfd,
    queued: AtomicUsize,
    client: OnceLock<Mutex<C>>,
}

pub(super) struct Sender<C>(mpsc::Sender<Work<C>>, Arc<Shared<C>>);

pub(super) struct Queue<C>(mpsc::Receiver<Work<C>>, Arc<Shared<C>>);

pub(super) fn new<C>(orders: libc::pollfd) -> io::Result<(Sender<C>, Queue<C>)> {
    let (sender, receiver) = mpsc::channel();
    let shared = Arc::new(Shared {
        event: EventFd::from_flags(EfdFlags::EFD_NONBLOCK)?,
        orders,
        queued: AtomicUsize::new(0),
        client: OnceLock::new(),
    });
    Ok((Sender(sender, shared.clone()), Queue(receiver, shared)))
}

impl<C> Clone for Sender<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }
}

impl<C: Served> Sender<C> {
    /// Has the client's thread do `work`.
    pub(super) fn push(&self, work: impl FnOnce(&mut C) + Send + 'static) {
        self.1.queued.fetch_add(1, Ordering::AcqRel);
        // It fails only while the program exits.
        let _ = self.0.send(Box::new(work));
        self.wake();
    }

    /// Does `work` in this thread, which saves two context switches, unless it would overtake the queue or the commit. It
    /// must not add or remove a channel, and this thread must have the user's rights.
    pub(super) fn run(&self, work: impl FnOnce(&mut C) + Send + 'static) {
        let client = self.1.client.get().and_then(|client| client.lock().ok());
        let is_next = |client: &MutexGuard<'_, C>| {
            self.1.queued.load(Ordering::Acquire) == 0
                && (client.is_committed() || !self.may_have_order())
        };
        let Some(mut client) = client.filter(is_next) else {
            return self.push(work);
        };
        work(&mut client);
        let is_needed = client.needs_own_thread();
        drop(client);
        if is_needed {
            self.wake();
        }
    }

    fn may_have_order(&self) -> bool {
        let mut entries = [self.1.orders];
        job::poll(&mut entries, Some(Duration::ZERO)).is_err() || entries[0].revents != 0
    }

    fn wake(&self) {
        // It fails only while the program exits.
        let _ = self.1.event.write(1);
    }
}

impl<C> Queue<C> {
    pub(super) fn share(&self, client: C) -> &Mutex<C> {
        self.1.client.get_or_init(|| Mutex::new(client))
    }

    pub(super) fn entry(&self) -> libc::pollfd {
        poll::entry(self.1.event.as_fd(), libc::POLLIN)
    }

    /// The client must stay locked until the work is done.
    pub(super) fn take(&self) -> Vec<Work<C>> {
        // It fails if the last call has taken that work already.
        let _ = self.1.event.read();
        let all: Vec<_> = self.0.try_iter().collect();
        self.1.queued.fetch_sub(all.len(), Ordering::AcqRel);
        all
    }
}
