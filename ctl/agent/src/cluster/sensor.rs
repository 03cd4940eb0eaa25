// SPDX-License-Identifier: GPL-2.0
//! Samples the load and capacity that this host advertises to the cluster.

use pmig_sys::procfs::stat::Stat;
use std::collections::HashMap;
use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::unistd::sysconf;
use nix::unistd::SysconfVar;
use pmig_cluster::offer::Offer;
use pmig_cluster::offer::Pressure;
use pmig_cluster::offer::State;
use pmig_cluster::offer::LOAD_WINDOW;
use pmig_sys::procfs;
use pmig_sys::procfs::system;

use crate::agent::Agent;

/// The kernel's own load average would take a minute to show a job.
pub(super) const INTERVAL: Duration = Duration::from_millis(200);
const SAMPLES: usize = (LOAD_WINDOW.as_millis() / INTERVAL.as_millis()) as usize;

/// The bytes of a `stat` line that reach past the task's state.
const STAT_PREFIX: usize = 64;

/// See [`Offer::cpu_features`].
const CPU_FEATURES: [&str; 10] = [
    "sse4_2", "aes", "avx", "avx2", "fma", "bmi2", "sha_ni", "pku", "avx512f", "amx_tile",
];

pub(super) struct Sensor {
    offer: Offer,
    runnable: VecDeque<u32>,
    own: OwnThreads,
    count: usize,
    has_config: bool,
}

impl Sensor {
    pub(super) fn new() -> Self {
        let cpuinfo = procfs::read_to_string(system::CPUINFO).unwrap_or_default();
        let flags = system::cpuinfo_values(&cpuinfo, "flags")
            .next()
            .unwrap_or_default();
        let release =
            procfs::read_to_string(procfs::path::sysctl("kernel/osrelease")).unwrap_or_default();
        let offer = Offer {
            kernel: release.trim().to_owned(),
            cpu_features: flags
                .split(' ')
                .filter(|flag| CPU_FEATURES.contains(flag))
                .map(str::to_owned)
                .collect(),
            ..Offer::default()
        };
        Self {
            offer,
            runnable: VecDeque::new(),
            own: OwnThreads::default(),
            count: 0,
            has_config: false,
        }
    }

    pub(super) fn state(&self, agent: &Agent) -> State {
        match () {
            () if agent.registry.is_stopping() => State::Stopping,
            () if agent.options.cordon.is_set() => State::Drained,
            () if !self.has_config => State::BadConfig,
            () if agent.cluster.is_in_use.load(Ordering::Relaxed) => State::InUse,
            () => State::Ready,
        }
    }

    pub(super) fn sample(&mut self, agent: &Agent) -> Offer {
        self.runnable.truncate(SAMPLES - 1);
        let all = system::runnable().unwrap_or(0);
        // The job of a migration is counted already: by its own threads on the source, by its reservation on the destination.
        let own = match agent.registry.list().is_empty() {
            true => {
                self.own.0.clear();
                1
            }
            false if all <= 1 => 1,
            false => self.own.runnable().max(1),
        };
        self.runnable.push_front(all.saturating_sub(own));
        self.offer.load = self.runnable.iter().sum::<u32>() as f32 / self.runnable.len() as f32;
        if self.count.is_multiple_of(SAMPLES) {
            self.read_the_rest(agent);
        }
        self.count += 1;
        self.offer.state = self.state(agent);
        self.offer.clone()
    }

    fn read_the_rest(&mut self, agent: &Agent) {
        let (offer, config) = (&mut self.offer, agent.options.config.read());
        self.has_config = config.is_ok();
        let config = config.unwrap_or_default();
        let [cpu, memory, io] =
            ["cpu", "memory", "io"].map(|name| system::pressure(name).unwrap_or(0.0));
        offer.pressure = Pressure { cpu, memory, io };
        offer.cpus = sysconf(SysconfVar::_NPROCESSORS_ONLN)
            .ok()
            .flatten()
            .unwrap_or(1) as u32;
        offer.memory_bytes = nix::sys::sysinfo::sysinfo().map_or(0, |own| own.ram_total());
        offer.available_bytes = system::available_memory().unwrap_or(0);
        offer.min_available_bytes = offer.memory_bytes / 100 * config.balance.min_available_percent;
        offer.labels = config.labels;
    }
}

/// The open `stat` files of the agent's threads, by TID. Opening one costs more than reading it.
#[derive(Default)]
struct OwnThreads(HashMap<u32, File>);

impl OwnThreads {
    fn runnable(&mut self) -> u32 {
        let (pid, mut known) = (std::process::id(), std::mem::take(&mut self.0));
        let tids = procfs::tasks::threads(pid).into_iter().flatten().flatten();
        let is_runnable = |tid: u32| {
            let open = || File::open(procfs::path::of_thread(pid, tid, "stat")).ok();
            let (file, mut line) = (known.remove(&tid).or_else(open)?, vec![0; STAT_PREFIX]);
            file.read_at(&mut line, 0).ok()?;
            self.0.insert(tid, file);
            (Stat::from(line).state()? == 'R').then_some(())
        };
        tids.filter_map(is_runnable).count() as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_running_thread_is_counted_through_its_open_stat_file() {
        let mut threads = OwnThreads::default();
        for _ in 0..2 {
            assert!(threads.runnable() >= 1);
            assert!(threads
                .0
                .contains_key(&(nix::unistd::gettid().as_raw() as u32)));
        }
    }
}
