// SPDX-License-Identifier: GPL-2.0
//! Parses the output of `nft --json list ruleset` (libnftables-json(5)).

use crate::firewall::rules::Chain;
use crate::firewall::rules::Condition;
use crate::firewall::rules::Field;
use crate::firewall::rules::Hook;
use crate::firewall::rules::Rule;
use crate::firewall::rules::Ruleset;
use crate::firewall::rules::Table;
use crate::firewall::rules::Translation;
use crate::firewall::rules::Verdict;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io;
use std::slice;

/// The statements that neither end a rule nor decide a packet's fate.
#[rustfmt::skip]
const WITHOUT_EFFECT: [&str; 7] = ["continue", "counter", "ct helper", "flow", "last", "log", "notrack"];
const TRANSLATIONS: [&str; 3] = ["dnat", "redirect", "tproxy"];

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), Into::into)
}

/// A list with one element may be written as that element.
fn list(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(values) => values,
        value => slice::from_ref(value),
    }
}

fn has_flag(object: &Value, flag: &str) -> bool {
    list(&object["flags"]).iter().any(|found| found == flag)
}

/// Returns whether an element of a set stays until it is deleted.
fn is_lasting(element: &&Value) -> bool {
    element.pointer("/elem/expires").is_none()
}

/// The objects of one table.
struct Objects<'a>(Vec<&'a Value>);

impl<'a> Objects<'a> {
    fn all(&self, kind: &'a str) -> impl Iterator<Item = &'a Value> + '_ {
        self.0.iter().filter_map(move |object| object.get(kind))
    }

    /// Returns the elements of a set or map, or else the value itself.
    fn elements<'v>(&'v self, value: &'v Value) -> &'v [Value] {
        let name = value.as_str().and_then(|name| name.strip_prefix('@'));
        let mut sets = self.all("set").chain(self.all("map"));
        match name.and_then(|name| sets.find(|set| set["name"] == name)) {
            Some(set) => list(&set["elem"]),
            None => list(value.get("set").unwrap_or(value)),
        }
    }

    /// Returns an expression as text, with the elements of the maps that it names.
    fn spelled(&self, value: &Value) -> String {
        let mut spelled = text(value);
        for map in self.all("map").filter(|map| !has_flag(map, "dynamic")) {
            let elements = list(&map["elem"]).iter().filter(is_lasting);
            let elements = BTreeSet::from_iter(elements.map(text));
            let name = format!("\"@{}\"", text(&map["name"]));
            spelled = spelled.replace(&name, &Vec::from_iter(elements).join(","));
        }
        spelled
    }

    fn conditions(&self, left: &Value, operator: &str, right: &[Value]) -> Vec<Condition> {
        let element = |value: &Value| {
            let value = value.pointer("/elem/val").unwrap_or(value);
            match (value.get("prefix"), value.get("range")) {
                (Some(prefix), _) => format!("{}/{}", text(&prefix["addr"]), prefix["len"]),
                (_, Some(range)) => format!("{}-{}", text(&range[0]), text(&range[1])),
                _ => text(value),
            }
        };
        let word = |pointer| left.pointer(pointer).and_then(Value::as_str);
        // A header implies its protocol.
        let (mut conditions, header) = (Vec::new(), word("/payload/protocol"));
        match header {
            None | Some("th" | "ether" | "vlan") => {}
            Some("ip") => conditions.push(Condition::is(Field::Family, "ipv4")),
            Some("ip6") => conditions.push(Condition::is(Field::Family, "ipv6")),
            Some(protocol) => conditions.push(Condition::is(Field::Protocol, protocol)),
        }
        let key = word("/payload/field").or(word("/meta/key"));
        let field = match (header, key, word("/ct/key")) {
            _ if !["==", "!=", "in"].contains(&operator) => {
                Field::Other(format!("{} {operator}", self.spelled(left)))
            }
            (Some("ip" | "ip6"), Some("saddr"), _) => Field::Source,
            (Some("ip" | "ip6"), Some("daddr"), _) => Field::Destination,
            (Some("ip" | "ip6"), Some("protocol" | "nexthdr"), _) => Field::Protocol,
            (Some(_), Some("dport"), _) => Field::Port,
            (Some(header), Some(field), _) => Field::Other(format!("{header} {field}")),
            (_, Some("l4proto"), _) => Field::Protocol,
            (_, Some("nfproto"), _) => Field::Family,
            (_, Some("iif" | "iifname"), _) => Field::Input,
            (_, Some("oif" | "oifname"), _) => Field::Output,
            (.., Some("state" | "status")) => Field::State,
            (.., Some("proto-dst")) if word("/ct/dir") == Some("original") => Field::OriginalPort,
            _ if word("/fib/result") == Some("type") && has_flag(&left["fib"], "daddr") => {
                Field::AddressType
            }
            _ => Field::Other(self.spelled(left)),
        };
        let values = BTreeSet::from_iter(right.iter().filter(is_lasting).map(element));
        conditions.push(Condition {
            field,
            values: Vec::from_iter(values),
            is_negated: operator == "!=",
        });
        conditions
    }

    /// Returns whether a rule drops the members of a set that changes by itself. Each host bans its own attackers for a while.
    fn is_ban(&self, statements: &[Value]) -> bool {
        let is_transient = |set: &Value| {
            let has_lasting = list(&set["elem"])
                .iter()
                .any(|element| is_lasting(&element));
            has_flag(set, "dynamic") || has_flag(set, "timeout") && !has_lasting
        };
        let matches = |set: &Value| {
            let name = format!("@{}", text(&set["name"]));
            let mut all = statements.iter().map(|statement| &statement["match"]);
            all.any(|test| test["op"] == "==" && test["right"] == name)
        };
        let drops = |own: &Value| own.get("drop").or(own.get("reject")).is_some();
        statements.iter().any(drops) && self.all("set").any(|set| is_transient(set) && matches(set))
    }

    /// Returns the rules that `object` amounts to: one for each change of the packet, and one for each element of a map of verdicts
    /// or NAT addresses.
    fn rules(&self, object: &Value) -> Vec<Rule> {
        let mut rules = Vec::new();
        if !self.is_ban(list(&object["expr"])) {
            let rule = Rule {
                comment: object["comment"].as_str().unwrap_or_default().into(),
                identity: vec!["handle".into(), object["handle"].to_string()],
                ..Rule::default()
            };
            self.expand(rule, list(&object["expr"]), &mut rules);
        }
        rules
    }

    fn expand(&self, mut rule: Rule, statements: &[Value], rules: &mut Vec<Rule>) {
        for statement in statements {
            let parts = TRANSLATIONS.map(|name| [format!("/{name}/addr"), format!("/{name}/port")]);
            let mut maps = parts
                .iter()
                .flatten()
                .filter_map(|part| Some((part.as_str(), statement.pointer(part)?.get("map")?)));
            if let Some((part, map)) = maps.next().or(statement.get("vmap").map(|map| ("", map))) {
                for pair in self.elements(&map["data"]) {
                    let (mut branch, mut chosen) = (rule.clone(), statement.clone());
                    let key = self.conditions(&map["key"], "==", self.elements(&pair[0]));
                    branch.conditions.extend(key);
                    if let Some(value) = chosen.pointer_mut(part) {
                        value.clone_from(&pair[1]);
                    }
                    self.expand(branch, &[chosen], rules);
                }
                return;
            }
            match statement.get("mangle") {
                Some(change) => rules.push(Rule {
                    verdict: Verdict::Mangle(self.spelled(change)),
                    ..rule.clone()
                }),
                None => self.add(&mut rule, statement),
            }
            if rule.verdict != Verdict::Continue {
                break;
            }
        }
        rules.push(rule);
    }

    fn translation(&self, body: &Value) -> Translation {
        let part = |value: &Value| match value {
            Value::Null => String::new(),
            value => self.spelled(value),
        };
        let (address, port) = match list(&body["addr"]["concat"]) {
            [address, port] => (address, port),
            _ => (&body["addr"], &body["port"]),
        };
        Translation {
            address: part(address),
            port: part(port),
        }
    }

    fn add(&self, rule: &mut Rule, statement: &Value) {
        for (name, body) in statement.as_object().into_iter().flatten() {
            match name.as_str() {
                "match" => rule.conditions.extend(self.conditions(
                    &body["left"],
                    &text(&body["op"]),
                    self.elements(&body["right"]),
                )),
                "accept" => rule.verdict = Verdict::Accept,
                "drop" | "reject" => rule.verdict = Verdict::Drop,
                "queue" => rule.verdict = Verdict::Queue,
                "return" => rule.verdict = Verdict::Return,
                "jump" => rule.verdict = Verdict::Jump(text(&body["target"])),
                "goto" => rule.verdict = Verdict::Goto(text(&body["target"])),
                name if TRANSLATIONS.contains(&name) => {
                    rule.verdict = Verdict::Translate(self.translation(body));
                    let family = body["family"].as_str();
                    rule.conditions.extend(family.map(|family| {
                        Condition::is(Field::Family, if family == "ip" { "ipv4" } else { "ipv6" })
                    }));
                }
                // An ordinary client is within a rate limit.
                "limit" if body["inv"] != true => {}
                name if WITHOUT_EFFECT.contains(&name) => {}
                name => {
                    let field = Field::Other(name.into());
                    rule.conditions
                        .push(Condition::is(field, &self.spelled(body)));
                }
            }
        }
    }
}

pub(super) fn parse(json: &str) -> io::Result<Ruleset> {
    let document: Value = serde_json::from_str(json)?;
    let (all, mut ruleset) = (list(&document["nftables"]), Ruleset::new());
    let tables = all.iter().filter_map(|object| object.get("table"));
    for table in tables.filter(|table| !has_flag(table, "dormant")) {
        let is_inside = |object: &&Value| {
            let mut bodies = object.as_object().into_iter().flatten();
            bodies.any(|(_, body)| {
                body["family"] == table["family"] && body["table"] == table["name"]
            })
        };
        let objects = Objects(all.iter().filter(is_inside).collect());
        let key = Table {
            family: text(&table["family"]),
            name: text(&table["name"]),
            is_legacy: false,
        };
        let chains = ruleset.entry(key).or_default();
        for chain in objects.all("chain") {
            let parsed = Chain {
                hook: chain["hook"].as_str().and_then(Hook::named),
                is_nat: chain["type"] == "nat",
                priority: chain["prio"].as_i64().unwrap_or(0),
                devices: list(&chain["dev"]).iter().map(text).collect(),
                drops: chain["policy"] == "drop",
                is_owned: has_flag(table, "owner"),
                ..Chain::default()
            };
            chains.insert(text(&chain["name"]), parsed);
        }
        for rule in objects.all("rule") {
            let chain = chains.entry(text(&rule["chain"])).or_default();
            chain.rules.extend(objects.rules(rule));
        }
    }
    Ok(ruleset)
}
