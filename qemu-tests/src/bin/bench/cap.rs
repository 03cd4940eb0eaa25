// SPDX-License-Identifier: GPL-2.0

//! Limits the CPU time of each guest, so that more guests than the machine has cores do not take it from one another.

use std::thread;
use std::time::Duration;
use std::time::Instant;

use anyhow::Result;
use qemu_tests::Cluster;
use qemu_tests::Guest;

/// How often the use is checked: the resolution of `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);

/// How much unused CPU time a guest can save up.
const BURST: Duration = Duration::from_millis(50);

/// A token bucket. Stopping QEMU needs no privileges, unlike `cpu.max`.
struct Bucket<'a> {
    guest: &'a Guest,
    /// The CPU time that the guest may have used by now.
    allowed: Duration,
    is_stopped: bool,
}

impl Bucket<'_> {
    fn refill(&mut self, time: Duration) -> Result<()> {
        let used = self.guest.processor_time()?;
        self.allowed = (self.allowed + time).min(used + BURST);
        self.stop(used > self.allowed)
    }

    fn stop(&mut self, stops: bool) -> Result<()> {
        match (std::mem::replace(&mut self.is_stopped, stops), stops) {
            (false, true) => self.guest.pause(),
            (true, false) => self.guest.resume(),
            _ => Ok(()),
        }
    }
}

/// Runs `work` while each guest has the same share of the machine, of at most one core.
pub(crate) fn evenly<T: Send>(
    cluster: &Cluster,
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    // A tenth is left for the harness.
    let cores = 0.9 * thread::available_parallelism()?.get() as f64;
    let share = (cores / cluster.guests().len() as f64).min(1.0);
    let mut buckets = Vec::new();
    for guest in cluster.guests() {
        buckets.push(Bucket {
            guest,
            allowed: guest.processor_time()?,
            is_stopped: false,
        });
    }
    thread::scope(|scope| {
        let worker = scope.spawn(work);
        let (mut last, mut capped) = (Instant::now(), Ok(()));
        while capped.is_ok() && !worker.is_finished() {
            thread::sleep(TICK);
            let now = Instant::now();
            let time = (now - std::mem::replace(&mut last, now)).mul_f64(share);
            capped = buckets.iter_mut().try_for_each(|one| one.refill(time));
        }
        for bucket in &mut buckets {
            capped = capped.and(bucket.stop(false));
        }
        let result = worker.join();
        capped.and(result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
