// SPDX-License-Identifier: GPL-2.0
//! Takes one checkpoint.
//!
//! With `--stop`, the rename of the file is the commit point. The module is told first, so that the processes stay frozen if the
//! agent dies, and the next one kills or thaws them by whether the file is there.

use std::thread;
use std::time::Instant;

use pmig_checkpoint::baseline::Baseline;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::writer::Writer;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_core::phase::Phase;
use pmig_net::cancel::Cancel;
use pmig_proto::listed;
use pmig_proto::system_error;
use pmig_proto::CopyMode;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::HomeMode;
use pmig_proto::MigrateExtras;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Owner;
use pmig_proto::Progress;
use pmig_proto::Role;
use pmig_state::authz::user::User;
use pmig_state::checkpoint::rewind;
use pmig_state::compat::facts::HostFacts;
use pmig_state::host::found::Found;
use pmig_state::host::process_tree;
use pmig_state::image::process::Image;
use pmig_state::resources::ties;
use pmig_sys::procfs::system::available_memory;

use crate::agent::Agent;
use crate::checkpoint::api::CheckpointReport;
use crate::checkpoint::api::CheckpointRequest;
use crate::checkpoint::api::PEER;
use crate::checkpoint::output::unwritable;
use crate::checkpoint::output::Output;
use crate::checkpoint::output::Sink;
use crate::checkpoint::saved::Summary;
use crate::host::common::failure;
use crate::host::common::own_tree;
use crate::host::common::reports;
use crate::machine::Rounds;
use crate::machine::Source;
use crate::migrate::phases::Observer;
use crate::migrate::phases::Phases;
use crate::migrate::source::admit::refusal;
use crate::migrate::source::hold;
use crate::migrate::source::microseconds;
use crate::peer::realtime_ns;
use crate::process::Process;
use crate::survey::Survey;

/// The write-back cache takes a quarter of the available memory, up to this.
const MAX_CACHE: u64 = 1 << 30;
/// With `--stop` each page comes once, and the cache only fills frames.
const MIN_CACHE: u64 = 4 << 20;
/// The notes of a migration that hold for a checkpoint too.
static NOTES: [&Obstacle; 4] = [
    &source::DIRECTORY_COPIED,
    &source::DIRECTORY_NOT_COPIED,
    &source::DIRECTORY_SHARED,
    &source::FILE_NOT_COPIED,
];

/// One checkpoint to take.
pub(super) struct Save<'a> {
    pub(super) agent: &'a Agent,
    pub(super) request: &'a CheckpointRequest,
    /// The first process.
    pub(super) job: &'a Process,
    pub(super) user: Option<&'a User>,
    pub(super) cancel: &'a Cancel,
    /// Whether it gives way to any other request for the same process.
    pub(super) is_periodic: bool,
}

impl Save<'_> {
    pub(super) fn run(
        &self,
        sink: &Sink,
        observer: Observer<'_>,
    ) -> Result<CheckpointReport, Failure> {
        let (begin, registry, pid) = (Instant::now(), &self.agent.registry, self.job.pid);
        let id = MigrationId::random().map_err(failure(FailureCode::SystemError))?;
        registry.wait_for_rollback(Role::Source, pid);
        let active = registry.begin(id, Role::Source, pid, PEER.to_owned(), self.cancel.clone())?;
        if self.is_periodic {
            active.give_way();
        }
        let _span = tracing::info_span!("checkpoint", %id, pid).entered();
        let mut phases = Phases::new(self.agent, Role::Source, id, self.cancel.clone(), observer);
        let survey = phases.run(Phase::Admit, |_| self.admit())?;
        let (mut output, baseline) =
            Output::begin(sink, self.request, self.job, &self.agent.checkpoints)?;
        let written = self.write(id, &survey, &mut output, baseline, &mut phases);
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

    fn options(&self) -> MigrateOptions {
        MigrateOptions {
            home: HomeMode::Sever,
            copy_dirs: self.request.settings.copy_dirs.clone(),
            without_directories: self.user.is_some(),
            without_homefs: true,
            is_checkpoint: true,
            ..MigrateOptions::default()
        }
    }

    fn admit(&self) -> Result<Survey, Failure> {
        let (agent, request) = (self.agent, self.request);
        agent
            .postcopy_table
            .finish(agent, self.job.pid, self.cancel)?;
        let extras = MigrateExtras {
            copies: request.settings.copies.or(Some(CopyMode::Memory)),
            addresses: Vec::new(),
        };
        let survey = agent
            .machine
            .survey_with(&request.target, &extras, &self.options())?;
        Ok(Survey {
            obstacles: self.judge(&survey.records, survey.obstacles)?,
            ..survey
        })
    }

    /// Adds the obstacles of a checkpoint to those of a migration. Returns the notes, or fails on any refusal.
    fn judge(
        &self,
        records: &[u8],
        mut all: Vec<ObstacleReport>,
    ) -> Result<Vec<ObstacleReport>, Failure> {
        all.retain(|one| one.refuses() || NOTES.iter().any(|note| note.code == one.code));
        // Records that form no tree have a refusal.
        if let Ok(tree) = own_tree(records) {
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
            all.extend(
                self.user
                    .map_or(Ok(Vec::new()), |user| user.judge(records))?,
            );
        }
        match all.iter().any(ObstacleReport::refuses) {
            true => Err(refusal(all).in_other_words("saved")),
            false => Ok(all),
        }
    }

    fn summary(&self, survey: &Survey) -> Result<Summary, Failure> {
        let tree = own_tree(&survey.records)?;
        let job: Vec<u32> = tree.processes.iter().map(Image::host_pid).collect();
        // They have passed their files on, and wait.
        let ancestors = process_tree::lineage(self.job.pid);
        Ok(Summary {
            release: crate::VERSION.to_owned(),
            frozen_at_ns: 0,
            host: HostFacts::from_bytes(&self.agent.machine.facts()?)
                .map_err(failure(FailureCode::SystemError))?,
            target: self.request.target.clone(),
            process: self.job.clone(),
            stopped: self.request.stops,
            settings: self.request.settings.clone(),
            shared_files: rewind::written_by_others(&tree, &ancestors, &job)
                .map_err(failure(FailureCode::SystemError))?,
        })
    }

    /// Runs the phases from `prepare` on. Returns the size and the downtime.
    fn write(
        &self,
        id: MigrationId,
        survey: &Survey,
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
        let (mut source, mut summary) = phases.run(Phase::Prepare, |_| {
            let mut source =
                agent
                    .machine
                    .source_to_save(id, &self.request.target, survey, self.user, stops)?;
            source.use_options(&self.options());
            source.finish_preparing()?;
            Ok((source, self.summary(survey)?))
        })?;
        if !stops {
            phases.run(Phase::Precopy, |phases| {
                self.precopy(source.as_mut(), &mut writer, survey, phases)
            })?;
        }
        writer.hurry();
        summary.frozen_at_ns = self.hold(source.as_mut(), phases)?;
        let description = phases.run(Phase::Transfer, |_| source.save(&mut writer))?;
        let frozen = if stops {
            Some(source)
        } else {
            source.abort().map(|()| None)?
        };
        let downtime_us = u64::try_from((realtime_ns() - summary.frozen_at_ns) / 1000).unwrap_or(0);
        let summary = serde_json::to_vec(&summary).map_err(failure(FailureCode::SystemError))?;
        let (bytes, baseline) = phases.run(Phase::Commit, |_| {
            let finished = writer
                .finish(&Description {
                    summary,
                    ..description
                })
                .map_err(unwritable)?;
            output.sync(self.cancel).map(|()| finished)
        })?;
        self.cancel.seal()?;
        match frozen {
            Some(source) => self.stop(id, source, output, phases)?,
            None => output.publish()?,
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
            connection: None,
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
        source.save_ahead(&rounds, writer, &mut |sent| {
            phases.report(Progress::Bytes {
                done: sent.bytes,
                total: survey.memory_bytes.max(sent.bytes),
            });
        })
    }

    /// Freezes and captures the processes, again if they are in a transient state. Returns the time of the freeze.
    fn hold(&self, source: &mut dyn Source, phases: &mut Phases<'_>) -> Result<i64, Failure> {
        let mut pauses = hold::pauses();
        loop {
            let frozen_at = realtime_ns();
            phases.run(Phase::Freeze, |_| {
                source.freeze(self.agent.options.freeze_deadline)
            })?;
            let captured = phases.run(Phase::Capture, |_| {
                let records = source.capture(None)?.records;
                self.judge(&records, self.agent.machine.admit(&records)?)
            });
            match (captured, pauses.next()) {
                (Err(failure), Some(pause)) if failure.code == FailureCode::NotMovable => {
                    source.thaw().map(|()| thread::sleep(pause))?
                }
                (captured, _) => return captured.map(|_| frozen_at),
            }
        }
    }

    fn stop(
        &self,
        id: MigrationId,
        source: Box<dyn Source>,
        output: &mut Output<'_>,
        phases: &mut Phases<'_>,
    ) -> Result<(), Failure> {
        let store = &self.agent.checkpoints;
        if let Some(stop) = output.stop().map_err(unwritable)? {
            store
                .begin_stop(id, &stop)
                .map_err(system_error("the state directory"))?;
        }
        let mut parked = source.commit().inspect_err(|_| store.end_stop(id))?;
        if let Err(mut failure) = output.publish() {
            // The fsync of the directory can fail after the rename.
            if let Err(error) = store.withdraw(id).or_else(|error| {
                if output.is_absent() {
                    Ok(())
                } else {
                    Err(error)
                }
            }) {
                failure.message += &format!("; {} may exist ({error}), so the job stays frozen until its directory works again", output.path());
                // Recovery adopts it.
                return Err(failure.owned_by(Owner::Unknown));
            }
            store.end_stop(id);
            return parked.thaw().and(Err(failure));
        }
        let killed = phases.run(Phase::Release, |_| parked.kill());
        killed
            .map(|()| store.end_stop(id))
            .map_err(|failure| failure.owned_by(Owner::Unknown))
    }
}
