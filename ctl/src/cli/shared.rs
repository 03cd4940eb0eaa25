// SPDX-License-Identifier: GPL-2.0
//! The flags that several subcommands have.

use crate::cli::directories::parse_directory;
use bytesize::ByteSize;
use clap::Args;
use pmig_core::obstacle;
use std::num::NonZeroU64;
use std::path::PathBuf;

/// The default directory of the agent's journal.
pub(crate) const DEFAULT_STATE_DIR: &str = "/var/lib/pmig";
/// A lower rate is taken for a forgotten unit.
const MIN_RATE: u64 = 10_000;

/// `--accept`
#[derive(Args, Clone, Debug)]
pub struct RiskArgs {
    /// Go on in spite of the risk with this obstacle code (repeatable)
    #[arg(long, value_name = "CODE", env = "PMIG_ACCEPT", value_delimiter = ',', value_parser = parse_risk)]
    pub accept: Vec<String>,
}

/// `--bandwidth`
#[derive(Args, Clone, Debug)]
pub struct RateArgs {
    /// Limit the copy of each service's or container's data, per second (`50MB`, `1GiB`)
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub bandwidth: Option<NonZeroU64>,
}

/// What `migrate` and `explain` take along with a service or container.
#[derive(Args, Clone, Debug)]
pub struct WorkloadArgs {
    /// Do not add the services and containers that belong to the targets
    #[arg(long)]
    pub only: bool,
    /// Leave this part of a service's or container's data on this host (repeatable)
    #[arg(long, value_name = "PATH", value_parser = parse_directory)]
    pub leave_dir: Vec<PathBuf>,
    /// The limit for its data.
    #[command(flatten)]
    pub rate: RateArgs,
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
