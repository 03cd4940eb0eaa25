// SPDX-License-Identifier: GPL-2.0
//! Progress, the bandwidth limit and cancellation.

use crate::error::Error;
use crate::error::Result;
use std::num::NonZeroU64;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::time::Instant;

/// Observes and steers a [`Sender`](crate::Sender) from another thread.
#[derive(Debug, Default)]
pub struct Control {
    is_cancelled: AtomicBool,
    bytes_per_second: AtomicU64,
    done: AtomicU64,
    total: AtomicU64,
    sent: AtomicU64,
}

/// The data that the rounds so far have to compare, and to send if it differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// Equals the total at the end of a round.
    pub bytes_done: u64,
    /// Grows once a round, before its data is sent.
    pub bytes_total: u64,
    /// The requests and data that have been sent.
    pub bytes_sent: u64,
}

impl Control {
    /// Makes the sender fail with [`Error::Cancelled`]. If it is blocked on its stream, shut that down too.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
    }

    /// Limits the bandwidth of all rounds but the last.
    pub fn set_limit(&self, bytes_per_second: Option<NonZeroU64>) {
        self.bytes_per_second
            .store(bytes_per_second.map_or(0, NonZeroU64::get), Relaxed);
    }

    /// Returns the progress.
    pub fn progress(&self) -> Progress {
        Progress {
            bytes_done: self.done.load(Relaxed),
            bytes_total: self.total.load(Relaxed),
            bytes_sent: self.sent.load(Relaxed),
        }
    }

    pub(crate) fn add_total(&self, bytes: u64) {
        self.total.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn add_sent(&self, bytes: u64) {
        self.sent.fetch_add(bytes, Relaxed);
    }

    /// The total is an estimate, which caps the sum.
    pub(crate) fn add_done(&self, bytes: u64) {
        let done = self.done.load(Relaxed).saturating_add(bytes);
        self.done.store(done.min(self.total.load(Relaxed)), Relaxed);
    }

    pub(crate) fn check(&self) -> Result<()> {
        if self.is_cancelled.load(Relaxed) {
            return Err(Error::Cancelled);
        }
        Ok(())
    }

    /// Waits until `bytes` more are within the limit. `due` is when the earlier ones were.
    pub(crate) fn throttle(&self, due: &mut Instant, bytes: u64) -> Result<()> {
        const BURST: Duration = Duration::from_millis(20);
        let rate = self.bytes_per_second.load(Relaxed);
        if rate == 0 {
            return Ok(());
        }
        *due += due.elapsed().saturating_sub(BURST)
            + Duration::from_secs_f64(bytes as f64 / rate as f64);
        while let Some(wait) = due.checked_duration_since(Instant::now()) {
            self.check()?;
            std::thread::sleep(wait.min(BURST));
        }
        Ok(())
    }
}
