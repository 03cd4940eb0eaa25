// SPDX-License-Identifier: GPL-2.0
//! Detects whether the owner of a workstation is using it, as LSF and Condor do: by terminal input and by load,
//! excluding the load of processes from other hosts.

use crate::agent::Agent;
use crate::cluster::jobs;
use crate::config::cluster::Owner;
use pmig_host::process::is_pmig;
use pmig_host::process_tree;
use pmig_relay::program;
use pmig_sys::procfs::stat::Stat;
use std::collections::HashSet;
use std::fs;
use std::time::Duration;
use std::time::Instant;

/// The majors of virtual consoles and of ptys (Documentation/admin-guide/devices.txt).
const CONSOLES: u32 = 4;
const PTYS: u32 = 136;

#[derive(Default)]
pub(super) struct Presence {
    /// The moving average of the owner's runnable threads.
    load: f32,
    busy_at: Option<Instant>,
}

/// Returns the time since the last input on a terminal, as w(1) does.
fn idle_time(device: u32) -> Option<Duration> {
    let path = match (libc::major(device.into()), libc::minor(device.into())) {
        (CONSOLES, minor) => format!("/dev/tty{minor}"),
        (PTYS, minor) => format!("/dev/pts/{minor}"),
        _ => return None,
    };
    fs::metadata(path).ok()?.accessed().ok()?.elapsed().ok()
}

impl Presence {
    /// Takes a sample, and returns whether the host is in use.
    pub(super) fn check(&mut self, agent: &Agent, settings: Owner) -> bool {
        let host = agent.cluster.name();
        let guests: HashSet<u32> = agent
            .cluster
            .residents
            .all()
            .iter()
            .filter(|one| one.info.home != host)
            .map(|one| one.process.pid)
            .collect();
        let (mut rest, mut seen, mut terminals, mut load) = (vec![1], guests, HashSet::new(), 0.0);
        while let Some(pid) = rest.pop() {
            // Below the agent and its proxies are the vessels and the orphans of guests.
            if !seen.insert(pid)
                || pid == std::process::id()
                || matches!(program::is_run_by(pid), Ok(true))
            {
                continue;
            }
            match process_tree::children(pid) {
                Ok(children) => rest.extend(children),
                Err(error) => {
                    tracing::warn!(%error, pid, "a sample of the owner's load lacks some processes")
                }
            }
            terminals.extend(Stat::read(pid).ok().and_then(|stat| stat.terminal()));
            load += Some(jobs::runnable(pid))
                .filter(|count| *count > 0.0 && !is_pmig(pid))
                .unwrap_or(0.0);
        }
        self.load += (load - self.load) / 8.0;
        if self.load > settings.max_load {
            self.busy_at = Some(Instant::now());
        }
        terminals
            .into_iter()
            .filter_map(idle_time)
            .chain(self.busy_at.map(|at| at.elapsed()))
            .any(|time| time < settings.idle)
    }
}
