// SPDX-License-Identifier: GPL-2.0
//! Enforces each peer's [`PeerPolicy`] on incoming migrations.
//!
//! A peer that lies can send about three times `max-memory`: by pre-copy, during the freeze, and in files. Page tables do not count
//! towards it, and only a cgroup limits what a process allocates later.

use crate::config::PeerPolicy;
use crate::siblings;
use crate::survey::Survey;
use bytesize::ByteSize;
use pmig_core::obstacle::destination::OVER_LIMIT;
use pmig_core::obstacle::destination::USER_MISSING;
use pmig_host::found::Found;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_image::user::User;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_resources::container;
use pmig_state::authz::login;
use pmig_state::authz::selection::tree_of;
use pmig_state::authz::unprivileged_user::UnprivilegedUser;
use pmig_sys::sync::lock;
use pmig_vessels::spawn_options::PreparedNamespaces;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;
use std::time::Duration;
use std::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);
/// The upper and lower bound of the size limit for records, which exclude memory contents.
const MAX_RECORDS: u64 = 256 << 20;
const MIN_RECORDS: u64 = 4 << 20;

/// Recent incoming migrations, by the name of their source.
#[derive(Debug, Default)]
pub(crate) struct Arrivals(Mutex<HashMap<String, Recent>>);

#[derive(Debug, Default)]
struct Recent {
    /// The groups that have a [`Permit`].
    active: Vec<Weak<MigrationId>>,
    begun: Vec<Instant>,
}

/// Admits one migration, and counts it as active until dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    pub(crate) policy: PeerPolicy,
    _counted: Arc<MigrationId>,
}

impl Arrivals {
    /// Returns a permit, or fails if `peer` may send nothing or has reached a limit. A group counts once, unless the peer is
    /// restricted to users: it chooses the IDs.
    pub(crate) fn permit(
        &self,
        peer: &str,
        migration: MigrationId,
        policy: PeerPolicy,
    ) -> Result<Permit, Failure> {
        ensure_permitted(&policy)?;
        let mut all = lock(&self.0);
        all.retain(|_, one| {
            one.begun.retain(|begin| begin.elapsed() < MINUTE);
            one.active.retain(|group| group.strong_count() != 0);
            !one.begun.is_empty() || !one.active.is_empty()
        });
        let own = all.entry(peer.to_owned()).or_default();
        let joined = own
            .active
            .iter()
            .filter_map(Weak::upgrade)
            .find(|first| siblings::are_together(**first, migration));
        if let Some(group) = joined.filter(|_| policy.users.is_none()) {
            return Ok(Permit {
                policy,
                _counted: group,
            });
        }
        for (count, most, when) in [
            (own.active.len(), policy.max_at_once, "at a time"),
            (own.begun.len(), policy.max_per_minute, "in a minute"),
        ] {
            if let Some(most) = most.filter(|most| count >= *most) {
                let text =
                    format!("the destination accepts at most {most} migrations from {peer} {when}");
                return Err(Failure::new(FailureCode::Busy, text));
            }
        }
        own.begun.push(Instant::now());
        let group = Arc::new(migration);
        own.active.push(Arc::downgrade(&group));
        Ok(Permit {
            policy,
            _counted: group,
        })
    }
}

fn forbidden(whose: &str) -> Failure {
    let text = format!("the destination accepts no processes of {whose} from this host");
    Failure::new(FailureCode::Forbidden, text)
}

/// Fails for a peer that may send nothing, before any of its records are parsed.
pub(crate) fn ensure_permitted(policy: &PeerPolicy) -> Result<(), Failure> {
    match policy.users.as_ref().is_some_and(Vec::is_empty) {
        true => Err(forbidden("anybody")),
        false => Ok(()),
    }
}

fn max_memory(policy: &PeerPolicy) -> u64 {
    policy.max_memory.map_or(u64::MAX, |most| most.0)
}

/// Returns the size limit, in bytes, for the records of a peer.
pub(crate) fn max_records(policy: &PeerPolicy) -> u64 {
    ensure_permitted(policy)
        .map_or(0, |()| max_memory(policy))
        .clamp(MIN_RECORDS, MAX_RECORDS)
}

/// The privileges and resources that one incoming migration may have, whatever its source claims.
#[derive(Clone, Debug)]
pub(crate) struct Allowance {
    /// The unprivileged user to whom the processes must belong; `None` for root.
    pub(crate) unprivileged: Option<UnprivilegedUser>,
    /// The cgroup in which they must run, whatever they had.
    pub(crate) cgroup: Option<PathBuf>,
    /// The mount namespace of a restore's caller, unless it is the host's.
    pub(crate) mounts: Option<Arc<PreparedNamespaces>>,
    policy: PeerPolicy,
}

impl Allowance {
    /// Returns the allowance for processes that root sends.
    pub(crate) fn of_root(policy: &PeerPolicy) -> Self {
        Self {
            unprivileged: None,
            cgroup: None,
            mounts: None,
            policy: policy.clone(),
        }
    }

    /// Chooses the allowance for an offer and returns it with its obstacles. Of the permitted users, the one with the
    /// fewest refusals is chosen. A checkpoint has no `source`.
    pub(crate) fn choose(
        policy: &PeerPolicy,
        survey: &Survey,
        source: Option<&str>,
    ) -> Result<(Self, Vec<ObstacleReport>), Failure> {
        let new = |unprivileged| Self {
            unprivileged,
            ..Self::of_root(policy)
        };
        let judged = |own: Self| {
            own.judge(&survey.records, survey.memory_bytes)
                .map(|found| (own, found))
        };
        // The owner controls the namespaces and mounts of a rootless container, even if root migrates it.
        let owner = container::codec::among(&survey.records).and_then(|own| own.engine.user());
        let user = match owner
            .filter(|_| survey.user.is_empty())
            .map(|uid| (uid, User::with_uid(uid)))
        {
            None => survey.user.clone(),
            Some((_, Ok(user))) => user.name,
            Some((uid, Err(_))) => {
                return Ok((new(None), vec![Found::new(&USER_MISSING, uid).report()]))
            }
        };
        let names = match (&policy.users, user.is_empty()) {
            (None, true) => return judged(new(None)),
            (Some(users), true) => users.as_slice(),
            (Some(users), false) if !users.contains(&user) => return Err(forbidden(&user)),
            (_, false) => std::slice::from_ref(&user),
        };
        // Root may move the rootless container of an account that nobody logs in to.
        let is_roots = policy.users.is_none() && survey.user.is_empty();
        let mut all = Vec::new();
        for name in names {
            all.push(match User::named(name) {
                Ok(user) => {
                    let user = UnprivilegedUser::new(user);
                    let user = user.map_err(system_error("the limits of a user"))?;
                    let (allowance, mut found) = judged(new(Some(user)))?;
                    if !is_roots {
                        let locked = login::check(name, source).and_then(|locked| match locked {
                            // Root may move the jobs of a listed account that has no shell.
                            None if !survey.user.is_empty() => login::check_shell(name),
                            locked => Ok(locked),
                        });
                        let locked = locked.map_err(system_error("the account of a user"))?;
                        found.extend(locked.as_ref().map(Found::report));
                    }
                    (allowance, found)
                }
                Err(_) => (new(None), vec![Found::new(&USER_MISSING, name).report()]),
            });
        }
        let best = all
            .into_iter()
            .min_by_key(|(_, found)| found.iter().filter(|one| one.refuses()).count());
        best.ok_or_else(|| forbidden("root"))
    }

    /// Returns the memory limit in bytes.
    pub(crate) fn memory(&self) -> u64 {
        max_memory(&self.policy)
    }

    /// Returns the policy's obstacles to the processes in `records`. `memory` is the number of bytes that the source
    /// has announced for the freeze.
    pub(crate) fn judge(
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
        if self.unprivileged.is_none()
            && max_memory.is_none()
            && max_processes.or(max_threads).is_none()
        {
            return Ok(Vec::new());
        }
        let tree = tree_of(records)?;
        let mut found = Vec::new();
        if let Some(unprivileged) = &self.unprivileged {
            let all = unprivileged
                .judge(&tree)
                .map_err(system_error("the rights of a user"))?;
            found.extend(all.iter().map(Found::report));
        }
        found.extend(over("max-memory", memory_needed(&tree, memory), max_memory));
        found.extend(over(
            "max-processes",
            tree.processes.len() + tree.zombies.len(),
            max_processes,
        ));
        found.extend(over("max-threads", tree.thread_count(), max_threads));
        Ok(found)
    }
}

/// Returns the memory that the processes bring: the larger of `told` and what the records alone would allocate, plus
/// the pre-copied and post-copy pages.
fn memory_needed(tree: &Tree, told: u64) -> ByteSize {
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
    fn a_group_counts_once_unless_its_peer_is_restricted() {
        let [first, second] = [1, 2].map(|byte| MigrationId::from_bytes([byte; 16]));
        for users in [None, Some(vec!["alice".to_owned()])] {
            let policy = PeerPolicy {
                max_at_once: Some(1),
                max_per_minute: Some(1),
                users,
                ..PeerPolicy::default()
            };
            let arrivals = Arrivals::default();
            let permits = [first, siblings::join(second, first), second]
                .map(|id| arrivals.permit("a", id, policy.clone()));
            assert_eq!(
                permits.map(|permit| permit.is_ok()),
                [true, policy.users.is_none(), false]
            );
        }
    }

    #[test]
    fn each_peer_has_its_own_counts() {
        let arrivals = Arrivals::default();
        let permit = |peer| {
            let policy = PeerPolicy {
                max_at_once: Some(1),
                max_per_minute: Some(2),
                ..PeerPolicy::default()
            };
            arrivals.permit(peer, MigrationId::random().expect("an ID"), policy)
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
