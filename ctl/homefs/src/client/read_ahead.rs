// SPDX-License-Identifier: GPL-2.0
//! Has the read-ahead of a view follow the round trip to the home node.

use crate::client::state::Client;
use crate::credentials;
use pmig_relay::program::set_read_ahead;
use pmig_relay::program::MIN_READ_AHEAD_KIB;
use std::time::Duration;

/// The server's window. It is also what a page fault reads around its address.
const MAX_KIB: u64 = 8 << 10;
/// About 2 Gbit/s.
const KIB_PER_MILLISECOND: u64 = 256;

fn kib_for(round_trip: Duration) -> u64 {
    let product = round_trip.as_millis().min(1000) as u64 * KIB_PER_MILLISECOND;
    product
        .next_power_of_two()
        .clamp(MIN_READ_AHEAD_KIB, MAX_KIB)
}

impl Client {
    /// Takes the answer to the request `id` as a sample.
    pub(super) fn follow_link(&mut self, id: u64) {
        let Some((own, pending)) = self.read_ahead.as_mut().zip(self.pending.get(&id)) else {
            return;
        };
        own.round_trip = own.round_trip.min(pending.asked_at.elapsed());
        let kib = kib_for(own.round_trip);
        if std::mem::replace(&mut own.kib, kib) == kib {
            return;
        }
        if let Err(error) = credentials::as_root(|| set_read_ahead(own.device, kib)) {
            self.read_ahead = None;
            self.stream
                .report(&format!("the read-ahead does not follow the link: {error}"));
        }
    }
}
