// SPDX-License-Identifier: GPL-2.0
//! Keeps a queue of the kernel short, during and between rounds.

use std::io;
use std::sync::mpsc;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::thread;
use std::time::Duration;

/// Waiting for events instead would cost a wake-up for each write on the host, and keep the kernel from merging them.
const INTERVAL: Duration = Duration::from_millis(10);

/// State that a thread updates periodically. It holds the lock meanwhile, so each event is in the queue or in the state.
pub(crate) struct Polled<T> {
    state: Arc<Mutex<T>>,
    thread: Option<(mpsc::Sender<()>, thread::JoinHandle<()>)>,
}

impl<T: Send + 'static> Polled<T> {
    pub(super) fn new(state: T, poll: fn(&mut T)) -> io::Result<Self> {
        let state = Arc::new(Mutex::new(state));
        let shared = Arc::clone(&state);
        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new()
            .name("replica-events".into())
            .spawn(move || {
                while stopped.recv_timeout(INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                    poll(&mut pmig_sys::sync::lock(&shared));
                }
            })?;
        Ok(Self {
            state,
            thread: Some((stop, thread)),
        })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.state.lock().expect("events were lost in a panic")
    }
}

impl<T> Drop for Polled<T> {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}
