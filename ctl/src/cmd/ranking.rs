// SPDX-License-Identifier: GPL-2.0
//! The hosts in `pmigctl explain --to-best`.

use std::io;

use pmig_agent::api::cluster::Quote;
use pmig_cluster::offer::Node;
use pmig_cluster::placement::Cost;
use pmig_proto::ObstacleReport;
use serde::Serialize;

use super::table;

/// How many of the cheapest hosts are asked for their obstacles.
const MAX_CHECKED: usize = 8;

#[derive(Debug, Serialize)]
pub(super) struct Ranked {
    #[serde(flatten)]
    node: Node,
    cost: Option<Cost>,
    /// Why it cannot take the process.
    pub(super) refusal: Option<String>,
    /// `None` if it was not asked.
    pub(super) obstacles: Option<Vec<ObstacleReport>>,
}

/// Puts the hosts that fail `check`, which is given their address, behind the others.
pub(super) fn checked(
    quotes: Vec<Quote>,
    check: impl Fn(String) -> anyhow::Result<Vec<ObstacleReport>>,
) -> Vec<Ranked> {
    let rank = |(index, Quote { node, cost })| {
        let found = cost.clone().and_then(|_| {
            (index < MAX_CHECKED)
                .then(|| check(node.address.to_string()))
                .transpose()
                .map_err(|error| error.to_string())
        });
        let refusal = match &found {
            Ok(all) => all
                .iter()
                .flatten()
                .find(|one| one.refuses())
                .map(|one| format!("{} [{}]", one.message, one.code)),
            Err(reason) => Some(reason.clone()),
        };
        Ranked {
            node,
            cost: cost.ok(),
            refusal,
            obstacles: found.ok().flatten(),
        }
    };
    let mut all: Vec<_> = quotes.into_iter().enumerate().map(rank).collect();
    all.sort_by_key(|one| one.refusal.is_some());
    all
}

pub(super) fn print(hosts: &[Ranked]) -> io::Result<()> {
    let row = |Ranked {
                   node: Node { name, offer, .. },
                   cost,
                   refusal,
                   ..
               }: &Ranked| {
        let parts = cost
            .filter(|_| refusal.is_none())
            .map(|own| [own.total, own.cpu, own.memory, own.ties].map(|part| format!("{part:.2}")));
        let why = || {
            format!(
                "load {:.1} on {} CPUs, {} available",
                offer.load,
                offer.cpus,
                table::size(offer.available_bytes)
            )
        };
        [
            &[name.clone()][..],
            &parts.unwrap_or(["-"; 4].map(String::from)),
            &[refusal.clone().unwrap_or_else(why)],
        ]
        .concat()
    };
    table::print(
        &["HOST", "COST", "CPU", "MEMORY", "TIES", "WHY"],
        hosts.iter().map(row),
    )
}

#[cfg(test)]
#[path = "../../tests/released/covers.rs"]
mod covers;

#[cfg(test)]
mod tests {
    use super::*;

    /// `explain --to-best` needs the module, so this rebuilds its `hosts` from the values that the release has printed.
    #[test]
    fn hosts_keep_the_keys_of_release_0_3_0() -> anyhow::Result<()> {
        let text = include_str!("../../tests/released/golden-0.3.0/verbs/explain-to-best.json");
        let released = &serde_json::from_str::<serde_json::Value>(text)?["hosts"];
        let host = &released[0];
        let quote = Quote {
            node: serde_json::from_value(host.clone())?,
            cost: Ok(serde_json::from_value(host["cost"].clone())?),
        };
        let hosts = checked(vec![quote], |_| {
            Ok(serde_json::from_value(host["obstacles"].clone())?)
        });
        // Through text, so that an `f32` has the digits that are printed.
        let now = serde_json::from_str(&serde_json::to_string(&hosts)?)?;
        covers::assert_covers("hosts", &now, released, &[]);
        Ok(())
    }
}
