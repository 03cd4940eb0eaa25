// SPDX-License-Identifier: GPL-2.0
//! Finds the jobs of this host, and measures what they need.

use crate::agent::Agent;
use crate::checkpoint::schedules;
use crate::cluster::selection;
use crate::cluster::selection::Selection;
use crate::config::cluster::Balance;
use crate::config::Config;
use crate::residents::JobInfo;
use crate::residents::Resident;
use pmig_cluster::balancer::Job;
use pmig_cluster::placement;
use pmig_cluster::placement::Demand;
use pmig_host::process::OwnProcess;
use pmig_host::process::ProcessFacts;
use pmig_host::process_tree;
use pmig_host::process_tree::resident_bytes;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::tasks;
use std::collections::HashMap;
use std::collections::HashSet;
use std::time::Duration;
use std::time::Instant;

/// `USER_HZ` is 100 on x86.
const TICK_MS: u64 = 10;

/// How long the facts of a process are cached: they take several files of procfs, and rarely change.
const FACTS_LIFETIME: Duration = Duration::from_secs(5);

/// The time over which relayed traffic is averaged.
const TRAFFIC_WINDOW: Duration = Duration::from_secs(3);

/// What some processes use at one instant.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) runnable: f32,
    pub(super) cpu_time: Duration,
    pub(super) bytes: u64,
}

/// Returns the number of runnable threads of a process.
pub(super) fn runnable(pid: u32) -> f32 {
    let is_runnable = |tid: &u32| {
        Stat::read(format_args!("{pid}/task/{tid}")).is_ok_and(|stat| stat.state() == Some('R'))
    };
    tasks::threads(pid)
        .into_iter()
        .flatten()
        .flatten()
        .filter(is_runnable)
        .count() as f32
}

impl Usage {
    pub(super) fn of(pids: &[u32]) -> Self {
        let ticks: u64 = pids
            .iter()
            .filter_map(|pid| Stat::read(pid).ok()?.cpu_ticks())
            .sum();
        Self {
            runnable: pids.iter().copied().map(runnable).sum(),
            cpu_time: Duration::from_millis(ticks * TICK_MS),
            bytes: pids.iter().copied().flat_map(resident_bytes).sum(),
        }
    }

    pub(super) fn demand(&self, info: &JobInfo, is_tied: bool) -> Demand {
        Demand {
            cpus: self.runnable,
            memory_bytes: self.bytes,
            home: is_tied.then(|| info.home.clone()),
            relay_cost: info.relay_cost,
            labels: info.labels.clone(),
            ..Demand::default()
        }
    }
}

struct Known {
    facts: ProcessFacts,
    start_time: Option<u64>,
    is_slurms: Option<bool>,
    at: Instant,
}

/// What one scan leaves for the next.
#[derive(Default)]
pub(super) struct Scanner {
    selection: Selection,
    known: HashMap<u32, Known>,
    /// The moving average of each job's runnable threads.
    runnable: HashMap<u32, f32>,
    /// The counters of each job's relays, and when they were read.
    traffic: HashMap<u32, ([u64; 3], Instant)>,
}

impl Scanner {
    /// Updates the relay costs of the residents. Returns the highest.
    pub(super) fn measure_relays(&mut self, agent: &Agent) -> f32 {
        let now = agent
            .machine
            .ties()
            .map(|table| table.traffic())
            .unwrap_or_default();
        self.traffic.retain(|pid, _| now.contains_key(pid));
        for (pid, total) in &now {
            let (before, at) = *self.traffic.entry(*pid).or_insert((*total, Instant::now()));
            if at.elapsed() >= TRAFFIC_WINDOW {
                let [frames, bytes, ticks] = [0, 1, 2].map(|index| {
                    total[index].saturating_sub(before[index]) as f32 / at.elapsed().as_secs_f32()
                });
                agent.cluster.residents.set_relay_cost(
                    *pid,
                    placement::relay_cost(frames, bytes, ticks * TICK_MS as f32 / 1e3),
                );
                self.traffic.insert(*pid, (*total, Instant::now()));
            }
        }
        let tied = agent
            .cluster
            .residents
            .all()
            .into_iter()
            .filter(|one| now.contains_key(&one.process.pid));
        tied.map(|one| one.info.relay_cost).fold(0.0, f32::max)
    }

    fn learn(&mut self, pid: u32) -> Option<()> {
        let stat = Stat::read(pid).ok()?;
        let is_same = |own: &Known| {
            own.start_time == stat.start_time() && Some(own.facts.comm.as_bytes()) == stat.comm()
        };
        if !self.known.get(&pid).is_some_and(is_same) {
            self.known.insert(
                pid,
                Known {
                    facts: ProcessFacts::read(pid).ok()??,
                    start_time: stat.start_time(),
                    is_slurms: None,
                    at: Instant::now(),
                },
            );
        }
        Some(())
    }

    /// Returns the roots of the jobs, each with whether it is balanced.
    fn roots(&mut self, settings: &Balance, residents: &[Resident]) -> Vec<(u32, bool)> {
        self.selection.set(settings);
        self.known
            .retain(|_, own| own.at.elapsed() < FACTS_LIFETIME);
        let (own, mut roots, mut rest, mut seen) = (
            OwnProcess::read().unwrap_or_default(),
            Vec::new(),
            vec![1],
            HashSet::new(),
        );
        while let Some(pid) = rest.pop() {
            let Some(known) = self
                .learn(pid)
                .and(self.known.get_mut(&pid))
                .filter(|_| seen.insert(pid))
            else {
                continue;
            };
            let facts = &known.facts;
            let is_selected = facts.protected(&own).is_none() && self.selection.selects(facts);
            // A resident moves on as it came: a part of it would depend on two hosts.
            let is_balanced = match residents.iter().find(|one| one.process.pid == pid) {
                Some(Resident { info, .. }) => {
                    !info.is_pinned && (is_selected || info.is_balanced && settings.is_on())
                }
                None if is_selected
                    && (!selection::is_launcher(facts)
                        || self.selection.has_unit(facts, ".service")) =>
                {
                    true
                }
                None => {
                    // What cannot be listed now stays until the next round.
                    rest.extend(process_tree::children(pid).unwrap_or_default());
                    continue;
                }
            };
            known.is_slurms = known.is_slurms.or_else(|| selection::is_slurms(facts).ok());
            if known.is_slurms == Some(false)
                && matches!(pmig_relay::program::is_run_by(pid), Ok(false))
            {
                roots.push((pid, is_balanced));
            }
        }
        roots
    }

    /// Returns the jobs that may move. `time_for` estimates the migration time for a size.
    pub(super) fn jobs(
        &mut self,
        agent: &Agent,
        config: &Config,
        time_for: impl Fn(u64) -> Duration,
    ) -> Vec<(Job, JobInfo)> {
        let settings = &config.balance;
        let (residents, host) = (agent.cluster.residents.all(), agent.cluster.name());
        let tied = agent
            .machine
            .ties()
            .map(|table| table.traffic())
            .unwrap_or_default();
        // Periodic checkpoints would end, or lack a process.
        let listed = schedules::list(agent, None).and_then(|all| {
            process_tree::below(&all.iter().map(|one| one.pid).collect::<Vec<_>>())
        });
        let Ok(saved) = listed
            .inspect_err(|error| tracing::warn!(%error, "cannot list the schedules; no job moves"))
        else {
            return Vec::new();
        };
        let (before, mut all) = (std::mem::take(&mut self.runnable), Vec::new());
        for (pid, is_balanced) in self.roots(settings, &residents) {
            let Ok(members) = process_tree::below(&[pid])
                .inspect_err(|error| tracing::warn!(%error, pid, "cannot list a job; it stays"))
            else {
                continue;
            };
            if members.iter().any(|pid| saved.contains(pid)) {
                continue;
            }
            let mut usage = Usage::of(&members);
            usage.runnable = before
                .get(&pid)
                .map_or(usage.runnable, |mean| mean + (usage.runnable - mean) / 4.0);
            self.runnable.insert(pid, usage.runnable);
            let resident = residents.iter().find(|one| one.process.pid == pid);
            let new = || JobInfo {
                home: host.clone(),
                labels: settings.labels.clone(),
                ..JobInfo::default()
            };
            let mut info = resident.map_or_else(new, |one| one.info.clone());
            info.is_balanced |= is_balanced;
            let is_guest = info.home != host;
            let job = Job {
                pid,
                demand: Demand {
                    is_optional: true,
                    excluded: config
                        .restricted_from(self.known.get(&pid).map_or(0, |own| own.facts.uid)),
                    ..usage.demand(&info, !is_guest || tied.contains_key(&pid))
                },
                cpu_time: usage.cpu_time,
                migration_time: time_for(usage.bytes),
                moves: info.moves,
                residence: resident.map(Resident::residence).unwrap_or_default(),
                is_guest,
                is_balanced,
            };
            all.push((job, info));
        }
        all
    }
}
