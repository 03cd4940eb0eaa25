// SPDX-License-Identifier: GPL-2.0
//! The survey: the admission scan of running processes.

use crate::host::admission_retries::SurveyRetries;
use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::common::members;
use crate::host::common::members_with;
use crate::host::common::own_tree;
use crate::host::frozen::FreezeGuard;
use crate::host::frozen::Frozen;
use crate::host::machine::HostMachine;
use crate::host::obstacles::view_of;
use crate::migrate::vfork::VforkChildren;
use crate::survey::Survey;
use pmig_core::obstacle;
use pmig_proto::CopyMode;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrateExtras;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Target;
use pmig_state::capture;
use pmig_state::capture::error::CaptureError;
use pmig_state::filesync::trees;
use pmig_state::host::admission;
use pmig_state::host::detached_helpers;
use pmig_state::host::found::Found;
use pmig_state::host::process::OwnProcess;
use pmig_state::host::process::ProcessFacts;
use pmig_state::host::process_tree;
use pmig_state::image::capture_mode::CaptureMode;
use pmig_state::image::error::ImageError;
use pmig_state::image::tree::Tree;
use pmig_state::resources::homefs;
use pmig_state::resources::inet;
use pmig_state::resources::ties;
use pmig_state::resources::unix::in_flight;
use pmig_state::runtime::podman::container;
use pmig_state::runtime::systemd::image::ServiceImage;
use pmig_state::runtime::systemd::service;
use pmig_wire::inet::MovedAddress;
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
        target: &Target,
        extras: &MigrateExtras,
        options: &MigrateOptions,
    ) -> Result<Survey, Failure> {
        let mut vforked = VforkChildren::new();
        let mut looks = SurveyRetries::new();
        let (mut last, mut helpers) = (members(target)?, Vec::new());
        let mut frozen_limit = FROZEN_LIMITS.0;
        loop {
            let is_last = !looks.next();
            let frozen = match vforked.last() {
                true => None,
                false => looks.stop(|| self.stop(target, &helpers)),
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
                looks.count_failed_freeze();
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
            let found = admission::of_records(&records, &admission::Members::of(&records), false);
            if !are_frozen && looks.is_quick() && found.iter().any(Found::refuses) {
                continue;
            }
            let wanted = (extras, options);
            let described = self.describe(&pids, records, tree, &vforked, wanted, still);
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
            // Exiting processes hold resources that are about to be released.
            let moves = !refusals.is_empty()
                && (!are_settled
                    || are_others
                    || pids.iter().copied().any(process_tree::is_ending)
                    || members_with(target, &helpers)? != pids);
            if looks.prove(refusals, moves, are_frozen && are_settled) || is_last {
                let included = |pid| {
                    Found::new(&obstacle::source::HELPER_INCLUDED, format!("process {pid}"))
                        .report()
                };
                survey.obstacles.extend(helpers.iter().map(included));
                let resident = pids.iter().map(|pid| capture::resident_bytes(*pid));
                survey.memory_bytes = resident.fold(0, u64::saturating_add);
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

    /// Completes the module's records from user space, and adds the source's obstacles. Processes frozen by `still`
    /// stay frozen until the records are complete.
    fn describe(
        &self,
        pids: &[u32],
        mut records: Vec<u8>,
        tree: Option<Result<Tree, ImageError>>,
        vforked: &VforkChildren,
        (extras, options): (&MigrateExtras, &MigrateOptions),
        still: Option<FreezeGuard>,
    ) -> Result<Survey, Failure> {
        let is_odd = matches!(tree, Some(Err(_)));
        let mut copies = extras.copies;
        let mut of_directories = Vec::new();
        let mut misleads_parent = false;
        // Records that form no valid tree are refused for that reason.
        if let Some(Ok(mut tree)) = tree {
            vforked.mark(&mut tree);
            tree.copied.is_checkpoint = options.is_checkpoint;
            tree.copied.is_unprivileged = options.is_unprivileged;
            tree.installed.is_enabled = options.offers_private_copies();
            tree.services = services(&tree, pids)?;
            let failed = failure(FailureCode::CaptureFailed);
            let mode = copies.unwrap_or(CopyMode::Memory);
            let container = pids.first().map_or(Ok(None), |pid| container::find(*pid));
            let container = container.map_err(failure(FailureCode::CaptureFailed))?;
            if !tree.unix_messages.is_empty() {
                in_flight::borrow_in_flight(&mut tree, self.open()?.as_mut(), CaptureMode::Running)
                    .map_err(&failed)?;
            }
            capture::describe_mounts(&mut tree, container.as_ref());
            capture::refuse_shared_mounts(&mut tree, pids);
            let addresses = lift_ties(&mut tree, extras, options).map_err(&failed)?;
            misleads_parent = options.protects_parent()
                && ties::capture::misleads_parent(&tree)
                && container.is_none();
            let copies_files = mode != CopyMode::Memory;
            let user = tree
                .assume_user()
                .map_err(pmig_proto::system_error("the credentials of the processes"))?;
            of_directories =
                homefs::select::select(&mut tree, copies_files, options).map_err(&failed)?;
            // Its files cannot be inspected: that would wait for the home node, or take them for this host's.
            if tree.homefs.client.is_some() && of_directories.iter().any(Found::refuses) {
                return Ok(Survey {
                    pid: pids.first().copied().unwrap_or(0),
                    obstacles: of_directories.iter().map(Found::report).collect(),
                    is_odd: true,
                    records,
                    ..Survey::default()
                });
            }
            let view = view_of(&tree)?;
            let _view = enter(view.as_ref())?;
            of_directories.extend(trees::select::select(&mut tree, copies_files, options));
            of_directories.extend(homefs::select::lost_directories(
                &tree,
                copies_files,
                options,
            ));
            drop(user);
            capture::describe(&mut tree, CaptureMode::Running, Some(mode)).map_err(&failed)?;
            if !options.without_view {
                inet::capture::restart_connects(&mut tree);
            }
            // Children come and go with their temporary files, so a tree may have such a file at the freeze even if it
            // has none now.
            let may_offer = pids.len() > 1 || !tree.offered().is_empty();
            let may_offer = may_offer || !tree.copied.roots.is_empty();
            copies = copies.or(may_offer.then_some(mode));
            let find = || inet::capture::migrating_addresses(&tree, &extras.addresses);
            tree.addresses = addresses.map_or_else(find, Ok).map_err(&failed)?;
            records = tree.to_records();
        }
        drop(still);
        let mut obstacles = self.judge(&records, false)?;
        obstacles.extend(of_directories.iter().map(Found::report));
        if misleads_parent {
            obstacles.retain(|one| one.code != obstacle::source::PARENT_CHANGES.code);
            obstacles.push(Found::process(&obstacle::source::PARENT_WAITS).report());
        }
        Ok(Survey {
            pid: pids.first().copied().unwrap_or(0),
            obstacles,
            records,
            memory_bytes: 0,
            copies,
            is_odd,
            user: String::new(),
        })
    }
}

/// Takes the ties out of a survey. Returns the addresses that move, if it had to find them and they still hold.
fn lift_ties(
    tree: &mut Tree,
    extras: &MigrateExtras,
    options: &MigrateOptions,
) -> Result<Option<Vec<MovedAddress>>, CaptureError> {
    if !ties::capture::may_have_ties(tree, options.home) {
        return Ok(None);
    }
    let has_addresses = ties::capture::may_relay_connections(tree);
    if has_addresses {
        tree.addresses = inet::capture::migrating_addresses(tree, &extras.addresses)?;
    }
    let sockets = tree.inet_sockets.len();
    ties::capture::lift_running(tree, options.home)?;
    let addresses = std::mem::take(&mut tree.addresses);
    Ok((has_addresses && tree.inet_sockets.len() == sockets).then_some(addresses))
}

/// Drops the exiting processes, except for the first. They stay on this host.
fn without_exiting(mut pids: Vec<u32>) -> Vec<u32> {
    let first = pids.first().copied();
    pids.retain(|pid| Some(*pid) == first || !process_tree::is_ending(*pid));
    pids
}

/// Returns the systemd services whose main processes are among `pids`, which `tree` describes.
fn services(tree: &Tree, pids: &[u32]) -> Result<Vec<ServiceImage>, Failure> {
    let found = service::among(pids).map_err(failure(FailureCode::SystemError))?;
    let of = |one: service::Service| {
        let mut images = tree.processes.iter();
        let main = images.find(|image| image.host_pid() == one.main)?;
        Some(ServiceImage {
            name: one.name,
            main: main.pid(),
            is_parted: one.is_parted,
        })
    };
    Ok(found.into_iter().filter_map(of).collect())
}
