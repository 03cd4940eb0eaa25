// SPDX-License-Identifier: GPL-2.0
//! What is known of processes that run, before they are moved.

use super::enter;
use super::failure;
use super::frozen::Frozen;
use super::frozen::Still;
use super::looks::Looks;
use super::members;
use super::view_of;
use super::HostMachine;
use crate::agent::machine::Survey;
use crate::agent::vfork::VforkChildren;
use crate::capture;
use crate::host;
use crate::host::admission;
use crate::host::podman;
use crate::host::process::Own;
use crate::host::process::ProcessFacts;
use crate::host::Found;
use crate::image::ImageError;
use crate::image::ServiceImage;
use crate::image::Tree;
use crate::proto::CopyMode;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::proto::Luggage;
use crate::proto::MigrationId;
use crate::proto::Target;
use crate::restore::Moment;
use pmig_core::obstacle;
use std::time::Duration;

/// How long processes may take to stand still for a look at them.
const LOOK_LIMIT: Duration = Duration::from_millis(250);
/// How long they stand still for it at most.
const STILL_LIMIT: Duration = Duration::from_secs(1);

impl HostMachine {
    /// Looks at them until what is found is believed.
    pub(super) fn look_at(&self, target: &Target, luggage: &Luggage) -> Result<Survey, Failure> {
        let mut vforked = VforkChildren::new();
        let mut looks = Looks::new();
        let mut last = members(target)?;
        loop {
            let is_last = !looks.next();
            let frozen = match vforked.last() {
                true => None,
                false => looks.stop(|| self.stop(target)),
            };
            // Before: a child that is made while they are listed is missing.
            let born = host::tree::last_born();
            let all = members(target)?;
            let pids = match &frozen {
                Some(frozen) => frozen.pids.clone(),
                None => lasting(all.clone()),
            };
            // Who is just ending holds what others seem to have alone in a moment.
            let are_settled = all == pids;
            let still = frozen.map(|frozen| frozen.hold(STILL_LIMIT));
            let are_still = still.is_some();
            if are_still && !are_settled {
                looks.was_in_vain();
            }
            let records = self.open()?.survey(&pids);
            // A child may have been made before it was seen, and be gone by now.
            let are_others = std::mem::replace(&mut last, pids.clone()) != pids
                || host::tree::last_born() != born;
            let tree = records.as_deref().ok().map(Tree::from_records);
            // Processes come and go while they are looked at, and change their parents. So do threads, whose numbers are gone
            // when they are described. What does not fit together does so at another moment.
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
            // A call that a process was just in, and a child that it has made meanwhile, hold what nobody else seems to have.
            let found = admission::of_records(&records, &admission::Members::of(&records), false);
            if !are_still && looks.are_few() && found.iter().any(Found::refuses) {
                continue;
            }
            let mut survey = match self.describe(&pids, records, tree, &vforked, luggage, still) {
                // A running process closes, unmaps and executes while it is read. Only a failure with frozen processes is believed.
                Err(failure) if !are_still && !is_last => {
                    tracing::debug!(%failure, "the processes are surveyed again");
                    continue;
                }
                survey => survey?,
            };
            let refusals = survey.obstacles.iter().filter(|one| one.refuses());
            let refusals: Vec<String> = refusals.map(|one| one.message.clone()).collect();
            let moves = !refusals.is_empty()
                && (!are_settled || are_others || is_in_motion(target, &pids)?);
            if looks.prove(refusals, moves, are_still && are_settled) || is_last {
                let resident = pids.iter().map(|pid| capture::resident_bytes(*pid));
                survey.memory_bytes = resident.fold(0, u64::saturating_add);
                return Ok(survey);
            }
        }
    }

    /// Freezes processes for a look at them; none if that takes too long, or the host cannot do without one of them.
    fn stop(&self, target: &Target) -> Option<Frozen> {
        let own = Own::read().ok()?;
        for pid in members(target).ok()? {
            let process = ProcessFacts::read(pid).ok()?;
            let found = process.as_ref().and_then(|one| one.protected(&own));
            if found.is_some_and(|found| found.obstacle != &obstacle::selection::EXITING) {
                return None;
            }
        }
        // Calls that it has not learnt to resume begin anew.
        self.learn().ok()?;
        let begin = || {
            let migration = MigrationId::random().ok()?;
            Frozen::new(self.open().ok()?, migration, target).ok()
        };
        let mut frozen = begin()?;
        match frozen.freeze(LOOK_LIMIT) {
            Ok(()) => Some(frozen),
            Err(error) => {
                tracing::debug!(%error, "the processes are looked at while they run");
                None
            }
        }
    }

    /// Adds what the module does not tell of running processes, and what stands against moving them away. If they stand
    /// `still`, they do until all is known.
    fn describe(
        &self,
        pids: &[u32],
        mut records: Vec<u8>,
        tree: Option<Result<Tree, ImageError>>,
        vforked: &VforkChildren,
        luggage: &Luggage,
        still: Option<Still>,
    ) -> Result<Survey, Failure> {
        let is_odd = matches!(tree, Some(Err(_)));
        let mut copies = luggage.copies;
        // What cannot be read as a tree is refused for that.
        if let Some(Ok(mut tree)) = tree {
            vforked.mark(&mut tree);
            tree.services = services(&tree, pids)?;
            let failed = failure(FailureCode::CaptureFailed);
            let mode = copies.unwrap_or(CopyMode::Memory);
            let container = pids.first().and_then(|pid| podman::container(*pid));
            if !tree.unix_messages.is_empty() {
                capture::borrow_in_flight(&mut tree, self.open()?.as_mut(), Moment::Running)
                    .map_err(&failed)?;
            }
            capture::describe_mounts(&mut tree, container.as_ref());
            capture::refuse_common_mounts(&mut tree, pids);
            let view = view_of(&tree)?;
            let _view = enter(view.as_ref())?;
            capture::describe(&mut tree, Moment::Running, Some(mode)).map_err(&failed)?;
            // Children come and go with their temporary files, so a tree may have one at the freeze that it has not now.
            let may_offer = pids.len() > 1 || !tree.offered().is_empty();
            copies = copies.or(may_offer.then_some(mode));
            tree.addresses = capture::moving(&tree, &luggage.addresses).map_err(&failed)?;
            records = tree.to_records();
        }
        drop(still);
        Ok(Survey {
            pid: pids.first().copied().unwrap_or(0),
            obstacles: self.judge(&records, false)?,
            records,
            memory_bytes: 0,
            copies,
            is_odd,
            user: String::new(),
        })
    }
}

/// Those of them that are not just ending: these stay.
fn lasting(mut pids: Vec<u32>) -> Vec<u32> {
    let first = pids.first().copied();
    pids.retain(|pid| Some(*pid) == first || !host::tree::is_ending(*pid));
    pids
}

/// The services whose main processes are among `pids`, which the tree describes.
fn services(tree: &Tree, pids: &[u32]) -> Result<Vec<ServiceImage>, Failure> {
    let found = host::service::among(pids).map_err(failure(FailureCode::SystemError))?;
    let of = |one: host::service::Service| {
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

/// Whether processes come, or go: those that are just ending hold what nobody has any more in a moment.
fn is_in_motion(target: &Target, pids: &[u32]) -> Result<bool, Failure> {
    Ok(pids.iter().copied().any(host::tree::is_ending) || members(target)? != pids)
}
