// SPDX-License-Identifier: GPL-2.0
//! The request to migrate, which is the same from the command line to the plan, and its result.

use crate::api::cluster::Placement;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::address::DEFAULT_PORT;
use pmig_proto::printable;
use pmig_proto::CopyMode;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HomeMode;
use pmig_proto::MigrationReport;
use pmig_proto::ObstacleReport;
use pmig_proto::StrategyName;
use pmig_proto::Target;
use serde::Deserialize;
use serde::Serialize;
use serde::Serializer;
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

/// A request to migrate processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrateRequest {
    /// The processes to migrate.
    pub target: Target,
    /// Further targets that move under the same commit.
    pub companions: Vec<Target>,
    /// `--only`: no service or container is added to the targets, except the rest of their pods.
    pub targets_only: bool,
    /// Name or address of the destination. With a `placement` it is the name of a node, or empty.
    pub host: String,
    /// Port of the destination's agent.
    pub port: u16,
    /// Set if the agent chooses the destination.
    pub placement: Option<Placement>,
    /// Stop before anything is changed.
    pub dry_run: bool,
    /// What happens to ties.
    pub home: HomeMode,
    /// The processes keep their ties, but use the destination's files and sockets. Only for root.
    pub without_view: bool,
    /// Which files are copied. With `None`, only those on tmpfs.
    pub copies: Option<CopyMode>,
    /// `--copy-dir`, as absolute paths.
    pub copy_dirs: Vec<PathBuf>,
    /// `--leave-dir`, as absolute paths.
    pub left_dirs: Vec<PathBuf>,
    /// The IP addresses that move, beside those that belong to the processes alone.
    pub addresses: Vec<IpAddr>,
    /// The codes of the risks that the user has accepted.
    pub accepted: Vec<String>,
    /// The limit for the rounds of a workload's data, in bytes per second.
    pub bandwidth: Option<NonZeroU64>,
    /// Whether this host may recall the processes, as it may after any temporary drain.
    pub is_recallable: bool,
    /// The memory transfer strategy.
    pub strategy: StrategyName,
    /// The shared directory for [`StrategyName::Flush`].
    pub store: Option<PathBuf>,
    /// The number of page streams. With `None` the agent chooses.
    pub streams: Option<u8>,
    /// Abort if the migration has not committed after this time.
    pub timeout_ms: Option<u64>,
    /// Abort if the downtime would exceed this.
    pub max_downtime: Option<Duration>,
}

impl MigrateRequest {
    /// Returns a request with the default settings, and no destination yet.
    pub fn of(target: Target) -> Self {
        Self {
            target,
            companions: Vec::new(),
            targets_only: false,
            host: String::new(),
            port: DEFAULT_PORT,
            placement: None,
            dry_run: false,
            home: HomeMode::Auto,
            without_view: false,
            copies: None,
            copy_dirs: Vec::new(),
            left_dirs: Vec::new(),
            addresses: Vec::new(),
            accepted: Vec::new(),
            bandwidth: None,
            is_recallable: false,
            strategy: StrategyName::Auto,
            store: None,
            streams: None,
            timeout_ms: None,
            max_downtime: None,
        }
    }

    /// Returns the address of the destination's agent.
    pub fn address(&self) -> Result<PeerAddress, Failure> {
        PeerAddress::parse(&self.host, self.port)
            .map_err(|error| Failure::new(FailureCode::UnknownHost, error.to_string()))
    }

    /// Returns whether the destination is reached by ssh, and so cannot connect back.
    pub(crate) fn is_by_ssh(&self) -> bool {
        self.address().is_ok_and(|address| address.is_by_ssh())
    }
}

/// A note without a code. In JSON it is one string.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Remark {
    /// The member of a group that it is about.
    pub member: Option<String>,
    /// What it says.
    pub text: String,
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.member {
            Some(member) => write!(f, "{member}: {}", self.text),
            None => f.write_str(&self.text),
        }
    }
}

impl Serialize for Remark {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => serializer.collect_str(self),
            false => (&self.member, &self.text).serialize(serializer),
        }
    }
}

/// A successful migration or dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migrated {
    /// Its figures and notes.
    pub report: MigrationReport,
    /// For how long threads have waited for pages after the thaw; 0 if that is not known.
    pub page_wait_us: u64,
    /// What has gone wrong with its relay since the commit.
    pub relay_failures: Vec<String>,
    /// The name of each member of its group, and its PID on the destination, which is 0 in a dry run.
    pub members: Vec<(String, u32)>,
    /// Their notes without a code, which are not in the report.
    pub member_notes: Vec<Remark>,
    /// The names of its services and containers.
    pub workloads: Vec<String>,
}

impl Migrated {
    /// Returns a note for each failure of its relay.
    pub fn relay_notes(&self) -> impl Iterator<Item = String> + '_ {
        self.relay_failures
            .iter()
            .map(|message| format!("relay failure: {message}"))
    }

    /// Returns the notes without a code, the failures of its relay among them.
    pub fn notes(&self) -> Vec<Remark> {
        let of_all = self.report.notes.iter().cloned().chain(self.relay_notes());
        let of_all = of_all.map(|text| Remark { member: None, text });
        self.member_notes.iter().cloned().chain(of_all).collect()
    }

    /// Makes a peer's result safe to print.
    pub(crate) fn sanitized(mut self) -> Self {
        let report = &mut self.report;
        let names = [
            &mut report.destination,
            &mut report.strategy,
            &mut report.strategy_reason,
        ];
        let phases = report.phases.iter_mut().map(|time| &mut time.phase);
        let members = self.members.iter_mut().map(|(name, _)| name);
        let remarks = self.member_notes.iter_mut();
        let remarks = remarks.flat_map(|remark| remark.member.iter_mut().chain([&mut remark.text]));
        let lists = [
            &mut report.notes,
            &mut self.relay_failures,
            &mut self.workloads,
        ];
        for text in phases
            .chain(names)
            .chain(members)
            .chain(remarks)
            .chain(lists.into_iter().flatten())
        {
            *text = printable(text);
        }
        let obstacles = std::mem::take(&mut report.obstacles).into_iter();
        report.obstacles = obstacles.map(ObstacleReport::sanitized).collect();
        self
    }
}
