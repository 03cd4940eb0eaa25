// SPDX-License-Identifier: GPL-2.0

//! All that a program can learn about itself is as it was, but for what the page on state coverage lists.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;

use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

/// The page that says what may differ.
const PAGE: &str = include_str!("../../docs/dev/state-coverage.md");

/// The heading of the list there.
const HEADING: &str = "## What a moved process can notice";

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "only_listed_state_differs: what a program learns about itself differs in what is listed, after one move",
            |cluster| probe(cluster, &[1]),
        )
        .timeout(120).one_kernel().shares_agents(),
        Case::new(
            "only_listed_state_differs_after_a_round_trip: the same when it is back where it came from",
            |cluster| probe(cluster, &[1, 0]),
        )
        .timeout(120).one_kernel().thorough(),
    ]
}

/// The names in the first column: `*` at the end stands for any rest.
pub(crate) fn listed() -> Result<Vec<&'static str>> {
    let (_, rest) = PAGE.split_once(HEADING).context("the list is gone")?;
    let rows = rest
        .lines()
        .skip(1)
        .skip_while(|line| !line.starts_with('|'))
        .take_while(|line| line.starts_with('|'))
        .skip(2);
    let mut names = Vec::new();
    for row in rows {
        let cell = row.split('|').nth(1).context("an empty row")?;
        names.extend(cell.split(',').map(|name| name.trim().trim_matches('`')));
    }
    ensure!(!names.is_empty(), "the list is empty");
    Ok(names)
}

pub(crate) fn fits(name: &str, key: &str) -> bool {
    match name.strip_suffix('*') {
        Some(start) => key.starts_with(start),
        None => key == name,
    }
}

fn probe(cluster: &Cluster, stations: &[usize]) -> Result<()> {
    let agents = agents(cluster)?;
    let workload = Workload::start(cluster.guest(0), "probe")?;
    cluster
        .guest(0)
        .wait_until(30, &format!("grep -q LOOKED {}", workload.log))?;
    let mut here = 0;
    for &there in stations {
        migrate(cluster, &agents, &workload, here, there)?;
        workload.wait_for_beat(cluster.guest(there))?;
        here = there;
    }
    let text = workload.finish(cluster.guest(here))?;
    let differs: BTreeMap<&str, &str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("DIFFERS ")?.split_once(": "))
        .collect();
    let listed = listed()?;
    let unlisted: Vec<String> = differs
        .iter()
        .filter(|(key, _)| !listed.iter().any(|name| fits(name, key)))
        .map(|(key, values)| format!("{key}: {values}"))
        .collect();
    ensure!(
        unlisted.is_empty(),
        "{} things differ that are not listed:\n{}",
        unlisted.len(),
        unlisted.join("\n")
    );
    let seen: BTreeSet<&str> = listed
        .iter()
        .filter(|name| differs.keys().any(|key| fits(name, key)))
        .copied()
        .collect();
    println!("          differs as listed: {seen:?}");
    Ok(())
}
