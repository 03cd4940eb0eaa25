// SPDX-License-Identifier: GPL-2.0
//! What this host takes in from others, by the [`PeerPolicy`] for each.

use crate::config::PeerPolicy;
use crate::host::user::judge_guest;
use crate::host::user::tree_of;
use crate::host::Found;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::proto::ObstacleReport;
use bytesize::ByteSize;
use pmig_core::obstacle::destination::OVER_LIMIT;
use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::Duration;
use std::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);

/// The migrations that have come lately, by the names of their sources.
#[derive(Debug, Default)]
pub(super) struct Arrivals(Mutex<HashMap<String, Recent>>);

#[derive(Debug, Default)]
struct Recent {
    /// Each [`Permit`] has a reference.
    going_on: Arc<()>,
    begun: Vec<Instant>,
}

/// Lets one migration come, and counts it while it lives.
#[derive(Debug)]
pub(super) struct Permit {
    pub(super) policy: PeerPolicy,
    _counted: Arc<()>,
}

impl Arrivals {
    /// Fails if `peer` may send nothing, or not now.
    pub(super) fn permit(&self, peer: &str, policy: PeerPolicy) -> Result<Permit, Failure> {
        ensure_welcome(&policy)?;
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, one| {
            one.begun.retain(|begin| begin.elapsed() < MINUTE);
            !one.begun.is_empty() || Arc::strong_count(&one.going_on) > 1
        });
        let own = all.entry(peer.to_owned()).or_default();
        for (count, most, when) in [
            (
                Arc::strong_count(&own.going_on) - 1,
                policy.max_at_once,
                "at a time",
            ),
            (own.begun.len(), policy.max_per_minute, "in a minute"),
        ] {
            if let Some(most) = most.filter(|most| count >= *most) {
                let text = format!("the destination takes {most} migrations from {peer} {when}");
                return Err(Failure::new(FailureCode::Busy, text));
            }
        }
        own.begun.push(Instant::now());
        Ok(Permit {
            policy,
            _counted: own.going_on.clone(),
        })
    }
}

fn forbidden(whose: &str) -> Failure {
    let text = format!("the destination takes no processes of {whose} from this host");
    Failure::new(FailureCode::Forbidden, text)
}

/// Fails for a peer that may send nothing: what it describes is not even looked at.
pub(super) fn ensure_welcome(policy: &PeerPolicy) -> Result<(), Failure> {
    match policy.users.as_ref().is_some_and(Vec::is_empty) {
        true => Err(forbidden("anybody")),
        false => Ok(()),
    }
}

/// What the policy, and the rights here of the `user` who asks (none for root), have against processes that `records` describe. They have so
/// many bytes of `memory`, besides what the records say comes before or later.
pub(super) fn judge(
    policy: &PeerPolicy,
    user: &str,
    records: &[u8],
    memory: u64,
) -> Result<Vec<ObstacleReport>, Failure> {
    let mut found = match &policy.users {
        Some(users) if user.is_empty() => {
            let all: Result<Vec<_>, _> =
                users.iter().map(|one| judge_guest(one, records)).collect();
            let nearest = all?.into_iter().min_by_key(Vec::len);
            nearest.ok_or_else(|| forbidden("root"))?
        }
        Some(users) if !users.iter().any(|one| one == user) => return Err(forbidden(user)),
        _ => judge_guest(user, records)?,
    };
    if policy.max_memory.is_some() || policy.max_processes.or(policy.max_threads).is_some() {
        let all = tree_of(records)?.processes;
        let threads = all.iter().map(|one| one.threads.len()).sum();
        let apart = all
            .iter()
            .flat_map(|one| one.sent_ahead.iter().chain(&one.left_behind));
        let apart = apart.map(|one| one.end.get().saturating_sub(one.start.get()));
        let memory = ByteSize(apart.fold(memory, u64::saturating_add));
        found.extend(over("max-memory", memory, policy.max_memory));
        found.extend(over("max-processes", all.len(), policy.max_processes));
        found.extend(over("max-threads", threads, policy.max_threads));
    }
    Ok(found)
}

fn over<T: Ord + Display>(key: &str, value: T, most: Option<T>) -> Option<ObstacleReport> {
    let most = most.filter(|most| value > *most)?;
    Some(Found::new(&OVER_LIMIT, format!("{value}, and {key} is {most}")).report())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_peer_has_its_own_counts() {
        let arrivals = Arrivals::default();
        let permit = |peer| {
            let policy = PeerPolicy {
                max_at_once: Some(1),
                max_per_minute: Some(2),
                ..PeerPolicy::default()
            };
            arrivals.permit(peer, policy)
        };
        let first = permit("a").expect("the first");
        assert!(permit("a")
            .expect_err("beside it")
            .message
            .ends_with("at a time"));
        permit("b").expect("another peer");
        drop(first);
        permit("a").expect("the second");
        assert!(permit("a")
            .expect_err("the third")
            .message
            .ends_with("in a minute"));
    }
}
