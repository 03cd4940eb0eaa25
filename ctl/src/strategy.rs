// SPDX-License-Identifier: GPL-2.0
//! How memory is moved, as a value that is chosen for each migration.
#![forbid(unsafe_code)]

use crate::proto::StrategyName;
use std::time::Duration;

/// From so many bytes on, memory takes longer to be sent than it takes to watch who writes to it.
pub const WORTHWHILE: u64 = 16 << 20;
/// So much is sent while processes stand still rather than let them depend on two hosts, bytes, as long as nothing is known of the link.
const BEARABLE: u64 = 64 << 20;
/// Afterwards it is what the link carries in this time.
const BEARABLE_TIME: Duration = Duration::from_millis(250);
/// So much pre-copied memory is put in place in about that time, bytes.
const PLACEABLE: u64 = 256 << 20;
/// What a link is taken to carry that nothing is known of, bytes a second.
const GIGABIT: f64 = 125e6;

/// The most connections that carry pages side by side, and how many do unless the user says so.
pub const MAX_STREAMS: u8 = 16;
const USUAL_STREAMS: u64 = 4;

/// A way to move the memory of processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strategy {
    /// Its name in the field.
    pub name: &'static str,
    /// Memory is sent before the processes are frozen.
    pub sends_ahead: bool,
    /// From how many bytes on that are still missing then the processes get them when they run on the destination already; none if they
    /// always get all before.
    pub leaves_behind: Option<u64>,
    /// What would stay on the source then goes by way of a store that both hosts have, as does what is sent before.
    pub needs_store: bool,
    /// Processes are slowed down that write to memory faster than it is sent.
    pub slows_down: bool,
}

/// Freeze, send everything, go on there. The downtime grows with the memory in use; nothing is sent twice.
pub const STOP_AND_COPY: Strategy = Strategy {
    name: "stop-and-copy",
    sends_ahead: false,
    leaves_behind: None,
    needs_store: false,
    slows_down: false,
};

/// Send everything while the processes run, then again and again what they have written to, until that does not get less. The downtime
/// grows with what they write, not with what they have. Those that write faster than that is sent get less time for it.
pub const PRE_COPY: Strategy = Strategy {
    name: "pre-copy",
    sends_ahead: true,
    slows_down: true,
    ..STOP_AND_COPY
};

/// Go on there with nearly nothing, and get memory as it is needed. The downtime does not grow with it, but until all has come the
/// processes need both hosts.
pub const POST_COPY: Strategy = Strategy {
    name: "post-copy",
    leaves_behind: Some(0),
    ..STOP_AND_COPY
};

/// Pre-copy, then post-copy for what the processes have written to more often than that pays.
pub const HYBRID: Strategy = Strategy {
    name: "hybrid",
    sends_ahead: true,
    ..POST_COPY
};

/// Write it to a store that both hosts have, while the processes run, and then again what they have written to; go on there with nearly
/// nothing, and get memory from the store as it is needed. The source is not needed for that.
pub const FLUSH: Strategy = Strategy {
    name: "flush",
    needs_store: true,
    ..HYBRID
};

impl Strategy {
    /// Whether the source may be asked for memory when the processes run on the destination.
    pub fn may_serve(&self) -> bool {
        self.leaves_behind.is_some() && !self.needs_store
    }

    /// Whether processes with so many `bytes` may run before their pre-copied pages are in place. That shortens the downtime, but takes a
    /// userfaultfd, which a program can notice.
    pub fn may_defer(&self, bytes: u64, downtime: Option<Duration>) -> bool {
        let is_chosen = self.leaves_behind == Some(0);
        self.may_serve() && (is_chosen || downtime.is_some() || bytes > PLACEABLE)
    }

    /// For how long processes that write little wait for their `bytes`, if the link carries `rate` of them a second.
    pub fn standstill(&self, bytes: u64, rate: Option<f64>) -> Duration {
        match self.sends_ahead || self.leaves_behind.is_some() {
            true => Duration::ZERO,
            false => Duration::from_millis((bytes as f64 * 1e3 / rate.unwrap_or(GIGABIT)) as u64),
        }
    }

    /// The same for a link that carries `rate` bytes a second, and processes that may stand still for `downtime`. One that always or never
    /// leaves memory behind stays as it is.
    pub fn for_link(self, rate: f64, downtime: Option<Duration>) -> Self {
        // The rest of it is for all else than memory.
        let time = downtime.map_or(BEARABLE_TIME, |all| BEARABLE_TIME.min(all / 3));
        let bearable = (rate * time.as_secs_f64()) as u64;
        let leaves_behind = self
            .leaves_behind
            .map(|least| if least == 0 { 0 } else { bearable });
        Self {
            leaves_behind,
            ..self
        }
    }
}

/// On how many connections so many bytes of memory go: each needs a processor, and has to be worth its handshake.
pub fn streams(bytes: u64) -> u8 {
    let wanted = (bytes / WORTHWHILE).min(USUAL_STREAMS) as usize;
    match wanted {
        0 | 1 => 1,
        _ => std::thread::available_parallelism().map_or(1, |all| all.get().min(wanted) as u8),
    }
}

/// The one that is wanted for processes with so many bytes in memory, which may have to keep to a `downtime`.
pub fn choose(wanted: StrategyName, bytes: u64, downtime: Option<Duration>) -> Strategy {
    match wanted {
        StrategyName::PreCopy => PRE_COPY,
        StrategyName::PostCopy => POST_COPY,
        StrategyName::Hybrid => HYBRID,
        StrategyName::Flush => FLUSH,
        StrategyName::Auto if bytes >= WORTHWHILE || downtime.is_some() => Strategy {
            leaves_behind: Some(BEARABLE),
            ..HYBRID
        },
        StrategyName::Auto | StrategyName::StopAndCopy => STOP_AND_COPY,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_memory_is_not_sent_ahead_unless_wanted() {
        let chosen = |wanted, bytes| choose(wanted, bytes, None);
        assert_eq!(chosen(StrategyName::Auto, WORTHWHILE - 1), STOP_AND_COPY);
        assert_eq!(chosen(StrategyName::Auto, WORTHWHILE).name, "hybrid");
        assert_eq!(chosen(StrategyName::PreCopy, 0), PRE_COPY);
        assert_eq!(chosen(StrategyName::StopAndCopy, u64::MAX), STOP_AND_COPY);
    }

    #[test]
    fn precopied_pages_are_in_place_before_the_thaw_unless_that_takes_too_long() {
        let defers = |wanted, bytes, limit| choose(wanted, bytes, limit).may_defer(bytes, limit);
        let limit = Some(Duration::from_millis(100));
        assert!(!defers(StrategyName::PreCopy, u64::MAX, limit));
        assert!(!defers(StrategyName::Auto, PLACEABLE, None));
        assert!(defers(StrategyName::Auto, PLACEABLE + 1, None));
        assert!(defers(StrategyName::Auto, PLACEABLE, limit));
        assert!(defers(StrategyName::Hybrid, 0, None));
    }

    #[test]
    fn what_is_bearable_depends_on_the_link_and_the_limit() {
        let limit = Some(Duration::from_millis(375));
        let auto = choose(StrategyName::Auto, 0, limit);
        assert_eq!(auto.for_link(4e6, None).leaves_behind, Some(1_000_000));
        assert_eq!(auto.for_link(4e6, limit).leaves_behind, Some(500_000));
        for fixed in [PRE_COPY, HYBRID] {
            assert_eq!(fixed.for_link(4e6, limit), fixed);
        }
    }

    #[test]
    fn processes_depend_on_two_hosts_only_if_that_is_wanted_or_pays() {
        let leaves = |wanted| choose(wanted, WORTHWHILE, None).leaves_behind;
        assert_eq!(leaves(StrategyName::PreCopy), None);
        assert_eq!(leaves(StrategyName::Hybrid), Some(0));
        assert_eq!(leaves(StrategyName::Auto), Some(BEARABLE));
    }
}
