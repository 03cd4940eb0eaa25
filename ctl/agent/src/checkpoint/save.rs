// SPDX-License-Identifier: GPL-2.0
//! Takes one checkpoint.
//!
//! With `--stop`, the rename of the file is the commit point. Before it, the checkpoint must pass the admission of a restore.

use crate::agent::Agent;
use crate::api::checkpoint::CheckpointReport;
use crate::api::checkpoint::CheckpointRequest;
use crate::api::checkpoint::PEER;
use crate::api::migrate::MigrateRequest;
use crate::checkpoint::output::unwritable;
use crate::checkpoint::output::Output;
use crate::checkpoint::output::Sink;
use crate::checkpoint::prepare;
use crate::checkpoint::saved::DeferredRisk;
use crate::checkpoint::saved::Saved;
use crate::checkpoint::saved::Summary;
use crate::clock::microseconds;
use crate::clock::realtime_ns;
use crate::commit::switchover;
use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::common::own_tree;
use crate::host::common::reports;
use crate::machine::Captured;
use crate::machine::Rounds;
use crate::machine::Route;
use crate::machine::Source;
use crate::migrate::driver;
use crate::migrate::driver::Freeze;
use crate::migrate::group::Group;
use crate::migrate::group::Unrecorded;
use crate::migrate::phases::Observer;
use crate::migrate::phases::Phases;
use crate::migrate::source::admit::refusal;
use crate::plan::CheckpointData;
use crate::plan::Goal;
use crate::plan::Plan;
use crate::retry;
use crate::risks;
use crate::survey::Survey;
use crate::users;
use nix::unistd::geteuid;
use pmig_checkpoint::baseline::Baseline;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::writer::Writer;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_core::phase::Phase;
use pmig_host::found::Found;
use pmig_host::process_tree;
use pmig_host::stored_process::Process;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_image::user::User;
use pmig_net::cancel::Cancel;
use pmig_proto::listed;
use pmig_proto::system_error;
use pmig_proto::CopyMode;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HomeMode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Owner;
use pmig_proto::Progress;
use pmig_proto::Role;
use pmig_relay::program::FUSE_SUBTYPE;
use pmig_resources::codec::tree::TreeCodec;
use pmig_resources::file_rules::listing;
use pmig_resources::prepared_namespaces;
use pmig_resources::ties;
use pmig_runtime::lifecycle::supervisor;
use pmig_state::admission::detached_helpers;
use pmig_state::checkpoint::rewind;
use pmig_state::checkpoint::unrestorable;
use pmig_switchover::DepartureGuard;
use pmig_sys::procfs;
use pmig_sys::procfs::system::available_memory;
use std::cell::Cell;
use std::io;
use std::time::Instant;

/// The write-back cache takes a quarter of the available memory, up to this.
const MAX_CACHE: u64 = 1 << 30;
/// With `--stop` each page comes once, and the cache only fills frames.
const MIN_CACHE: u64 = 4 << 20;
/// So many freezes avoid the middle of a listing, from which the job could be restored only with that very directory.
const LISTING_ATTEMPTS: u32 = 8;
/// The notes of a migration that hold for a checkpoint too.
static NOTES: [&Obstacle; 7] = [
    &source::CHATTR_LOST,
    &source::DATA_UNSAVED,
    &source::DIRECTORY_COPIED,
    &source::DIRECTORY_NOT_COPIED,
    &source::DIRECTORY_SHARED,
    &source::FILE_NOT_COPIED,
    &source::HELPER_INCLUDED,
];

fn is_visitor(pid: u32) -> io::Result<bool> {
    let mounts = procfs::read_to_string(procfs::path::of(
        process_tree::first_alive(pid),
        "mountinfo",
    ))?;
    Ok(mounts.contains(&format!(" fuse.{FUSE_SUBTYPE}")))
}

/// The part of a checkpoint in a group that has one freeze and one commit.
pub(crate) trait Membership {
    fn id(&self) -> MigrationId;

    fn group(&self) -> &Group;

    /// Completes the plan of a checkpoint that is alone.
    fn plan(&self, alone: Plan) -> Plan;

    /// Returns when the group is to be frozen.
    fn await_freeze(&self) -> Result<(), Failure>;

    /// Passes the commit point for the frozen processes in `records`, whose checkpoint is on storage, and ends them.
    fn commit(&self, source: Box<dyn Source>, records: &[u8]) -> Result<(), Failure>;
}

/// One checkpoint to take.
pub(crate) struct Save<'a> {
    pub(crate) agent: &'a Agent,
    pub(crate) request: &'a CheckpointRequest,
    /// The first process.
    pub(crate) job: &'a Process,
    pub(crate) user: Option<&'a User>,
    pub(crate) cancel: &'a Cancel,
    /// Whether it gives way to any other request for the same process.
    pub(crate) is_periodic: bool,
    pub(crate) group: Option<&'a dyn Membership>,
}

impl Save<'_> {
    pub(crate) fn run(
        &self,
        sink: &Sink,
        observer: Observer<'_>,
    ) -> Result<CheckpointReport, Failure> {
        let (begin, registry, pid) = (Instant::now(), &self.agent.registry, self.job.pid);
        let id = self
            .group
            .map_or_else(MigrationId::random, |member| Ok(member.id()));
        let id = id.map_err(failure(FailureCode::SystemError))?;
        registry.wait_for_rollback(Role::Source, pid);
        let active = registry.begin(id, Role::Source, pid, PEER.to_owned(), self.cancel.clone())?;
        if self.is_periodic {
            active.give_way();
        }
        let _span = tracing::info_span!("checkpoint", %id, pid).entered();
        let mut phases = Phases::new(self.agent, Role::Source, id, self.cancel.clone(), observer);
        let mut survey = phases.run(Phase::Admit, |_| match self.group.map(Membership::group) {
            Some(group) => {
                let survey = group.survey(|| self.admit())?;
                group.agree(true, self.cancel).map(|_| survey)
            }
            None => self.admit(),
        })?;
        let (mut output, baseline) =
            Output::begin(sink, self.request, self.job, &self.agent.checkpoints)?;
        let owner = self.owner_for_restore(&output)?;
        // The first of a schedule says whether they are of any use.
        if owner.is_some()
            || self.request.settings.every_ms.is_some() && !self.is_periodic && !self.request.stops
        {
            self.try_restore(own_tree(&survey.records)?, owner.as_ref())?;
        }
        let written = self.write(id, &mut survey, &mut output, baseline, &mut phases);
        let (bytes, downtime_us) = written.map_err(|failure| {
            self.cancel
                .check()
                .err()
                .or_else(|| output.error())
                .unwrap_or(failure)
        })?;
        Ok(CheckpointReport {
            checkpoint: id,
            pid,
            path: output.path(),
            incremental: output.is_increment(),
            stopped: self.request.stops,
            bytes,
            downtime_us,
            total_us: microseconds(begin.elapsed()),
            phases: phases.into_times(),
            obstacles: listed(survey.obstacles),
        })
    }

    /// Runs the checks of the checkpoint and of its restore, and changes nothing.
    pub(crate) fn check(&self) -> Result<Survey, Failure> {
        let survey = self.admit()?;
        self.try_restore(own_tree(&survey.records)?, None)?;
        Ok(survey)
    }

    fn plan(&self) -> Plan {
        let request = MigrateRequest {
            home: HomeMode::Sever,
            copies: self.request.settings.copies.or(Some(CopyMode::Memory)),
            copy_dirs: self.request.settings.copy_dirs.clone(),
            ..MigrateRequest::of(self.request.target.clone())
        };
        let alone = Plan {
            goal: Goal::Checkpoint {
                stops: self.request.stops,
            },
            protects_clients: !self.request.settings.severs,
            checkpoint_data: match self.request.with_data {
                true => CheckpointData::Saved,
                false => CheckpointData::Listed,
            },
            user: self.user.cloned(),
            ..Plan::new(request)
        };
        match self.group {
            Some(member) => member.plan(alone),
            None => alone,
        }
    }

    fn admit(&self) -> Result<Survey, Failure> {
        let agent = self.agent;
        agent
            .postcopy_table
            .finish(agent, self.job.pid, self.cancel)?;
        let survey = agent.machine.survey(&self.plan(), false)?;
        Ok(Survey {
            obstacles: self.judge(&survey.records, survey.obstacles, CaptureMode::Running)?,
            ..survey
        })
    }

    /// Adds the obstacles of a checkpoint to those of a migration. Returns the notes, or fails on any refusal.
    fn judge(
        &self,
        records: &[u8],
        mut all: Vec<ObstacleReport>,
        mode: CaptureMode,
    ) -> Result<Vec<ObstacleReport>, Failure> {
        all.retain(|report| {
            report.refuses()
                || risks::concerns_checkpoint(report)
                || NOTES.iter().any(|note| note.code == report.code)
        });
        // Records that form no tree have a refusal.
        if let Ok(mut tree) = own_tree(records) {
            let tie = if self.request.settings.severs {
                &source::TIE_SEVERED
            } else {
                &source::TIE_UNSAVED
            };
            all.extend(reports(&ties::checkpoint::unsaved(&tree, tie)));
            all.extend(
                ties::checkpoint::has_piped_input(&tree)
                    .then(|| Found::process(&source::INPUT_UNSAVED).report()),
            );
            all.extend(reports(&unrestorable::find(&tree, mode)));
            if !self.request.stops {
                all.extend(reports(&rewind::unsaved(&tree)));
            } else if let (Some(container), CaptureMode::Running) = (&tree.container, mode) {
                all.extend(reports(&unrestorable::network(&tree)));
                // In a reboot, the unit that runs its client ends and returns with it.
                if pmig_image::data::workload(&tree)
                    .is_none_or(|workload| workload.launcher.is_none())
                {
                    all.extend(reports(&supervisor::obstacles(
                        container,
                        self.job.pid,
                        !self.request.settings.severs,
                    )?));
                }
            }
            // A group has the orphans as members of their own.
            if self.request.stops
                && mode == CaptureMode::Running
                && tree.container.is_none()
                && self.group.is_none()
            {
                let orphans = detached_helpers::left_behind(&tree)
                    .map_err(pmig_proto::system_error("the orphans of the job"))?;
                all.extend(reports(&orphans));
            }
            if let Some(user) = self.user {
                rewind::plan_unchanged(&mut tree);
                all.extend(pmig_state::authz::selection::judge(
                    user,
                    &tree.to_records(),
                )?);
            }
        }
        // It may be the last of the job, so its risks are left to the restore.
        if !self.is_periodic {
            risks::enforce(
                &mut all,
                Some(&self.request.accepted),
                &self.implied_risks(),
            );
        }
        match all.iter().any(ObstacleReport::refuses) {
            true => Err(refusal("saved", all)),
            false => Ok(all),
        }
    }

    fn implied_risks(&self) -> Vec<&'static Obstacle> {
        // A job that goes on keeps its streams.
        match self.request.settings.severs || !self.request.stops {
            true => vec![&source::INPUT_UNSAVED, &source::ORPHAN_STAYS],
            false => Vec::new(),
        }
    }

    fn summary(&self, survey: &Survey) -> Result<Summary, Failure> {
        let tree = own_tree(&survey.records)?;
        let job: Vec<u32> = tree.processes.iter().map(Image::host_pid).collect();
        // They have passed their files on, and wait.
        let ancestors = process_tree::lineage(self.job.pid);
        let shared = || {
            io::Result::Ok(
                [
                    rewind::written_by_others(&tree, &ancestors, &job)?,
                    rewind::shared_with(&tree, &ancestors)?,
                ]
                .concat(),
            )
        };
        Ok(Summary {
            release: crate::VERSION.to_owned(),
            frozen_at_ns: 0,
            host: self.agent.machine.saved_facts()?,
            target: self.request.target.clone(),
            process: self.job.clone(),
            stopped: self.request.stops,
            settings: self.request.settings.clone(),
            with_data: self.request.with_data,
            shared_files: shared().map_err(failure(FailureCode::SystemError))?,
            accepted: self.request.accepted.clone(),
            risks: Vec::new(),
        })
    }

    /// Runs the phases from `prepare` on. Returns the size and the downtime, and adds its notes to `survey`.
    fn write(
        &self,
        id: MigrationId,
        survey: &mut Survey,
        output: &mut Output<'_>,
        baseline: Option<Baseline>,
        phases: &mut Phases<'_>,
    ) -> Result<(u64, u64), Failure> {
        let (agent, stops) = (self.agent, self.request.stops);
        let _guard = self.cancel.guard(&output.socket).map_err(unwritable)?;
        let cache = available_memory()
            .filter(|_| !stops)
            .map_or(0, |free| free / 4)
            .clamp(MIN_CACHE, MAX_CACHE);
        let writer = output
            .socket
            .stream
            .try_clone()
            .and_then(|to| Writer::new(Box::new(to), id, baseline, cache));
        let mut writer = writer.map_err(unwritable)?;
        let departure = match stops && self.user.is_none() && self.group.is_none() {
            true => switchover::suspend(agent, id, &own_tree(&survey.records)?, "a checkpoint")?,
            false => None,
        };
        let (mut source, mut summary) = phases.run(Phase::Prepare, |_| {
            let mut source = agent.machine.source(id, &self.plan(), survey, None)?;
            source.prepare()?;
            Ok((source, self.summary(survey)?))
        })?;
        if !stops || self.group.is_some() {
            phases.run(Phase::Precopy, |phases| {
                self.precopy(source.as_mut(), &mut writer, survey, phases)
            })?;
        }
        writer.hurry();
        self.group.map_or(Ok(()), Membership::await_freeze)?;
        let alone = Group::new(vec![self.cancel.clone()]);
        let (attempts, frozen_notes) = (Cell::new(0), Cell::new(Vec::new()));
        let freeze = Freeze {
            deadline: agent.options.freeze_deadline,
            listing_limit: retry::LISTING_LIMIT,
            cancel: self.cancel,
            leaves_behind: None,
            group: self.group.map_or(&alone, Membership::group),
            judge: &|Captured { records, risks, .. }| {
                let mut obstacles = agent.machine.admit(records)?;
                obstacles.extend_from_slice(risks);
                if attempts.replace(attempts.get() + 1) < LISTING_ATTEMPTS {
                    // Records that form no tree have a refusal.
                    let found = own_tree(records).map(|tree| listing::refusals(&tree, true));
                    obstacles.extend(found.iter().flat_map(reports));
                }
                self.judge(records, obstacles, CaptureMode::Frozen)
                    .map(|notes| frozen_notes.set(notes))
            },
        };
        summary.frozen_at_ns = freeze.run(source.as_mut(), phases, || Ok(()))?.frozen_at;
        let notes = [survey.obstacles.clone(), frozen_notes.take()].concat();
        summary.risks = DeferredRisk::among(notes, &self.request.accepted, &self.implied_risks());
        let description = phases.run(Phase::Transfer, |_| source.save(&mut writer))?;
        source.note_skipped_files(&mut survey.obstacles);
        let notes = source.notes();
        let note = |text| Found::new(&source::PRECOPY_FAILED, text).report();
        survey.obstacles.extend(notes.into_iter().map(note));
        let frozen = if stops {
            Some(source)
        } else {
            source.abort().map(|()| None)?
        };
        let downtime_us = u64::try_from((realtime_ns() - summary.frozen_at_ns) / 1000).unwrap_or(0);
        let summary = serde_json::to_vec(&summary).map_err(failure(FailureCode::SystemError))?;
        let description = Description {
            summary,
            ..description
        };
        let (bytes, baseline) = phases.run(Phase::Commit, |_| {
            let finished = writer.finish(&description).map_err(unwritable)?;
            output.sync(self.cancel)?;
            // A group has had its trial, which would read all its memory again in the pause.
            if stops && self.group.is_none() {
                let tree = match output.chain()? {
                    Some(chain) => Saved::open(chain)?.tree,
                    None => own_tree(&description.records)?,
                };
                self.try_restore(tree, self.owner_for_restore(output)?.as_ref())?;
            }
            Ok(finished)
        })?;
        self.cancel.seal()?;
        match (frozen, self.group) {
            (Some(source), Some(member)) => {
                output.publish()?;
                member.commit(source, &description.records)?;
            }
            (Some(source), None) => survey
                .obstacles
                .extend(self.stop(id, source, departure, output, phases)?),
            (None, _) => output.publish()?,
        }
        output.rotate(&agent.checkpoints, baseline);
        Ok((bytes, downtime_us))
    }

    fn precopy(
        &self,
        source: &mut dyn Source,
        writer: &mut Writer,
        survey: &Survey,
        phases: &Phases<'_>,
    ) -> Result<(), Failure> {
        let rounds = Rounds {
            begun: &|number, bytes| {
                phases.report(Progress::Round {
                    number,
                    bytes,
                    rate: None,
                })
            },
            cancel: self.cancel,
            deadline: self.agent.options.freeze_deadline,
            slows_down: false,
        };
        source.precopy(Route::Checkpoint(writer), Some(&rounds), &mut |sent| {
            phases.report(Progress::Bytes {
                done: sent.bytes,
                total: survey.memory_bytes.max(sent.bytes),
            });
        })?;
        Ok(())
    }

    /// Returns the user with whose rights root would restore the file: a file server that squashes root has given it to him.
    fn owner_for_restore(&self, output: &Output<'_>) -> Result<Option<User>, Failure> {
        let owner = output
            .owner()?
            .filter(|uid| self.user.is_none() && *uid != geteuid().as_raw());
        owner
            .map(|uid| users::admit(self.agent, uid, PEER))
            .transpose()
    }

    fn try_restore(&self, tree: Tree, owner: Option<&User>) -> Result<(), Failure> {
        let mounts = self.user.map_or(Ok(None), |_| {
            prepared_namespaces::inherited(process_tree::first_alive(self.job.pid))
        });
        let mounts = mounts.map_err(system_error("the mount namespace of the job"))?;
        let _view = enter(mounts.as_ref().map(|own| own.view.as_ref()))?;
        let mut refusals = prepare::trial(self.agent, tree, self.job.pid, self.user.or(owner))?;
        // The paths of a visitor are those of its home node, where it is to be restored.
        if !refusals.is_empty()
            && is_visitor(self.job.pid).map_err(system_error("the mounts of the job"))?
        {
            let is_of_path = |code: &str| {
                ["file-", "directory-", "build-id-", "user-place"]
                    .iter()
                    .any(|start| code.starts_with(start))
            };
            refusals.retain(|one| !is_of_path(&one.code));
        }
        if refusals.is_empty() {
            return Ok(());
        }
        let mut failure = refusal("saved", refusals);
        failure.message += "; a restore would be refused";
        if let Some(owner) = owner {
            failure.message += &format!(
                ", since the file server gives root's file to {}",
                owner.name
            );
        }
        Err(failure)
    }

    fn stop(
        &self,
        id: MigrationId,
        source: Box<dyn Source>,
        departure: Option<DepartureGuard>,
        output: &mut Output<'_>,
        phases: &mut Phases<'_>,
    ) -> Result<Option<ObstacleReport>, Failure> {
        departure
            .iter()
            .try_for_each(DepartureGuard::fence)
            .map_err(system_error("the fence"))?;
        let store = &self.agent.checkpoints;
        if let Some(stop) = output.stop().map_err(unwritable)? {
            store
                .begin_stop(id, &stop)
                .map_err(system_error("the state directory"))?;
        }
        let mut parked = None;
        let committed = driver::commit(source, &mut parked, || {
            departure.into_iter().for_each(DepartureGuard::keep);
            output.publish().map_err(|mut failure| {
                // The fsync of the directory can fail after the rename.
                let error = store.withdraw(id).err().filter(|_| !output.is_absent());
                if let Some(error) = &error {
                    failure.message += &format!("; {} may exist ({error}), so the job stays frozen until its directory works again", output.path());
                }
                Unrecorded { failure, may_exist: error.is_some() }
            })
        });
        let Some(mut parked) = parked else {
            store.end_stop(id);
            return committed.map(|()| None);
        };
        // Recovery adopts it.
        committed.map_err(|failure| failure.owned_by(Owner::Unknown))?;
        let killed = phases.run(Phase::Release, |_| parked.kill());
        killed
            .inspect(|_| store.end_stop(id))
            .map_err(|failure| failure.owned_by(Owner::Unknown))
    }
}
