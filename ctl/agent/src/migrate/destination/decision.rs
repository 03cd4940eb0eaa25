// SPDX-License-Identifier: GPL-2.0
//! The destination's part in the commit: it gets ready, and carries out the source's decision.

use crate::commit::switchover;
use crate::history::name_of;
use crate::history::HistoryRecord;
use crate::journal::Entry;
use crate::machine::Destination;
use crate::machine::Parked;
use crate::machine::Thawed;
use crate::migrate::destination::DestinationRun;
use crate::shared::doubt;
use crate::shared::doubt::Doubt;
use pmig_core::commit::State;
use pmig_core::phase::Phase;
use pmig_net::transport::Connection;
use pmig_proto::Abort;
use pmig_proto::Commit;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Owner;
use pmig_proto::Ready;
use pmig_proto::Released;
use pmig_proto::Role;
use pmig_proto::Running;
use pmig_proto::Settled;
use pmig_proto::Supplied;
use pmig_proto::Target;
use pmig_wire::message::MessageKind;
use std::cell::OnceCell;
use std::time::Duration;

/// How long to wait for the source's `Released`, which does not affect the outcome.
const RELEASED_LIMIT: Duration = Duration::from_secs(10);

/// How long to wait for the source's decision before querying it.
const DECISION_LIMIT: Duration = Duration::from_secs(30);

impl DestinationRun<'_> {
    /// Returns a copy whose first process is `pid`, and whose outcome the source decides.
    fn doubt(&self, pid: u32, parked: Option<Box<dyn Parked>>) -> Doubt {
        let entry = Entry {
            role: Role::Destination,
            state: State::Ready,
            pid,
            peer: self.peer.clone(),
            peer_journal: self.hello.journal,
        };
        Doubt::new(
            self.migration,
            entry,
            parked,
            self.agent.options.doubt_first_delay,
        )
    }

    /// Journals `ready` around `restore`, and `aborted` if that fails. The entry has no effect until the source receives `Ready`,
    /// so the pause need not wait for it.
    pub(super) fn journaled<T>(
        &mut self,
        pid: u32,
        restore: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (agent, mut intent) = (self.agent, self.doubt(pid, None));
        let written = agent.journal.write(self.migration, intent.entry.clone());
        written.map_err(|error| {
            self.abort_first(Failure::from(error).in_phase(Phase::Prepare.name()))
        })?;
        let failure = match restore(self) {
            Ok(restored) => return Ok(restored),
            Err(failure) => self.abort_first(failure),
        };
        let noted = agent.journal.entry(self.migration, Role::Destination);
        if noted.is_some_and(|entry| entry.state == State::Ready)
            && !agent.is_ended()
            && let Err(undo) = intent.give_up_here(agent)
        {
            tracing::warn!(%undo, "cannot journal the abort");
        }
        Err(failure)
    }

    /// Finishes the restore, and parks the processes so that they outlive this agent. On failure the source has not been told
    /// `ready`, so the copy is killed or left in `held`.
    pub(super) fn rebuild(
        &mut self,
        held: &mut Option<Box<dyn Destination>>,
        postcopy: Vec<Box<dyn Connection>>,
    ) -> Result<(Doubt, Ready), Failure> {
        let agent = self.agent;
        let unbuilt = || Failure::new(FailureCode::SystemError, "no process was restored");
        let mut made = None;
        let result = self.phases.run(Phase::Rebuild, |_| {
            // It opens the changed files, which restored leases and inotify watches would notice.
            self.data.sync()?;
            let ready = held.as_mut().ok_or_else(unbuilt)?.rebuild(postcopy)?;
            self.data.verify()?;
            made = Some((held.take().ok_or_else(unbuilt)?.commit()?, ready));
            self.data.keep();
            // From here on only the source decides.
            self.cancel.seal()
        });
        let made = made.map(|(parked, ready)| (self.doubt(parked.pid(), Some(parked)), ready));
        match (result, made) {
            (Ok(()), Some(made)) => Ok(made),
            (Ok(()), None) => Err(unbuilt()),
            (Err(failure), Some((mut doubt, _))) if !agent.is_ended() => {
                if let Err(undo) = doubt.give_up_here(agent) {
                    tracing::warn!(%undo, "cannot kill the abandoned copy");
                }
                Err(failure)
            }
            (Err(failure), _) => Err(failure),
        }
    }

    /// Sends `Ready`, waits for the decision and carries it out.
    pub(super) fn decide(
        mut self,
        (mut doubt, ready): (Doubt, Ready),
        workload: Option<String>,
    ) -> Result<(), Failure> {
        let agent = self.agent;
        let heard = self.wait_for_decision(&ready);
        let settled = heard.and_then(|decision| match decision {
            Ok(Commit) => self.thaw(&mut doubt, workload),
            Err(abort) => {
                doubt.give_up_here(agent)?;
                tracing::info!(failure = %abort, "the source kept the process");
                Ok(())
            }
        });
        if let Err(failure) = settled {
            if !agent.is_ended() && doubt.parked.is_some() {
                doubt.last_error.clone_from(&failure.message);
                agent.doubts.add(doubt);
            }
            return Err(failure.owned_by(Owner::Unknown));
        }
        Ok(())
    }

    /// Returns the source's commit, or its reason for aborting.
    fn wait_for_decision(&mut self, ready: &Ready) -> Result<Result<Commit, Failure>, Failure> {
        let link = self.link;
        self.phases.run(Phase::Commit, |_| {
            link.send(ready)?;
            match link.receive_sealed_frame(DECISION_LIMIT)? {
                frame if frame.kind == MessageKind::Abort => Ok(Err(frame.parse::<Abort>()?.0)),
                frame => Ok(Ok(frame.parse::<Commit>()?)),
            }
        })
    }

    fn thaw(&mut self, doubt: &mut Doubt, workload: Option<String>) -> Result<(), Failure> {
        let (agent, link, migration) = (self.agent, self.link, self.migration);
        // If the connection fails from here on, the source can query the outcome.
        let told = OnceCell::new();
        let tell = |thawed_at_ns, is_supplied| {
            let running = Running {
                thawed_at_ns,
                is_supplied,
            };
            *told.get_or_init(|| link.send(&running).is_ok())
        };
        // Ties and forwarded clients wait for the source's kill, which must not wait for syncs, systemd or an engine.
        let runs = |thawed: Thawed| {
            if !thawed.has_missing_pages {
                tell(thawed.at_ns, false);
            }
        };
        let outcome = self.phases.run(Phase::Thaw, |_| {
            doubt.run_within(agent, DECISION_LIMIT, &runs)
        })?;
        if outcome != doubt::Outcome::OnDestination {
            let cause = &doubt.last_error;
            let message =
                format!("the restored process could not be thawed and was killed: {cause}");
            return Err(Failure::new(FailureCode::RestoreFailed, message));
        }
        let transfer = agent.postcopy_table.get(migration);
        let mut hears = tell(doubt.thawed_at_ns, transfer.is_some());
        self.phases.run(Phase::Postcopy, |_| {
            agent.postcopy_table.wait(agent, migration)?;
            if let Some(transfer) = transfer {
                let page_wait_us = transfer.page_wait().as_micros() as u64;
                hears = link.send(&Supplied { page_wait_us }).is_ok();
            }
            Ok(())
        })?;
        let pid = doubt.entry.pid;
        let name = workload.unwrap_or_else(|| name_of(&Target::Process(pid)));
        agent.remember(
            HistoryRecord {
                migration: Some(migration),
                ..HistoryRecord::now(pid, &self.source_name(), Role::Destination)
            },
            vec![name],
            None,
        );
        if hears {
            // The source reports it if this is lost.
            let _ = link.send(&Settled);
        }
        self.phases.run(Phase::Release, |_| {
            if hears && link.receive_sealed::<Released>(RELEASED_LIMIT).is_ok() {
                switchover::release(agent, migration)?;
            } else {
                switchover::end_arrival(agent, migration);
            }
            Ok(())
        })
    }
}
