// SPDX-License-Identifier: GPL-2.0

//! The rigs behind one interface.

use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::counted::Counted;
use qemu_tests::Cluster;
use serde_json::Value;

use crate::counted::AHEAD;
use crate::rival;
use crate::tcp;
use crate::victim::Victim;

/// The times of one migration, in seconds.
pub(crate) struct Times {
    /// The longest gap in the victim's pulse.
    pub(crate) pause: f64,
    /// The downtime and the page wait that pmig reports.
    pub(crate) reported: f64,
    pub(crate) total: f64,
    /// What `pmigctl migrate --json` has printed.
    pub(crate) report: Value,
}

impl Times {
    pub(crate) fn of(pause: f64, report: &Value) -> Result<Self> {
        Ok(Self {
            pause,
            reported: seconds(report, "downtime_us")? + seconds(report, "page_wait_us")?,
            total: seconds(report, "total_us")?,
            report: report.clone(),
        })
    }
}

pub(crate) fn seconds(report: &Value, key: &str) -> Result<f64> {
    Ok(report[key].as_f64().with_context(|| format!("no {key}"))? / 1e6)
}

/// Migrates from the first guest to the second, and returns the report.
pub(crate) fn migrate(cluster: &Cluster, arguments: &str) -> Result<Value> {
    let report = cluster
        .guest(0)
        .run_ok_within(600, &format!("{TOOL} migrate --json {arguments} node2"))?;
    let report: Value = serde_json::from_str(&report)?;
    let phases = report["phases"].as_array().into_iter().flatten();
    let phases = phases.map(|phase| {
        Ok(format!(
            " {} {:.0}",
            phase["phase"].as_str().unwrap_or("?"),
            seconds(phase, "time_us")? * 1e3
        ))
    });
    eprintln!("  ms:{}", phases.collect::<Result<String>>()?);
    Ok(report)
}

/// A source and a destination, with running agents and CRIU.
pub(crate) trait Hosts {
    fn by_pmig(&self, victim: &str, strategy: &str) -> Result<Times>;
    /// Returns the pause.
    fn by_criu(&self, victim: &str, strategy: &str) -> Result<f64>;
    fn by_tcp(&self, mib: u32) -> Result<f64>;
}

impl Hosts for Counted<'_> {
    fn by_pmig(&self, victim: &str, strategy: &str) -> Result<Times> {
        let cost = self.migrate(victim, strategy)?;
        Times::of(cost.downtime, &cost.report)
    }

    fn by_criu(&self, victim: &str, strategy: &str) -> Result<f64> {
        self.gap(victim, &rival::here(strategy == AHEAD))
    }

    fn by_tcp(&self, mib: u32) -> Result<f64> {
        tcp::time(self.guest(), self.guest(), mib)
    }
}

impl Hosts for Cluster {
    fn by_pmig(&self, victim: &str, strategy: &str) -> Result<Times> {
        let victim = Victim::start(self, victim)?;
        let report = migrate(self, &format!("--strategy {strategy} {}", victim.pid))?;
        Times::of(victim.finish(self)?.seconds, &report)
    }

    fn by_criu(&self, victim: &str, strategy: &str) -> Result<f64> {
        let victim = Victim::start(self, victim)?;
        rival::migrate([self.guest(0), self.guest(1)], victim.pid, strategy, None)?;
        Ok(victim.finish(self)?.seconds)
    }

    fn by_tcp(&self, mib: u32) -> Result<f64> {
        tcp::time(self.guest(0), self.guest(1), mib)
    }
}
