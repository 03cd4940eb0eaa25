// SPDX-License-Identifier: GPL-2.0
//! A send window that follows the bandwidth-delay product, as TCP's receive buffer does (`tcp_rcv_space_adjust()`).
//!
//! It is twice what the other end takes in one round trip, so it doubles until the link or the reader is the limit.

use std::time::Duration;
use std::time::Instant;

/// Earlier releases accept this much too.
pub(crate) const MAX_WINDOW: u64 = 8 << 20;
/// After so many round trips without progress, a window is small again: its reader may have stopped for good.
const IDLE_ROUND_TRIPS: u32 = 16;

#[derive(Debug, Default)]
pub(crate) struct Window {
    size: u64,
    expires_at: Option<Instant>,
    /// When the present measurement began, and the total that the other end had taken by then.
    start: Option<(Instant, u64)>,
}

impl Window {
    /// Returns its size in bytes, which is at least `least`.
    pub(crate) fn size(&self, least: u64) -> u64 {
        match self.size > least && self.expires_at.is_some_and(|end| Instant::now() < end) {
            true => self.size,
            false => least,
        }
    }

    /// Notes that the other end has taken `total` bytes so far.
    pub(crate) fn advance(&mut self, total: u64, round_trip: Duration, now: Instant) {
        let (began, before) = *self.start.get_or_insert((now, total));
        let elapsed = now.duration_since(began);
        if elapsed < round_trip || elapsed.is_zero() {
            return;
        }
        let taken = total.saturating_sub(before) as f64 * round_trip.div_duration_f64(elapsed);
        // Acknowledgements come in bursts, so one low measurement counts little.
        let is_current = self.expires_at.is_some_and(|end| now < end);
        let kept = if is_current { self.size / 4 * 3 } else { 0 };
        self.size = ((2.0 * taken) as u64).max(kept).min(MAX_WINDOW);
        self.expires_at = Some(now + IDLE_ROUND_TRIPS * round_trip);
        self.start = Some((now, total));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: u64 = 256 << 10;
    /// So long that no window expires during a test.
    const ROUND_TRIP: Duration = Duration::from_secs(1000);

    /// Returns its sizes in KiB after each round trip, in which the other end takes all, or at most so many KiB.
    fn sizes(limits: &[u64]) -> Vec<u64> {
        let (mut window, mut now, mut total) = (Window::default(), Instant::now(), 0);
        window.advance(total, ROUND_TRIP, now);
        let each = limits.iter().map(|limit| {
            total += window.size(LEAST).min(limit << 10);
            now += ROUND_TRIP;
            window.advance(total, ROUND_TRIP, now);
            window.size(LEAST) >> 10
        });
        each.collect()
    }

    #[test]
    fn it_doubles_up_to_twice_what_is_taken_in_a_round_trip() {
        assert_eq!(sizes(&[1 << 20; 6]), [512, 1024, 2048, 4096, 8192, 8192]);
        assert_eq!(sizes(&[700; 4]), [512, 1024, 1400, 1400]);
        assert_eq!(sizes(&[700, 700, 10, 10, 10]), [512, 1024, 768, 576, 432]);
        assert_eq!(sizes(&[10; 2]), [256, 256]);
    }

    #[test]
    fn it_is_small_again_after_a_pause() {
        let (mut window, round_trip) = (Window::default(), Duration::from_millis(1));
        let then = Instant::now() - 100 * round_trip;
        window.advance(0, round_trip, then);
        window.advance(MAX_WINDOW, round_trip, then + round_trip);
        assert_eq!((window.size, window.size(LEAST)), (MAX_WINDOW, LEAST));
    }
}
