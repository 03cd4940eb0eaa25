// SPDX-License-Identifier: GPL-2.0
//! Capacity reservations for jobs that are migrating to this host. They count as load at once, so that sources which
//! decide concurrently, from the same advertised load, do not overload it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::offer::Offer;
use crate::offer::LOAD_WINDOW;
use crate::packet::Bid;
use crate::packet::Ticket;

const MAX_RESERVATIONS: usize = 1024;

/// The key of the source's name, and its ticket.
type Key = (u64, Ticket);

struct Reservation {
    cpus: f32,
    bytes: u64,
    until: Duration,
}

/// The processes that have just started a job. The measured load has them, but they sleep from now on, and their jobs have
/// reservations. Each is kept as the time at which it stopped, and for how long it was runnable.
#[derive(Default)]
pub(crate) struct Launchers(Vec<(Duration, Duration)>);

impl Launchers {
    pub(crate) fn add(&mut self, now: Duration, runnable: Duration) {
        self.0.retain(|(at, _)| now < *at + LOAD_WINDOW);
        if self.0.len() < MAX_RESERVATIONS {
            self.0.push((now, runnable));
        }
    }

    /// Takes them out of a measured offer.
    pub(crate) fn apply(&self, now: Duration, mut offer: Offer) -> Offer {
        for (at, runnable) in &self.0 {
            let in_window = (*at + LOAD_WINDOW).saturating_sub(now).min(*runnable);
            offer.load = (offer.load - in_window.div_duration_f32(LOAD_WINDOW)).max(0.0);
        }
        offer
    }
}

#[derive(Default)]
pub(crate) struct Reservations(BTreeMap<Key, Reservation>);

impl Reservations {
    /// Returns whether there was room for it.
    pub(crate) fn add(&mut self, now: Duration, key: Key, bid: &Bid) -> bool {
        self.0.retain(|_, one| one.until > now);
        let fits = self.0.len() < MAX_RESERVATIONS && (0.0..1e5).contains(&bid.demand.cpus);
        if fits {
            let until = now + Duration::from_secs(bid.seconds.into());
            self.0.insert(
                key,
                Reservation {
                    cpus: bid.demand.cpus,
                    bytes: bid.demand.memory_bytes,
                    until,
                },
            );
        }
        fits
    }

    /// Lets one fade out as its job enters the measured load.
    pub(crate) fn release(&mut self, now: Duration, key: Key) {
        if let Some(one) = self.0.get_mut(&key) {
            (one.until, one.bytes) = (one.until.min(now + LOAD_WINDOW), 0);
        }
    }

    pub(crate) fn apply(&self, now: Duration, mut offer: Offer) -> Offer {
        for one in self.0.values().filter(|one| one.until > now) {
            offer.load += one.cpus * (one.until - now).div_duration_f32(LOAD_WINDOW).min(1.0);
            offer.available_bytes = offer.available_bytes.saturating_sub(one.bytes);
        }
        offer
    }
}
