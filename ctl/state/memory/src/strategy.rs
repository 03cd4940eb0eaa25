// SPDX-License-Identifier: GPL-2.0
//! Memory transfer strategies, and the choice of one for each migration.
//!
//! Throttling freezes a process for up to three quarters of the time, each time for at most as long as 3 MiB take to send.
//! Under a downtime limit, the destination must be ready after nine tenths of it. Processes that share memory or
//! copy-on-write pages, or use io_uring, get all their memory before the thaw with any strategy.

use pmig_proto::StrategyName;
use std::time::Duration;

/// From this many bytes on, the pause that pre-copy saves is worth the time that its setup adds to the migration.
pub(crate) const PRECOPY_THRESHOLD: u64 = 2 << 20;
/// From this many bytes on, sending memory takes longer than all other work of a migration.
pub const BULK_BYTES: u64 = 16 << 20;
/// While the link's rate is unknown, up to this many bytes are sent during the freeze in preference to post-copy, which
/// makes the processes depend on two hosts.
const POSTCOPY_THRESHOLD: u64 = 64 << 20;
/// Once the rate is known, the threshold is what the link carries in this time.
const POSTCOPY_THRESHOLD_TIME: Duration = Duration::from_millis(250);
/// The rate assumed for an unmeasured link, in bytes per second.
const GIGABIT: f64 = 125e6;

/// The maximum number of parallel page streams.
pub const MAX_STREAMS: u8 = 16;
/// The maximum unless the user asks for more.
const USUAL_STREAMS: u64 = 4;

/// A memory transfer strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strategy {
    /// Its standard name.
    pub name: &'static str,
    /// Whether memory is pre-copied before the freeze.
    pub sends_ahead: bool,
    /// Post-copy is used if more than this many bytes remain to be sent at the freeze. `None` disables post-copy.
    pub leaves_behind: Option<u64>,
    /// Whether pre-copied and post-copy pages go through a page store that both hosts share.
    pub needs_store: bool,
    /// Whether processes that dirty memory faster than it is sent are throttled.
    pub slows_down: bool,
}

/// Freezes, sends everything and resumes. The downtime grows with the memory in use; nothing is sent twice.
pub const STOP_AND_COPY: Strategy = Strategy {
    name: "stop-and-copy",
    sends_ahead: false,
    leaves_behind: None,
    needs_store: false,
    slows_down: false,
};

/// Sends all memory while the processes run, then the dirty pages in rounds until their number stops falling. The
/// downtime grows with the dirty rate, not with the memory size. Processes that dirty memory faster than it is sent are
/// throttled.
pub const PRE_COPY: Strategy = Strategy {
    name: "pre-copy",
    sends_ahead: true,
    slows_down: true,
    ..STOP_AND_COPY
};

/// Resumes on the destination with almost no memory, and fetches pages on demand. The downtime does not grow with the
/// memory size, but the processes depend on both hosts until all pages have arrived.
pub const POST_COPY: Strategy = Strategy {
    name: "post-copy",
    leaves_behind: Some(0),
    ..STOP_AND_COPY
};

/// Pre-copy, then post-copy for the pages that are dirtied too often for pre-copy to pay.
pub(crate) const HYBRID: Strategy = Strategy {
    name: "hybrid",
    sends_ahead: true,
    ..POST_COPY
};

/// Pre-copies to a shared page store, adds the dirty pages at the freeze, and resumes on the destination, which pages
/// in from the store on demand. The source is not needed for that.
pub(crate) const FLUSH: Strategy = Strategy {
    name: "flush",
    needs_store: true,
    ..HYBRID
};

impl Strategy {
    /// Returns whether the source may have to serve post-copy page requests.
    pub fn may_serve(&self) -> bool {
        self.leaves_behind.is_some() && !self.needs_store
    }

    /// Estimates the downtime spent on `bytes` of memory at `rate` bytes per second, for processes that write little.
    pub fn standstill(&self, bytes: u64, rate: Option<f64>) -> Duration {
        match self.sends_ahead || self.leaves_behind.is_some() {
            true => Duration::ZERO,
            false => Duration::from_millis((bytes as f64 * 1e3 / rate.unwrap_or(GIGABIT)) as u64),
        }
    }

    /// Estimates how long processes that write little and read all their `bytes` wait for pages after the thaw.
    pub fn page_wait(&self, bytes: u64, rate: Option<f64>) -> Duration {
        match self.leaves_behind.is_some() && (self.needs_store || !self.sends_ahead) {
            true => STOP_AND_COPY.standstill(bytes, rate),
            false => Duration::ZERO,
        }
    }

    /// Adapts the post-copy threshold to a link of `rate` bytes per second and the `downtime` limit. A strategy that
    /// always or never uses post-copy is unchanged.
    pub fn for_link(self, rate: f64, downtime: Option<Duration>) -> Self {
        // Memory gets a third of the limit; the rest is for all other state.
        let time = downtime.map_or(POSTCOPY_THRESHOLD_TIME, |all| {
            POSTCOPY_THRESHOLD_TIME.min(all / 3)
        });
        let threshold = (rate * time.as_secs_f64()) as u64;
        let leaves_behind = self
            .leaves_behind
            .map(|least| if least == 0 { 0 } else { threshold });
        Self {
            leaves_behind,
            ..self
        }
    }
}

/// Returns the number of page streams for `bytes` of memory: each needs a CPU and must be worth its handshake.
pub fn streams(bytes: u64) -> u8 {
    let wanted = (bytes / BULK_BYTES).min(USUAL_STREAMS) as usize;
    match wanted {
        0 | 1 => 1,
        _ => std::thread::available_parallelism().map_or(1, |all| all.get().min(wanted) as u8),
    }
}

/// Resolves `wanted` to a strategy for `bytes` of resident memory and an optional `downtime` limit.
pub fn choose(wanted: StrategyName, bytes: u64, downtime: Option<Duration>) -> Strategy {
    match wanted {
        StrategyName::PreCopy => PRE_COPY,
        StrategyName::PostCopy => POST_COPY,
        StrategyName::Hybrid => HYBRID,
        StrategyName::Flush => FLUSH,
        StrategyName::Auto if downtime.is_some() => Strategy {
            leaves_behind: Some(POSTCOPY_THRESHOLD),
            slows_down: true,
            ..HYBRID
        },
        // Never post-copy unasked: its userfaultfd keeps new mappings from merging, and an mremap across them fails.
        StrategyName::Auto if bytes >= PRECOPY_THRESHOLD => Strategy {
            slows_down: false,
            ..PRE_COPY
        },
        StrategyName::Auto | StrategyName::StopAndCopy => STOP_AND_COPY,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_memory_is_not_precopied_unless_requested() {
        let chosen = |wanted, bytes| choose(wanted, bytes, None);
        assert_eq!(
            chosen(StrategyName::Auto, PRECOPY_THRESHOLD - 1),
            STOP_AND_COPY
        );
        assert_eq!(
            chosen(StrategyName::Auto, PRECOPY_THRESHOLD).name,
            "pre-copy"
        );
        assert_eq!(chosen(StrategyName::PreCopy, 0), PRE_COPY);
        assert_eq!(chosen(StrategyName::StopAndCopy, u64::MAX), STOP_AND_COPY);
    }

    #[test]
    fn the_default_takes_no_userfaultfd_whatever_the_size_and_the_link() {
        for bytes in [0, PRECOPY_THRESHOLD, u64::MAX] {
            let auto = choose(StrategyName::Auto, bytes, None).for_link(1e3, None);
            assert_eq!((auto.leaves_behind, auto.may_serve()), (None, false));
        }
    }

    #[test]
    fn the_postcopy_threshold_depends_on_the_link_and_the_limit() {
        let limit = Some(Duration::from_millis(375));
        let auto = choose(StrategyName::Auto, 0, limit);
        assert_eq!(auto.for_link(4e6, None).leaves_behind, Some(1_000_000));
        assert_eq!(auto.for_link(4e6, limit).leaves_behind, Some(500_000));
        for fixed in [PRE_COPY, HYBRID] {
            assert_eq!(fixed.for_link(4e6, limit), fixed);
        }
    }

    #[test]
    fn a_downtime_limit_lets_auto_use_postcopy() {
        let limit = Some(Duration::from_millis(100));
        let leaves = |wanted| choose(wanted, PRECOPY_THRESHOLD, limit).leaves_behind;
        assert_eq!(leaves(StrategyName::PreCopy), None);
        assert_eq!(leaves(StrategyName::Hybrid), Some(0));
        assert_eq!(leaves(StrategyName::Auto), Some(POSTCOPY_THRESHOLD));
    }
}
