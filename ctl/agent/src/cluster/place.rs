// SPDX-License-Identifier: GPL-2.0
//! Chooses the destination of one request: reserves the cheapest host, and falls back to the next if that refuses.

use crate::agent::Agent;
use crate::api::cluster::Quote;
use crate::api::migrate::Migrated;
use crate::cluster::jobs::Usage;
use crate::migrate::phases::Observer;
use crate::plan::Plan;
use crate::residents::JobInfo;
use pmig_cluster::balancer::reservation_seconds;
use pmig_cluster::offer::Node;
use pmig_cluster::packet::Bid;
use pmig_cluster::placement;
use pmig_cluster::placement::Demand;
use pmig_host::process_tree;
use pmig_net::cancel::Cancel;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Owner;
use pmig_proto::Side;
use pmig_proto::Target;
use pmig_runtime::targets;
use pmig_sys::procfs::status::Status;
use std::collections::BTreeMap;

/// How many hosts are tried, and listed in an error.
const MAX_TRIES: usize = 8;

/// After this many refused reservations, any cost is accepted.
const MAX_BIDS: usize = 6;

/// By how much a host may have become dearer than the next one.
const TOLERANCE: f32 = 0.1;

/// Returns what a target needs, and what will travel with it.
pub(super) fn describe(
    agent: &Agent,
    target: &Target,
    companions: &[Target],
    labels: &[String],
) -> Result<(Demand, JobInfo), Failure> {
    let trees = [target]
        .into_iter()
        .chain(companions)
        .map(|target| process_tree::below(&targets::roots(target)?));
    let pids = trees
        .collect::<Result<Vec<_>, _>>()
        .map(|trees| trees.concat());
    let pids = pids.map_err(system_error("the processes"))?;
    let first = *pids.first().ok_or_else(|| {
        Failure::new(
            FailureCode::NoSuchProcess,
            format!("there is no process for {target}"),
        )
    })?;
    let mut info = JobInfo {
        is_pinned: false,
        ..agent.cluster.residents.info(first, agent.cluster.name())
    };
    if !labels.is_empty() {
        info.labels = labels.to_vec();
    }
    let is_tied = agent
        .machine
        .ties()
        .is_some_and(|table| table.traffic().contains_key(&first));
    let [_, uid, ..] = Status::read(first)
        .ok()
        .and_then(|own| own.uids())
        .unwrap_or_default();
    let excluded = agent.options.config.read()?.restricted_from(uid);
    Ok((
        Demand {
            excluded,
            ..Usage::of(&pids).demand(&info, is_tied)
        },
        info,
    ))
}

/// Returns all other hosts, cheapest first.
pub(super) fn ranking(
    agent: &Agent,
    target: &Target,
    labels: &[String],
) -> Result<Vec<Quote>, Failure> {
    let (demand, _) = describe(agent, target, &[], labels)?;
    let others = agent
        .cluster
        .candidates()?
        .into_iter()
        .filter(|node| !node.is_local);
    let mut all: Vec<_> = others
        .map(|node| Quote {
            cost: placement::quote(&node, &demand),
            node,
        })
        .collect();
    let total = |one: &Quote| one.cost.as_ref().map_or(f32::MAX, |cost| cost.total);
    all.sort_by(|one, other| total(one).total_cmp(&total(other)));
    Ok(all)
}

/// Returns whether a migration has left the process here, and failed because of its destination.
pub(super) fn may_work_elsewhere(failure: &Failure) -> bool {
    let is_destinations = match failure.code {
        FailureCode::NotMovable => failure
            .obstacles
            .iter()
            .all(|one| !one.refuses() || one.side != Side::Source),
        FailureCode::Cancelled => false,
        FailureCode::LinkLost => true,
        code => crate::retry::concerns_destination(code) || failure.side == Some(Side::Destination),
    };
    is_destinations && failure.owner == Owner::SourceRunning
}

/// One request.
pub(super) struct Place<'a> {
    pub(super) agent: &'a Agent,
    pub(super) plan: &'a Plan,
    pub(super) demand: Demand,
    /// Whether a host is a candidate.
    pub(super) may_use: &'a dyn Fn(&Node) -> bool,
    /// Whether the caller runs the job here after a failure, and tells the user.
    pub(super) has_fallback: bool,
}

impl Place<'_> {
    /// Migrates the target. Returns `None` if this host is a candidate, and the best.
    pub(super) fn run(
        &self,
        cancel: &Cancel,
        observer: Observer<'_>,
    ) -> Result<Option<Migrated>, Failure> {
        let (cluster, mut failures, mut bids) = (&self.agent.cluster, BTreeMap::new(), 0);
        let seconds = reservation_seconds(
            self.agent
                .options
                .history
                .times()
                .of(self.demand.memory_bytes),
        );
        cluster.candidates()?;
        while failures.len() < MAX_TRIES {
            cancel.check()?;
            let mut nodes = cluster.known()?;
            nodes.retain(|node| (self.may_use)(node) && !failures.contains_key(&node.name));
            let ranked = placement::rank(&nodes, &self.demand);
            let Some(&(best, cost)) = ranked.first() else {
                break;
            };
            bids += 1;
            let next = ranked.get(1).filter(|_| bids <= MAX_BIDS);
            let bid = Bid {
                demand: self.demand.clone(),
                max_cost: next.map_or(f32::MAX, |(_, cost)| cost.total + TOLERANCE),
                seconds,
            };
            let result = match cluster.reserve(best, bid) {
                Ok(None) if bids <= MAX_BIDS => continue,
                Ok(None) => Err(Failure::new(FailureCode::Busy, "it refuses a reservation")
                    .on(Side::Destination)),
                Ok(Some(_)) if best.is_local && self.must_tell(&failures) => {
                    return Err(no_host("no cheaper host", Vec::new(), failures))
                }
                Ok(Some(_)) if best.is_local => return Ok(None),
                Ok(Some(_reservation)) => {
                    let reason = format!(
                        "{}: cost {:.2}, the lowest of {}",
                        self.verb(),
                        cost.total,
                        ranked.len()
                    );
                    self.agent
                        .migrate_to_node(best, self.plan, &reason, cancel, observer)
                }
                Err(failure) => Err(failure),
            };
            match result {
                Err(failure) if may_work_elsewhere(&failure) => {
                    drop(failures.insert(best.name.clone(), failure))
                }
                Err(failure) if failure.code == FailureCode::Busy && self.must_tell(&failures) => {
                    break
                }
                result => return result.map(Some),
            }
        }
        Err(self.no_destination(&cluster.known()?, failures))
    }

    fn verb(&self) -> &'static str {
        match self.plan.request.home {
            _ if self.plan.job.is_new => "run",
            mode if mode.is_drain() => "drain",
            _ => "to-best",
        }
    }

    /// Returns whether the job would otherwise run here without a word about a host that has failed.
    fn must_tell(&self, failures: &BTreeMap<String, Failure>) -> bool {
        self.has_fallback && !failures.is_empty()
    }

    fn no_destination(&self, nodes: &[Node], failures: BTreeMap<String, Failure>) -> Failure {
        // A drain waits for busy destinations.
        let busy = failures.values().find(|one| one.code == FailureCode::Busy);
        if let Some(busy) = busy.filter(|_| !self.must_tell(&failures)) {
            return busy.clone();
        }
        let untried = nodes
            .iter()
            .filter(|node| (self.may_use)(node) && !failures.contains_key(&node.name));
        let untried = untried.filter_map(|node| {
            Some(format!(
                "{}: {}",
                node.name,
                placement::quote(node, &self.demand).err()?
            ))
        });
        no_host("no host", untried.collect(), failures)
    }
}

/// Returns the failure that lists why hosts have failed, and why others were `untried`.
fn no_host(subject: &str, untried: Vec<String>, failures: BTreeMap<String, Failure>) -> Failure {
    let reasons: Vec<_> = failures
        .iter()
        .map(|(name, one)| format!("{name}: {}", one.code))
        .chain(untried)
        .take(MAX_TRIES)
        .collect();
    let text = match reasons.is_empty() {
        true => "no other host is known or allowed: see `pmigctl nodes --all`".to_owned(),
        false => format!("{subject} can take the process ({})", reasons.join("; ")),
    };
    let obstacles = failures
        .into_values()
        .map(|one| one.obstacles)
        .find(|all| !all.is_empty())
        .unwrap_or_default();
    Failure {
        obstacles,
        ..Failure::new(FailureCode::NoDestination, text)
    }
}
