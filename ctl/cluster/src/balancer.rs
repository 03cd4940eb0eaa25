// SPDX-License-Identifier: GPL-2.0
//! Decides which job leaves this host next. Every host decides for itself, one job at a time.
//!
//! A job that has used t seconds of CPU is expected to use t more (Harchol-Balter and Downey, "Exploiting process lifetime
//! distributions for dynamic load balancing", 1997). So it moves if t times the difference in slowdown exceeds the
//! migration time. The owner of a workstation and a lack of memory come before that.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::time::Duration;

use serde::Deserialize;
use serde::Serialize;

use crate::offer::Node;
use crate::offer::Offer;
use crate::offer::State;
use crate::packet::Bid;
use crate::placement;
use crate::placement::Cost;
use crate::placement::Demand;

/// The time between two decisions.
pub const INTERVAL: Duration = Duration::from_millis(500);

/// Older offers are not used.
pub const MAX_OFFER_AGE: Duration = Duration::from_secs(30);

/// Hysteresis: the local load counts as this much lower, and the slowdown must still fall by [`MIN_GAIN`].
pub const LOAD_MARGIN: f32 = 0.5;
const MIN_GAIN: f32 = 0.1;

/// An imbalance must last this long. That exceeds the load window, so a burst moves nothing.
const PERSISTENCE: Duration = Duration::from_millis(1400);

/// How long a job stays after a migration, and the pause after a failed one. Both double each time.
const RESIDENCE: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(15);
const MAX_DOUBLINGS: u32 = 8;

/// Falling memory is extrapolated over this many seconds, because shedding takes time.
const MEMORY_HORIZON: f32 = 10.0;

/// A process tree that migrates as a whole.
#[derive(Clone, Debug, Default)]
pub struct Job {
    /// The PID of its root.
    pub pid: u32,
    /// What it needs.
    pub demand: Demand,
    /// The CPU time that it has used.
    pub cpu_time: Duration,
    /// How long its migration would take between idle hosts.
    pub migration_time: Duration,
    /// How often it has migrated.
    pub moves: u32,
    /// The time since it last did.
    pub residence: Duration,
    /// Whether it was started on another host.
    pub is_guest: bool,
    /// Whether the configuration lets it move for other reasons than the owner's return.
    pub is_balanced: bool,
}

/// Why a job moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The owner of this workstation is back.
    Owner,
    /// This host runs out of memory.
    Memory,
    /// Another host has less load.
    Load,
    /// Its relays carry much.
    Ties,
}

/// A migration that the balancer wants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Decision {
    /// The job.
    pub pid: u32,
    /// The destination.
    pub to: Node,
    /// The reservation to ask for first.
    pub bid: Bid,
    /// Why.
    pub cause: Cause,
    /// The same with the figures, for people.
    pub reason: String,
}

/// What the balancer of a host remembers.
#[derive(Clone, Debug, Default)]
pub struct Balancer {
    /// When it began the migrations of the last minute.
    begun: VecDeque<Duration>,
    imbalanced_since: Option<Duration>,
    /// By job and destination, or `None` for all: how often it has failed, and when it may try again.
    failures: BTreeMap<(u32, Option<String>), (u32, Duration)>,
    /// Recent samples of the available memory.
    memory: VecDeque<(Duration, u64)>,
}

fn is_overloaded(offer: &Offer) -> bool {
    offer.load - LOAD_MARGIN > offer.cpus as f32
}

fn doubled(time: Duration, count: u32) -> Duration {
    time * ((1 << count.min(MAX_DOUBLINGS)) / 2)
}

impl Balancer {
    /// Takes note of this host's measured offer. Returns whether it is short of CPUs or memory, so that its jobs are worth
    /// listing.
    pub fn observe(&mut self, now: Duration, measured: &Offer) -> bool {
        self.memory.retain(|(at, _)| now - *at <= INTERVAL * 8);
        self.memory.push_back((now, measured.available_bytes));
        self.deficit(measured) > 0 || is_overloaded(measured)
    }

    /// Returns how much memory should be freed.
    fn deficit(&self, offer: &Offer) -> u64 {
        let ends = self.memory.front().zip(self.memory.back());
        let fall = ends.map_or(0.0, |(old, new)| {
            old.1.saturating_sub(new.1) as f32 / (new.0 - old.0).as_secs_f32().max(1.0)
        });
        // A short burst of allocations says little about a host that has plenty.
        let ahead = ((fall * MEMORY_HORIZON) as u64).min(offer.min_available_bytes * 2);
        (offer.min_available_bytes + ahead).saturating_sub(offer.available_bytes)
    }

    /// Returns the migration to begin now, if any. `local` has this host's measured offer.
    pub fn decide(
        &mut self,
        now: Duration,
        local: &Node,
        others: &[Node],
        jobs: &[Job],
        max_per_minute: usize,
    ) -> Option<Decision> {
        self.begun.retain(|at| now - *at < Duration::from_secs(60));
        self.failures
            .retain(|_, (_, until)| now < *until + doubled(RETRY, MAX_DOUBLINGS));
        let next = self.next(now, local, others, jobs);
        // It began when this host got overloaded, even if no job was old enough then.
        let is_imbalanced = next.is_some() || is_overloaded(&local.offer);
        self.imbalanced_since = is_imbalanced.then(|| self.imbalanced_since.unwrap_or(now));
        let is_due =
            now - self.imbalanced_since? >= PERSISTENCE && self.begun.len() < max_per_minute;
        next.filter(|next| is_due || matches!(next.cause, Cause::Owner | Cause::Memory))
    }

    /// Takes note that a migration was tried.
    pub fn tried(&mut self, now: Duration) {
        self.begun.push_back(now);

        self.memory.clear();
    }

    /// Takes note that it failed because of the destination `host`, or else of the job.
    pub fn failed(&mut self, now: Duration, pid: u32, host: Option<String>) {
        let (count, until) = self.failures.entry((pid, host)).or_default();
        *count += 1;
        *until = now + doubled(RETRY, *count);
    }

    /// Returns the migrations that would follow each other if nothing else changed.
    pub fn plan(
        &self,
        now: Duration,
        mut local: Node,
        mut others: Vec<Node>,
        mut jobs: Vec<Job>,
    ) -> Vec<Decision> {
        let step = || {
            let next = self.next(now, &local, &others, &jobs)?;
            let (demand, to) = (
                &next.bid.demand,
                others.iter_mut().find(|one| one.name == next.to.name)?,
            );
            jobs.retain(|job| job.pid != next.pid);
            local.offer.load -= demand.cpus;
            local.offer.available_bytes += demand.memory_bytes;
            to.offer.load += demand.cpus;
            to.offer.available_bytes -= demand.memory_bytes;
            Some(next)
        };
        std::iter::from_fn(step).collect()
    }

    fn next(&self, now: Duration, local: &Node, others: &[Node], jobs: &[Job]) -> Option<Decision> {
        if !matches!(local.offer.state, State::Ready | State::InUse) {
            return None;
        }
        let may = |job: &Job, host| {
            self.failures
                .get(&(job.pid, host))
                .is_none_or(|(_, until)| now >= *until)
        };
        let mut moves = Vec::new();
        for job in jobs.iter().filter(|job| may(job, None)) {
            let best = placement::rank(others, &job.demand)
                .into_iter()
                .find(|(to, _)| may(job, Some(to.name.clone())));
            moves.extend(best.map(|(to, cost)| Move { job, to, cost }));
        }
        evict(local, &moves).or_else(|| {
            moves.retain(|one| one.job.is_balanced);
            usher(local, &moves, self.deficit(&local.offer)).or_else(|| level(local, &moves))
        })
    }
}

/// A job with its best destination.
struct Move<'a> {
    job: &'a Job,
    to: &'a Node,
    cost: Cost,
}

impl Move<'_> {
    /// The destination refuses if the cost there has risen above `max_cost`, or by the margin.
    fn decision(&self, cause: Cause, max_cost: f32, reason: String) -> Decision {
        let bid = Bid {
            demand: self.job.demand.clone(),
            max_cost: max_cost.min(self.cost.total + LOAD_MARGIN),
            seconds: reservation_seconds(self.job.migration_time),
        };
        Decision {
            pid: self.job.pid,
            to: self.to.clone(),
            bid,
            cause,
            reason,
        }
    }
}

/// Returns [`Bid::seconds`] for a migration that is expected to take `time`.
pub fn reservation_seconds(time: Duration) -> u16 {
    (20.0 + 3.0 * time.as_secs_f32()) as u16
}

/// Evicts the busiest guest from a workstation that is in use.
fn evict(local: &Node, moves: &[Move<'_>]) -> Option<Decision> {
    let guests = moves
        .iter()
        .filter(|one| one.job.is_guest && local.offer.state == State::InUse);
    let busiest =
        guests.max_by(|one, other| one.job.demand.cpus.total_cmp(&other.job.demand.cpus))?;
    Some(busiest.decision(
        Cause::Owner,
        f32::MAX,
        format!("owner: {} is in use", local.name),
    ))
}

/// Memory ushering, as in MOSIX: sheds the smallest job that covers the deficit, or else the largest.
fn usher(local: &Node, moves: &[Move<'_>], deficit: u64) -> Option<Decision> {
    let size = |one: &&Move<'_>| one.job.demand.memory_bytes;
    let Offer {
        memory_bytes,
        available_bytes,
        ..
    } = local.offer;
    let helps = |one: &&Move<'_>| {
        deficit > 0
            && size(one) >= memory_bytes / 100
            && one.to.offer.available_bytes - size(one) > available_bytes
    };
    let all = || moves.iter().filter(helps);
    let chosen = all()
        .filter(|one| size(one) >= deficit)
        .min_by_key(size)
        .or_else(|| all().max_by_key(size))?;
    let reason = format!(
        "memory: {} MiB available here, and the job has {} MiB",
        available_bytes >> 20,
        size(&chosen) >> 20
    );
    Some(chosen.decision(Cause::Memory, f32::MAX, reason))
}

/// Moves the job whose expected gain most exceeds its migration time.
fn level(local: &Node, moves: &[Move<'_>]) -> Option<Decision> {
    let weigh = |one: &Move<'_>| {
        let (job, there) = (one.job, one.cost);
        let cost_at = |load| placement::cost(local, &job.demand, load, local.offer.available_bytes);
        let (here, at_least) = (
            cost_at(local.offer.load),
            cost_at(local.offer.load - LOAD_MARGIN),
        );
        let (cause, word, lifetime) = if here.ties - there.ties > MIN_GAIN.max(here.cpu - there.cpu)
        {
            // Such a job waits more than it computes.
            (Cause::Ties, "ties", job.residence.max(job.cpu_time))
        } else if job.demand.cpus >= LOAD_MARGIN && at_least.cpu > there.cpu {
            (Cause::Load, "load", job.cpu_time)
        } else {
            return None;
        };
        let (gain, time) = (
            lifetime.as_secs_f32() * (here.total - there.total),
            // A migration competes for the CPUs too.
            job.migration_time.as_secs_f32() * here.cpu,
        );
        let max_cost = at_least.total - MIN_GAIN;
        (there.total <= max_cost && gain > time && job.residence >= doubled(RESIDENCE, job.moves)).then(|| {
            let reason = format!("{word}: cost {:.2} here and {:.2} there; gains about {gain:.1} s and takes {time:.1} s", here.total, there.total);
            (gain - time, one.decision(cause, max_cost, reason))
        })
    };
    moves
        .iter()
        .filter_map(weigh)
        .max_by(|one, other| one.0.total_cmp(&other.0))
        .map(|(_, decision)| decision)
}
