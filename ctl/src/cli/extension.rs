// SPDX-License-Identifier: GPL-2.0
//! The flags that fill an [`Extension`]. The argument structs are released, and cannot get new fields.

use crate::cli::companions;
use crate::cli::directories::parse_directory;
use crate::cli::Cli;
use bytesize::ByteSize;
use clap::error::ErrorKind;
use clap::Arg;
use clap::ArgAction;
use clap::ArgMatches;
use clap::Command;
use clap::CommandFactory;
use clap::FromArgMatches;
use pmig_agent::api::extension::Extension;
use pmig_core::obstacle;
use std::num::NonZeroU64;

/// A lower rate is taken for a forgotten unit.
const MIN_RATE: u64 = 10_000;

/// Returns the flags of a subcommand.
fn flags(verb: &str) -> Vec<Arg> {
    let flag = |name: &'static str, help: &'static str| Arg::new(name).long(name).help(help);
    let leave_dir = flag(
        "leave-dir",
        "Leave this part of a service's or container's data on this host (repeatable)",
    )
    .value_name("PATH")
    .value_parser(parse_directory)
    .action(ArgAction::Append);
    let bandwidth = flag(
        "bandwidth",
        "Limit the copy of each service's or container's data, per second (`50MB`, `1GiB`)",
    )
    .value_name("RATE")
    .value_parser(parse_rate);
    let recallable = flag(
        "recallable",
        "Let `undrain --recall` bring back what this drain moves, as --temporary does",
    )
    .action(ArgAction::SetTrue);
    let with_data = flag(
        "with-data",
        "Also save the data directories of a service, as `explain` lists them",
    )
    .action(ArgAction::SetTrue);
    let only = flag(
        "only",
        "Do not add the services and containers that belong to the targets",
    )
    .action(ArgAction::SetTrue);
    let accept = flag(
        "accept",
        "Go on in spite of the risk with this obstacle code (repeatable)",
    )
    .value_name("CODE")
    .env("PMIG_ACCEPT")
    .value_delimiter(',')
    .value_parser(parse_risk)
    .action(ArgAction::Append);
    match verb {
        "migrate" | "explain" => vec![only, leave_dir, bandwidth, accept],
        "drain" => vec![bandwidth, recallable, accept],
        "checkpoint" => vec![with_data, accept],
        "restore" | "undrain" => vec![accept],
        _ => Vec::new(),
    }
}

fn extension(matches: &ArgMatches) -> Extension {
    Extension {
        companions: Vec::new(),
        is_final: values(matches, "only").contains(&true),
        left_dirs: values(matches, "leave-dir"),
        accepted: values(matches, "accept"),
        bandwidth: values(matches, "bandwidth").pop(),
        recallable: values(matches, "recallable").contains(&true),
        with_data: values(matches, "with-data").contains(&true),
    }
}

/// Returns the values of `flag`, which the subcommand need not have.
fn values<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, flag: &str) -> Vec<T> {
    let id = matches.ids().find(|id| *id == flag);
    id.and_then(|_| matches.get_many(flag))
        .into_iter()
        .flatten()
        .cloned()
        .collect()
}

/// Returns the whole definition of the command line.
pub fn command() -> Command {
    Cli::command().mut_subcommands(|verb| {
        let flags = flags(verb.get_name());
        companions::allow(verb).args(flags)
    })
}

/// Parses this process's command line.
pub(crate) fn parse() -> Result<(Cli, Extension), clap::Error> {
    let matches = command().try_get_matches()?;
    let mut cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command()))?;
    let mut options = Extension::default();
    if let Some((_, matches)) = matches.subcommand() {
        options = extension(matches);
        options.companions = companions::take(&mut cli.command, matches)
            .map_err(|text| command().error(ErrorKind::InvalidValue, text))?;
    }
    Ok((cli.checked()?, options))
}

fn parse_risk(code: &str) -> Result<String, &'static str> {
    match obstacle::find(code) {
        None => Err("no obstacle has this code, which a refusal shows in brackets"),
        Some(kind) if kind.refuses() => Err("this refusal cannot be overridden"),
        Some(kind) if !kind.is_risk() => Err("this is a note, which stops nothing"),
        Some(_) => Ok(code.to_owned()),
    }
}

fn parse_rate(text: &str) -> Result<NonZeroU64, &'static str> {
    let size = text.trim().trim_end_matches("/s");
    if ["b", "bit", "bps"].iter().any(|unit| size.ends_with(unit)) {
        return Err("expected bytes (B) per second, not bits");
    }
    let size: ByteSize = size.parse().map_err(|_| "expected a size per second")?;
    NonZeroU64::new(size.as_u64())
        .filter(|rate| rate.get() >= MIN_RATE)
        .ok_or("less than 10 kB per second")
}
