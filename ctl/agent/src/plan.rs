// SPDX-License-Identifier: GPL-2.0
//! What each side of a migration or checkpoint is to do.

use crate::api::migrate::MigrateRequest;
use crate::policy::Allowance;
use crate::residents::JobInfo;
use crate::survey::Survey;
use pmig_checkpoint::reader::Checkpoint;
use pmig_compat::cpu::CpuFacts;
use pmig_core::obstacle::source::MEMBER_ADDED;
use pmig_discovery::Discovery;
use pmig_host::found::Found;
use pmig_image::user::User;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HomeMode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Side;
use pmig_proto::SurveyOptions;
use pmig_proto::Target;
use std::sync::Arc;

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
            refusal.set_member(&self.name);
        }
        obstacles.splice(..0, self.note());
    }

    /// Returns the note that it was added, unless it was named.
    pub(crate) fn note(&self) -> Option<ObstacleReport> {
        let object = format!("{} ({})", self.name, self.reason.as_ref()?);
        Some(Found::new(&MEMBER_ADDED, object).report())
    }
}

/// The source's plan: a request, and what the agent knows about it.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) request: MigrateRequest,
    pub(crate) goal: Goal,
    /// The requesting user, unless root.
    pub(crate) user: Option<User>,
    /// Whether it is by `run` or by the balancer, which take no flags and move no companions.
    pub(crate) is_unattended: bool,
    pub(crate) job: JobInfo,
    /// The name of this node, if it may recall the workloads.
    pub(crate) returns_to: Option<String>,
    /// Set once the request has been split into a plan for each service and container.
    pub(crate) member: Option<MemberPlan>,
    /// Whether the container moves with another of its pod, which brings what they share.
    pub(crate) is_follower: bool,
    /// The destination's agent, once it has been greeted.
    pub(crate) destination: Option<PeerAddress>,
    /// Whether the destination has another vDSO.
    pub(crate) redirects_vdso: bool,
    pub(crate) checkpoint_data: CheckpointData,
    /// Whether a checkpoint lacks `--sever`. Its request always has [`HomeMode::Sever`].
    pub(crate) protects_clients: bool,
    /// The mount points of the container's bind mounts whose files a checkpoint saves.
    pub(crate) saved_binds: Vec<Vec<u8>>,
}

impl Plan {
    /// Returns the plan for a migration that root has asked for.
    pub(crate) fn new(request: MigrateRequest) -> Self {
        Self {
            request,
            goal: Goal::Host,
            user: None,
            is_unattended: false,
            job: JobInfo::default(),
            returns_to: None,
            member: None,
            is_follower: false,
            destination: None,
            redirects_vdso: false,

            checkpoint_data: CheckpointData::Ignored,
            protects_clients: false,
            saved_binds: Vec::new(),
        }
    }

    /// Returns the same plan for another target.
    pub(crate) fn with_target(&self, target: Target) -> Self {
        let mut plan = self.clone();
        plan.request.target = target;
        plan
    }

    pub(crate) fn is_checkpoint(&self) -> bool {
        self.goal != Goal::Host
    }

    /// Returns whether the data of a service goes along with its frozen processes.
    pub(crate) fn takes_data(&self) -> bool {
        !self.request.dry_run
            && (self.goal == Goal::Host || self.checkpoint_data == CheckpointData::Saved)
    }

    /// See [`pmig_host::workload::Workload::is_in_place`].
    pub(crate) fn is_in_place(&self) -> bool {
        let discovery = self
            .member
            .as_ref()
            .and_then(|member| member.discovery.as_ref());
        discovery.is_some_and(|found| found.workload.is_in_place)
    }

    /// Returns what happens to ties. ssh cannot carry a relay, and `--home=always` is refused for that.
    pub(crate) fn home(&self) -> HomeMode {
        match self.request.home {
            mode if mode != HomeMode::Always && self.request.is_by_ssh() => HomeMode::Never,
            mode => mode,
        }
    }

    /// Returns whether a process is refused if its parent would take it for killed.
    pub(crate) fn protects_parent(&self) -> bool {
        !matches!(self.request.home, HomeMode::Never | HomeMode::Sever)
    }

    pub(crate) fn survey_options(&self) -> SurveyOptions {
        SurveyOptions {
            home: self.home(),
            requested_home: self.request.home,
            copy_dirs: self.request.copy_dirs.clone(),
            without_view: self.request.without_view || self.request.is_by_ssh(),
            is_checkpoint: self.is_checkpoint(),
            is_unprivileged: self.user.is_some(),
            is_unattended: self.is_unattended,
        }
    }

    /// Fails if it has a flag for data that would be ignored. A drain has one `--bandwidth` for all its jobs.
    pub(crate) fn ensure_flags_apply(&self, survey: &Survey) -> Result<(), Failure> {
        let is_limited = self.request.bandwidth.is_some() && !self.request.home.is_drain();
        let has_flags = is_limited || !self.request.left_dirs.is_empty();
        if !has_flags
            || self.member.is_some()
            || survey.has_workload()
            || survey.obstacles.iter().any(ObstacleReport::refuses)
        {
            return Ok(());
        }
        let text = "--leave-dir and --bandwidth need a service or container that root migrates";
        Err(Failure::new(FailureCode::NotMovable, text))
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
    /// Whether the source may begin pre-copy while this host prepares.
    pub(crate) has_head_start: bool,
    /// Whether post-copy from the source is likely.
    pub(crate) expects_postcopy: bool,
    /// Whether the processes may resume before their pre-copied pages are installed.
    pub(crate) may_defer: bool,
    /// Whether the admission has reported `pid-published`, which the user must have accepted.
    pub(crate) may_lose_pid: bool,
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
            has_head_start: false,
            expects_postcopy: false,
            may_defer: false,
            may_lose_pid: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_host::workload::Workload;
    use pmig_image::tree::Tree;
    use pmig_resources::codec::tree::TreeCodec;

    #[test]
    fn flags_for_data_need_a_workload() {
        let tree = Tree {
            workload: Some(Workload::default()),
            ..Tree::default()
        };
        let survey = Survey {
            records: tree.to_records(),
            ..Survey::default()
        };
        let mut plan = Plan::new(MigrateRequest::of(Target::Process(5)));
        plan.request.left_dirs.push("/a".into());
        assert_eq!(plan.ensure_flags_apply(&survey), Ok(()));
        let plain = plan.ensure_flags_apply(&Survey::default());
        assert_eq!(
            plain.map_err(|failure| failure.code),
            Err(FailureCode::NotMovable)
        );
    }

    #[test]
    fn ssh_leaves_no_ties_and_still_protects_a_parent() {
        let mut plan = Plan::new(MigrateRequest::of(Target::Process(5)));
        plan.request.host = "b".into();
        assert_eq!(
            (plan.home(), plan.survey_options().without_view),
            (HomeMode::Auto, false)
        );
        plan.request.host = "root@b".into();
        assert_eq!(
            (plan.home(), plan.survey_options().without_view),
            (HomeMode::Never, true)
        );
        assert!(plan.protects_parent());
    }
}
