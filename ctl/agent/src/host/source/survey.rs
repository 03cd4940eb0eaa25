// SPDX-License-Identifier: GPL-2.0
//! The survey: the admission scan of running processes.

use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::common::members;
use crate::host::common::members_with;
use crate::host::common::own_tree;
use crate::host::machine::HostMachine;
use crate::host::source::admission::view_of;
use crate::host::source::admission_retries::SurveyRetries;
use crate::host::source::frozen::FreezeGuard;
use crate::host::source::frozen::Frozen;
use crate::host::source::vfork::VforkChildren;
use crate::plan::Plan;
use crate::survey::Survey;
use pmig_core::obstacle;
use pmig_host::found::Found;
use pmig_host::process::OwnProcess;
use pmig_host::process::ProcessFacts;
use pmig_host::process_tree;
use pmig_image::tree::Tree;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Target;
use pmig_relay::program;
use pmig_resources::codec::tree::TreeCodec;
use pmig_resources::container;
use pmig_resources::mounts::binds;
use pmig_runtime::lifecycle::data::archive_risk;
use pmig_runtime::lifecycle::data::archive_root;
use pmig_runtime::lifecycle::exec;
use pmig_state::admission::detached_helpers;
use pmig_state::admission::records;
use pmig_sys::procfs::stat::Stat;
use std::time::Duration;
use std::time::Instant;

/// How long a freeze for a survey may take.
const FREEZE_LIMIT: Duration = Duration::from_millis(250);
/// How long the processes stay frozen for a survey at most: twice as long as the last one took, within these bounds.
const FROZEN_LIMITS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

impl HostMachine {
    /// Surveys the target, retrying until the result is stable.
    pub(crate) fn survey_until_stable(
        &self,
        plan: &Plan,
        archives_root: bool,
    ) -> Result<Survey, Failure> {
        let target = &plan.request.target;
        let (mut last, mut helpers) = (members(target)?, Vec::new());
        if let Some(first) = last.first() {
            exec::wait(*first).map_err(pmig_proto::system_error("the container"))?;
        }
        let mut vforked = VforkChildren::new();
        let mut retries = SurveyRetries::new();
        let obstacles = relays_among(&last);
        if !obstacles.is_empty() {
            return Ok(Survey {
                pid: last[0],
                obstacles,
                is_odd: true,
                ..Survey::default()
            });
        }
        let mut discovery = match plan.is_checkpoint() {
            true if !plan.is_in_place() => None,
            _ => self.discover(plan)?,
        };
        if let Some(discovery) = discovery.as_mut().filter(|_| !plan.is_in_place()) {
            discovery.workload.addresses = self.addresses_of(&discovery.workload)?;
        }
        if let Some(discovery) = discovery.as_mut().filter(|_| archives_root) {
            let risk = archive_risk(&discovery.workload)
                .map_err(pmig_proto::system_error("reading its chattr flags"))?;
            discovery.found.extend(risk);
            archive_root(&mut discovery.workload, &mut discovery.found);
        }
        let mut frozen_limit = FROZEN_LIMITS.0;
        loop {
            let is_last = !retries.next();
            let is_early = retries.is_early();
            let frozen = match vforked.last() {
                true => None,
                false => retries.stop(|| self.stop(target, &helpers)),
            };
            // Read before the listing, which misses a child that is forked meanwhile.
            let born = process_tree::last_allocated_pid();
            let all = members_with(target, &helpers)?;
            let pids = match &frozen {
                Some(frozen) => frozen.pids.clone(),
                None => without_exiting(all.clone()),
            };
            // An exiting process still holds resources that will shortly belong to the others alone.
            let are_settled = all == pids;
            let begin = Instant::now();
            let still = frozen.map(|frozen| frozen.hold(frozen_limit));
            let has_expired = still.as_ref().map(FreezeGuard::has_expired);
            let are_frozen = still.is_some();
            if are_frozen && !are_settled {
                retries.count_failed_freeze();
            }
            let records = self.open()?.survey(&pids);
            // A child may have been forked unseen and have exited by now.
            let are_others = std::mem::replace(&mut last, pids.clone()) != pids
                || process_tree::last_allocated_pid() != born;
            let tree = records.as_deref().ok().map(Tree::from_records);
            // Processes fork, exit and are reparented during a survey, and a thread may exit before it is described. An
            // inconsistent snapshot is retried.
            let is_odd = match (&records, &tree) {
                (Err(error), _) => error.is_gone(),
                (_, tree) => matches!(tree, Some(Err(_))),
            };
            if is_odd && !is_last {
                continue;
            }
            let records = records?;
            if vforked.look(&records) {
                continue;
            }
            // A system call in progress, or a child forked meanwhile, holds references that appear to have no owner.
            let found = records::of_records(&records, &records::Members::of(&records), false);
            let is_doubtful = !are_frozen && retries.is_quick() && found.iter().any(Found::refuses);
            if is_doubtful && !pids.iter().copied().all(is_stopped) {
                continue;
            }
            // The description of a checkpoint no longer shows which file positions are shared.
            let shares_position = found
                .iter()
                .any(|found| found.obstacle == &obstacle::source::DESCRIPTION_SHARED);
            if let (Target::Process(_), Some(Ok(tree))) = (target, &tree)
                && plan.is_checkpoint()
                && shares_position
                && helpers.is_empty()
            {
                helpers =
                    detached_helpers::find(tree).map_err(failure(FailureCode::SystemError))?;
                if !helpers.is_empty() {
                    continue;
                }
            }
            let described = self.describe(
                &pids,
                records,
                tree,
                &vforked,
                (plan, discovery.as_ref()),
                still,
            );
            // They may have resumed before the survey was complete.
            let are_frozen = has_expired.is_some_and(|has_expired| !has_expired());
            if !are_frozen {
                frozen_limit = (2 * begin.elapsed()).clamp(FROZEN_LIMITS.0, FROZEN_LIMITS.1);
            }
            let mut survey = match described {
                // A running process closes, unmaps and executes while it is read. Only a failure with frozen processes is believed.
                Err(failure) if !are_frozen && !is_last => {
                    tracing::debug!(%failure, "the processes are surveyed again");
                    continue;
                }
                survey => survey?,
            };
            // A child that the listing has missed makes what it inherits look shared with an outsider. Such a tie would bind the
            // job to this host for good. One that is reaped automatically leaves no trace but its PID, so any new PID counts.
            let may_have_forked = || {
                let has_changed =
                    are_others || born.is_none() || members_with(target, &helpers)? != pids;
                Ok::<_, Failure>(has_changed && !pids.iter().copied().all(is_stopped))
            };
            if survey.obstacles.iter().any(is_shared_channel)
                && (!are_settled || (!are_frozen && may_have_forked()?))
            {
                // A job whose tie is real must move even if it cannot be surveyed frozen.
                if is_early || (are_frozen && !is_last) {
                    continue;
                }
                survey
                    .obstacles
                    .push(Found::process(&obstacle::source::TIE_UNCONFIRMED).report());
            }
            let is_shared =
                |one: &ObstacleReport| one.code == obstacle::source::DESCRIPTION_SHARED.code;
            if matches!(target, Target::Process(_))
                && helpers.is_empty()
                && survey.obstacles.iter().any(is_shared)
                && !survey.is_odd
            {
                helpers = detached_helpers::find(&own_tree(&survey.records)?)
                    .map_err(failure(FailureCode::SystemError))?;
                if !helpers.is_empty() {
                    continue;
                }
            }
            let refusals = survey.obstacles.iter().filter(|one| one.refuses());
            let refusals: Vec<String> = refusals.map(|one| one.message.clone()).collect();
            // Only in frozen processes can another's reference to a listener or a FIFO be told from that of a `select`.
            let is_fifo = |one: &ObstacleReport| one.code == obstacle::source::FIFO_OUTSIDE.code;
            let may_be_polled = survey.obstacles.iter().any(is_fifo)
                || discovery
                    .as_ref()
                    .is_some_and(|found| !found.workload.activated_sockets.is_empty());
            // Exiting processes hold resources that are about to be released.
            let moves = !refusals.is_empty()
                && (!are_settled
                    || may_be_polled
                    || are_others
                    || pids.iter().copied().any(process_tree::is_ending)
                    || members_with(target, &helpers)? != pids);
            // Its data was looked for only once, so another survey would find the same.
            let of_data = discovery.iter().flat_map(|discovery| &discovery.found);
            let of_data = Vec::from_iter(of_data.map(|found| found.report().message));
            let is_final = refusals.iter().all(|one| of_data.contains(one));
            if is_final || retries.prove(refusals, moves, are_frozen && are_settled) || is_last {
                let included = |pid| {
                    Found::new(&obstacle::source::HELPER_INCLUDED, format!("process {pid}"))
                        .report()
                };
                survey.obstacles.extend(helpers.iter().map(included));
                let resident = pids.iter().map(|pid| process_tree::resident_bytes(*pid));
                survey.memory_bytes = resident
                    .sum::<Result<_, _>>()
                    .map_err(failure(FailureCode::SystemError))?;
                if !plan.is_checkpoint() {
                    describe_binds(&mut survey)?;
                }
                return Ok(survey);
            }
        }
    }

    /// Freezes the target for a survey. Returns `None` if that takes too long or one of its processes is protected.
    fn stop(&self, target: &Target, helpers: &[u32]) -> Option<Frozen> {
        let own = OwnProcess::read().ok()?;
        for pid in members_with(target, helpers).ok()? {
            let process = ProcessFacts::read(pid).ok()?;
            let found = process.as_ref().and_then(|one| one.protected(&own));
            if found.is_some_and(|found| found.obstacle != &obstacle::selection::EXITING) {
                return None;
            }
        }
        // System calls whose restart block is not probed would restart from the beginning.
        self.learn().ok()?;
        let begin = || {
            let migration = MigrationId::random().ok()?;
            let mut frozen = Frozen::new(self.open().ok()?, migration, target).ok()?;
            frozen.helpers = helpers.to_vec();
            Some(frozen)
        };
        let mut frozen = begin()?;
        match frozen.freeze(FREEZE_LIMIT) {
            Ok(()) => Some(frozen),
            Err(error) => {
                tracing::debug!(%error, "cannot freeze; surveying the processes while they run");
                None
            }
        }
    }
}

/// Adds the digests of a container's bind mounts. That reads their files, so it is done once, and never in a freeze.
fn describe_binds(survey: &mut Survey) -> Result<(), Failure> {
    if survey.is_odd || container::codec::among(&survey.records).is_none() {
        return Ok(());
    }
    let mut tree = own_tree(&survey.records)?;
    if let Some(view) = view_of(&tree)? {
        let _view = enter(Some(&view))?;
        survey
            .obstacles
            .extend(binds::describe(&mut tree).iter().map(Found::report));
        survey.records = tree.to_records();
    }
    Ok(())
}

/// Returns whether `note` names a tie that exists only because another process has a file open.
fn is_shared_channel(note: &ObstacleReport) -> bool {
    [
        obstacle::source::TIE_PIPE.code,
        obstacle::source::TIE_SOCKET.code,
    ]
    .contains(&&*note.code)
}

/// Returns the refusals for the deputies and other relays among `pids`. Their own files would mean nothing to the user.
fn relays_among(pids: &[u32]) -> Vec<ObstacleReport> {
    // After an error the full survey still refuses a relay.
    let is_relay = |pid: u32| matches!(program::is_run_by(pid), Ok(true));
    let has_relay_parent = |pid| {
        process_tree::parent(pid).is_some_and(|parent| pids.contains(&parent) && is_relay(parent))
    };
    let all = pids
        .iter()
        .filter(|pid| is_relay(**pid) && !has_relay_parent(**pid));
    all.map(|pid| Found::new(&obstacle::selection::MIGRATED, format!("process {pid}")).report())
        .collect()
}

/// Drops the exiting processes, except for the first. They stay on this host.
fn without_exiting(mut pids: Vec<u32>) -> Vec<u32> {
    let first = pids.first().copied();
    pids.retain(|pid| Some(*pid) == first || !process_tree::is_ending(*pid));
    pids
}

/// Returns whether a process is in a job control stop, as that of `pmigctl run` is.
fn is_stopped(pid: u32) -> bool {
    Stat::read(pid).is_ok_and(|stat| stat.state() == Some('T'))
}
