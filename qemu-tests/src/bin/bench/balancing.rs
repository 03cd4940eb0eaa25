// SPDX-License-Identifier: GPL-2.0
//! The mean slowdown of the same jobs under each placement policy. `workloads/cluster_arrivals.py` has the jobs.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use plotters::prelude::*;
use qemu_tests::agents::TOOL;
use qemu_tests::cluster::Shape;
use qemu_tests::rig::Rig;
use qemu_tests::Builder;
use qemu_tests::Cluster;
use serde::Deserialize;
use serde::Serialize;

const PATIENCE: Duration = Duration::from_secs(900);

/// The script's name for each policy, the page's, and whether the balancer runs.
const POLICIES: [(&str, &str, bool); 5] = [
    ("balance", "balancing", true),
    ("birth", "at birth: `run` for every job", false),
    (
        "birth-long",
        "at birth: `run` for the jobs that will take 3 s or more",
        false,
    ),
    ("round-robin", "round robin: `run --on`", false),
    ("even", "balancing, with two equal jobs on each host", true),
];

/// Loads are averaged over this many seconds.
const BIN: usize = 5;

/// As in the script, in seconds.
const LONG: f64 = 3.0;

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Outcome {
    policy: String,
    jobs: usize,
    slowdown: f64,
    migrations: usize,
    /// The runnable threads of each host over time.
    loads: Vec<Vec<f64>>,
    profile: Profile,
}

/// Where the time goes.
#[derive(Debug, Deserialize, Serialize)]
struct Profile {
    /// The share of the summed slowdown above 1 that falls on the short jobs of the busiest host.
    short_share: f64,
    /// CPU seconds of all hosts.
    job_seconds: f64,
    agent_seconds: f64,
}

/// What the script prints.
#[derive(Deserialize)]
struct HostResult {
    /// The CPU time and slowdown of each job that arrived here.
    jobs: Vec<(f64, f64)>,
    loads: Vec<f64>,
    /// The agent's CPU time.
    agent_seconds: f64,
}

impl Profile {
    fn of(hosts: &[HostResult]) -> Self {
        let jobs = || hosts.iter().flat_map(|host| &host.jobs);
        let excess = |(_, slowdown): &(f64, f64)| slowdown - 1.0;
        let short = hosts[0].jobs.iter().filter(|(seconds, _)| *seconds < LONG);
        Self {
            short_share: short.map(excess).sum::<f64>() / jobs().map(excess).sum::<f64>(),
            job_seconds: jobs().map(|(seconds, _)| seconds).sum(),
            agent_seconds: hosts.iter().map(|host| host.agent_seconds).sum(),
        }
    }
}

pub(crate) fn measure(rig: &Rig, only: &str) -> Result<Vec<Outcome>> {
    let shape = Shape {
        guests: 4,
        cpus: 1,
        most_cpus: vec![1],
        ..Shape::default()
    };
    let cluster = Builder::new(shape)
        .logs(rig.fresh_logs("bench-balancing")?)
        .boot()?;
    let _agents = cluster.with_agents()?;
    // The first migration of a host fills its caches.
    cluster.in_each_guest(|index, guest| {
        guest.wait_until(60, &format!("test $({TOOL} nodes | grep -c ready) = 4"))?;
        guest.run_ok(&format!(
            "cd /; for turn in 1 2 3; do {TOOL} run --on node{} true </dev/null &>/dev/null; done",
            (index + 1) % 4 + 1
        ))
    })?;
    POLICIES
        .into_iter()
        .filter(|policy| policy.0.contains(only))
        .map(|policy| run(&cluster, policy))
        .collect()
}

fn migrations(cluster: &Cluster) -> Result<usize> {
    let all = cluster.in_each_guest(|_, guest| guest.run_ok(&format!("{TOOL} history")))?;
    std::fs::write(cluster.logs().join("history"), all.join("\n\n"))?;
    Ok(all.concat().matches("went to").count())
}

fn run(cluster: &Cluster, (name, title, balances): (&str, &str, bool)) -> Result<Outcome> {
    let before = migrations(cluster)?;
    let settings = if balances {
        "balance.users = ['nobody']"
    } else {
        ""
    };
    let mut hosts = cluster.in_each_guest(|index, guest| {
        guest.put("/etc/pmig/pmig.toml", settings.as_bytes(), 0o644)?;
        let command = guest.command([
            "/pmig/workloads/cluster_arrivals.py",
            &index.to_string(),
            name,
        ]);
        let mut host = command.cwd("/").piped_input().spawn()?;
        host.wait_for_line("ready", PATIENCE).map(|_| host)
    })?;
    hosts.iter().try_for_each(|host| host.write(b"\n"))?;
    hosts
        .iter_mut()
        .try_for_each(|host| host.wait_for_line("done", PATIENCE).map(drop))?;
    let mut results: Vec<HostResult> = Vec::new();
    for host in hosts {
        host.close_input()?;
        let output = host.wait(PATIENCE)?;
        ensure!(output.errors().is_empty(), "{output}");
        results.push(
            serde_json::from_str(output.text().lines().last().unwrap_or_default())
                .context(output)?,
        );
    }
    let jobs = results.iter().flat_map(|host| &host.jobs);
    let slowdowns: Vec<f64> = jobs.map(|(_, slowdown)| *slowdown).collect();
    let binned = |host: &HostResult| {
        let (bins, _) = host.loads.as_chunks::<BIN>();
        bins.iter().map(|bin| mean(bin)).collect()
    };
    let outcome = Outcome {
        policy: title.to_owned(),
        jobs: slowdowns.len(),
        slowdown: mean(&slowdowns),
        migrations: migrations(cluster)? - before,
        loads: results.iter().map(binned).collect(),
        profile: Profile::of(&results),
    };
    eprintln!("{outcome:.2?}");
    Ok(outcome)
}

fn mean(all: &[f64]) -> f64 {
    all.iter().sum::<f64>() / all.len() as f64
}

/// Returns the rows that compare balancing, which is the first, with the policies that had the same jobs.
pub(crate) fn rows(all: &[Outcome]) -> String {
    let Some((own, others)) = all.split_first() else {
        return String::new();
    };
    let row = |other: &Outcome| {
        let (value, baseline) = (own.slowdown, other.slowdown);
        format!(
            "| balancing | slowdown ÷ {} | {value:.2} | {baseline:.2} | {:.2} |\n",
            other.policy,
            value / baseline
        )
    };
    others
        .iter()
        .filter(|other| other.jobs == own.jobs)
        .map(row)
        .collect()
}

/// Draws the load of each host over time, for the policies with the same jobs.
pub(crate) fn draw(path: &Path, all: &[Outcome]) -> Result<()> {
    let all: Vec<_> = all.iter().filter(|one| one.jobs == all[0].jobs).collect();
    let series = || all.iter().flat_map(|one| &one.loads);
    let Some(wide) = series().map(Vec::len).max() else {
        return Ok(());
    };
    let high = series().flatten().copied().fold(1.0, f64::max);
    let root = SVGBackend::new(path, (800, 190 * all.len() as u32)).into_drawing_area();
    root.fill(&WHITE)?;
    for (area, one) in root.split_evenly((all.len(), 1)).iter().zip(&all) {
        let mut chart = ChartBuilder::on(area)
            .caption(one.policy.replace('`', ""), ("sans-serif", 16))
            .margin(8)
            .x_label_area_size(30)
            .y_label_area_size(45)
            .build_cartesian_2d(0..wide * BIN, 0.0..high)?;
        chart
            .configure_mesh()
            .disable_mesh()
            .y_labels(4)
            .x_desc("seconds")
            .y_desc("runnable threads")
            .draw()?;
        for (number, (load, color)) in (1..).zip(one.loads.iter().zip([RED, BLUE, GREEN, BLACK])) {
            let line = chart.draw_series(LineSeries::new(
                (0..).step_by(BIN).zip(load.iter().copied()),
                color,
            ))?;
            line.label(format!("node{number}"))
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], color));
        }
        chart
            .configure_series_labels()
            .position(SeriesLabelPosition::UpperRight)
            .draw()?;
    }
    Ok(root.present()?)
}
