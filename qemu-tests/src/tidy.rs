// SPDX-License-Identifier: GPL-2.0

//! What happens to a cluster between two tests: its kernels are checked, and what the test has left is removed.

use anyhow::Context;
use anyhow::Result;

use crate::agents::TRUST;
use crate::case::Outcome;
use crate::cluster::Cluster;
use crate::cluster::Mode;
use crate::command::Running;
use crate::guest::Guest;
use crate::stock;

/// A complaint of a kernel is a failure, whatever the test says, and so is a task that is still frozen.
pub(crate) fn with_log(outcome: Outcome, cluster: &Cluster) -> Outcome {
    let mut complaints = Vec::new();
    for guest in cluster.guests() {
        if let Err(error) = guest.assert_clean_log() {
            complaints.push(format!("{error:#}"));
        }
        if matches!(outcome, Outcome::Passed)
            && let Err(error) = ensure_nothing_frozen(guest)
        {
            complaints.push(format!("{error:#}"));
        }
    }
    match (outcome, complaints.is_empty()) {
        (outcome, true) => outcome,
        (Outcome::Failed(message), false) => {
            Outcome::Failed(format!("{message}\n{}", complaints.join("\n")))
        }
        (_, false) => Outcome::Failed(complaints.join("\n")),
    }
}

/// A frozen task holds the module. What the end of an agent undoes may take a moment.
fn ensure_nothing_frozen(guest: &Guest) -> Result<()> {
    let is_unused = "! read -r users </sys/module/pmig/refcnt || [ $users = 0 ]";
    match guest.wait_until(20, is_unused) {
        Err(_) if !guest.is_alive() => Ok(()),
        result => result.with_context(|| format!("a task is still frozen in {}", guest.name())),
    }
}

/// Whether the last test has left its agents running.
pub(crate) fn has_idle_agents(cluster: &Cluster) -> bool {
    let idle = cluster.idle_agents();
    idle.as_ref().is_some_and(|idle| !idle.is_empty())
}

/// Prepares for a test that shares agents, or ends those of the last test for one that does not.
pub(crate) fn share_agents(cluster: &Cluster, shares: bool) -> Result<()> {
    if shares {
        cluster.idle_agents().get_or_insert_default();
        return Ok(());
    }
    let had_agents = has_idle_agents(cluster);
    *cluster.idle_agents() = None;
    if had_agents {
        tidy(cluster).context("after the tests that shared their agents")?;
    }
    Ok(())
}

/// Makes a cluster as good as new, but for agents that are shared. What its kernels have complained about is an error.
pub(crate) fn tidy(cluster: &Cluster) -> Result<()> {
    for index in 0..cluster.guests().len() {
        cluster.restore_link(index)?;
    }
    let agents: Vec<u32> = (cluster.idle_agents().iter().flatten())
        .map(Running::pid)
        .collect();
    let mode = cluster.shape().mode;
    cluster.in_each_guest(|index, guest| tidy_guest(guest, mode, agents.get(index).copied()))?;
    align_clocks(cluster)
}

/// Advances the clocks of guests that have fallen behind, as a paused one does. They have no NTP.
fn align_clocks(cluster: &Cluster) -> Result<()> {
    const TOLERANCE_SECONDS: u64 = 10;
    let times: Vec<u64> =
        cluster.in_each_guest(|_, guest| Ok(guest.run_ok("date +%s")?.trim().parse()?))?;
    let latest = times.iter().copied().max().unwrap_or(0);
    for (guest, time) in cluster.guests().iter().zip(times) {
        if latest - time > TOLERANCE_SECONDS {
            guest.run_ok(&format!("date -s @{latest}"))?;
        }
    }
    Ok(())
}

fn tidy_guest(guest: &Guest, mode: Mode, agent: Option<u32>) -> Result<()> {
    let tidied = ensure_nothing_frozen(guest).and_then(|()| guest.run_ok(&script(mode, agent)));
    guest.pass_log()?;
    tidied.with_context(|| format!("{} cannot be tidied up", guest.name()))?;
    Ok(())
}

const RESET_WORKLOADS: &str =
    "[ ! -d /var/lib/pmig/workloads ] || /pmig/workloads/reset_workloads.py || exit";

fn script(mode: Mode, agent: Option<u32>) -> String {
    let kill = match (mode, agent) {
        (Mode::Stock, _) => return format!("{RESET_WORKLOADS}; {}", stock::TIDY), (Mode::Systemd, _) => RESET_WORKLOADS.to_owned(),
        // All but init and the shell that says it.
        (Mode::Fast, None) => "kill -KILL -1".to_owned(),
        // Kernel threads have no program.
        (Mode::Fast, Some(agent)) => format!(
            "cd /proc; for pid in [1-9]*; do case $pid in 1 | $$ | {agent}) ;; *) [ ! -e $pid/exe ] || kill -KILL $pid ;; esac; done"
        ),
    };
    // A process that is just ending holds the module for a moment.
    let remove = match agent {
        Some(_) => String::new(),
        None => format!(
            "rm -rf /var/lib/pmig /run/pmig /etc/pmig/pmig.toml {TRUST}
            while [ -d /sys/module/pmig ] && ! rmmod pmig; do sleep 0.1; done"
        ),
    };
    format!(
        "{kill}
        tc qdisc del dev eth0 root 2>/dev/null
        cd /
        find /shared /tmp -mindepth 1 -delete
        {remove}
        true"
    )
}
