// SPDX-License-Identifier: GPL-2.0
//! The share that each unprivileged user has of an agent's migrations and checkpoints.

use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use pmig_sys::sync::lock;
use std::sync::Condvar;
use std::sync::Mutex;
use std::time::Duration;

/// How often a request that waits checks for cancellation.
const STEP: Duration = Duration::from_millis(100);

/// The requests of users, oldest first.
#[derive(Debug)]
pub(crate) struct Shares {
    /// How many run at a time.
    slots: usize,
    queue: Mutex<Vec<Ticket>>,
    changed: Condvar,
}

#[derive(Debug)]
struct Ticket {
    number: u64,
    uid: u32,
    is_running: bool,
}

/// Holds a slot until it is dropped.
pub(crate) struct SlotGuard<'a>(&'a Shares, u64);

impl Shares {
    /// Half of `max_migrations` is left for root and the peers.
    pub(crate) fn new(max_migrations: usize) -> Self {
        Self {
            slots: max_migrations.div_ceil(2),
            queue: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Returns the request that may begin now: the oldest of a user who has the fewest slots. No user gets the last free one
    /// beside another of his.
    fn next(&self, queue: &[Ticket]) -> Option<u64> {
        let running = || queue.iter().filter(|one| one.is_running);
        let free = self.slots.saturating_sub(running().count());
        let waiting = queue.iter().filter(|one| !one.is_running);
        let waiting = waiting.map(|one| {
            (
                running().filter(|other| other.uid == one.uid).count(),
                one.number,
            )
        });
        let (own, number) = waiting.min()?;
        (free > own.min(1)).then_some(number)
    }

    /// Waits for a slot. Root, who is `None`, needs none.
    pub(crate) fn take(
        &self,
        uid: Option<u32>,
        cancel: &Cancel,
    ) -> Result<Option<SlotGuard<'_>>, Failure> {
        let Some(uid) = uid else { return Ok(None) };
        let guard = {
            let mut queue = lock(&self.queue);
            let number = queue.last().map_or(0, |last| last.number + 1);
            queue.push(Ticket {
                number,
                uid,
                is_running: false,
            });
            SlotGuard(self, number)
        };
        loop {
            cancel.check()?;
            let mut queue = lock(&self.queue);
            if self.next(&queue) == Some(guard.1) {
                queue
                    .iter_mut()
                    .for_each(|one| one.is_running |= one.number == guard.1);
                self.changed.notify_all();
                return Ok(Some(guard));
            }
            drop(self.changed.wait_timeout(queue, STEP));
        }
    }
}

impl Drop for SlotGuard<'_> {
    fn drop(&mut self) {
        lock(&self.0.queue).retain(|one| one.number != self.1);
        self.0.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_proto::FailureCode;

    #[test]
    fn a_user_who_stalls_leaves_a_slot_to_the_others() {
        let (shares, cancel) = (Shares::new(8), Cancel::new());
        let _stalled = [1; 3].map(|uid| shares.take(Some(uid), &cancel).expect("a slot"));
        std::thread::scope(|scope| {
            let fourth = scope.spawn(|| shares.take(Some(1), &cancel).map(drop));
            let others: Vec<_> = (2..11)
                .map(|uid| (uid, &shares))
                .map(|(uid, shares)| {
                    scope.spawn(move || shares.take(Some(uid), &Cancel::new()).is_ok())
                })
                .collect();
            assert!(others
                .into_iter()
                .all(|one| one.join().is_ok_and(|had| had)));
            cancel.trip(Failure::new(FailureCode::Cancelled, "gone"));
            assert!(fourth.join().is_ok_and(|taken| taken.is_err()));
        });
        assert_eq!(lock(&shares.queue).len(), 3);
    }
}
