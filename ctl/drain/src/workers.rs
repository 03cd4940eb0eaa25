// SPDX-License-Identifier: GPL-2.0
//! The threads of a drain, one for each destination, and which failures make them try another.

use crate::group::Member;
use crate::report::Item;
use crate::report::Outcome;
use pmig_agent::api::migrate::Migrated;
use pmig_agent::retry::concerns_destination;
use pmig_core::obstacle::source::DIRECTORY_LOST;
use pmig_core::obstacle::surroundings::LOCAL_PEER;
use pmig_host::found::Found;
use pmig_host::process::ProcessFacts;
use pmig_host::unit_name;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_proto::Owner;
use pmig_proto::Side;
use pmig_proto::Subject;
use pmig_proto::Target;
use pmig_sys::sync::lock;
use std::collections::HashMap;
use std::collections::HashSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

/// How often, and after what pause, busy destinations are retried: in total a little longer than the `max-per-minute`
/// window.
const RETRIES: u32 = 13;

const PAUSE: Duration = Duration::from_secs(5);

/// The operations that a drain needs from its host.
pub trait Host: Sync {
    /// Returns the refusals and notes for `process`.
    fn explain(&self, process: &ProcessFacts) -> Result<Vec<Found>, Failure>;
    /// Migrates `targets` under one commit to the destination with index `to`, or makes a dry run of that. Each comes with
    /// its first process.
    fn migrate(
        &self,
        targets: &[(u32, Target)],
        to: usize,
        is_dry: bool,
    ) -> Result<Migrated, Failure>;
    /// Returns the workloads that move as one group, given the `roots` of the selected trees.
    fn group(&self, roots: &[&ProcessFacts]) -> Result<Vec<Member>, Failure>;
    /// Returns whether all that stays is about to be stopped, so that a part of the group is worth moving.
    fn is_last_chance(&self) -> bool;
    /// Returns the names of the workloads that a member of the group is known to need, or to belong to.
    fn links(&self, member: &Target) -> Result<Vec<String>, Failure>;
    /// Returns whether a member of the group waits for clients.
    fn has_listener(&self, member: &Target) -> Result<bool, Failure>;
    /// Checkpoints a process that no destination takes. Returns `None` if the drain takes no checkpoints.
    fn save(&self, _pid: u32, _is_dry: bool) -> Option<Result<Outcome, Failure>> {
        None
    }
    /// Returns whether [`Self::migrate`] ignores `to`, and tries the best hosts of the cluster itself.
    fn chooses(&self) -> bool {
        false
    }

    /// Returns whether a busy destination is worth waiting for.
    fn has_time(&self) -> bool {
        true
    }

    /// Sleeps while all destinations are busy.
    fn pause(&self) {
        thread::sleep(PAUSE);
    }
}

/// The part of a group that has all its listeners. No PID has this number. Any member may be an idle client of any server, and
/// nothing tells, so no other part leaves before this one.
const SERVERS: u32 = 0;

/// The state shared by the threads of a drain, one per destination.
pub(super) struct Work<'a> {
    pub(super) host: &'a dyn Host,
    pub(super) is_dry: bool,
    /// For each destination, whether it has been given up.
    pub(super) lost: Vec<AtomicBool>,
    /// What is not tried yet: single jobs, and the group.
    pub(super) rest: Mutex<Vec<Vec<&'a mut Item>>>,
}

impl<'a> Work<'a> {
    fn is_lost(&self, to: usize) -> bool {
        let lost = self.lost.get(to);
        lost.is_none_or(|lost| lost.load(Ordering::Relaxed))
    }

    fn lose(&self, which: impl Fn(usize) -> bool) {
        let all = self.lost.iter().enumerate();
        for (_, lost) in all.filter(|(to, _)| which(*to)) {
            lost.store(true, Ordering::Relaxed);
        }
    }

    /// Migrates one process after another to the destination `own`, falling back to the others.
    pub(super) fn run_worker(&self, own: usize) {
        while let Some(mut batch) = self.next(own) {
            let others = (0..self.lost.len()).filter(|to| *to != own && !self.host.chooses());
            let destinations: Vec<_> = [own].into_iter().chain(others).collect();
            // The services of each user are a group of their own, so that he cannot hold back those of others.
            batch.sort_by_key(|item| user_of(item));
            let count = batch.partition_point(|item| user_of(item).is_none());
            if count != 0 {
                self.offer_group(&mut batch[..count], &destinations);
            }
            // Unless a system service needs one of them.
            let needed = needed_users(&batch[..count], &batch[count..]);
            let joins = |item: &Item| user_of(item).is_none_or(|uid| needed.contains(&uid));
            batch.sort_by_key(|item| !joins(item));
            let count = batch.partition_point(|item| joins(item));
            let (of_system, of_users) = batch.split_at_mut(count);
            if !needed.is_empty() {
                self.offer(of_system, destinations.clone());
            }
            if !of_users.is_empty() && of_system.iter().all(|item| !self.may_strand_clients(item)) {
                for group in
                    of_users.chunk_by_mut(|first, second| user_of(first) == user_of(second))
                {
                    self.offer_group(group, &destinations);
                }
            }
            batch.into_iter().for_each(|item| self.save(item));
        }
    }

    /// Offers a job or a group whole, and at the last chance in parts.
    fn offer_group(&self, group: &mut [&mut Item], destinations: &[usize]) {
        self.offer(group, destinations.to_vec());
        if group.len() > 1 && has_stayed(group) && self.host.is_last_chance() {
            match self.parts_of(group) {
                Ok(parts) => self.offer_parts(group, &parts, destinations),
                Err(failure) => {
                    tracing::warn!(%failure, "cannot tell which members are linked, so all stay")
                }
            }
        }
    }

    /// Returns whether a member has not left, and has a listener or may have one.
    fn may_strand_clients(&self, item: &Item) -> bool {
        let listens = |member: &Target| !matches!(self.host.has_listener(member), Ok(false));
        !has_left(item) && item.member.as_ref().is_some_and(listens)
    }

    /// Numbers the parts of a group that have no link to each other. Returns the number of each member by its PID.
    fn parts_of(&self, group: &[&mut Item]) -> Result<HashMap<u32, u32>, Failure> {
        let mut parts = HashMap::new();
        for item in group {
            let listens = item
                .member
                .as_ref()
                .map(|member| self.host.has_listener(member));
            let is_server = listens.transpose()? == Some(true);
            parts.insert(item.pid, if is_server { SERVERS } else { item.pid });
        }
        for item in group {
            let links = item.member.as_ref().map(|member| self.host.links(member));
            let links = links.transpose()?.unwrap_or_default();
            for other in group {
                if other.workload.iter().any(|name| links.contains(name)) {
                    let (first, second) = (parts[&item.pid], parts[&other.pid]);
                    let (kept, merged) = (first.min(second), first.max(second));
                    for part in parts.values_mut().filter(|part| **part == merged) {
                        *part = kept;
                    }
                }
            }
        }
        Ok(parts)
    }

    /// At the last chance, offers a group that has stayed without the `parts` that held it back, or else part by part.
    fn offer_parts(
        &self,
        group: &mut [&mut Item],
        parts: &HashMap<u32, u32>,
        destinations: &[usize],
    ) {
        let part = |item: &Item| parts[&item.pid];
        if !has_stayed(group) || group.iter().all(|item| part(item) == part(group[0])) {
            return;
        }
        let culprits = group.iter().filter(|item| holds_back(item));
        let held: HashSet<u32> = culprits.map(|item| part(item)).collect();
        if held.contains(&SERVERS) {
            tracing::warn!("a member with a listener stays, and so do all that may be its clients");
            return;
        }
        tracing::warn!(
            "the group cannot move whole: members without a link to the cause move before the shutdown stops them"
        );
        group.sort_by_key(|item| (held.contains(&part(item)), part(item)));
        let movable = group.partition_point(|item| !held.contains(&part(item)));
        let offers: Vec<_> = match (1..group.len()).contains(&movable) {
            true => vec![&mut group[..movable]],
            false => group
                .chunk_by_mut(|first, second| part(first) == part(second))
                .collect(),
        };
        for members in offers {
            self.offer(members, destinations.to_vec());
            self.offer_parts(members, parts, destinations);
            if members
                .iter()
                .any(|item| part(item) == SERVERS && !has_left(item))
            {
                return;
            }
        }
    }

    /// Checkpoints a process that is known to run here still, unless this host has refused it.
    pub(super) fn save(&self, item: &mut Item) {
        match item
            .is_due_for_checkpoint()
            .then(|| self.host.save(item.pid, self.is_dry))
            .flatten()
        {
            Some(Ok(outcome)) => item.outcome = outcome,
            Some(Err(failure)) => {
                (item.outcome, item.obstacles) = after(failure, std::mem::take(&mut item.obstacles))
            }
            None => {}
        }
    }

    /// Takes the next process that is planned for the destination `to`, or for none yet.
    fn next(&self, to: usize) -> Option<Vec<&'a mut Item>> {
        let mut rest = lock(&self.rest);
        let index = rest.iter().position(|batch| {
            batch[0]
                .planned
                .map_or(!self.is_lost(to), |planned| planned == to)
        })?;
        Some(rest.remove(index))
    }

    /// Offers a process to each destination in turn, and retries those that were busy.
    fn offer(&self, batch: &mut [&mut Item], mut left: Vec<usize>) {
        for retry in (0..=RETRIES).take_while(|retry| *retry == 0 || self.host.has_time()) {
            if retry > 0 && !left.is_empty() {
                self.host.pause();
            }
            for to in std::mem::take(&mut left)
                .into_iter()
                .filter(|to| !self.is_lost(*to))
            {
                if !self.try_at(batch, to) {
                    return;
                }
                if matches!(&batch[0].outcome, Outcome::Failed { failure }
                    if (failure.code, failure.side) == (FailureCode::Busy, Some(Side::Destination)))
                {
                    left.push(to);
                }
            }
        }
        // Give up on those still busy, or every other process would wait as long.
        self.lose(|to| left.contains(&to));
    }

    /// Tries one destination. Returns whether another should be tried.
    fn try_at(&self, batch: &mut [&mut Item], to: usize) -> bool {
        let target = |item: &Item| item.member.clone().unwrap_or(Target::Process(item.pid));
        let targets = Vec::from_iter(batch.iter().map(|item| (item.pid, target(item))));
        let failure = match self.host.migrate(&targets, to, self.is_dry) {
            Err(failure) => failure,
            Ok(migrated) => {
                let mut remarks = migrated.notes();
                let Migrated {
                    report: mut migration,
                    members,
                    ..
                } = migrated;
                for (index, item) in batch.iter_mut().enumerate() {
                    item.planned = Some(to);
                    item.destination = Some(migration.destination.clone());
                    item.outcome = Outcome::WouldMove;
                    // Replace the obstacles found for an earlier destination. The first member has the notes of all.
                    item.obstacles = std::mem::take(&mut migration.obstacles);
                    if self.is_dry {
                        item.estimate_us = Some(migration.downtime_us);
                    } else {
                        item.notes = std::mem::take(&mut remarks);
                        let member = members
                            .iter()
                            .find(|(name, _)| Some(name) == item.workload.as_ref());
                        // The report's own PID is that of the first target.
                        let first = (index == 0).then_some(migration.destination_pid);
                        item.outcome = Outcome::Moved {
                            destination_pid: member.map(|(_, pid)| *pid).or(first).unwrap_or(0),
                            downtime_us: migration.downtime_us,
                        };
                    }
                }
                return false;
            }
        };
        let goes_on = failure.owner == Owner::SourceRunning
            && !failure.obstacles.iter().any(is_of_source)
            && !is_gone(failure.code);
        if concerns_all(failure.code) && failure.side != Some(Side::Destination) {
            self.lose(|_| true);
        } else if concerns_all(failure.code) || concerns_destination(failure.code) {
            self.lose(|index| index == to);
        }
        match batch {
            [item] => {
                (item.outcome, item.obstacles) = after(failure, std::mem::take(&mut item.obstacles))
            }
            group => hold_back(group, &failure),
        }
        goes_on
    }
}

/// Returns the UID of the manager that has a member, if that is a user's.
fn user_of(item: &Item) -> Option<u32> {
    unit_name::split(item.workload.as_deref()?).0
}

/// Returns the users who have a service among `of_users` for which the group `of_system` has stayed, as a proxy does for its backend.
fn needed_users(of_system: &[&mut Item], of_users: &[&mut Item]) -> HashSet<u32> {
    let obstacles = of_system.iter().flat_map(|item| &item.obstacles);
    let peers =
        Vec::from_iter(obstacles.filter(|peer| peer.refuses() && peer.code == LOCAL_PEER.code));
    let is_peer = |name: &String| {
        let server = Some(Subject::Server(name.clone()));
        peers.iter().any(|peer| peer.subject == server)
    };
    let needed = of_users
        .iter()
        .filter(|item| has_stayed(of_system) && item.workload.iter().any(is_peer));
    needed.filter_map(|item| user_of(item)).collect()
}

fn has_left(item: &Item) -> bool {
    matches!(item.outcome, Outcome::Moved { .. } | Outcome::WouldMove)
}

/// Returns whether all members are known to run here.
fn has_stayed(group: &[&mut Item]) -> bool {
    group.iter().all(|item| match &item.outcome {
        Outcome::Failed { failure } => failure.owner == Owner::SourceRunning,
        other => other.stayed(),
    })
}

/// Returns whether a member is the cause for which its group has stayed.
fn holds_back(item: &Item) -> bool {
    match &item.outcome {
        Outcome::Failed { failure } => failure.member.is_some() && failure.member == item.workload,
        outcome => *outcome == Outcome::Refused,
    }
}

/// Gives each member its own refusals, or else the failure of the group. One that has exited does not make the others gone.
fn hold_back(group: &mut [&mut Item], failure: &Failure) {
    let is_refused = failure.owner == Owner::SourceRunning
        && failure.obstacles.iter().any(ObstacleReport::refuses);
    for item in group.iter_mut() {
        item.obstacles.clear();
        item.outcome = match is_refused {
            true => Outcome::NotTried,
            false => Outcome::Failed {
                failure: failure.clone(),
            },
        };
    }
    for refusal in failure
        .obstacles
        .iter()
        .filter(|obstacle| is_refused && obstacle.refuses())
    {
        let is_named = |item: &Item| refusal.member.is_some() && refusal.member == item.workload;
        // One without a member, such as an unsuitable CPU, concerns all.
        let concerns_all = !group.iter().any(|item| is_named(item));
        for item in group
            .iter_mut()
            .filter(|item| concerns_all || is_named(item))
        {
            item.outcome = Outcome::Refused;
            item.obstacles.push(refusal.clone());
        }
    }
}

/// Returns the outcome and obstacles to report for a failed migration.
fn after(mut failure: Failure, known: Vec<ObstacleReport>) -> (Outcome, Vec<ObstacleReport>) {
    match failure.code {
        code if is_gone(code) => (Outcome::Gone, known),
        FailureCode::NotMovable => (Outcome::Refused, std::mem::take(&mut failure.obstacles)),
        FailureCode::NoDestination if !failure.obstacles.is_empty() => {
            (Outcome::Refused, failure.obstacles)
        }
        _ => (Outcome::Failed { failure }, known),
    }
}

fn is_of_source(obstacle: &ObstacleReport) -> bool {
    obstacle.refuses() && obstacle.side == Side::Source
}

pub(super) fn is_gone(code: FailureCode) -> bool {
    matches!(code, FailureCode::NoSuchProcess | FailureCode::ProcessDied)
}

/// Returns whether `code` means that the reporting host cannot migrate anything.
pub(super) fn concerns_all(code: FailureCode) -> bool {
    matches!(
        code,
        FailureCode::NoAgent
            | FailureCode::ModuleNotLoaded
            | FailureCode::ModuleVersion
            | FailureCode::PermissionDenied
            | FailureCode::ShuttingDown
            | FailureCode::NotTrusted
            | FailureCode::BadConfig
    )
}

impl Item {
    /// Returns whether it runs on this host, and no obstacle rules out a checkpoint.
    pub fn is_due_for_checkpoint(&self) -> bool {
        // A checkpoint is restored where its directory is.
        let bars = |obstacle: &ObstacleReport| {
            is_of_source(obstacle) && obstacle.code != DIRECTORY_LOST.code
        };
        match &self.outcome {
            Outcome::Failed { failure } => failure.owner == Owner::SourceRunning,
            other => other.stayed() && !self.obstacles.iter().any(bars),
        }
    }
}
