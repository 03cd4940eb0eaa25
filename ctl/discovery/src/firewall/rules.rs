// SPDX-License-Identifier: GPL-2.0
//! A ruleset, in the terms that nftables and iptables have in common.

use std::collections::BTreeMap;

/// What a [`Condition`] looks at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Field {
    /// `ipv4` or `ipv6`.
    Family,
    Protocol,
    Port,
    /// The destination port before DNAT.
    OriginalPort,
    /// The state or status of conntrack.
    State,
    Source,
    Destination,
    /// The routing type of the destination address.
    AddressType,
    Input,
    Output,
    /// Any other, by its text. The hosts are alike only if both have the same condition.
    Other(String),
}

#[derive(Clone, Debug)]
pub(super) struct Condition {
    pub(super) field: Field,
    /// Any may match. A range is `FIRST-LAST`, and a final `*` matches any ending of an interface's name.
    pub(super) values: Vec<String>,
    pub(super) is_negated: bool,
}

impl Condition {
    pub(super) fn is(field: Field, value: &str) -> Self {
        Self {
            field,
            values: vec![value.into()],
            is_negated: false,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    #[default]
    Continue,
    Accept,
    /// Or reject.
    Drop,
    Queue,
    Return,
    Jump(String),
    Goto(String),
    /// DNAT or a redirection.
    Translate(Translation),
    /// It changes the packet or its mark as this text says, and goes on.
    Mangle(String),
}

/// Where a packet is led. Each part is as the tool prints it, and empty if it stays or is the host's own address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Translation {
    pub(super) address: String,
    pub(super) port: String,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Rule {
    pub(super) conditions: Vec<Condition>,
    pub(super) verdict: Verdict,
    pub(super) comment: String,
    /// The arguments that tell it from the other rules of its chain.
    pub(super) identity: Vec<String>,
}

/// The hooks, in the order in which a packet passes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hook {
    Ingress,
    Prerouting,
    Input,
    Forward,
    Output,
    Postrouting,
}

impl Hook {
    pub(super) fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "ingress" => Some(Self::Ingress),
            "prerouting" => Some(Self::Prerouting),
            "input" => Some(Self::Input),
            "forward" => Some(Self::Forward),
            "output" => Some(Self::Output),
            "postrouting" => Some(Self::Postrouting),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Chain {
    /// `None` unless it is a base chain.
    pub(super) hook: Option<Hook>,
    /// Whether it sees only the first packet of a connection.
    pub(super) is_nat: bool,
    pub(super) priority: i64,
    /// The interfaces of an ingress chain.
    pub(super) devices: Vec<String>,
    /// Whether its policy is to drop.
    pub(super) drops: bool,
    pub(super) rules: Vec<Rule>,
    /// The variant of iptables that manages it.
    pub(super) iptables: Option<&'static str>,
    /// Whether only the process that has created its table may change it.
    pub(super) is_owned: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Table {
    pub(super) family: String,
    pub(super) name: String,
    pub(super) is_legacy: bool,
}

impl Table {
    pub(super) fn sees(&self, is_ipv6: bool) -> bool {
        ["inet", "netdev", if is_ipv6 { "ip6" } else { "ip" }].contains(&self.family.as_str())
    }
}

pub(super) type Chains = BTreeMap<String, Chain>;
pub(super) type Ruleset = BTreeMap<Table, Chains>;
