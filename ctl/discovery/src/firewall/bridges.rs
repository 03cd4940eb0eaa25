// SPDX-License-Identifier: GPL-2.0
//! Finds the rules for Incus's own bridge that miss the one which pmig creates in its place. The container would be cut off by a
//! missing `accept`, and exposed by a missing `drop`.

use crate::firewall::rules::Condition;
use crate::firewall::rules::Field;
use crate::firewall::rules::Ruleset;
use crate::firewall::rules::Verdict;
use crate::firewall::verdicts;
use pmig_host::workload::Network;
use pmig_host::workload::Subnet;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// How the bridges begin that stand in for one whose name is taken.
const PREFIX: &str = "pmigbr";
/// The bridge of `incus admin init`.
const DEFAULT: &str = "incusbr0";

/// The subnets of this host's interfaces, by their names.
pub(super) type Interfaces = BTreeMap<String, Vec<Subnet>>;

/// Returns whether `value`, an address, a range or a subnet, has `address`.
fn has_address(value: &str, address: IpAddr) -> bool {
    if let Some(range) = Subnet::parse(value) {
        return range.overlaps(Subnet { address, ..range });
    }
    let (first, last) = value.split_once('-').unwrap_or((value, value));
    let range = first
        .parse::<IpAddr>()
        .ok()
        .zip(last.parse::<IpAddr>().ok());
    range.is_some_and(|(first, last)| (first..=last).contains(&address))
}

/// Returns the administrator's rules that name a bridge, its subnets or its gateways, without those values, each with its chain.
fn rules_for(ruleset: &Ruleset, name: &str, subnets: &[Subnet]) -> BTreeMap<String, String> {
    let contains = |value: &String| {
        let covers = |range: Subnet| {
            subnets
                .iter()
                .any(|subnet| range.prefix <= subnet.prefix && range.overlaps(*subnet))
        };
        Subnet::parse(value).is_some_and(covers)
    };
    let has_gateway = |value: &String| {
        subnets
            .iter()
            .any(|subnet| has_address(value, subnet.address))
    };
    let names_it = |condition: &Condition| match condition.field {
        Field::Input | Field::Output => verdicts::names_interface(&condition.values, name),
        Field::Source | Field::Destination => condition.values.iter().any(has_gateway),
        _ => false,
    };
    let mut found = BTreeMap::new();
    for (table, chains) in ruleset
        .iter()
        .filter(|(table, _)| !verdicts::is_generated_table(table))
    {
        for (chain, rule) in chains
            .iter()
            .flat_map(|(name, chain)| chain.rules.iter().map(move |rule| (name, rule)))
        {
            let is_generated = rule.comment.contains("generated for Incus");
            if is_generated
                || rule.verdict == Verdict::Continue
                || !rule.conditions.iter().any(names_it)
            {
                continue;
            }
            let mut conditions = rule.conditions.clone();
            for condition in conditions
                .iter_mut()
                .filter(|condition| names_it(condition))
            {
                // A rule for a gateway does not stand in for one for a subnet.
                let is_whole = condition.values.iter().any(contains);
                condition.values = Vec::from_iter(is_whole.then(|| "subnet".to_owned()));
            }
            let place = format!("chain {chain} of table {} {}", table.family, table.name);
            found.insert(format!("{place} {conditions:?} {:?}", rule.verdict), place);
        }
    }
    found
}

/// Describes a rule that would miss a container of `network` on this host.
pub(super) fn missing_rule(
    ruleset: &Ruleset,
    interfaces: &Interfaces,
    network: &Network,
) -> Option<String> {
    // As the adapter of Incus chooses it.
    let gateway = network.subnets.first()?;
    let present = interfaces
        .iter()
        .find(|(_, subnets)| subnets.contains(gateway));
    let mut names = [network.name.clone()]
        .into_iter()
        .chain((0..=interfaces.len()).map(|number| format!("{PREFIX}{number}")));
    let name = present
        .map(|(name, _)| name.clone())
        .or_else(|| names.find(|name| !interfaces.contains_key(name)));
    let name = name.filter(|name| name.starts_with(PREFIX))?;
    let usual = if network.name.starts_with(PREFIX) {
        DEFAULT
    } else {
        &network.name
    };
    let own = rules_for(ruleset, &name, &network.subnets);
    let mut expected = rules_for(
        ruleset,
        usual,
        interfaces.get(usual).map_or(&[], Vec::as_slice),
    )
    .into_iter();
    let (_, place) = expected.find(|(rule, _)| !own.contains_key(rule))?;
    Some(format!("{name} with {gateway} (on the destination, {place} has a rule for {usual} or its addresses, and none for this bridge)"))
}
