// SPDX-License-Identifier: GPL-2.0
//! What each side of a migration or checkpoint is to do. Requests and messages have a released encoding, and are turned into
//! plans where they come in; plans are free to grow.

use crate::api::extension::Extension;
use crate::api::MigrateRequest;
use crate::policy::Allowance;
use crate::residents::JobInfo;
use pmig_checkpoint::reader::Checkpoint;
use pmig_core::obstacle::source::MEMBER_ADDED;
use pmig_discovery::Discovery;
use pmig_host::found::Found;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::CopyMode;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Side;
use pmig_proto::StrategyName;
use pmig_proto::Target;
use pmig_state::compat::cpu::CpuFacts;
use pmig_state::user::User;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Where the processes go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    Host,
    /// They end with it if it `stops`.
    Checkpoint {
        stops: bool,
    },
}

/// What a checkpoint does with the data of a service or container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckpointData {
    Ignored,
    /// It names what it leaves out.
    Listed,
    Saved,
}

/// What a member of a group knows of that.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberPlan {
    pub(crate) name: String,
    /// Whether the request names it first.
    pub(crate) is_named: bool,
    /// See [`crate::membership::Linked::reason`].
    pub(crate) reason: Option<String>,
    /// The targets of all members.
    pub(crate) targets: Vec<Target>,
    /// How many members the destination creates before it.
    pub(crate) predecessors: usize,
    /// The number of containers in its pod, or 1.
    pub(crate) pod_size: usize,
    /// Whether any member replicates data for another.
    pub(crate) shares_data: bool,
    /// Whether it has data in common with a container of the group.
    pub(crate) shares_with_container: bool,
    /// Found once for all members, so that they agree on who replicates what.
    pub(crate) discovery: Option<Discovery>,
}

impl MemberPlan {
    /// Says whose refusals `obstacles` are, and why it was added.
    pub(crate) fn label(&self, obstacles: &mut Vec<ObstacleReport>) {
        for refusal in obstacles
            .iter_mut()
            .filter(|obstacle| obstacle.refuses() && obstacle.side != Side::Both)
        {
            refusal.message = format!("{}: {}", self.name, refusal.message);
        }
        obstacles.splice(..0, self.note());
    }

    /// Returns the note that it was added, unless it was named.
    pub(crate) fn note(&self) -> Option<ObstacleReport> {
        let object = format!("{} ({})", self.name, self.reason.as_ref()?);
        Some(Found::new(&MEMBER_ADDED, object).report())
    }
}

/// The source's plan: a request, which `negotiate` and `admit` narrow to what the destination can do.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) target: Target,
    /// Further targets that move under the same commit.
    pub(crate) companions: Vec<Target>,
    /// See [`Extension::is_final`].
    pub(crate) is_final: bool,
    /// Set once the request has been split into a plan for each service and container.
    pub(crate) member: Option<MemberPlan>,
    pub(crate) goal: Goal,
    pub(crate) checkpoint_data: CheckpointData,
    /// Whether a checkpoint lacks `--sever`, which its `options` always have.
    pub(crate) protects_clients: bool,
    /// The destination as it was named; empty until it is chosen.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) dry_run: bool,
    /// Which files are copied. With `None`, only those on tmpfs.
    pub(crate) copies: Option<CopyMode>,
    /// The IP addresses that move, beside those of the processes alone.
    pub(crate) addresses: Vec<IpAddr>,
    /// The part that `pmig_state` reads, to select ties and directories.
    pub(crate) options: MigrateOptions,
    /// What stays of a workload's data. `options.copy_dirs` adds to it.
    pub(crate) left_dirs: Vec<PathBuf>,
    /// The codes of the risks that the user has accepted.
    pub(crate) accepted: Vec<String>,
    /// The limit for the rounds of its data, in bytes per second.
    pub(crate) bandwidth: Option<NonZeroU64>,
    /// Whether the destination replicates data.
    pub(crate) replicates: bool,
    /// See [`pmig_state::earlier_peer::has_maintenance`].
    pub(crate) has_maintenance: bool,
    /// See [`pmig_state::earlier_peer::forwards_udp`].
    pub(crate) forwards_udp: bool,
    /// See [`pmig_state::earlier_peer::replicates_layers`].
    pub(crate) replicates_layers: bool,
    /// Whether the destination takes the root file system of an Incus container only from tar.
    pub(crate) archives_root: bool,
    /// The mount points of the container's bind mounts whose files a checkpoint saves.
    pub(crate) saved_binds: Vec<Vec<u8>>,
    pub(crate) strategy: StrategyName,
    /// The directory of the page store.
    pub(crate) store: Option<PathBuf>,
    /// The number of page streams, unless the agent chooses.
    pub(crate) streams: Option<u8>,
    pub(crate) timeout_ms: Option<u64>,
    pub(crate) max_downtime: Option<Duration>,
    /// The requesting user, unless root.
    pub(crate) user: Option<User>,
    pub(crate) job: JobInfo,
    /// Whether this host may recall the processes, as it may after any temporary drain.
    pub(crate) is_recallable: bool,
    /// This node, if it may recall the workloads.
    pub(crate) returns_to: Option<String>,
    /// The destination's agent, once it has admitted the processes.
    pub(crate) destination: Option<PeerAddress>,
    /// Whether pre-copy is directed by orders.
    pub(crate) is_ordered: bool,
    /// Whether the destination fetches the log of a container.
    pub(crate) streams_log: bool,
}

impl Plan {
    /// Returns a plan with the default settings, and no destination yet.
    pub(crate) fn of(target: Target) -> Self {
        Self::requested(MigrateRequest::of(target), MigrateOptions::default())
    }

    /// Fails if it belongs to a group that the destination cannot take. Earlier releases know only pods.
    pub(crate) fn ensure_group_is_taken(&self) -> Result<(), Failure> {
        match &self.member {
        Some(member) if !self.has_maintenance && member.pod_size != member.targets.len() => Err(Failure::new(
            FailureCode::PeerVersion, "a group needs pmig 0.7.0 or later on the destination: upgrade it, or migrate one target with --only")),
        _ => Ok(()),
    }
    }

    /// Returns its part in a group, unless the destination is too old for that.
    pub(crate) fn grouped(&self) -> Option<&MemberPlan> {
        self.member.as_ref().filter(|_| self.has_maintenance)
    }

    pub(crate) fn extended(self, extension: &Extension) -> Self {
        Self {
            companions: extension.companions.clone(),
            is_final: extension.is_final,
            left_dirs: extension.left_dirs.clone(),
            accepted: extension.accepted.clone(),
            bandwidth: extension.bandwidth,
            is_recallable: extension.recallable,
            ..self
        }
    }

    pub(crate) fn requested(request: MigrateRequest, options: MigrateOptions) -> Self {
        Self {
            target: request.target,
            companions: Vec::new(),
            is_final: false,
            member: None,
            goal: Goal::Host,
            protects_clients: false,
            checkpoint_data: CheckpointData::Ignored,
            host: request.host,
            port: request.port,
            dry_run: request.dry_run,
            copies: request.luggage.copies,
            addresses: request.luggage.addresses,
            options,
            left_dirs: Vec::new(),
            accepted: Vec::new(),
            bandwidth: None,
            replicates: true,
            has_maintenance: true,
            forwards_udp: true,
            replicates_layers: true,
            archives_root: false,
            saved_binds: Vec::new(),
            strategy: request.strategy,
            store: request.store,
            streams: request.streams,
            timeout_ms: request.timeout_ms,
            max_downtime: request.max_downtime_ms.map(Duration::from_millis),
            user: request.user,
            job: JobInfo::default(),
            is_recallable: false,
            returns_to: None,
            destination: None,
            is_ordered: false,
            streams_log: false,
        }
    }
}

/// The destination's plan.
#[derive(Debug)]
pub(crate) struct ArrivalPlan<'a> {
    pub(crate) migration: MigrationId,
    /// The records of the surveyed processes.
    pub(crate) survey: &'a [u8],
    pub(crate) allowance: &'a Allowance,
    /// This host's real-time clock minus the source's.
    pub(crate) clock_offset_ns: i64,
    /// The source's agent, which is the home node of ties that are new.
    pub(crate) source: Option<PeerAddress>,
    /// The CPU on which they were captured, if it is known.
    pub(crate) source_cpu: Option<CpuFacts>,
    /// The checkpoint from which pages are loaded after the thaw.
    pub(crate) checkpoint: Option<Arc<Checkpoint>>,
    /// Bytes of memory that the source would pre-copy on the page streams.
    pub(crate) precopy_bytes: u64,
    /// Whether pre-copy is directed by orders.
    pub(crate) is_ordered: bool,
    /// Whether the source may begin it while this host prepares.
    pub(crate) has_head_start: bool,
    /// Whether post-copy from the source is likely.
    pub(crate) expects_postcopy: bool,
    /// Whether the processes may resume before their pre-copied pages are installed.
    pub(crate) may_defer: bool,
}

impl<'a> ArrivalPlan<'a> {
    /// Returns a plan for stop-and-copy.
    pub(crate) fn new(migration: MigrationId, survey: &'a [u8], allowance: &'a Allowance) -> Self {
        Self {
            migration,
            survey,
            allowance,
            clock_offset_ns: 0,
            source: None,
            source_cpu: None,
            checkpoint: None,
            precopy_bytes: 0,
            is_ordered: false,
            has_head_start: false,
            expects_postcopy: false,
            may_defer: false,
        }
    }
}
