// SPDX-License-Identifier: GPL-2.0
//! The flags that several subcommands have.

use crate::cli::directories::copy_mode;
use crate::cli::directories::parse_directory;
use bytesize::ByteSize;
use clap::Args;
use pmig_agent::api::migrate::MigrateRequest;
use pmig_core::obstacle;
use pmig_net::transport::address::DEFAULT_PORT;
use pmig_proto::CopyMode;
use pmig_proto::HomeMode;
use pmig_proto::Target;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;

/// The default directory of the agent's journal.
pub(crate) const DEFAULT_STATE_DIR: &str = "/var/lib/pmig";
/// A lower rate is taken for a forgotten unit.
const MIN_RATE: u64 = 10_000;

/// `--accept`
#[derive(Args, Clone, Debug)]
pub(crate) struct RiskArgs {
    /// Go on in spite of the risk with this obstacle code (repeatable)
    #[arg(long, value_name = "CODE", env = "PMIG_ACCEPT", value_delimiter = ',', value_parser = parse_risk)]
    pub(crate) accept: Vec<String>,
}

/// `--bandwidth`
#[derive(Args, Clone, Debug)]
pub(crate) struct RateArgs {
    /// Limit the copy of each service's or container's data, per second (`50MB`, `1GiB`)
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub(crate) bandwidth: Option<NonZeroU64>,
}

/// The flags of `migrate` that `explain` has too.
#[derive(Args, Clone, Debug)]
pub(crate) struct RequestArgs {
    /// Port of the destination's agent
    #[arg(long, value_name = "PORT", default_value_t = DEFAULT_PORT)]
    pub(crate) to_port: u16,
    /// Copy open files, executables, libraries and the working directory (up to 10,000 entries and 1 GiB), as far as the
    /// destination lacks them. `update` (the default) also overwrites older files there, `replace` newer ones too.
    /// --dry-run and `explain` say what is copied
    #[arg(long, value_name = "WHAT", num_args = 0..=1, require_equals = true, default_missing_value = "update")]
    pub(crate) copy_files: Option<CopyMode>,
    /// Also copy this directory with all below it (repeatable). It adds to the data of a service or container; other
    /// processes can take up to 100,000 entries and 100 GiB. Implies --copy-files
    #[arg(long = "copy-dir", value_name = "DIR", value_parser = parse_directory)]
    pub(crate) copy_dirs: Vec<PathBuf>,
    /// Also move this IP address from the source, so that its connections survive. Addresses that belong to the process
    /// alone move automatically (repeatable)
    #[arg(long = "address", value_name = "ADDRESS")]
    pub(crate) addresses: Vec<IpAddr>,
    /// What happens to a waiting parent, a terminal, pipes and connections that stay on this host
    #[arg(long, value_name = "WHEN", value_enum, default_value_t)]
    pub(crate) home: HomeMode,
    /// Do not add the services and containers that belong to the targets
    #[arg(long)]
    pub(crate) only: bool,
    /// Leave this part of a service's or container's data on this host (repeatable)
    #[arg(long, value_name = "PATH", value_parser = parse_directory)]
    pub(crate) leave_dir: Vec<PathBuf>,
    /// The limit for its data.
    #[command(flatten)]
    pub(crate) rate: RateArgs,
    /// The accepted risks.
    #[command(flatten)]
    pub(crate) risks: RiskArgs,
}

impl RequestArgs {
    /// Returns the request to migrate these targets, without a host.
    pub(crate) fn for_targets(&self, first: Target, companions: &[Target]) -> MigrateRequest {
        MigrateRequest {
            companions: companions.to_vec(),
            targets_only: self.only,
            port: self.to_port,
            home: self.home,
            copies: copy_mode(self.copy_files, &self.copy_dirs),
            copy_dirs: self.copy_dirs.clone(),
            left_dirs: self.leave_dir.clone(),
            addresses: self.addresses.clone(),
            accepted: self.risks.accept.clone(),
            bandwidth: self.rate.bandwidth,
            ..MigrateRequest::of(first)
        }
    }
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
