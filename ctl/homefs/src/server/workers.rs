// SPDX-License-Identifier: GPL-2.0
//! Runs what may block on threads of its own. Each inherits the credentials of the thread that starts it.

use nix::sys::eventfd::EfdFlags;
use nix::sys::eventfd::EventFd;
use pmig_relay::poll;
use std::io;
use std::os::fd::AsFd;
use std::panic;
use std::panic::AssertUnwindSafe;
use std::process;
use std::sync::mpsc;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::thread;

#[derive(Debug)]
pub(super) struct Workers<T> {
    running: usize,
    finished: (mpsc::Sender<T>, mpsc::Receiver<T>),
    event: Arc<EventFd>,
    /// Why [`Self::run`] has had no thread.
    pub(super) failure: Option<io::Error>,
}

impl<T: Send + 'static> Workers<T> {
    /// The most threads.
    const MAX: usize = 1024;

    pub(super) fn new() -> io::Result<Self> {
        let flags = EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC;
        Ok(Self {
            running: 0,
            finished: mpsc::channel(),
            event: Arc::new(EventFd::from_flags(flags)?),
            failure: None,
        })
    }

    pub(super) fn start(&mut self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<()> {
        self.spawn(|| Some(work()))
    }

    /// Like [`Self::start`]. Without a thread for it, this one does the work.
    pub(super) fn run(&mut self, work: impl FnOnce() -> T + Send + 'static) {
        let slot = Arc::new(Mutex::new(Some(work)));
        let run = move || {
            let work = slot.lock().unwrap_or_else(PoisonError::into_inner).take();
            work.map(|work| work())
        };
        if let Err(error) = self.spawn(run.clone()) {
            self.failure = Some(error);
            self.running += 1;
            self.reporter()(run());
        }
    }

    fn reporter(&self) -> impl FnOnce(Option<T>) + Send + 'static {
        let (finished, event) = (self.finished.0.clone(), self.event.clone());
        move |result| {
            // Both fail only after the end of the session.
            let _ = result.map(|result| finished.send(result));
            let _ = event.write(1);
        }
    }

    fn spawn(&mut self, work: impl FnOnce() -> Option<T> + Send + 'static) -> io::Result<()> {
        if self.running >= Self::MAX {
            return Err(io::Error::from_raw_os_error(libc::ENOBUFS));
        }
        let report = self.reporter();
        // After a panic its requests would wait for ever, and what it has borrowed is gone.
        let work =
            || panic::catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| process::abort());
        thread::Builder::new().spawn(move || report(work()))?;
        self.running += 1;
        Ok(())
    }

    /// Returns what is readable when [`Self::take`] is due.
    pub(super) fn entry(&self) -> libc::pollfd {
        poll::entry(self.event.as_fd(), libc::POLLIN)
    }

    /// Returns the results of the threads that have finished.
    pub(super) fn take(&mut self) -> Vec<T> {
        // It fails if none has.
        let _ = self.event.read();
        let all: Vec<T> = self.finished.1.try_iter().collect();
        self.running -= all.len();
        all
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.running >= Self::MAX / 2
    }

    pub(super) fn is_busy(&self) -> bool {
        self.running != 0
    }

    /// Waits for the next thread to finish, unless none runs.
    pub(super) fn wait(&mut self) -> Option<T> {
        self.running = self.running.checked_sub(1)?;
        self.finished.1.recv().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_without_a_thread_is_done_and_noted() -> io::Result<()> {
        let mut workers = Workers::new()?;
        workers.running = Workers::<thread::ThreadId>::MAX;
        workers.run(|| thread::current().id());
        assert_eq!(workers.take(), [thread::current().id()]);
        let errno = workers.failure.and_then(|error| error.raw_os_error());
        assert_eq!(errno, Some(libc::ENOBUFS));
        Ok(())
    }
}
