// SPDX-License-Identifier: GPL-2.0

//! Moves of services on stock servers: beside their restart, a job, and each other.

use crate::comparison::Comparison;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::cluster::Builder;
use qemu_tests::cluster::Shape;
use qemu_tests::rig::Rig;
use qemu_tests::scenario;

const RESTARTED: [&str; 3] = ["php-fpm", "MariaDB", "Tomcat"];

/// A metric, and the script that prints its pairs.
type Row = (String, String);

fn measure(rig: &Rig, (logs, cpus): (&str, u32), rows: &[Row]) -> Result<Vec<Comparison>> {
    let shape = Shape {
        guest_files: Some("census-guest"),
        memory_mib: 2048,
        cpus,
        most_cpus: vec![cpus],
        ..Shape::default().stock()
    };
    let cluster = &Builder::new(shape).logs(rig.fresh_logs(logs)?).boot()?;
    let servers = &cluster.stock_servers()?;
    let compare = |(metric, script): &Row| {
        let output = scenario::play(cluster, servers, script)?;
        let line = output.lines().find_map(|line| line.strip_prefix("PAIRS "));
        let pairs: Vec<(f64, f64)> = serde_json::from_str(line.context("no result")?)?;
        Ok(Comparison::of((metric, "ms", 1e3), &pairs))
    };
    rows.iter().map(compare).collect()
}

/// Compares the wait of a client with that in a restart, for the services whose names contain `only`.
pub(crate) fn restarts(rig: &Rig, only: &str, runs: u32) -> Result<Vec<Comparison>> {
    let row = |service: &&str| {
        let metric = format!("longest wait of a client of {service} ÷ that in a restart");
        (metric, format!("bench_restarts.py {service} {runs}"))
    };
    let names = RESTARTED.iter().filter(|name| name.contains(only));
    measure(rig, ("bench-restarts", 1), &Vec::from_iter(names.map(row)))
}

/// Compares a small service with a job, and a group with its slowest member.
pub(crate) fn costs(rig: &Rig, runs: u32) -> Result<Vec<Comparison>> {
    let small = "total time of a small service ÷ that of its process alone";
    let group = "pause of six services ÷ that of the slowest alone";
    // The move of a group takes minutes.
    let rows = [(small, "small", runs), (group, "group", runs.div_ceil(2))];
    let rows = rows
        .map(|(metric, name, runs)| (metric.into(), format!("bench_services.py {name} {runs}")));
    measure(rig, ("bench-services", 2), &rows)
}
