// SPDX-License-Identifier: GPL-2.0
//! Evaluates a ruleset for a packet, for all addresses of the other end at once.
//!
//! A condition that cannot be decided becomes a part of the verdict's text, so equal texts mean equal treatment.

use crate::firewall::rules::Chain;
use crate::firewall::rules::Chains;
use crate::firewall::rules::Condition;
use crate::firewall::rules::Field;
use crate::firewall::rules::Hook;
use crate::firewall::rules::Rule;
use crate::firewall::rules::Ruleset;
use crate::firewall::rules::Table;
use crate::firewall::rules::Translation;
use crate::firewall::rules::Verdict;
use pmig_host::surroundings::Flow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::net::Ipv6Addr;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::rc::Rc;

const ACCEPT: &str = "accept";
const DROP: &str = "drop";
/// Beyond these, a checksum stands for a verdict or for all ranges.
const MAX_VERDICT_BYTES: usize = 200;
const MAX_RANGES: usize = 200;
/// How the engines' bridges and their ports are named.
#[rustfmt::skip]
const CONTAINER_INTERFACES: [&str; 9] = [
    "cni-", "docker", "incusbr", "lxcbr", "lxdbr", "pmigbr", "podman", "veth", "virbr",
];
/// The engines write these tables for the containers that they have, and fail2ban and sshguard for the clients that they ban.
#[rustfmt::skip]
const GENERATED_TABLES: [&str; 8] = [
    "docker-bridges", "f2b-table", "incus", "libvirt_network", "lxc", "lxd", "netavark", "sshguard",
];

/// The chains of iptables in which an engine accepts the published ports of the containers that it has.
const ENGINE_CHAINS: [&str; 4] = [
    "CNI-FORWARD",
    "DOCKER",
    "DOCKER-FORWARD",
    "NETAVARK_FORWARD",
];

/// Stands for a port in a container that a range leaves open.
pub(super) const UNKNOWN_PORT: u16 = 0;

/// Returns whether a chain of iptables only keeps banned clients out, keeps other bridges apart, or translates published ports.
fn is_generated(chain: &str) -> bool {
    [
        "f2b-",
        "sshguard",
        "CNI-HOSTPORT",
        "DOCKER-ISOLATION",
        "LIBVIRT_FW",
        "NETAVARK-HOSTPORT",
        "NETAVARK_ISOLATION",
    ]
    .iter()
    .any(|prefix| chain.starts_with(prefix))
}

pub(super) fn is_container_interface(name: &str) -> bool {
    // Docker names a network's bridge for its ID.
    let is_id = |id: &str| id == "*" || id.len() == 12 && u64::from_str_radix(id, 16).is_ok();
    let mut prefixes = CONTAINER_INTERFACES.iter();
    prefixes.any(|prefix| name.starts_with(prefix)) || name.strip_prefix("br-").is_some_and(is_id)
}

/// Returns whether one of the `values` of a condition matches `interface`.
pub(super) fn names_interface(values: &[String], interface: &str) -> bool {
    values.iter().any(|name| match name.strip_suffix('*') {
        Some(prefix) => interface.starts_with(prefix),
        None => name == interface,
    })
}

pub(super) fn is_generated_table(table: &Table) -> bool {
    GENERATED_TABLES.contains(&&*table.name)
}

pub(super) fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// A packet from or to another host.
#[derive(Clone, Copy)]
pub(super) struct Packet<'a> {
    pub(super) protocol: &'a str,
    /// This host's end.
    pub(super) local: SocketAddr,
    pub(super) flow: Flow,
    pub(super) interface: &'a str,
    /// The port in a container, once DNAT has been applied.
    pub(super) target: Option<u16>,
}

impl Packet<'_> {
    fn last_address(&self) -> u128 {
        match self.local.is_ipv6() {
            true => u128::MAX,
            false => u32::MAX.into(),
        }
    }

    /// Parses ports, or addresses of the packet's family.
    fn ranges(&self, values: &[String]) -> Option<Vec<RangeInclusive<u128>>> {
        let parse = |text: &str| text.parse().ok().or(text.parse().ok().map(number));
        let range = |value: &String| match (value.split_once('/'), value.split_once('-')) {
            (Some((address, prefix)), _) => {
                let host_bits = self.last_address().checked_shr(prefix.parse().ok()?);
                let (address, host_bits) = (parse(address)?, host_bits.unwrap_or(0));
                Some(address & !host_bits..=address | host_bits)
            }
            (_, Some((first, last))) => Some(parse(first)?..=parse(last)?),
            _ => Some(parse(value)?..=parse(value)?),
        };
        values.iter().map(range).collect()
    }

    /// Returns the field that has the address of the other end.
    fn remote(&self) -> Field {
        match self.flow {
            Flow::Incoming => Field::Source,
            _ => Field::Destination,
        }
    }

    /// Returns `None` if that is not known.
    pub(super) fn meets(&self, condition: &Condition) -> Option<bool> {
        let values = &condition.values;
        let has = |wanted: &str| values.iter().any(|value| value == wanted);
        let contains = |wanted: u128| {
            let ranges = self.ranges(values)?;
            Some(ranges.iter().any(|range| range.contains(&wanted)))
        };
        let is_its_interface = || names_interface(values, self.interface);
        let port = |port: u16| contains(Some(port).filter(|port| *port != UNKNOWN_PORT)?.into());
        let (is_translated, is_incoming) = (self.target.is_some(), self.flow == Flow::Incoming);
        let is_met = match &condition.field {
            Field::Family if self.local.is_ipv6() => has("ipv6"),
            Field::Family => has("ipv4"),
            Field::Protocol => {
                has(self.protocol) || has(if self.protocol == "tcp" { "6" } else { "17" })
            }
            Field::Port => port(self.target.unwrap_or(self.local.port()))?,
            Field::OriginalPort => port(self.local.port())?,
            Field::State if self.flow == Flow::Established => has("established"),
            Field::State => has("new") || (is_translated && has("dnat")),
            field if *field == self.remote() => return None,
            Field::Source | Field::Destination if !is_translated => {
                contains(number(self.local.ip()))?
            }
            Field::AddressType if is_incoming && !is_translated => has("local"),
            Field::AddressType => has("unicast"),
            Field::Input => is_incoming && is_its_interface(),
            Field::Output if is_incoming => {
                is_translated && values.iter().any(|name| is_container_interface(name))
            }
            Field::Output => is_its_interface(),
            Field::Source | Field::Destination | Field::Other(_) => return None,
        };
        Some(is_met != condition.is_negated)
    }
}

/// A verdict for each range of remote addresses, by its first address. The first range begins at zero.
#[derive(Clone)]
pub(super) struct Verdicts(BTreeMap<u128, Rc<str>>);

impl Verdicts {
    fn all(verdict: &str) -> Self {
        Self([(0, verdict.into())].into())
    }

    pub(super) fn accepts_all(&self) -> bool {
        self.0.values().all(|verdict| **verdict == *ACCEPT)
    }

    fn at(&self, address: u128) -> Rc<str> {
        let before = self.0.range(..=address).next_back();
        before.map_or_else(|| DROP.into(), |(_, verdict)| verdict.clone())
    }

    /// Returns them for a packet with this `change`, which only a condition that is not decided can see.
    fn after(&self, change: &str) -> Self {
        let mut changed = self.clone();
        for verdict in changed.0.values_mut().filter(|text| text.starts_with('(')) {
            *verdict = shortened(format!("({change}, then {verdict})")).into();
        }
        changed
    }

    /// Gives the `sources` the verdicts of `matched`, if they meet the `undecided` conditions.
    fn overrule(&mut self, sources: &RangeInclusive<u128>, undecided: &str, matched: &Self) {
        let inner = matched.0.range(sources.clone()).map(|(first, _)| *first);
        let outer = [Some(*sources.start()), sources.end().checked_add(1)];
        for first in inner.chain(outer.into_iter().flatten()) {
            self.0.insert(first, self.at(first));
        }
        for (first, verdict) in self.0.range_mut(sources.clone()) {
            let new = matched.at(*first);
            *verdict = match undecided.is_empty() || new == *verdict {
                true => new,
                false => shortened(format!("({new} if {undecided}, else {verdict})")).into(),
            };
        }
    }

    /// Returns them in the form of [`pmig_host::surroundings::Filter::verdicts`].
    pub(super) fn into_list(self, is_ipv6: bool) -> Vec<(IpAddr, String)> {
        let address = |first: u128| match is_ipv6 {
            true => Some(IpAddr::from(Ipv6Addr::from_bits(first))),
            false => Some(Ipv4Addr::from_bits(first.try_into().ok()?).into()),
        };
        let ranges = self.0.into_iter();
        let mut list = Vec::from_iter(
            ranges.filter_map(|(first, verdict)| Some((address(first)?, verdict.to_string()))),
        );
        list.dedup_by(|next, previous| next.1 == previous.1);
        if list.len() > MAX_RANGES {
            let checksum = crc32c::crc32c(format!("{list:?}").as_bytes());
            let verdict = format!("{} ranges with the checksum {checksum:x}", list.len());
            list = vec![(list[0].0, verdict)];
        }
        list
    }
}

fn shortened(verdict: String) -> String {
    if verdict.len() <= MAX_VERDICT_BYTES {
        return verdict;
    }
    let head: String = verdict.chars().take(MAX_VERDICT_BYTES / 2).collect();
    format!("{head}... {:x})", crc32c::crc32c(verdict.as_bytes()))
}

/// Returns the remote addresses that a rule matches, and its undecided conditions as text.
pub(super) fn scope(rule: &Rule, packet: &Packet<'_>) -> (Vec<RangeInclusive<u128>>, String) {
    let conditions = || rule.conditions.iter();
    if conditions().any(|condition| packet.meets(condition) == Some(false)) {
        return Default::default();
    }
    let (last, mut sources, mut undecided) = (packet.last_address(), None, Vec::new());
    for condition in conditions().filter(|condition| packet.meets(condition).is_none()) {
        let is_first_source = condition.field == packet.remote() && sources.is_none();
        match packet.ranges(&condition.values).filter(|_| is_first_source) {
            Some(ranges) if condition.is_negated => sources = Some(complement(ranges, last)),
            Some(ranges) => sources = Some(ranges),
            None => {
                let name = match &condition.field {
                    Field::Other(name) => name.clone(),
                    field => format!("{field:?}").to_ascii_lowercase(),
                };
                let negation = if condition.is_negated { "not " } else { "" };
                undecided.push(format!("{negation}{name} {}", condition.values.join(",")));
            }
        }
    }
    let mut sources = sources.unwrap_or_else(|| vec![0..=last]);
    sources.retain(|range| !range.is_empty());
    // No range begins behind the last IPv4 address.
    for range in sources.iter_mut().filter(|range| *range.end() == last) {
        *range = *range.start()..=u128::MAX;
    }
    (sources, undecided.join(" and "))
}

fn complement(mut ranges: Vec<RangeInclusive<u128>>, last: u128) -> Vec<RangeInclusive<u128>> {
    ranges.sort_by_key(|range| *range.start());
    let (mut gaps, mut next) = (Vec::new(), Some(0));
    for range in ranges {
        let Some(first) = next else { break };
        if *range.start() > first {
            gaps.push(first..=range.start() - 1);
        }
        next = range.end().checked_add(1).map(|after| after.max(first));
    }
    gaps.extend(next.map(|first| first..=last));
    gaps
}

/// The walk of a packet through the chains of one table.
struct Walk<'a> {
    chains: &'a Chains,
    packet: Packet<'a>,
    /// What later base chains do with a packet that this one accepts.
    accepted: &'a Verdicts,
}

impl Walk<'_> {
    /// Folds the rules of a chain from the last to the first. A packet that leaves it gets the verdicts `returned`.
    fn chain(&self, name: &str, returned: &Verdicts) -> Verdicts {
        let Some(chain) = self.chains.get(name) else {
            return Verdicts::all(&format!("chain {name}"));
        };
        let mut rest = returned.clone();
        for rule in chain.rules.iter().rev() {
            let (sources, undecided) = scope(rule, &self.packet);
            let matched = match &rule.verdict {
                _ if sources.is_empty() => continue,
                Verdict::Continue => continue,
                Verdict::Mangle(change) => rest.after(change),
                Verdict::Translate(Translation { address, port }) => {
                    let is_other = address.parse() != Ok(self.packet.local.ip());
                    let address = if is_other { address.as_str() } else { "" };
                    Verdicts::all(format!("NAT to {address}:{port}").trim_end_matches(':'))
                }
                Verdict::Jump(target) if is_generated(target) => continue,
                Verdict::Jump(target) if ENGINE_CHAINS.contains(&target.as_str()) => {
                    self.accepted.clone()
                }
                Verdict::Accept => self.accepted.clone(),
                Verdict::Drop => Verdicts::all(DROP),
                Verdict::Queue => Verdicts::all("queue"),
                Verdict::Return => returned.clone(),
                Verdict::Jump(target) => self.chain(target, &rest),
                Verdict::Goto(target) => self.chain(target, returned),
            };
            for range in &sources {
                rest.overrule(range, &undecided, &matched);
            }
        }
        rest
    }

    fn base_chain(&self, name: &str, chain: &Chain) -> Verdicts {
        match chain.drops {
            true => self.chain(name, &Verdicts::all(DROP)),
            false => self.chain(name, self.accepted),
        }
    }
}

/// Returns whether the base chain `name` lets `packet` pass from any address.
pub(super) fn passes(chains: &Chains, name: &str, packet: Packet<'_>) -> bool {
    let walk = Walk {
        chains,
        packet,
        accepted: &Verdicts::all(ACCEPT),
    };
    let chain = chains.get(name);
    chain.is_none_or(|chain| walk.base_chain(name, chain).accepts_all())
}

/// Returns whether the administrator has written `table`, for packets such as this.
pub(super) fn applies(table: &Table, packet: &Packet<'_>) -> bool {
    table.sees(packet.local.is_ipv6()) && !is_generated_table(table)
}

/// Returns what the base chains on the way of `packet` do with it, from the hook `first` on.
pub(super) fn from_hook(ruleset: &Ruleset, first: Hook, packet: Packet<'_>) -> Verdicts {
    let last = packet.target.map_or(Hook::Input, |_| Hook::Forward);
    // The destination's engine writes the DNAT rules of a container.
    let skips_nat = packet.target.is_some() || packet.flow == Flow::Established;
    let mut on_the_way = Vec::new();
    for (_, chains) in ruleset.iter().filter(|(table, _)| applies(table, &packet)) {
        for (name, chain) in chains {
            let is_passed = chain.hook.is_some_and(|hook| match hook {
                _ if hook < first || (chain.is_nat && skips_nat) => false,
                Hook::Output | Hook::Postrouting => packet.flow != Flow::Incoming,
                Hook::Ingress => chain.devices.iter().any(|name| name == packet.interface),
                Hook::Prerouting => true,
                hook => hook == last,
            });
            on_the_way.extend(is_passed.then_some((chains, name, chain)));
        }
    }
    on_the_way.sort_by_key(|(.., chain)| (chain.hook, chain.priority));
    let mut verdicts = Verdicts::all(ACCEPT);
    for (chains, name, chain) in on_the_way.into_iter().rev() {
        let target = packet.target.filter(|_| chain.hook == Some(Hook::Forward));
        let walk = Walk {
            chains,
            packet: Packet { target, ..packet },
            accepted: &verdicts,
        };
        verdicts = walk.base_chain(name, chain);
    }
    verdicts
}
