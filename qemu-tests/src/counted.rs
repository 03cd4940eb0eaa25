// SPDX-License-Identifier: GPL-2.0

//! Migrations in one guest whose time is that of the instructions that it executes: what they cost, however busy this machine is.
//!
//! The guest is both hosts. The second agent has a PID namespace, so that processes keep their PIDs, and everything is in memory: a disk
//! would take another time on each run. The victim measures by itself for how long it has not run.

use std::collections::HashMap;
use std::ops::Range;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use serde_json::Value;

use crate::agents::MODULE;
use crate::agents::TOOL;
use crate::cluster::Cluster;
use crate::guest::Guest;

/// How long one victim may take: those with much memory fill it.
const PATIENCE: u64 = 300;

/// The option with which a shell waits for the victim, which so leaves a deputy.
pub const FROM_A_SHELL: &str = "foreground=1";

/// A guest that is two hosts.
#[derive(Debug)]
pub struct Counted<'cluster> {
    guest: &'cluster Guest,
}

/// What one migration has cost.
#[derive(Debug)]
pub struct Cost {
    /// For how long the victim did not run, seconds.
    pub downtime: f64,
    /// Bytes between the two hosts, with all that TCP adds.
    pub wire_bytes: f64,
    /// What `pmigctl migrate --json` has printed.
    pub report: Value,
}

/// What has happened while a victim stood still, besides instructions. Each entry is the line of a tracepoint.
#[derive(Debug, Default)]
pub struct Delays {
    /// Requests to make files durable, of both hosts.
    pub flushes: Vec<String>,
    /// Programs that were started.
    pub executions: Vec<String>,
    /// Waits for a time, and not for an event.
    pub sleeps: Vec<String>,
}

impl Delays {
    /// Selects the events of `trace` within `window` in seconds, but for those of the victim `pid` and its children.
    fn parse(trace: &str, pid: &str, window: Range<f64>) -> Self {
        let (mut all, mut sleeping) = (Self::default(), HashMap::new());
        // `request-1000075 [000] ..... 1799500000.000001: sys_fsync(fd: 0xd)`
        for line in trace.lines().map(str::trim) {
            let Some((head, event)) = line.split_once(": ") else {
                continue;
            };
            let time = head.rsplit(' ').next().and_then(|time| time.parse().ok());
            // A line has the latest name of its task, which for a visitor is that of its deputy.
            let is_victim = head.starts_with("bench_victim") || head.contains(&format!("-{pid} "));
            if time.is_some_and(|time| window.contains(&time)) && !is_victim {
                let task = head.split('[').next();
                match event.split(['(', ':', ' ']).next() {
                    Some("sched_process_exec") => all.executions.push(line.into()),
                    // The pause can have waited only for a sleep that has also ended in it.
                    Some("sys_clock_nanosleep") if event.contains(" -> ") => {
                        all.sleeps.extend(sleeping.remove(&task))
                    }
                    Some("sys_clock_nanosleep") => drop(sleeping.insert(task, line.to_owned())),
                    _ => all.flushes.push(line.into()),
                }
            }
        }
        all
    }
}

/// How long a phase took, seconds, by what `pmigctl migrate --json` has printed.
pub fn phase(report: &Value, name: &str) -> Result<f64> {
    let phases = report["phases"].as_array().context("no phases")?;
    let found = phases.iter().find(|one| one["phase"] == name);
    let time = found.and_then(|one| one["time_us"].as_f64());
    Ok(time.with_context(|| format!("no phase {name}"))? / 1e6)
}

impl<'cluster> Counted<'cluster> {
    /// Starts both agents in the guest of such a cluster ([`Builder::counting`](crate::Builder::counting)).
    pub fn start(cluster: &'cluster Cluster) -> Result<Self> {
        let guest = cluster.guest(0);
        // The sockets of an earlier case would count as those of running agents.
        guest.run_ok(&format!(
            "insmod {MODULE} && rm -rf /run/source /run/destination && mkdir /run/source /run/destination
            mountpoint -q /sys/kernel/tracing || mount -t tracefs tracefs /sys/kernel/tracing"
        ))?;
        let agent = |port: u16, directory: &str| {
            format!("{TOOL} --socket {directory}/socket agent --insecure --state-dir {directory} --listen 127.0.0.1:{port}")
        };
        guest.start(&agent(7788, "/run/source"), "/run/source.log")?;
        // Its init waits for whoever has nobody else.
        let inside = agent(7789, "/run/destination");
        let inside = format!("unshare --pid --fork --mount-proc sh -c '{inside} & wait'");
        guest.start(&inside, "/run/destination.log")?;
        for directory in ["source", "destination"] {
            guest.wait_until(30, &format!("[ -S /run/{directory}/socket ]"))?;
        }
        let counted = Self { guest };
        // The clock of the guest settles, and the kernel makes its caches.
        counted.migrate("size=1", "stop-and-copy")?;
        Ok(counted)
    }

    /// The guest.
    pub fn guest(&self) -> &Guest {
        self.guest
    }

    /// Starts a victim, has it moved by a command of the shell that finds its PID in `$PID`, and lets it check itself. Gives for how long it
    /// did not run, seconds.
    pub fn gap(&self, victim: &str, command: &str) -> Result<f64> {
        let start = format!(
            "env -C / /pmig/workloads/bench_victim /run/victim/log beat=0 pulse=0 {victim}"
        );
        let start = match victim.contains(FROM_A_SHELL) {
            true => format!("setsid --fork sh -c '{start}; exit' </dev/null &>/dev/null; until grep -qs ^READY victim/log; do sleep 0.1; done"),
            false => format!("{start} || {{ cat victim/log >&2; exit 1; }}"),
        };
        let told = self.guest.run_ok_within(
            PATIENCE,
            &format!(
                "cd /run; rm -rf victim; mkdir victim
                {start}
                PID=$(sed -n 's/^READY //p' victim/log)
                {command}
                touch victim/log.finish
                until grep -q '^OK\\|^FAIL' victim/log; do sleep 0.1; done
                cat victim/log"
            ),
        )?;
        ensure!(
            told.contains("\nOK "),
            "the victim is not as it was: {told}"
        );
        let gap = told.lines().find_map(|line| line.strip_prefix("GAP "));
        let gap: f64 = gap.context("the victim has measured nothing")?.parse()?;
        Ok(gap / 1e9)
    }

    /// Migrates a victim that keeps no home node.
    pub fn migrate(&self, victim: &str, strategy: &str) -> Result<Cost> {
        self.migrate_with(victim, &format!("--home=never --strategy {strategy}"))
    }

    /// Migrates a victim with these options. By default it becomes a visitor, since its log is a local file.
    pub fn migrate_with(&self, victim: &str, options: &str) -> Result<Cost> {
        let sent = "cat /sys/class/net/lo/statistics/tx_bytes";
        let command = format!(
            "{sent} >before
            {TOOL} --socket /run/source/socket migrate --json {options} $PID localhost:7789 >report || {{
                cat report destination.log >&2; exit 1; }}
            {sent} >after"
        );
        let downtime = self.gap(victim, &command)?;
        let guest = self.guest;
        let number = |name: &str| -> Result<f64> { Ok(guest.get_text(name)?.trim().parse()?) };
        Ok(Cost {
            downtime,
            wire_bytes: number("/run/after")? - number("/run/before")?,
            report: serde_json::from_str(&guest.get_text("/run/report")?)?,
        })
    }

    /// Like [`Self::migrate_with`], but returns what a disk or a timer would add to the pause.
    pub fn delays(&self, victim: &str, options: &str) -> Result<Delays> {
        const INSTANCE: &str = "/sys/kernel/tracing/instances/pause";
        const EVENTS: &str = "sched/sched_process_exec syscalls/sys_enter_{fsync,fdatasync,sync,syncfs} syscalls/sys_{enter,exit}_clock_nanosleep";
        // The guest's offset of TAI is zero, so that is the clock of the agent's log.
        self.guest.run_ok(&format!(
            "mkdir {INSTANCE} && cd {INSTANCE} && echo tai >trace_clock && for event in {EVENTS}; do echo 1 >events/$event/enable; done"
        ))?;
        let report = self.migrate_with(victim, options)?.report;
        let downtime = report["downtime_us"].as_f64().context("no downtime")? / 1e6;
        let trace = self
            .guest
            .run_ok(&format!("cat {INSTANCE}/trace && rmdir {INSTANCE}"))?;
        // The victim's own gap also has the time in which it waits for the one CPU.
        let frozen = r"sed -n 's/.*frozen_at_ns=\([0-9]*\).*/\1/p' /run/source.log | tail -1";
        let begin = self.guest.run_ok(frozen)?.trim().parse::<f64>()? / 1e9;
        let pid = self.guest.run_ok("sed -n 's/^READY //p' /run/victim/log")?;
        Ok(Delays::parse(&trace, pid.trim(), begin..begin + downtime))
    }

    /// Returns how many times the pause waits for a message to cross the network, which is twice its round trips.
    pub fn crossings(&self, victim: &str, options: &str) -> Result<usize> {
        // Far above the noise, and yet no cached attribute of a visitor expires in the pause.
        const DELAY_US: f64 = 100_000.0;
        // The victim's own gap also has its first request to the home node.
        let downtime = || {
            let report = self.migrate_with(victim, options)?.report;
            report["downtime_us"].as_f64().context("no downtime")
        };
        let near = downtime()?;
        let delay = format!("tc qdisc add dev lo root netem delay {DELAY_US}us limit 100000");
        self.guest.run_ok(&delay)?;
        let far = downtime()?;
        self.guest.run_ok("tc qdisc del dev lo root")?;
        Ok(((far - near) / DELAY_US).round() as usize)
    }

    /// How many system calls pmig makes for a migration: the tool, both agents and their vessels, from the first look at the victim to the end.
    pub fn calls(&self, victim: &str, strategy: &str) -> Result<u64> {
        const EVENT: &str = "/sys/kernel/tracing/events/raw_syscalls/sys_enter";
        const COUNT: &str = "hist:keys=common_pid.execname";
        let guest = self.guest;
        let command = format!(
            "echo '{COUNT}' >{EVENT}/trigger
            {TOOL} --socket /run/source/socket migrate --home=never --strategy {strategy} $PID localhost:7789 >/dev/null || exit 1
            cat {EVENT}/hist >calls; echo '!{COUNT}' >{EVENT}/trigger"
        );
        // It hardly works meanwhile: who is who is not always told.
        self.gap(&format!("{victim} pause=1000"), &command)?;
        let told = guest.get_text("/run/calls")?;
        // `{ common_pid: request [   1000075] } hitcount:   397`
        let others = ["bash", "sh", "cat", "pmig-runner"];
        let count = |line: &str| -> Option<u64> {
            let (name, rest) = line.strip_prefix("{ common_pid: ")?.split_once('[')?;
            let count = rest.rsplit(':').next()?.trim().parse().ok()?;
            (!others.contains(&name.trim())).then_some(count)
        };
        Ok(told.lines().filter_map(count).sum())
    }
}
