// SPDX-License-Identifier: GPL-2.0
//! Restores one checkpoint. A failure changes nothing until the checkpoint is claimed (recorded as restored), directly
//! before the thaw.

use crate::api::checkpoint::RestoreReport;
use crate::api::checkpoint::PEER;
use crate::checkpoint::claims::Claims;
use crate::checkpoint::prepare::prepare;
use crate::checkpoint::prepare::Prepared;
use crate::checkpoint::restore_order::Restore;
use crate::checkpoint::saved::Saved;
use crate::checkpoint::saved::Summary;
use crate::clock::realtime_ns;
use crate::host::common::failure;
use crate::journal::Entry;
use crate::machine::Destination;
use crate::machine::Parked;
use crate::migrate::phases::Observer;
use crate::migrate::phases::Phases;
use crate::plan::ArrivalPlan;
use crate::risks;
use crate::shared::doubt::Doubt;
use crate::shared::doubt::Outcome;
use crate::shared::folder::act;
use crate::shared::thaw_barrier::THAWS_LIMIT;
use pmig_core::commit::State;
use pmig_core::obstacle::unit::PID_PUBLISHED;
use pmig_core::phase::Phase;
use pmig_host::stored_process::Process;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::unix::UnixConnection;
use pmig_net::transport::Connection;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Ready;
use pmig_proto::Role;
use pmig_resources::private_copies::transfer::Server;
use pmig_resources::ties::checkpoint::CallerSetup;
use pmig_runtime::container::transfer::Parts;
use pmig_state::checkpoint::feed::feed;
use pmig_state::checkpoint::put_back;
use pmig_sys::credentials;
use pmig_ties::caller::CallerDeputy;

use std::io;
use std::io::BufWriter;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::Duration;

/// A job that runs again. Its memory may still be loading.
pub(crate) struct Restored {
    pub(crate) id: MigrationId,
    pub(crate) job: Process,
    pub(crate) summary: Summary,
    pub(crate) report: RestoreReport,
    pub(crate) deputy: Option<(CallerDeputy, CallerSetup)>,
}

impl Restore<'_> {
    pub(crate) fn run(
        &self,
        open: impl FnOnce() -> Result<Saved, Failure>,
        observer: Observer<'_>,
    ) -> Result<Restored, Failure> {
        let (agent, begin) = (self.agent, realtime_ns());
        let id = match self.group {
            Some(member) => member.id,
            None => {
                agent.options.cordon.ensure_lifted()?;
                MigrationId::random().map_err(failure(FailureCode::SystemError))?
            }
        };
        let _active = agent.registry.begin(
            id,
            Role::Destination,
            0,
            PEER.to_owned(),
            self.cancel.clone(),
        )?;
        let _span = tracing::info_span!("restore", %id).entered();
        let mut phases = Phases::new(agent, Role::Destination, id, self.cancel.clone(), observer);
        // Damage that showed only after the thaw would cost the claim, and the job would have changed its files.
        let mut saved = phases.run(Phase::Negotiate, |_| open())?;
        let mut claims = Claims::check(agent, &saved, self.request, self.folder, self.user)?;
        let prepared = phases.run(Phase::Admit, |_| {
            prepare(self, &mut saved, claims.was_restored)
        })?;
        self.await_group()?;
        let (vessel, rebuilt) = self.build(id, &saved, &prepared, &mut phases)?;
        let mut notes = rebuilt.notes.clone();
        if self.request.caller.is_some() && prepared.caller.is_none() {
            notes.push(
                "it runs detached: it is a service or a container, or has namespaces of its own"
                    .to_owned(),
            );
        }
        let job = agent
            .machine
            .identify(vessel.pid())
            .map_err(system_error("the restored process"))?;
        let table = agent
            .machine
            .ties()
            .zip(saved.tree.ties.image.as_ref())
            .filter(|_| prepared.caller.is_some());
        let deputy =
            table.map(|(table, image)| CallerDeputy::expect(table, id, self.caller, image));
        let deputy = deputy
            .transpose()
            .map_err(system_error("the record of the relay"))?;
        let mut parked = vessel.commit()?;
        let committed = phases.run(Phase::Commit, |_| {
            self.cancel.seal()?;
            claims.take(id, &prepared.hostname, &job)?;
            let rewind = || {
                let user = saved
                    .tree
                    .file_credentials()
                    .filter(|_| !prepared.rewinds.is_empty());
                let _user = credentials::assume(user.as_ref())?;
                put_back::apply(&prepared.rewinds, &saved.checkpoint)
            };
            act(self.user, rewind).map_err(failure(FailureCode::RestoreFailed))?;
            let Some(member) = self.group else {
                return Ok(());
            };
            self.await_group()?;
            parked.prepare_thaw()?;
            member.group.lead(member.index, self.cancel, || {
                (member.release)();
                Ok(())
            })
        });
        if let Err(failure) = committed {
            return parked.kill().and(Err(failure));
        }
        let thawed_at = phases.run(Phase::Thaw, |_| {
            self.thaw(id, parked).inspect(|_| claims.keep())
        })?;
        let report = RestoreReport {
            checkpoint: saved.checkpoint.id(),
            pid: job.pid,
            start_us: u64::try_from((thawed_at - begin) / 1000).unwrap_or(0),
            lazy_bytes: prepared.captured.later_bytes,
            phases: phases.into_times(),
            obstacles: prepared.notes,
            notes,
        };
        Ok(Restored {
            id,
            job,
            summary: saved.summary,
            report,
            deputy: deputy.zip(prepared.caller),
        })
    }

    fn await_group(&self) -> Result<(), Failure> {
        self.group
            .map_or(Ok(true), |member| member.group.agree(true, self.cancel))
            .map(drop)
    }

    fn build(
        &self,
        id: MigrationId,
        saved: &Saved,
        prepared: &Prepared,
        phases: &mut Phases<'_>,
    ) -> Result<(Box<dyn Destination>, Ready), Failure> {
        let (
            agent,
            Prepared {
                captured,
                allowance,
                ..
            },
        ) = (self.agent, prepared);
        let container = Parts {
            archive: &saved.checkpoint.description.container,
            stream: None,
            staged: &[],
        };
        let plan = ArrivalPlan {
            source: Some(PeerAddress {
                host: prepared.hostname.clone(),
                port: agent.port(),
            }),
            source_cpu: Some(saved.summary.host.cpu.clone()),
            checkpoint: Some(saved.checkpoint.clone()),
            may_defer: true,
            may_lose_pid: risks::has(&prepared.notes, &PID_PUBLISHED),
            ..ArrivalPlan::new(id, &captured.records, allowance)
        };
        let mut vessel = phases.run(Phase::Prepare, |_| {
            let turn = self.group.filter(|member| member.takes_turn);
            turn.map_or(Ok(()), |member| {
                member.group.wait_for_turn(member.index, self.cancel)
            })?;
            let vessel = agent.machine.destination(&plan, container)?;
            turn.inspect(|member| member.group.end_turn());
            Ok(vessel)
        })?;
        // Before the vessel is dropped, which fails the members that wait for its sockets.
        let rebuilt = self
            .fill(id, vessel.as_mut(), saved, prepared, phases)
            .inspect_err(|_| {
                self.group.inspect(|member| member.group.fail(member.index));
            })?;
        Ok((vessel, rebuilt))
    }

    fn fill(
        &self,
        id: MigrationId,
        vessel: &mut dyn Destination,
        saved: &Saved,
        prepared: &Prepared,
        phases: &mut Phases<'_>,
    ) -> Result<Ready, Failure> {
        self.await_group()?;
        // A new terminal takes the lowest free number, which another member may need.
        let goes_last = saved.tree.ties.image.is_some() && saved.tree.terminals.is_empty();
        if goes_last {
            self.await_group()?;
        }
        phases.run(Phase::Capture, |_| {
            if let Some(files) = &prepared.private_copies {
                let open = |id| files.open(&saved.checkpoint, &saved.tree, id).map(Some);
                let mut server = Server::default();
                vessel.fetch_private_copies(&mut |request| server.reply(request, open))?;
            }
            vessel.build(&prepared.captured, None)
        })?;
        if !goes_last {
            self.await_group()?;
        }
        self.agent
            .registry
            .set_pid(id, Role::Destination, vessel.pid());
        phases.run(Phase::Transfer, |_| self.load(vessel, saved))?;
        phases.run(Phase::Rebuild, |_| vessel.rebuild(Vec::new()))
    }

    /// Gives the vessels their files and pages.
    fn load(&self, vessel: &mut dyn Destination, saved: &Saved) -> Result<(), Failure> {
        let (wanted, failed) = (vessel.wanted()?, system_error("loading the checkpoint"));
        let (stream, to) = UnixStream::pair().map_err(&failed)?;
        let connection = UnixConnection {
            stream,
            peer: String::new(),
        };
        let _guard = self.cancel.guard(&connection).map_err(&failed)?;
        thread::scope(|scope| {
            let feeder = scope.spawn(|| {
                feed(
                    &saved.checkpoint,
                    &saved.tree,
                    &wanted,
                    &mut BufWriter::with_capacity(64 << 10, to),
                )
            });
            let received = vessel.transfer(&connection);
            connection.shutdown();
            self.cancel.check()?;
            match feeder.join() {
                Ok(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(failed(error)),
                _ => received.map(drop),
            }
        })
    }

    /// Thaws the job as after a migration, so that the next agent completes that after a crash. Returns the time.
    fn thaw(&self, id: MigrationId, parked: Box<dyn Parked>) -> Result<i64, Failure> {
        let entry = Entry {
            role: Role::Destination,
            state: State::Released,
            pid: parked.pid(),
            peer: PeerAddress {
                host: PEER.to_owned(),
                port: 0,
            },
            peer_journal: self.agent.journal.id(),
        };
        let mut doubt = Doubt::new(id, entry.clone(), Some(parked), Duration::ZERO);
        // What follows a thaw would compete with those of the others.
        let runs = |_| {
            if let Some(member) = self.group {
                member.group.await_thaws(THAWS_LIMIT);
            }
        };
        if doubt.run_within(self.agent, Duration::ZERO, &runs)? != Outcome::OnDestination {
            return Err(Failure::new(
                FailureCode::RestoreFailed,
                "the restored process could not be thawed and was killed",
            ));
        }
        if let Err(error) = self.agent.journal.write(id, entry) {
            tracing::warn!(%error, "cannot journal the end of a restore");
        }
        Ok(doubt.thawed_at_ns)
    }
}
