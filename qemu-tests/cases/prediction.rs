// SPDX-License-Identifier: GPL-2.0

//! `explain` predicts exactly: it lists an obstacle if and only if the migration fails for it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::Agents;
use qemu_tests::command::Output;
use qemu_tests::extent::rounds;
use qemu_tests::Case;
use qemu_tests::Cluster;
use serde_json::Value;

use crate::cases::refusals::exit;
use crate::cases::refusals::option_for;
use crate::cases::workload::agents;
use crate::cases::workload::Unavailable;
use crate::cases::workload::Workload;
use crate::cases::workload::PROGRAMS;

/// The program can be moved.
const NONE: &str = "-";
/// Both are right.
const EITHER: &str = "?";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "explain_predicts_migrate: what explain says of a process is what migrate does, for each thing alone",
            one_thing,
        )
        .timeout(420).thorough(),
        Case::new(
            "explain_predicts_random_trees: the same for random trees that hold random things, or the one of PMIG_SEED",
            mixed,
        )
        .timeout(420).thorough(),
        Case::new(
            "socket_name_taken_is_refused: a unix socket whose name the destination has already is refused",
            name_taken,
        ).thorough(),
    ]
}

/// Holds the name that `well_known_name` of the workload takes.
const HOLD_NAME: &str = "
import socket, time
held = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
held.bind(b'\\0pmig-well-known'.ljust(108, b'\\0'))
";

fn name_taken(cluster: &Cluster) -> Result<()> {
    let agents = agents(cluster)?;
    let node2 = cluster.guest(1);
    let script = format!("{HOLD_NAME}time.sleep(600)");
    let holder = node2.command(["python3", "-c", &script]).spawn()?;
    node2.wait_until(20, "grep -q pmig-well-known /proc/net/unix")?;
    let command = "mixed only=well_known_name";
    predict(cluster, &agents, command, "unix-name-taken")?;
    holder.signal(libc::SIGKILL)?;
    holder.wait(Duration::from_secs(10))?;
    predict(cluster, &agents, command, NONE)?;
    Ok(())
}

fn one_thing(cluster: &Cluster) -> Result<()> {
    let list = cluster
        .guest(0)
        .run_ok(&format!("{PROGRAMS}/mixed x list=1"))?;
    let chosen = std::env::var("PMIG_ONLY").ok();
    let things = list
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(name, _)| chosen.as_deref().is_none_or(|only| only == *name))
        .map(|(name, code)| (format!("mixed only={name}"), code.to_owned()));
    predict_all(cluster, things)
}

fn mixed(cluster: &Cluster) -> Result<()> {
    let (first, count) = match std::env::var("PMIG_SEED") {
        Ok(seed) => (seed.parse()?, 1),
        Err(_) => (1, rounds(150)),
    };
    let seeds = first..first + count;
    predict_all(
        cluster,
        seeds.map(|seed| (format!("mixed seed={seed}"), EITHER.to_owned())),
    )
}

/// Tries all programs; what is wrong with any is told at the end.
fn predict_all(cluster: &Cluster, commands: impl Iterator<Item = (String, String)>) -> Result<()> {
    let agents = agents(cluster)?;
    let mut failures = Vec::new();
    let (mut moved, mut refused, mut unavailable) = (0, 0, 0);
    for (command, code) in commands {
        match predict(cluster, &agents, &command, &code) {
            Ok(true) => moved += 1,
            Ok(false) => refused += 1,
            Err(error) if error.is::<Unavailable>() => unavailable += 1,
            Err(error) => failures.push(format!("{command}: {error:#}")),
        }
    }
    println!("          {moved} moved, {refused} refused, {unavailable} not on this kernel");
    ensure!(
        failures.is_empty(),
        "{} of them (a seed is replayed with PMIG_SEED=N target/pmig/qemu-tests explain_predicts_random_trees):\n{}",
        failures.len(),
        failures.join("\n\n")
    );
    Ok(())
}

/// Asks, then tries; whether it was moved. Wherever the program is then, it goes on and finds all as it was.
///
/// `code` is the obstacle that has to be named, or [`NONE`], or [`EITHER`].
fn predict(cluster: &Cluster, agents: &Agents<'_>, command: &str, code: &str) -> Result<bool> {
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let workload = Workload::start(node1, command)?;
    let pid = workload.pid;
    let home = option_for(code);
    let explained = agents.pmigctl(0, &format!("explain --json{home} --to node2 {pid}"))?;
    let expected = refusals(&explained)?;
    let outcome = agents.pmigctl(0, &format!("migrate --json{home} {pid} node2"))?;
    let found = refusals(&outcome)?;
    let moves = outcome.success();
    let told = || -> Result<String> {
        let logs = format!("{}\n{}", agents.log(0)?, agents.log(1)?);
        let tail = logs.len().saturating_sub(1500);
        let tail = logs.get(tail..).unwrap_or(&logs).to_owned();
        Ok(format!("{explained}\n{outcome}\n{tail}"))
    };
    ensure!(
        moves || outcome.code == Some(exit::NOT_MOVABLE),
        "explain lists {expected:?}, but the migration fails otherwise\n{}",
        told()?
    );
    ensure!(
        expected == found && moves == expected.is_empty(),
        "explain lists {expected:?}, migrate {found:?}\n{}",
        told()?
    );
    let is_named = match code {
        EITHER => true,
        NONE => moves,
        code => found.contains(code),
    };
    ensure!(is_named, "{found:?} instead of {code}\n{}", told()?);
    let place = if moves { node2 } else { node1 };
    workload
        .wait_for_beat(place)
        .with_context(|| format!("where {expected:?} was listed"))?;
    workload.finish(place)?;
    Ok(moves)
}

/// The refusals that a document lists.
fn refusals(output: &Output) -> Result<BTreeSet<String>> {
    let document: Value = serde_json::from_str(&output.text())
        .with_context(|| format!("not a document: {output}"))?;
    let mut codes = BTreeSet::new();
    collect(&document, &mut codes);
    Ok(codes)
}

fn collect(value: &Value, codes: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => {
            let word = |name: &str| members.get(name).and_then(Value::as_str);
            if let (Some(code), Some("refusal")) = (word("code"), word("severity")) {
                codes.insert(code.to_owned());
            }
            members.values().for_each(|value| collect(value, codes));
        }
        Value::Array(values) => values.iter().for_each(|value| collect(value, codes)),
        _ => {}
    }
}
