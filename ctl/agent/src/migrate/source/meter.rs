// SPDX-License-Identifier: GPL-2.0
//! Reports the progress of pre-copy, and measures the link's rate.

use crate::migrate::phases::Phases;
use pmig_proto::Progress;
use std::cell::Cell;
use std::time::Duration;
use std::time::Instant;

/// The minimum number of bytes for a meaningful rate.
const MIN_SAMPLE_BYTES: u64 = 4 << 20;

#[derive(Default)]
pub(super) struct Meter {
    /// The start of the first round since the last [pause](Self::pause), and the time of those before.
    since: Cell<Option<Instant>>,
    earlier: Cell<Duration>,
    pub(super) bytes: Cell<u64>,
    /// What will have been sent at the end of this round.
    total: Cell<u64>,
}

impl Meter {
    pub(super) fn begin_round(&self, phases: &Phases<'_>, number: u32, bytes: u64) {
        self.total.set(self.bytes.get() + bytes);
        self.since.set(self.since.get().or(Some(Instant::now())));
        let rate = self.rate().map(|rate| rate as u64);
        phases.report(Progress::Round {
            number,
            bytes,
            rate,
        });
    }

    /// Notes that `done` bytes have been sent in all.
    pub(super) fn advance(&self, phases: &Phases<'_>, done: u64) {
        self.bytes.set(done);
        let total = self.total.get().max(done);
        phases.report(Progress::Bytes { done, total });
    }

    /// Stops the clock until the next round.
    pub(super) fn pause(&self) {
        self.earlier.set(self.time());
        self.since.set(None);
    }

    fn time(&self) -> Duration {
        self.earlier.get() + self.since.get().map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Returns bytes per second, once enough has been sent.
    pub(super) fn rate(&self) -> Option<f64> {
        let (bytes, time) = (self.bytes.get(), self.time());
        (bytes >= MIN_SAMPLE_BYTES && !time.is_zero()).then(|| bytes as f64 / time.as_secs_f64())
    }
}
