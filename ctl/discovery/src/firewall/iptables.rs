// SPDX-License-Identifier: GPL-2.0
//! Parses the output of iptables-save(8).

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
use std::io;

/// The tables, with their priorities.
pub(super) const TABLES: [(&str, i64); 5] = [
    ("raw", -300),
    ("mangle", -150),
    ("nat", -100),
    ("filter", 0),
    ("security", 50),
];

/// Parses `ADDRESS[:PORTS]`. An IPv6 address has brackets if ports follow.
fn translation(text: &str) -> Translation {
    let (address, port) = match text.rsplit_once(':') {
        Some((address, port)) if !address.contains(':') || address.ends_with(']') => {
            (address, port)
        }
        _ => (text, ""),
    };
    Translation {
        address: address.trim_matches(['[', ']']).into(),
        port: port.into(),
    }
}

fn verdict(target: &str, options: &[String], chains: &Chains) -> Verdict {
    let argument = options.get(1).map_or("", String::as_str);
    match target {
        "ACCEPT" => Verdict::Accept,
        "DROP" | "REJECT" | "TARPIT" => Verdict::Drop,
        "NFQUEUE" => Verdict::Queue,
        "RETURN" => Verdict::Return,
        "DNAT" | "NETMAP" => Verdict::Translate(translation(argument)),
        "REDIRECT" | "TPROXY" => Verdict::Translate(Translation {
            address: String::new(),
            port: argument.into(),
        }),
        "CONNMARK" | "MARK" => Verdict::Mangle(format!("{target} {}", options.join(" "))),
        chain if chains.contains_key(chain) => Verdict::Jump(chain.into()),
        _ => Verdict::Continue,
    }
}

fn condition(option: &str, arguments: &[String], is_negated: bool) -> Condition {
    let field = match option {
        "-p" => Field::Protocol,
        "-s" | "--src-range" => Field::Source,
        "-d" | "--dst-range" => Field::Destination,
        "-i" => Field::Input,
        "-o" => Field::Output,
        "--dport" | "--dports" => Field::Port,
        "--ctorigdstport" => Field::OriginalPort,
        "--ctstate" | "--state" => Field::State,
        "--dst-type" => Field::AddressType,
        other => Field::Other(other.into()),
    };
    let text = arguments.join(" ");
    let text = match field {
        Field::Port | Field::OriginalPort => text.replace(':', "-"),
        Field::Input | Field::Output => text.replace('+', "*"),
        Field::State | Field::AddressType => text.to_ascii_lowercase(),
        _ => text,
    };
    Condition {
        field,
        values: text.split(',').map(Into::into).collect(),
        is_negated,
    }
}

/// `words` follow the name of the chain.
fn rule(words: &[String], chains: &Chains) -> Rule {
    let mut rule = Rule {
        identity: words.into(),
        ..Rule::default()
    };
    let (mut rest, mut is_negated) = (words, false);
    while let [option, tail @ ..] = rest {
        let is_argument = |word: &&String| !word.starts_with('-') && *word != "!";
        let count = match option.as_str() {
            "--comment" => tail.len().min(1),
            "-j" | "-g" => tail.len(),
            _ => tail.iter().take_while(is_argument).count(),
        };
        match (option.as_str(), &tail[..count]) {
            // An ordinary client is within a rate limit.
            ("!" | "-m" | "--limit" | "--limit-burst", _) => {}
            ("--rt-type", _) => rule
                .conditions
                .push(Condition::is(Field::Protocol, "ipv6-route")),
            ("--comment", [comment]) => rule.comment.clone_from(comment),
            ("-j", [target, options @ ..]) => rule.verdict = verdict(target, options, chains),
            ("-g", [target, ..]) => rule.verdict = Verdict::Goto(target.clone()),
            (option, arguments) => {
                rule.conditions
                    .push(condition(option, arguments, is_negated));
            }
        }
        (rest, is_negated) = (&tail[count..], option == "!");
    }
    rule
}

/// Adds the chains that the `-save` command of `program`, such as `ip6tables-nft`, has printed.
pub(super) fn parse(text: &str, program: &'static str, ruleset: &mut Ruleset) -> io::Result<()> {
    let (mut table, mut chains) = ("", Chains::new());
    for line in text.lines() {
        if let Some(name) = line.strip_prefix('*') {
            table = name;
        } else if let Some((name, policy)) = line.strip_prefix(':').and_then(|l| l.split_once(' '))
        {
            let priority = TABLES.iter().find(|(name, _)| *name == table);
            let chain = Chain {
                hook: Hook::named(name).filter(|_| !policy.starts_with('-')),
                is_nat: table == "nat",
                priority: priority.map_or(0, |(_, priority)| *priority),
                drops: policy.starts_with("DROP"),
                iptables: Some(program),
                ..Chain::default()
            };
            chains.insert(name.into(), chain);
        } else if let Some(appended) = line.strip_prefix("-A ") {
            let words = shlex::split(appended).unwrap_or_default();
            let Some((name, words)) = words.split_first() else {
                return Err(io::Error::other(format!("{program}-save printed {line}")));
            };
            let rule = rule(words, &chains);
            chains.entry(name.clone()).or_default().rules.push(rule);
        } else if line == "COMMIT" {
            let key = Table {
                family: if program.contains('6') { "ip6" } else { "ip" }.into(),
                name: table.into(),
                is_legacy: program.ends_with("legacy"),
            };
            ruleset.entry(key).or_default().append(&mut chains);
        }
    }
    Ok(())
}
