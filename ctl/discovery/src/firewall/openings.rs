// SPDX-License-Identifier: GPL-2.0
//! Lets the clients of a published port through the input hook while the host forwards them.
//!
//! DNAT has led them past that hook as long as the container was here. An accept in a table of pmig's own would not overrule the
//! drop of another, so each chain that is in the way gets a rule at its head. The comment of that rule is its only record.

use crate::firewall::kernel;
use crate::firewall::rules::Chain;
use crate::firewall::rules::Hook;
use crate::firewall::rules::Ruleset;
use crate::firewall::rules::Table;
use crate::firewall::verdicts;
use crate::firewall::verdicts::Packet;
use crate::firewall::Firewall;
use pmig_host::surroundings::Flow;
use pmig_sys::setns;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use std::time::Instant;

/// How the comment of each rule begins.
pub(super) const LABEL: &str = "pmig forwards for ";
/// How often the generation of the ruleset is read, and how often the rules are in any case: iptables-legacy has none.
const GENERATION_INTERVAL: Duration = Duration::from_secs(1);
const RULES_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failure to open a port. One to close it is retried at once.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the chains of the input hook that do not let all clients pass, each with its table and name.
pub(super) fn barriers<'a>(
    ruleset: &'a Ruleset,
    packet: Packet<'a>,
) -> impl Iterator<Item = (&'a Table, &'a String, &'a Chain)> {
    let tables = ruleset.iter();
    let tables = tables.filter(move |(table, _)| table.sees(packet.local.is_ipv6()));
    tables.flat_map(move |(table, chains)| {
        let all = chains.iter().map(move |(name, chain)| (table, name, chain));
        all.filter(move |(_, name, chain)| {
            chain.hook == Some(Hook::Input) && !verdicts::passes(chains, name, packet)
        })
    })
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(Into::into).collect()
}

/// Returns the command that inserts or deletes a rule, without the rule.
fn edit(table: &Table, name: &str, chain: &Chain, verb: &str) -> Vec<String> {
    words(&match chain.iptables {
        Some(program) => format!("{program} --wait --table {} --{verb} {name}", table.name),
        None => format!("nft {verb} rule {} {} {name}", table.family, table.name),
    })
}

fn accepting(table: &Table, chain: &Chain, address: SocketAddr, comment: &str) -> Vec<String> {
    let (ip, port) = (address.ip(), address.port());
    let (header, family) = match ip.is_ipv6() {
        true => ("ip6", "ipv6"),
        false => ("ip", "ipv4"),
    };
    let destination = match (chain.iptables, ip.is_unspecified()) {
        (Some(_), false) => format!("-d {ip}"),
        (None, false) => format!("{header} daddr {ip}"),
        (None, true) if table.family == "inet" => format!("meta nfproto {family}"),
        _ => String::new(),
    };
    let (rule, comment) = match chain.iptables {
        Some(_) => (
            format!("{destination} -p tcp --dport {port} -j ACCEPT -m comment --comment"),
            comment.to_owned(),
        ),
        None => (
            format!("{destination} tcp dport {port} accept comment"),
            format!("\"{comment}\""),
        ),
    };
    [words(&rule), vec![comment]].concat()
}

/// Returns the commands after which the rules whose comments begin with `label` open just the ports `wanted`.
pub(super) fn commands(
    firewall: &Firewall,
    label: &str,
    wanted: &BTreeSet<SocketAddr>,
) -> BTreeSet<Vec<String>> {
    let comment = |address: &SocketAddr| format!("{label} {address}");
    let mut commands = BTreeSet::new();
    for address in wanted {
        for entrance in firewall.entrances_to(address.ip()) {
            let packet = Packet {
                protocol: "tcp",
                local: SocketAddr::new(entrance.subnet.address, address.port()),
                interface: &entrance.interface,
                target: None,
                flow: Flow::Incoming,
            };
            let comment = comment(address);
            for (table, name, chain) in barriers(&firewall.ruleset, packet) {
                // What the administrator has put before that rule holds.
                if chain.rules.iter().all(|rule| rule.comment != comment) {
                    let rule = accepting(table, chain, *address, &comment);
                    commands.insert([edit(table, name, chain, "insert"), rule].concat());
                }
            }
        }
    }
    let comments = Vec::from_iter(wanted.iter().map(comment));
    for (table, chains) in &firewall.ruleset {
        for (name, chain) in chains {
            for rule in &chain.rules {
                if rule.comment.starts_with(label) && !comments.contains(&rule.comment) {
                    let command = edit(table, name, chain, "delete");
                    commands.insert([command, rule.identity.clone()].concat());
                }
            }
        }
    }
    commands
}

/// Runs all those commands.
fn edit_rules(label: &str, wanted: &BTreeSet<SocketAddr>) -> io::Result<()> {
    let mut result = Ok(());
    for command in commands(&Firewall::load()?, label, wanted) {
        let arguments = Vec::from_iter(command[1..].iter().map(String::as_str));
        result = result.and(kernel::run(&command[0], &arguments).map(drop));
    }
    result
}

/// The rules for the forwarded ports of one container.
#[derive(Debug)]
pub struct Openings {
    label: String,
    /// `None` while an earlier agent or a failure may have left other rules.
    open: Option<BTreeSet<SocketAddr>>,
    generation: Option<Vec<u8>>,
    generation_read_at: Instant,
    rules_read_at: Instant,
    failed_at: Option<Instant>,
}

impl Openings {
    /// `handle` tells the container from others. If it has no published ports, the firewall is never read.
    pub fn new(handle: u32, has_published_ports: bool) -> Self {
        Self {
            label: format!("{LABEL}{handle}:"),
            open: (!has_published_ports).then(BTreeSet::new),
            generation: None,
            generation_read_at: Instant::now(),
            rules_read_at: Instant::now(),
            failed_at: None,
        }
    }

    /// Deletes the rules for all containers.
    pub fn close_all() -> io::Result<()> {
        setns::outside(|| edit_rules(LABEL, &BTreeSet::new()))
    }

    /// Opens the TCP ports `wanted`, and closes the others. Call it often: it also repairs a reload of the firewall, and a failure.
    pub fn keep(&mut self, wanted: BTreeSet<SocketAddr>) -> io::Result<()> {
        let is_new = self.open.as_ref() != Some(&wanted);
        let is_due = match (is_new, wanted.is_empty()) {
            (true, true) => true,
            (true, false) => self
                .failed_at
                .is_none_or(|at| at.elapsed() >= RETRY_INTERVAL),
            (false, true) => false,
            (false, false) => self.generation_read_at.elapsed() >= GENERATION_INTERVAL,
        };
        if !is_due {
            return Ok(());
        }
        self.generation_read_at = Instant::now();
        let result = setns::outside(|| self.apply(&wanted, is_new));
        self.failed_at = result.is_err().then(Instant::now);
        self.open = result.is_ok().then_some(wanted);
        result
    }

    fn apply(&mut self, wanted: &BTreeSet<SocketAddr>, is_new: bool) -> io::Result<()> {
        let generation = kernel::generation()?;
        if !is_new && generation == self.generation && self.rules_read_at.elapsed() < RULES_INTERVAL
        {
            return Ok(());
        }
        (self.generation, self.rules_read_at) = (generation, Instant::now());
        edit_rules(&self.label, wanted)
    }
}
