// SPDX-License-Identifier: GPL-2.0
//! The balancer's thread: feeds [`pmig_cluster::balancer`] and carries out its decisions.

use crate::api::migrate::MigrateRequest;
use crate::history::HistoryRecord;
use crate::plan;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;
use std::time::Instant;

use pmig_cluster::balancer;
use pmig_cluster::balancer::Cause;
use pmig_cluster::balancer::Decision;
use pmig_cluster::balancer::Job;
use pmig_cluster::offer::Node;
use pmig_cluster::offer::LOAD_WINDOW;
use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use pmig_proto::StrategyName;
use pmig_proto::Target;
use pmig_sys::sync::lock;

use crate::agent::Agent;
use crate::api::cluster::Plan;
use crate::cluster::jobs::Scanner;
use crate::cluster::owner::Presence;
use crate::cluster::place;
use crate::cluster::selection;
use crate::config::Config;
use crate::history::MigrationTimes;
use crate::residents::JobInfo;

/// How often the configuration is read while balancing is off.
const OFF_INTERVAL: Duration = Duration::from_secs(2);

/// Scanning takes at most one part in this many of a CPU, however many processes there are.
const SCAN_SHARE: u32 = 30;

/// How long estimates from the history are kept.
const TIMES_LIFETIME: Duration = Duration::from_secs(30);

/// A lower relay cost draws no job home.
const NOTABLE_RELAY_COST: f32 = 0.03;

struct BalanceLoop<'a> {
    agent: &'a Agent,
    scanner: Scanner,
    presence: Presence,
    times: Option<(MigrationTimes, Instant)>,
}

fn cpu_time() -> Duration {
    nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID
        .now()
        .map(Into::into)
        .unwrap_or_default()
}

fn is_on(config: &Config) -> bool {
    config.balance.is_on() || config.owner.is_some()
}

/// Returns this host without its reservations, and the others.
fn view(agent: &Agent) -> Result<(Node, Vec<Node>), Failure> {
    agent.cluster.trade(|trader| {
        (
            Node {
                offer: trader.measured.clone(),
                ..trader.local()
            },
            trader.others(Some(balancer::MAX_OFFER_AGE)),
        )
    })
}

pub(super) fn serve(agent: &Agent) {
    let mut own = BalanceLoop {
        agent,
        scanner: Scanner::default(),
        presence: Presence::default(),
        times: None,
    };
    while !agent.is_ended() {
        let (config, begin) = (agent.options.config.read().unwrap_or_default(), cpu_time());
        thread::sleep(match own.decide(&config) {
            Some((decision, info)) => own.carry_out(&decision, info),
            None if is_on(&config) => balancer::INTERVAL.max((cpu_time() - begin) * SCAN_SHARE),
            None => OFF_INTERVAL,
        });
    }
}

impl BalanceLoop<'_> {
    fn decide(&mut self, config: &Config) -> Option<(Decision, JobInfo)> {
        let (agent, cluster) = (self.agent, &self.agent.cluster);
        let is_in_use = config
            .owner
            .is_some_and(|settings| self.presence.check(agent, settings));
        cluster.is_in_use.store(is_in_use, Ordering::Relaxed);
        let (local, others) = is_on(config).then(|| view(agent))?.ok()?;
        let is_short = lock(&cluster.balancer).observe(cluster.now(), &local.offer);
        let is_drawn = self.scanner.measure_relays(agent) >= NOTABLE_RELAY_COST;
        let (mut jobs, mut infos): (Vec<Job>, Vec<JobInfo>) = Default::default();
        if is_short || is_drawn || is_in_use {
            self.times.take_if(|(_, at)| at.elapsed() >= TIMES_LIFETIME);
            let (times, _) = *self
                .times
                .get_or_insert_with(|| (agent.options.history.times(), Instant::now()));
            (jobs, infos) = self
                .scanner
                .jobs(agent, config, |bytes| times.of(bytes))
                .into_iter()
                .unzip();
        }
        // A migration under way is load itself, and may change the picture.
        let limit = if agent.registry.list().is_empty() {
            config.balance.max_per_minute
        } else {
            0
        };
        let decision =
            lock(&cluster.balancer).decide(cluster.now(), &local, &others, &jobs, limit)?;
        let index = jobs.iter().position(|job| job.pid == decision.pid)?;
        Some((decision, infos.swap_remove(index)))
    }

    /// Returns how long to wait before the next decision.
    fn carry_out(&mut self, decision: &Decision, info: JobInfo) -> Duration {
        let (
            agent,
            cluster,
            Decision {
                pid, to, reason, ..
            },
        ) = (self.agent, &self.agent.cluster, decision);
        let Some(reservation) = cluster.reserve(to, decision.bid.clone()).transpose() else {
            // The refusal has brought a fresh offer.
            return balancer::INTERVAL;
        };
        let request = MigrateRequest {
            // Pre-copy would let it go on allocating.
            strategy: if decision.cause == Cause::Memory {
                StrategyName::StopAndCopy
            } else {
                StrategyName::Auto
            },
            ..MigrateRequest::of(Target::Process(*pid))
        };
        let plan = plan::Plan {
            // The notes of a guest that came by hand have been read.
            is_unattended: !info.is_pinned,
            job: info,
            ..plan::Plan::new(request)
        };

        if let Err(failure) = &reservation {
            let record = HistoryRecord::of(*pid, &to.name, &Err(failure.clone()));
            agent.remember(record, Vec::new(), Some(reason.clone()));
        }
        let result = reservation.and_then(|_reservation| {
            tracing::info!(pid, to = to.name, reason, "balancing");
            // A migration may leave its thread in other namespaces.
            let migrate = || Ok(agent.migrate_to_node(to, &plan, reason, &Cancel::new(), &drop));
            pmig_sys::setns::aside(migrate).map_err(pmig_proto::system_error("a thread"))?
        });
        let mut balancer = lock(&cluster.balancer);
        balancer.tried(cluster.now());
        if let Err(failure) = result {
            tracing::info!(pid, to = to.name, code = failure.code.name(), %failure, "a job was not balanced");
            balancer.failed(
                cluster.now(),
                *pid,
                place::may_work_elsewhere(&failure).then(|| to.name.clone()),
            );
        }
        self.times = None;
        // Until then the offer includes the job.
        LOAD_WINDOW
    }
}

/// Returns what the balancer would do next.
pub(super) fn plan(agent: &Agent) -> Result<Plan, Failure> {
    let (config, times) = (agent.options.config.read()?, agent.options.history.times());
    agent.cluster.candidates()?;
    let (local, others) = view(agent)?;
    let all = Scanner::default().jobs(agent, &config, |bytes| times.of(bytes));
    let jobs: Vec<_> = all.into_iter().map(|(job, _)| job).collect();
    let balancer = lock(&agent.cluster.balancer).clone();
    Ok(Plan {
        is_on: is_on(&config),
        unknown_users: config
            .balance
            .users
            .iter()
            .filter(|name| !selection::is_known(name))
            .cloned()
            .collect(),
        jobs: jobs.iter().filter(|job| job.is_balanced).count(),
        decisions: balancer.plan(agent.cluster.now(), local, others, jobs),
    })
}
