// SPDX-License-Identifier: GPL-2.0
//! What this host takes in from others, by the [`PeerPolicy`] for each.

use super::system_error;
use super::Survey;
use crate::config::PeerPolicy;
use crate::host::user::tree_of;
use crate::host::user::User;
use crate::host::Found;
use crate::host::Guest;
use crate::image::OpenFile;
use crate::image::Tree;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::proto::ObstacleReport;
use bytesize::ByteSize;
use pmig_core::obstacle::destination::OVER_LIMIT;
use pmig_core::obstacle::destination::USER_MISSING;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::Duration;
use std::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);
/// The most bytes that the state of processes may have, their memory aside; and what it may have under any policy.
const MAX_RECORDS: u64 = 256 << 20;
const MIN_RECORDS: u64 = 4 << 20;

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

fn max_memory(policy: &PeerPolicy) -> u64 {
    policy.max_memory.map_or(u64::MAX, |most| most.0)
}

/// The most bytes that a peer may describe processes with.
pub(super) fn max_records(policy: &PeerPolicy) -> u64 {
    ensure_welcome(policy)
        .map_or(0, |()| max_memory(policy))
        .clamp(MIN_RECORDS, MAX_RECORDS)
}

/// What the processes of one migration may be and take here, whatever their source says.
#[derive(Clone, Debug)]
pub struct Allowance {
    /// Whose they have to be; none for root.
    pub(super) guest: Option<Guest>,
    policy: PeerPolicy,
}

impl Allowance {
    /// That for processes which are offered, and what it has against them. Of the users that they could be sent for, the one counts whom
    /// they fit best.
    pub(super) fn choose(
        policy: &PeerPolicy,
        survey: &Survey,
    ) -> Result<(Self, Vec<ObstacleReport>), Failure> {
        let new = |guest| Self {
            guest,
            policy: policy.clone(),
        };
        let judged = |own: Self| {
            own.judge(&survey.records, survey.memory_bytes)
                .map(|found| (own, found))
        };
        let names = match (&policy.users, survey.user.is_empty()) {
            (None, true) => return judged(new(None)),
            (Some(users), true) => users.as_slice(),
            (Some(users), false) if !users.contains(&survey.user) => {
                return Err(forbidden(&survey.user))
            }
            (_, false) => std::slice::from_ref(&survey.user),
        };
        let mut all = Vec::new();
        for name in names {
            all.push(match User::named(name) {
                Ok(user) => judged(new(Some(
                    Guest::new(user).map_err(system_error("the limits of a user"))?,
                )))?,
                Err(_) => (new(None), vec![Found::new(&USER_MISSING, name).report()]),
            });
        }
        let best = all
            .into_iter()
            .min_by_key(|(_, found)| found.iter().filter(|one| one.refuses()).count());
        best.ok_or_else(|| forbidden("root"))
    }

    /// The most bytes of memory that may come.
    pub(super) fn memory(&self) -> u64 {
        max_memory(&self.policy)
    }

    /// What it has against processes that `records` describe. The source says that so many bytes of `memory` come while they are frozen.
    pub(super) fn judge(
        &self,
        records: &[u8],
        memory: u64,
    ) -> Result<Vec<ObstacleReport>, Failure> {
        let PeerPolicy {
            max_memory,
            max_processes,
            max_threads,
            ..
        } = self.policy;
        if self.guest.is_none() && max_memory.is_none() && max_processes.or(max_threads).is_none() {
            return Ok(Vec::new());
        }
        let tree = tree_of(records)?;
        let mut found = Vec::new();
        if let Some(guest) = &self.guest {
            let all = guest
                .judge(&tree)
                .map_err(system_error("the rights of a user"))?;
            found.extend(all.iter().map(Found::report));
        }
        found.extend(over("max-memory", weigh(&tree, memory), max_memory));
        found.extend(over(
            "max-processes",
            tree.processes.len() + tree.zombies.len(),
            max_processes,
        ));
        found.extend(over("max-threads", tree.thread_count(), max_threads));
        Ok(found)
    }
}

/// How much memory processes bring: what is `told`, or what the description alone lets them take if that is more; and what comes before or
/// later.
fn weigh(tree: &Tree, told: u64) -> ByteSize {
    let is_filled =
        |of: &&OpenFile| of.kind() == FileKind::Memfd || tree.contents(of.id()).is_some();
    let files: HashSet<_> = tree
        .files
        .iter()
        .filter(is_filled)
        .map(|of| (of.object(), of.file.size.get()))
        .collect();
    let locked = tree
        .processes
        .iter()
        .flat_map(|one| &one.vmas)
        .filter(|one| one.flags.get() & (vma::LOCKED | vma::HUGETLB) != 0);
    let locked = locked.map(|one| one.end.get().saturating_sub(one.start.get()));
    let described = files
        .iter()
        .map(|(_, size)| *size)
        .chain(locked)
        .fold(0, u64::saturating_add);
    let apart = tree
        .processes
        .iter()
        .flat_map(|one| one.sent_ahead.iter().chain(&one.left_behind));
    let apart = apart.map(|one| one.end.get().saturating_sub(one.start.get()));
    ByteSize(apart.fold(told.max(described), u64::saturating_add))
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
