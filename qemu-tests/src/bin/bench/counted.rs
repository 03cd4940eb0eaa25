// SPDX-License-Identifier: GPL-2.0

//! Migrations in one guest whose time is that of the instructions that it executes, beside those of CRIU in the same guest.

use std::path::Path;

use anyhow::Result;
use qemu_tests::counted::phase;
use qemu_tests::counted::Counted;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;
use serde::Deserialize;
use serde::Serialize;

use crate::comparison::Comparison;
use crate::hosts::Hosts;
use crate::pause;
use crate::rival;
use crate::statistics::median;

/// Measurements of each kind; they differ by a few per cent.
const RUNS: usize = 5;

/// Who moves the victim.
pub(crate) const CRIU: &str = "CRIU";
pub(crate) const CRIU_TWICE: &str = "CRIU after two pre-dumps";
pub(crate) const EAGER: &str = "stop-and-copy";
pub(crate) const AHEAD: &str = "pre-copy";
pub(crate) const LATE: &str = "post-copy";

/// What is moved, and by whom.
const SERIES: [(&str, &[&str]); 9] = [
    ("size=1", &[EAGER, AHEAD, LATE, CRIU, CRIU_TWICE]),
    ("size=16", &[EAGER, AHEAD, LATE, CRIU, CRIU_TWICE]),
    ("size=64", &[EAGER, AHEAD, LATE, CRIU, CRIU_TWICE]),
    ("size=1 threads=16", &[EAGER, CRIU]),
    ("size=1 threads=64", &[EAGER, CRIU]),
    ("size=1 processes=2", &[EAGER, CRIU]),
    ("size=1 processes=16", &[EAGER, CRIU]),
    ("size=1 processes=64", &[EAGER, CRIU]),
    // Last: whatever has followed it has taken twice as long for a while.
    ("size=1024", &[LATE]),
];

/// For how long a victim did not run, seconds: the median, the shortest and the longest time.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Gap {
    pub(crate) victim: String,
    pub(crate) mover: String,
    pub(crate) time: f64,
    pub(crate) least: f64,
    pub(crate) most: f64,
}

impl Gap {
    pub(crate) fn of(victim: &str, mover: &str, times: &[f64]) -> Self {
        Self {
            victim: victim.to_owned(),
            mover: mover.to_owned(),
            time: median(times),
            least: times.iter().copied().fold(f64::INFINITY, f64::min),
            most: times.iter().copied().fold(0.0, f64::max),
        }
    }
}

/// All that was counted.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Counts {
    pub(crate) gaps: Vec<Gap>,
    /// Bytes between the hosts for each byte of 64 MiB of memory.
    pub(crate) wire: f64,
    /// Bytes that are sent of a process with 1 MiB besides its pages.
    pub(crate) records: f64,
    /// How long it took to freeze 64 threads, seconds, and by CRIU.
    pub(crate) freeze: f64,
    pub(crate) criu_freeze: f64,
    /// Seconds for each MiB more, and that of a stream of TCP.
    pub(crate) stream: f64,
    pub(crate) tcp: f64,
    pub(crate) pause: Vec<Comparison>,
}

impl Counts {
    /// For how long a victim did not run, seconds.
    pub(crate) fn gap(&self, victim: &str, mover: &str) -> f64 {
        let mut all = self.gaps.iter();
        let found = all.find(|one| one.victim == victim && one.mover == mover);
        found.map_or(f64::NAN, |one| one.time)
    }
}

/// Counts everything.
pub(crate) fn count(rig: &Rig, criu: &Path) -> Result<Counts> {
    let cluster = Cluster::builder().counting().memory_mib(3072);
    let cluster = cluster.logs(rig.fresh_logs("counted")?).boot()?;
    let counted = Counted::start(&cluster)?;
    rival::unpack(counted.guest(), criu)?;
    let mut counts = Counts {
        pause: pause::main_comparison(&counted, RUNS as u32)?,
        tcp: counted.by_tcp(256)? / 256.0,
        ..Counts::default()
    };
    counts
        .pause
        .push(pause::per_process(&counted, RUNS as u32)?);
    let (mut wire, mut freezes, mut criu_freezes) = (Vec::new(), Vec::new(), Vec::new());
    for (victim, movers) in SERIES {
        for mover in movers {
            let mut times = Vec::new();
            // The first one makes caches.
            for run in 0..=RUNS {
                let time = if mover.starts_with(CRIU) {
                    let time = counted.gap(victim, &rival::here(*mover == CRIU_TWICE))?;
                    if victim.contains("threads=64") {
                        criu_freezes.push(rival::freezing_time(counted.guest())?);
                    }
                    time
                } else {
                    let cost = counted.migrate(victim, mover)?;
                    match (victim, *mover) {
                        ("size=64", EAGER) => wire.push(cost.wire_bytes / f64::from(64 << 20)),
                        ("size=1 threads=64", _) => freezes.push(phase(&cost.report, "freeze")?),
                        ("size=1", EAGER) => {
                            let told = |name: &str| cost.report[name].as_f64().unwrap_or(f64::NAN);
                            counts.records = told("bytes") - told("pages") * 4096.0;
                        }
                        _ => {}
                    }
                    cost.downtime
                };
                if run != 0 {
                    times.push(time);
                }
            }
            let gap = Gap::of(victim, mover, &times);
            eprintln!("{victim}, {mover}: {:.1} ms", gap.time * 1e3);
            counts.gaps.push(gap);
        }
    }
    counts.wire = median(&wire);
    counts.freeze = median(&freezes);
    counts.criu_freeze = median(&criu_freezes);
    counts.stream = (counts.gap("size=64", EAGER) - counts.gap("size=1", EAGER)) / 63.0;
    Ok(counts)
}
