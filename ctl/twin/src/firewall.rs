// SPDX-License-Identifier: GPL-2.0
//! Copies the server's ruleset with the server's own tools, which the twin has too.
//!
//! Netlink would not do: the kernel does not report for which protocol iptables has written a rule.

use pmig_host::view;
use pmig_sys::command;
use pmig_sys::command::Helper;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::io::Seek;
use std::io::Write;
use std::process::Command;

/// A ruleset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Firewall {
    /// Each command line, with its input.
    commands: Vec<(String, String)>,
}

impl Stored for Firewall {}

/// Runs a command. A host that lacks it has no rules of its kind.
fn dump(words: &[&str]) -> io::Result<String> {
    match view::has_program(words[0])? {
        true => command::run(words),
        false => Ok(String::new()),
    }
}

impl Firewall {
    /// Dumps this host's.
    pub fn of_host() -> io::Result<Self> {
        let (mut of_iptables, mut tables) = (Vec::new(), Vec::new());
        for (family, tool, names) in [("ip", "iptables", "ip"), ("ip6", "ip6tables", "ip6")] {
            let rules = dump(&[&format!("{tool}-nft-save")])?;
            let own = rules.lines().filter_map(|line| line.strip_prefix('*'));
            tables.extend(own.map(|name| format!("table {family} {name}")));
            of_iptables.push((format!("{tool}-nft-restore"), rules));
            let legacy =
                procfs::read_to_string(procfs::path::net(&format!("{names}_tables_names")));
            if legacy.unless_gone()?.is_some_and(|names| !names.is_empty()) {
                let rules = command::run(&[&format!("{tool}-legacy-save")])?;
                of_iptables.push((format!("{tool}-legacy-restore"), rules));
            }
        }
        let mut script = String::new();
        for table in dump(&["nft", "list", "tables"])?.lines() {
            if !tables.iter().any(|other| other == table) {
                // A table that a process owns would end with nft.
                let text = command::run(&["nft", "--stateless", &format!("list {table}")])?;
                let lines = text
                    .lines()
                    .filter(|line| !line.starts_with("\tflags owner"));
                script += &format!("{table}\ndelete {table}\n");
                script.extend(lines.map(|line| format!("{line}\n")));
            }
        }
        let mut all = vec![
            ("ipset -exist restore".to_owned(), dump(&["ipset", "save"])?),
            ("nft --file -".to_owned(), script),
        ];
        all.extend(of_iptables);
        all.retain(|(_, input)| input.lines().any(|line| !line.starts_with('#')));
        Ok(Self { commands: all })
    }

    /// Loads it into the caller's network namespace.
    pub fn apply(&self) -> io::Result<()> {
        for (line, text) in &self.commands {
            let mut input = tempfile::tempfile_in("/run")?;
            writeln!(input, "{text}")?;
            input.rewind()?;
            let mut words = line.split(' ');
            let mut tool = Command::new(words.next().unwrap_or_default());
            Helper::start(tool.args(words).stdin(input), "loading the firewall")?.finish(0)?;
        }
        Ok(())
    }
}
