// SPDX-License-Identifier: GPL-2.0
//! Post-copy: delivers memory to processes that are already running on the destination.
//!
//! The destination registers the missing ranges with a userfaultfd, so a thread that touches one blocks. A
//! [`PostcopyReceiver`] serves these page faults first and fills in the rest in the background, from pre-copied pages
//! or from the frozen copy on the source, which [`PageServer`](super::server::PageServer) reads.
//!
//! If its userfaultfd were closed too early, a process would read zeros. So the module keeps it open even if the agent
//! dies, together with a log of the process's mapping changes, from which the next agent resumes
//! ([`PostcopyReceiver::recover`]).

use pmig_checkpoint::error::ReadError;
use pmig_sys::sync::lock;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::OnceLock;
use std::sync::PoisonError;
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;
use std::time::Instant;

use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use nix::sys::eventfd::EfdFlags;
use nix::sys::eventfd::EventFd;
use pmig_net::transport::Connection;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::KernelError;
use pmig_sys::userfaultfd;

use crate::postcopy::missing_pages::MissingPages;
use crate::postcopy::page_map::MissingRanges;
use crate::postcopy::replay;
use crate::postcopy::request::set_realtime;
use crate::postcopy::request::PageClient;
use crate::postcopy::state::Chunk;
use crate::postcopy::state::State;
use crate::postcopy::state::DEPTH;
use crate::postcopy::state::RETRY_DELAY;
use crate::precopy::receive::PrecopiedPages;

/// Number of connections that a supplier needs: one for page faults, one for the background copy.
pub const POSTCOPY_CONNECTIONS: usize = 2;
/// Bytes installed at a time. No page faults are read meanwhile.
const SLICE: u64 = 32 << 10;
/// The same for the background copy, while the processes have no page faults.
const QUIET_SLICE: u64 = 512 << 10;
/// How often to check for completion while nothing can be fetched.
const IDLE: Duration = Duration::from_millis(200);
/// Timeout for a reply from the source.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The pauses before stored pages are read again.
const READ_PAUSES: [Duration; 3] = [
    Duration::from_millis(100),
    Duration::from_secs(1),
    Duration::from_secs(9),
];
/// Attempts to install pages before they are fetched again. A program that constantly changes its mappings would
/// otherwise wait for the same pages to be fetched over and over.
const MAX_INSTALL_TRIES: usize = 1000;

/// State shared by the fault thread and the background thread.
#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Signalled when there is new work, and at the end.
    changed: Condvar,
    /// Like `changed`, for the fault thread, which sleeps in `poll`.
    wakeup: EventFd,
    /// The pre-copied pages.
    store: Arc<PrecopiedPages>,
    /// For how many microseconds at least one page fault has been pending.
    waited: AtomicU64,
    /// Why pages have been poisoned, and whether that is damage of a checkpoint.
    loss: OnceLock<(String, bool)>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn notify(&self) {
        self.changed.notify_all();
        // A write fails only if the counter is full, and then a wakeup is pending.
        let _ = self.wakeup.write(1);
    }

    /// Fetches `chunks`, using `client` for those on the source, and makes up to `tries` attempts to install each slice of `size` bytes.
    /// Returns whether all were installed.
    fn fetch(
        &self,
        chunks: &[Chunk],
        client: &mut Option<PageClient>,
        (tries, size): (usize, u64),
    ) -> io::Result<bool> {
        let remote = chunks.iter().filter(|one| !one.piece.is_here);
        let remote: Vec<_> = remote.map(|one| (one.source_pid, one.source())).collect();
        if let Some(client) = client {
            client.send_requests(&remote)?;
        }
        let mut is_done = true;
        for one in chunks {
            let stored = one.piece.is_here.then(|| self.read_stored(one));
            let is_lost = stored.as_ref().is_some_and(Option::is_none);
            let bytes = match (stored, client.as_mut()) {
                (Some(bytes), _) => bytes.unwrap_or_else(|| {
                    vec![0; (one.source().end - one.source().start) as usize].into()
                }),
                (None, Some(client)) => client.read_reply(&one.source())?.into(),
                (None, None) => return Err(io::ErrorKind::NotConnected.into()),
            };
            let mut slices = one.slices(size).zip(bytes.chunks(size as usize));
            let is_installed =
                slices.all(|(slice, bytes)| self.install(&slice, (bytes, is_lost), tries));
            if is_installed && one.piece.is_here && self.state().can_free(one) {
                self.store.free(one.source_pid, &one.source());
            }
            is_done &= is_installed;
        }
        Ok(is_done)
    }

    /// Returns `None` if the pages cannot be read, even after some time.
    fn read_stored(&self, chunk: &Chunk) -> Option<Cow<'_, [u8]>> {
        let mut pauses = READ_PAUSES
            .into_iter()
            .filter(|_| self.loss.get().is_none());
        loop {
            match (
                self.store.read(chunk.source_pid, &chunk.source()),
                pauses.next(),
            ) {
                (Ok(bytes), _) => return Some(bytes.into()),
                (Err(_), Some(pause)) => thread::sleep(pause),
                (Err(error), None) => {
                    self.loss.get_or_init(|| {
                        tracing::error!(%error, "cannot read stored pages; an access to them raises SIGBUS");
                        let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
                        let is_damage = matches!(cause, Some(ReadError::Damaged(_) | ReadError::Truncated));
                        (error.to_string(), is_damage)
                    });
                    return None;
                }
            }
        }
    }

    fn install(&self, chunk: &Chunk, (bytes, are_lost): (&[u8], bool), tries: usize) -> bool {
        (0..tries).any(|number| {
            if number > 0 {
                thread::sleep(RETRY_DELAY);
            }
            self.state().deliver(chunk, bytes, are_lost)
        })
    }

    /// Like [`Shared::fetch`], but drops a connection that has failed.
    fn try_fetch(
        &self,
        chunks: &[Chunk],
        client: &mut Option<PageClient>,
        pace: (usize, u64),
    ) -> bool {
        let fetched = self.fetch(chunks, client, pace);
        fetched.unwrap_or_else(|error| {
            if client.take().is_some() {
                tracing::warn!(%error, "post-copy connection lost; page faults block until the source reconnects");
            }
            false
        })
    }

    /// Serves page faults until post-copy ends.
    fn serve_faults(&self) {
        set_realtime();
        let mut waiting: BTreeSet<(usize, u64)> = BTreeSet::new();
        let (mut client, mut must_retry) = (None, false);
        let mut userfaultfds = self.state().userfaultfds();
        while let Some(files) = &userfaultfds {
            let all = files.iter().map(|one| one.as_fd());
            let all = all.chain([self.wakeup.as_fd()]);
            let mut all: Vec<PollFd<'_>> =
                all.map(|one| PollFd::new(one, PollFlags::POLLIN)).collect();
            let pending_since = (!waiting.is_empty()).then(Instant::now);
            let limit = must_retry.then_some(RETRY_DELAY.as_millis() as u8);
            if let Err(error) = poll(&mut all, PollTimeout::from(limit)) {
                tracing::debug!(%error, "poll");
            }
            let since = pending_since.unwrap_or_else(Instant::now);
            if all.last().and_then(PollFd::any) != Some(false) {
                // Clear the eventfd; the state is checked below.
                let _ = self.wakeup.read();
            }
            let mut state = self.state();
            state.read_events(&mut waiting);
            let has_faults = !waiting.is_empty();
            userfaultfds = state.userfaultfds();
            client = client.or_else(|| Some(PageClient::new(state.take_connection()?, true)));
            let mut wanted: Vec<Chunk> = Vec::new();
            must_retry = false;
            waiting.retain(|(memory, address)| {
                if wanted.iter().any(|one| one.has(*memory, *address)) {
                    return true;
                }
                let Some(chunk) = state.fault_around(*memory, *address) else {
                    let waits = !state.fill_with_zeros(*memory, *address);
                    must_retry |= waits;
                    return waits;
                };
                wanted.extend(Some(chunk).filter(|one| one.piece.is_here || client.is_some()));
                true
            });
            drop(state);
            for some in wanted.chunks(DEPTH) {
                // Try only once: this thread must read the event that blocks the copy.
                match self.try_fetch(some, &mut client, (1, SLICE)) {
                    true => waiting.retain(|(of, at)| !some.iter().any(|one| one.has(*of, *at))),
                    false => must_retry = true,
                }
            }
            if has_faults {
                self.waited
                    .fetch_add(since.elapsed().as_micros() as u64, Ordering::Relaxed);
            }
        }
    }

    /// Fetches and installs pages in the background until none is missing.
    fn push(&self) {
        let (mut client, mut waited) = (None, None);
        let mut state = self.state();
        while !state.is_over() {
            client = client.or_else(|| Some(PageClient::new(state.take_connection()?, false)));
            let chunks = state.next(client.is_some());
            if chunks.is_empty() {
                if state.is_complete() {
                    state.finish();
                    break;
                }
                // The remaining pages may be faulted in or unmapped, or the processes may exit.
                let woken = self.changed.wait_timeout(state, IDLE);
                (state, _) = woken.unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            drop(state);
            let now = Some(self.waited.load(Ordering::Relaxed));
            let is_quiet = std::mem::replace(&mut waited, now) == now;
            let size = if is_quiet { QUIET_SLICE } else { SLICE };
            let is_done = self.try_fetch(&chunks, &mut client, (MAX_INSTALL_TRIES, size));
            state = self.state();
            if !is_done {
                let woken = self.changed.wait_timeout(state, RETRY_DELAY);
                (state, _) = woken.unwrap_or_else(PoisonError::into_inner);
            }
        }
        drop(state);
        self.notify();
    }
}

/// Delivers missing pages to processes on this host. If it is dropped early, their page faults block until the next
/// supplier takes over.
#[derive(Debug)]
pub struct PostcopyReceiver {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl PostcopyReceiver {
    /// Creates a supplier for processes that are being restored. `store` holds their pre-copied pages.
    pub fn new(store: Arc<PrecopiedPages>) -> io::Result<Self> {
        Self::with(State::default(), store)
    }

    fn with(state: State, store: Arc<PrecopiedPages>) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            state: Mutex::new(state),
            changed: Condvar::new(),
            wakeup: EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?,
            store,
            waited: AtomicU64::new(0),
            loss: OnceLock::new(),
        });
        let start = |name: &str, work: fn(&Shared)| {
            let shared = shared.clone();
            let thread = thread::Builder::new().name(name.to_owned());
            thread.spawn(move || work(&shared))
        };
        let threads = vec![
            start("pmig-faults", Shared::serve_faults)?,
            start("pmig-push", Shared::push)?,
        ];
        Ok(Self { shared, threads })
    }

    /// Adds a process, given the userfaultfd of its address space, its `pid` on the source and its missing pages.
    pub fn add(&self, supply: OwnedFd, pid: u32, missing_pages: &MissingPages) -> io::Result<()> {
        userfaultfd::init_postcopy(supply.as_fd())?;
        let mut pieces = MissingRanges::default();
        missing_pages
            .here
            .iter()
            .for_each(|range| pieces.add(range, true));
        missing_pages
            .there
            .iter()
            .for_each(|range| pieces.add(range, false));
        let lacks = |one: &&Range<u64>| !pieces.within(one).is_empty();
        for one in missing_pages.mappings.iter().filter(lacks) {
            userfaultfd::supply(supply.as_fd(), one)?;
        }
        self.shared.state().add(File::from(supply), pid, pieces);
        self.shared.notify();
        Ok(())
    }

    /// Has the module keep the userfaultfds, the pre-copied pages and the log, so that the processes can be thawed.
    /// Keeps nothing if no page is missing.
    pub fn keep(&self, kernel: &mut dyn Kernel, session: u32) -> Result<(), KernelError> {
        self.shared
            .state()
            .keep(kernel, session, &self.shared.store)
    }

    /// Takes ownership of `session`, which keeps those files, and of its connection. Call this once the processes run.
    pub fn own(&self, kernel: Box<dyn Kernel>, session: u32) {
        self.shared.state().own(kernel, session);
        self.shared.notify();
    }

    /// Resumes the post-copy of a previous agent. Returns `None` if the session keeps no files.
    pub fn recover(kernel: &mut dyn Kernel, session: u32) -> Result<Option<Self>, KernelError> {
        match replay::read(kernel, session)? {
            Some((state, store)) => Ok(Some(Self::with(state, Arc::new(store))?)),
            None => Ok(None),
        }
    }
}

impl PostcopyTransfer for PostcopyReceiver {
    fn connect(&self, connection: Box<dyn Connection>) {
        let set = connection
            .set_read_timeout(Some(REPLY_TIMEOUT))
            .and_then(|()| connection.set_write_timeout(Some(REPLY_TIMEOUT)))
            .and_then(|()| connection.try_clone());
        match set {
            Ok(other) => self.shared.state().add_connection(connection, other),
            Err(error) => tracing::warn!(%error, "cannot set up a post-copy connection"),
        }
        self.shared.notify();
    }

    fn wait(&self, limit: Duration) -> bool {
        let state = self.shared.state();
        let waited =
            (self.shared.changed).wait_timeout_while(state, limit, |state| !state.is_over());
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_over()
    }

    fn missing(&self) -> u64 {
        self.shared.state().missing()
    }

    fn loss(&self) -> Option<&str> {
        self.shared.loss.get().map(|(reason, _)| reason.as_str())
    }

    fn is_damaged(&self) -> bool {
        matches!(self.shared.loss.get(), Some((_, true)))
    }

    fn page_wait(&self) -> Duration {
        Duration::from_micros(self.shared.waited.load(Ordering::Relaxed))
    }
}

impl Drop for PostcopyReceiver {
    fn drop(&mut self) {
        self.shared.state().stop();
        self.shared.notify();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a post-copy thread panicked");
            }
        }
    }
}

/// Post-copy for processes that already run on this host. If it is dropped early, they block on missing pages until the
/// next agent resumes it.
pub trait PostcopyTransfer: Send + Sync + fmt::Debug {
    /// Adds a connection to the source for page requests.
    fn connect(&self, connection: Box<dyn Connection>);
    /// Waits at most `limit` for post-copy to complete. Returns whether it has.
    fn wait(&self, limit: Duration) -> bool;
    /// Returns the number of bytes still missing.
    fn missing(&self) -> u64;
    /// Returns why pages could not be read, if any are lost.
    fn loss(&self) -> Option<&str> {
        None
    }

    /// Returns whether pages are lost because their checkpoint is damaged.
    fn is_damaged(&self) -> bool {
        false
    }

    /// Returns for how long at least one thread has waited for a page.
    fn page_wait(&self) -> Duration {
        Duration::ZERO
    }
}
