// SPDX-License-Identifier: GPL-2.0
//! SWIM membership and failure detection: drives `foca` and its timers.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::num::NonZeroU32;
use std::num::NonZeroUsize;
use std::time::Duration;

use foca::AccumulatingRuntime;
use foca::Config;
use foca::Foca;
use foca::NoCustomBroadcast;
use foca::OwnedNotification;
use foca::PostcardCodec;
use foca::Timer;
use rand::rngs::SmallRng;
use rand::SeedableRng;

use crate::packet::NodeId;

/// With an offer, a certificate and a signature, this much fits an MTU of 1500.
pub(crate) const MAX_PAYLOAD: usize = 420;

/// How long a failed node stays listed.
const REMEMBER_DOWN: Duration = Duration::from_secs(3600);

/// Small clusters get the timeouts of this size, so that a busy host is not declared down.
const MIN_SIZE: usize = 100;

type Swim = Foca<NodeId, PostcardCodec, SmallRng, NoCustomBroadcast>;

pub(crate) struct Membership {
    pub(crate) swim: Swim,
    runtime: AccumulatingRuntime<NodeId>,
    timers: BinaryHeap<Reverse<(Duration, Timer<NodeId>)>>,
}

fn config(members: usize) -> Config {
    let size = NonZeroU32::new(members.max(MIN_SIZE) as u32).unwrap_or(NonZeroU32::MAX);
    Config {
        max_packet_size: NonZeroUsize::new(MAX_PAYLOAD).unwrap_or(NonZeroUsize::MIN),
        remove_down_after: Some(REMEMBER_DOWN),
        // The trader does both, also while it has no members.
        periodic_announce: None,
        periodic_announce_to_down_members: None,
        ..Config::new_lan(size)
    }
}

impl Membership {
    pub(crate) fn new(id: NodeId, seed: u64) -> Self {
        Self {
            swim: Foca::new(id, config(0), SmallRng::seed_from_u64(seed), PostcardCodec),
            runtime: AccumulatingRuntime::new(),
            timers: BinaryHeap::new(),
        }
    }

    /// Calls foca, and returns the packets that it sends.
    pub(crate) fn call(
        &mut self,
        now: Duration,
        call: impl FnOnce(&mut Swim, &mut AccumulatingRuntime<NodeId>) -> Result<(), foca::Error>,
    ) -> Vec<(NodeId, Vec<u8>)> {
        let result = call(&mut self.swim, &mut self.runtime);
        if let Err(error) =
            result.and_then(|()| self.swim.set_config(config(self.swim.num_members())))
        {
            tracing::debug!(%error, "SWIM");
        }
        while let Some((delay, timer)) = self.runtime.to_schedule() {
            self.timers.push(Reverse((now + delay, timer)));
        }
        while let Some(notification) = self.runtime.to_notify() {
            match notification {
                OwnedNotification::MemberUp(id) => {
                    tracing::info!(node = &*id.name.text, "a node is up")
                }
                OwnedNotification::MemberDown(id) => {
                    tracing::info!(node = &*id.name.text, "a node is down")
                }
                _ => {}
            }
        }
        std::iter::from_fn(|| self.runtime.to_send())
            .map(|(to, bytes)| (to, bytes.to_vec()))
            .collect()
    }

    /// Takes the next timer that has expired.
    pub(crate) fn due(&mut self, now: Duration) -> Option<Timer<NodeId>> {
        self.timers.peek().filter(|Reverse((at, _))| *at <= now)?;
        self.timers.pop().map(|Reverse((_, timer))| timer)
    }

    pub(crate) fn alive(&self, key: u64) -> Option<&NodeId> {
        self.swim
            .iter_members()
            .map(foca::Member::id)
            .find(|id| id.name.key == key)
    }
}
