// SPDX-License-Identifier: GPL-2.0
//! `drain --deadline`: skips jobs whose estimated transfer time exceeds the time left.

use indicatif::HumanBytes;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::sync::lock;
use std::io;
use std::io::Write;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;
use std::time::Instant;

/// A smaller job measures the fixed cost, and a larger one the rate.
const SAMPLE_BYTES: u64 = 8 << 20;
/// Gigabit Ethernet, for a link that has never been measured.
const DEFAULT_RATE: f64 = 110e6;

/// How a job leaves this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// By a migration.
    Link,
    /// Into a checkpoint.
    Storage,
}

#[derive(Clone, Copy, Debug)]
struct Cost {
    fixed_seconds: f64,
    bytes_per_second: f64,
}

/// The time that a drain has, and what it knows of its speed.
#[derive(Debug)]
pub struct Deadline {
    begin: Instant,
    limit: Duration,
    /// By [`Route`].
    costs: Mutex<[Option<Cost>; 2]>,
}

/// Measures how many bytes per second a directory stores.
pub fn storage_rate(directory: &Path) -> io::Result<f64> {
    let (mut file, begin) = (tempfile::tempfile_in(directory)?, Instant::now());
    file.write_all(&vec![1; SAMPLE_BYTES as usize])?;
    file.sync_data()?;
    Ok(SAMPLE_BYTES as f64 / begin.elapsed().as_secs_f64())
}

impl Deadline {
    /// Ends `limit` after `begin`. The rates are in bytes per second; without one for storage there are no checkpoints.
    pub fn new(begin: Instant, limit: Duration, link: Option<f64>, storage: Option<f64>) -> Self {
        let cost = |bytes_per_second| Cost {
            fixed_seconds: 0.0,
            bytes_per_second,
        };
        Self {
            begin,
            limit,
            costs: Mutex::new([link.or(Some(DEFAULT_RATE)).map(cost), storage.map(cost)]),
        }
    }

    /// Returns the time that a job may take, or gives it up. A migration leaves enough for a checkpoint in case it fails.
    pub fn allow(&self, route: Route, bytes: u64) -> Result<Duration, Failure> {
        let needs = lock(&self.costs).map(|cost| {
            cost.map_or(0.0, |cost| {
                cost.fixed_seconds + bytes as f64 / cost.bytes_per_second
            })
        });
        let (need, mut left) = (
            needs[route as usize],
            self.limit
                .saturating_sub(self.begin.elapsed())
                .as_secs_f64(),
        );
        if route == Route::Link && needs[Route::Storage as usize] < left {
            left -= needs[Route::Storage as usize];
        }
        if need < left {
            return Ok(Duration::from_secs_f64(left));
        }
        let text = format!(
            "given up: {} would take {need:.1} s, and {left:.1} s are left",
            HumanBytes(bytes)
        );
        Err(Failure::new(FailureCode::Deadline, text))
    }

    /// Learns from a job that has left.
    pub fn learn(&self, route: Route, bytes: u64, time: Duration) {
        match &mut lock(&self.costs)[route as usize] {
            Some(cost) if bytes < SAMPLE_BYTES => cost.fixed_seconds = time.as_secs_f64(),
            Some(cost) => cost.bytes_per_second = bytes as f64 / time.as_secs_f64(),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_fits_at_the_measured_rate_is_begun() {
        const GB: u64 = 1_000_000_000;
        let deadline = Deadline::new(
            Instant::now(),
            Duration::from_secs(1000),
            Some(1e9),
            Some(1e8),
        );
        let hundreds = |route, bytes| {
            deadline
                .allow(route, bytes)
                .map(|time| time.as_secs().div_ceil(100))
                .map_err(|failure| failure.code)
        };
        assert_eq!(hundreds(Route::Link, 40 * GB), Ok(6));
        assert_eq!(hundreds(Route::Link, 500 * GB), Ok(10));
        assert_eq!(
            hundreds(Route::Storage, 500 * GB),
            Err(FailureCode::Deadline)
        );
        deadline.learn(Route::Storage, GB, Duration::from_secs(1));
        assert_eq!(hundreds(Route::Storage, 500 * GB), Ok(10));
    }
}
