// SPDX-License-Identifier: GPL-2.0

//! Measures migrations beside CRIU, which checkpoints and restores the same programs in the same guests.
//!
//! First in one guest whose time is that of its instructions: that repeats, but knows nothing of waiting and of several processors. Then
//! between two guests, where the two take turns (A B B A), because the speed of emulated guests drifts; only the ratio within such a pair
//! counts. At last for the clients of real servers.
//!
//! docs/dev/performance.md has the method of its own figures. The others have these setups:
//!
//! - One guest, and the plots of downtime: the guest is both hosts, and has one CPU on which each instruction takes 4 ns. A
//!   further process is a sixteenth of the difference between 17 processes and one.
//! - Container: three pairs. pmig's has a published port. Docker's has the host's network, since CRIU moves no conntrack
//!   entries, and is created ahead. Nearly all of Docker's time is spent outside CRIU.
//! - Ties: with TLS, and with the downtime that `pmigctl` reports.
//! - Native: the relay does not encrypt, while ssh and sshfs do. The checkpoint holds the first 128 MiB of /usr/lib.
//! - Make: one pair, of twelve C files. Each guest has one CPU, no ASLR and 0.6 of a core. Under TCG, compilers that share
//!   a CPU take over twice the CPU time, which costs the single guest most. With six files, `run` gains little or nothing.
//! - Balancing: one run on four guests, of which one gets 60 % of 104 jobs with Pareto-distributed CPU times. Slowdown is
//!   wall time over CPU time. The ratio to `run` for every job varies twofold with the machine's speed.

mod balancing;
mod builds;
mod busy;
mod cap;
mod checkpoints;
mod comparison;
mod containers;
mod counted;
mod far;
mod files;
mod goals;
mod hosts;
mod make;
mod native;
mod page;
mod pause;
mod phases;
mod plot;
mod relays;
mod remote;
mod rival;
mod services;
mod shell;
mod stalls;
mod statistics;
mod tcp;
mod victim;

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use anyhow::Result;
use busy::Work;
use clap::Parser;
use comparison::Comparison;
use counted::Counts;
use counted::Gap;
use goals::Goal;
use hosts::Hosts;
use phases::Phases;
use qemu_tests::accel::Accel;
use qemu_tests::agents::Agents;
use qemu_tests::children;
use qemu_tests::counted::phase;
use qemu_tests::rig::Rig;
use qemu_tests::Cluster;
use rival::Criu;
use serde::Deserialize;
use serde::Serialize;
use serde_json::Value;
use statistics::Ratio;
use victim::Victim;

/// What is moved: a name for it, and what the victim is told.
const SUBJECTS: [(&str, &str); 5] = [
    ("1 MiB", "size=1"),
    ("16 MiB", "size=16"),
    ("64 MiB", "size=64"),
    ("64 threads", "size=1 threads=64"),
    ("32 processes", "size=1 processes=32"),
];

/// How memory is moved.
const STRATEGIES: [&str; 3] = ["stop-and-copy", "pre-copy", "post-copy"];

/// Measures migrations beside CRIU.
#[derive(Debug, Parser)]
#[command(name = "scripts/bench")]
struct Arguments {
    /// CRIU's program and libraries, packed by tar
    #[arg(long, value_name = "FILE", default_value = "target/pmig/criu.tar")]
    criu: PathBuf,
    /// The directory with the programs for `--native` and `--hosts`
    #[arg(long, value_name = "DIRECTORY", default_value = "target/pmig")]
    products: PathBuf,
    /// Only run the main comparison between these two real hosts, and print it
    #[arg(long, num_args = 2, value_names = ["SOURCE", "DESTINATION"], conflicts_with_all = ["only", "json", "page", "native"])]
    hosts: Vec<String>,
    /// Only measure on this machine itself what needs no module
    #[arg(long, conflicts_with = "only")]
    native: bool,
    /// Only measure a build with `pmigctl run`
    #[arg(long, conflicts_with = "only")]
    make: bool,
    /// Pairs of measurements for each subject
    #[arg(long, value_name = "N", default_value_t = 15, value_parser = clap::value_parser!(u32).range(2..=100))]
    pairs: u32,
    /// Only count instructions in one guest
    #[arg(long)]
    counted: bool,
    /// Only see there what happens to programs that work meanwhile
    #[arg(long, conflicts_with = "counted")]
    working: bool,
    /// Only see how long clients of servers wait
    #[arg(long, conflicts_with_all = ["counted", "working"])]
    clients: bool,
    /// Only measure relays and what ties add to the downtime
    #[arg(long, conflicts_with_all = ["counted", "working", "clients", "only"])]
    relays: bool,
    /// Only measure the pause and the total time between two guests
    #[arg(long)]
    pause: bool,
    /// Only measure them for other strategies, sizes and kinds of memory, and with TLS
    #[arg(long, conflicts_with = "only")]
    variants: bool,
    /// Only compare the migration of packaged services with their restart
    #[arg(long)]
    restarts: bool,
    /// Measure every part in guests, and not just those of the main run
    #[arg(long, conflicts_with = "only")]
    all: bool,
    /// Only compare with the build in this directory of target/pmig/builds, and print that
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["only", "json", "page", "native"])]
    against: Vec<String>,
    /// Only measure the total time of a small service, and the pause of a group
    #[arg(long, conflicts_with = "only")]
    services: bool,
    /// Only measure what the clients of a container see
    #[arg(long, conflicts_with = "only")]
    containers: bool,
    /// Only measure checkpoints
    #[arg(long, conflicts_with = "only")]
    checkpoints: bool,
    /// Only compare the file access of a visitor with NFS
    #[arg(long, conflicts_with = "only")]
    files: bool,
    /// Only measure what a long round trip costs
    #[arg(long, conflicts_with = "only")]
    far: bool,
    /// Only compare load balancing with other placement policies
    #[arg(long)]
    balancing: bool,
    /// Measure nothing, and write the page from the JSON file
    #[arg(long, conflicts_with = "only")]
    report: bool,
    /// Only compare subjects between two guests, servers or policies whose names contain this
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["counted", "working"])]
    only: Option<String>,
    /// Write the results as JSON; what is not measured this time stays as it is there
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the results into this page, between its marks, and diagrams beside it
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
}

/// What was measured of one subject with one strategy.
#[derive(Debug, Deserialize, Serialize)]
struct Row {
    subject: String,
    strategy: String,
    /// Seconds, the medians.
    downtime: f64,
    criu_downtime: f64,
    /// Of the two, pair by pair.
    ratio: Ratio,
    phases: Phases,
}

/// All that was measured.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Results {
    kernel: String,
    /// How QEMU runs the guests.
    accelerator: String,
    criu: String,
    pairs: u32,
    counts: Counts,
    /// What happens to programs that work meanwhile.
    work: Work,
    /// They follow from the rest.
    #[serde(skip_deserializing)]
    goals: Vec<Goal>,
    rows: Vec<Row>,
    /// Bytes of pages a second beside those of a stream of TCP.
    stream: Option<Ratio>,
    /// The same if the agents encrypt.
    encrypted: Option<Ratio>,
    /// The longest that clients have waited when their server was moved.
    stalls: Vec<Gap>,
    /// Out of so many measurements.
    clients_runs: u32,
    /// What ties cost, out of so many pairs.
    relays: Vec<Comparison>,
    relay_pairs: u32,
    /// The pause and the total time between two guests, out of so many pairs.
    pause: Vec<Comparison>,
    variants: Vec<Comparison>,
    restarts: Vec<Comparison>,
    services: Vec<Comparison>,
    containers: Vec<Comparison>,
    pause_runs: u32,
    checkpoints: Vec<Comparison>,
    checkpoint_runs: u32,
    files: Vec<Comparison>,
    file_pairs: u32,
    far: Vec<Comparison>,
    make: Vec<Comparison>,
    native: Vec<Comparison>,
    balancing: Vec<balancing::Outcome>,
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    if let [source, destination] = &arguments.hosts[..] {
        let results = Results {
            pause: remote::measure(
                [source, destination],
                &arguments.products.join("workloads"),
                arguments.pairs.div_ceil(3),
            )?,
            ..Results::default()
        };
        println!("{}", page::table(&results));
        return Ok(ExitCode::SUCCESS);
    }
    let before = arguments.json.as_ref().filter(|path| path.exists());
    let mut results: Results = match before {
        Some(path) => serde_json::from_str(&fs::read_to_string(path)?)
            .with_context(|| path.display().to_string())?,
        None => Results::default(),
    };
    if arguments.native {
        results.native = native::measure(&arguments.products, arguments.pairs)?;
        save(&arguments, &mut results)?;
    } else {
        in_guests(&arguments, &mut results)?;
    }
    println!("{}", page::table(&results));
    if let Some(path) = &arguments.page {
        page::update(path, &results)?;
        plot::all(path, &results)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn in_guests(arguments: &Arguments, results: &mut Results) -> Result<()> {
    children::end_on_signals()?;
    let rig = Rig::find()?;
    // These take much longer than a pair.
    let runs = arguments.pairs.div_ceil(3);
    if !arguments.against.is_empty() {
        results.pause = builds::measure(&rig, &arguments.against, runs)?;
        return Ok(());
    }
    let only = arguments.only.as_deref().unwrap_or_default();
    let Arguments {
        all,
        variants,
        restarts,
        make,
        counted,
        working,
        clients,
        relays,
        pause,
        services,
        containers,
        checkpoints,
        files,
        far,
        balancing,
        ..
    } = *arguments;
    let is_main = !(counted
        || variants
        || restarts
        || working
        || clients
        || relays
        || pause
        || services
        || containers
        || checkpoints
        || files
        || far
        || balancing
        || make
        || arguments.report
        || arguments.only.is_some());
    if counted || all {
        results.counts = counted::count(&rig, &arguments.criu)?;
        save(arguments, results)?;
    }
    if counted || working || all {
        results.work = busy::measure(&rig)?;
        save(arguments, results)?;
        println!("{}", page::counted(results));
    }
    if arguments.only.is_some() && !(clients || balancing || pause || restarts) || all {
        pairs(&rig, arguments, results)?;
        save(arguments, results)?;
    }
    if pause || is_main {
        results.pause = pause::of_jobs(&rig, &arguments.criu, only, runs)?;
        results.pause_runs = runs;
        save(arguments, results)?;
    }
    if restarts || is_main {
        results.restarts = services::restarts(&rig, only, runs)?;
        save(arguments, results)?;
    }
    if variants || all {
        results.variants = pause::variants(&rig, &arguments.criu, runs)?;
        save(arguments, results)?;
    }
    if services || is_main {
        results.services = services::costs(&rig, runs)?;
        save(arguments, results)?;
    }
    if containers || all {
        results.containers = containers::measure(&rig, &arguments.criu, runs)?;
        save(arguments, results)?;
    }
    if checkpoints || all {
        results.checkpoints = checkpoints::measure(&rig, &arguments.criu, runs)?;
        results.checkpoint_runs = runs;
        save(arguments, results)?;
    }
    if files || is_main {
        results.files = files::measure(&rig, runs)?;
        results.file_pairs = runs;
        save(arguments, results)?;
    }
    if far || is_main {
        results.far = far::measure(&rig, runs)?;
        save(arguments, results)?;
    }
    if clients || is_main {
        results.clients_runs = runs;
        for server in stalls::SERVERS.iter().filter(|one| one.name.contains(only)) {
            let gaps = stalls::measure(&rig, &arguments.criu, server, runs)?;
            results.stalls.retain(|gap| gap.victim != server.name);
            results.stalls.extend(gaps);
            save(arguments, results)?;
        }
    }
    if balancing || all {
        results.balancing = balancing::measure(&rig, only)?;
        save(arguments, results)?;
    }
    if relays || all {
        results.relays = relays::measure(&rig, arguments.pairs)?;
        results.relay_pairs = arguments.pairs;
        save(arguments, results)?;
    }
    if make || all {
        results.make = make::measure(&rig, runs)?;
        save(arguments, results)?;
    }
    Ok(())
}

fn save(arguments: &Arguments, results: &mut Results) -> Result<()> {
    results.goals = goals::all(&results.counts, &results.work, &results.rows);
    if let Some(path) = &arguments.json {
        fs::write(path, serde_json::to_string_pretty(results)?)?;
    }
    Ok(())
}

/// Compares migrations between two guests with those of CRIU.
fn pairs(rig: &Rig, arguments: &Arguments, results: &mut Results) -> Result<()> {
    let cluster = Cluster::builder()
        .guests(2)
        .memory_mib(2048)
        .logs(rig.fresh_logs("bench")?)
        .boot()?;
    let criu = Criu::install(&cluster, &arguments.criu)?;
    results.kernel = cluster.guest(0).run_ok("uname -r")?;
    results.accelerator = Accel::find(rig).argument().to_owned();
    results.criu = criu.version(&cluster)?;
    results.pairs = arguments.pairs;
    results.rows.clear();
    let only = arguments.only.as_deref().unwrap_or_default();
    for strategy in STRATEGIES {
        let agents = cluster.with_insecure_agents()?.by(strategy);
        for (subject, options) in SUBJECTS {
            // Memory that is sent ahead is what the strategies differ in.
            let is_small = strategy != STRATEGIES[0] && !subject.contains("MiB");
            if is_small || !subject.contains(only) {
                continue;
            }
            let row = compare(
                &cluster,
                &agents,
                (subject, options),
                strategy,
                arguments.pairs,
            )
            .with_context(|| format!("{subject}, {strategy}"))?;
            eprintln!("{}", page::line(&row));
            results.rows.push(row);
        }
        if strategy == "stop-and-copy" {
            results.stream = Some(stream(&cluster, &agents, arguments.pairs)?);
        }
    }
    let agents = cluster.with_agents()?.by(STRATEGIES[0]);
    results.encrypted = Some(stream(&cluster, &agents, arguments.pairs.div_ceil(5))?);
    Ok(())
}

fn compare(
    cluster: &Cluster,
    agents: &Agents<'_>,
    (subject, options): (&str, &str),
    strategy: &str,
    count: u32,
) -> Result<Row> {
    let mut reports: Vec<Value> = Vec::new();
    let mut ours = || -> Result<f64> {
        let victim = Victim::start(cluster, options)?;
        reports.push(serde_json::from_str(&agents.migrate(0, victim.pid, 1)?)?);
        Ok(victim.finish(cluster)?.seconds)
    };
    let theirs = || cluster.by_criu(options, strategy);
    // The first of each takes longer: programs are read from disk, and the kernel makes its caches.
    ours()?;
    theirs()?;
    let pairs = statistics::in_turns(count, ours, theirs)?;
    let (own, other): (Vec<f64>, Vec<f64>) = pairs.iter().copied().unzip();
    Ok(Row {
        subject: subject.to_owned(),
        strategy: strategy.to_owned(),
        downtime: statistics::median(&own),
        criu_downtime: statistics::median(&other),
        ratio: Ratio::of(&pairs),
        phases: phases::medians(&Vec::from_iter(&reports))?,
    })
}

/// Compares the rate at which pages are sent with that of raw TCP between the same guests.
fn stream(cluster: &Cluster, agents: &Agents<'_>, pairs: u32) -> Result<Ratio> {
    let raw = || Ok(f64::from(128 << 23) / cluster.by_tcp(128)?);
    let ours = || page_rate(cluster, agents, "size=128");
    Ok(Ratio::of(&statistics::in_turns(pairs, ours, raw)?))
}

/// Returns the bits per second at which the pages of a victim are sent.
fn page_rate(cluster: &Cluster, agents: &Agents<'_>, options: &str) -> Result<f64> {
    let victim = Victim::start(cluster, options)?;
    let report: Value = serde_json::from_str(&agents.migrate(0, victim.pid, 1)?)?;
    victim.finish(cluster)?;
    let bytes = report["bytes"].as_f64().context("no bytes")?;
    Ok(bytes * 8.0 / phase(&report, "transfer")?)
}
