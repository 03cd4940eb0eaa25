// SPDX-License-Identifier: GPL-2.0
//! Waits with a time limit for a condition that no file descriptor announces.
#![forbid(unsafe_code)]

use std::thread;
use std::time::Duration;
use std::time::Instant;

/// The end of a wait.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(Instant);

impl Deadline {
    /// Returns the one that is `limit` from now.
    pub fn after(limit: Duration) -> Self {
        // A user's limit may be beyond what an `Instant` holds.
        Self(Instant::now() + limit.min(Duration::from_secs(u32::MAX.into())))
    }

    /// Returns the time until then, or zero.
    pub fn left(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    /// Returns whether no time is left.
    pub fn has_passed(self) -> bool {
        self.left().is_zero()
    }

    /// Asks `is_done` at each `interval` until it says so, or the deadline has passed. Returns its last answer.
    pub fn wait_until(self, interval: Duration, mut is_done: impl FnMut() -> bool) -> bool {
        while !is_done() {
            if !self.pause(interval) {
                return false;
            }
        }
        true
    }

    /// Sleeps for `interval` before the next attempt. Once the deadline has passed, it returns `false` at once.
    #[must_use]
    pub fn pause(self, interval: Duration) -> bool {
        let has_time = !self.has_passed();
        if has_time {
            thread::sleep(interval);
        }
        has_time
    }
}

#[test]
fn pauses_end_at_the_deadline() {
    let deadline = Deadline::after(Duration::from_millis(2));
    while deadline.pause(Duration::from_millis(1)) {}
    assert_eq!(deadline.left(), Duration::ZERO);
    assert!(!deadline.pause(Duration::MAX));
    assert!(Deadline::after(Duration::MAX).pause(Duration::ZERO));
}

#[test]
fn a_condition_is_checked_until_it_holds_and_at_least_once() {
    let (passed, mut answers) = (
        Deadline::after(Duration::ZERO),
        [false, false, true].into_iter(),
    );
    assert!(passed.wait_until(Duration::MAX, || true));
    assert!(!passed.wait_until(Duration::MAX, || false));
    let distant = Deadline::after(Duration::from_secs(600));
    assert!(distant.wait_until(Duration::ZERO, || answers.next().expect("an answer")));
    assert_eq!(answers.next(), None);
}
