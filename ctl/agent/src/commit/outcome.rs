// SPDX-License-Identifier: GPL-2.0
//! Carries out the outcome of a migration: journals it, then thaws or kills the local copy.

use pmig_core::commit::State;
use pmig_memory::postcopy::server::PageServer;
use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Owner;
use pmig_proto::Purpose;
use std::sync::Once;
use std::time::Duration;

use crate::agent::Agent;
use crate::api::checkpoint::PEER;
use crate::commit::switchover::settle_source;
use crate::journal::Entry;
use crate::machine::Thawed;
use crate::peer::connect_for;
use crate::shared::doubt::Doubt;
use crate::shared::doubt::Outcome;
use crate::shared::thaw_barrier::Verdict;
use crate::shared::thaw_barrier::THAWS_LIMIT;

impl Doubt {
    fn note(&self, agent: &Agent, state: State) -> Result<(), Failure> {
        Ok(agent.journal.write(
            self.migration,
            Entry {
                state,
                ..self.entry.clone()
            },
        )?)
    }

    /// Thaws the local copy.
    fn thaw(&mut self, runs: &dyn Fn(Thawed)) -> Result<(), Failure> {
        if let Some(parked) = &mut self.parked {
            self.thawed_at_ns = parked.thaw(runs)?;
        }
        Ok(())
    }

    /// Kills the local copy.
    pub(crate) fn kill(&mut self, agent: &Agent) -> Result<(), Failure> {
        if let Some(parked) = &mut self.parked {
            self.remains = parked
                .kill()?
                .inspect(|remains| agent.remember_remains(self.migration, remains));
        }
        Ok(())
    }

    /// On the source: serves post-copy pages to the process, which runs on the destination.
    pub(crate) fn serve(&mut self, agent: &Agent) -> Result<(), Failure> {
        self.delay = agent.options.doubt_first_delay;
        if self.server.as_ref().is_some_and(|server| !server.is_over()) {
            return Ok(());
        }
        self.server = None;
        let Some(parked) = &self.parked else {
            let text = "the process is in post-copy on the destination, but its pages on the source are gone";
            return Err(Failure::new(FailureCode::ProcessDied, text));
        };
        let (peer, migration, cancel) = (&self.entry.peer, self.migration, Cancel::new());
        let connect = || connect_for(agent, peer, Purpose::Memory(migration), &cancel);
        self.server = Some(PageServer::new(connect)?.serve(parked.memory()?));
        Ok(())
    }

    /// On the source: kills the local copy, because the process runs on the destination.
    pub(crate) fn is_running_there(&mut self, agent: &Agent) -> Result<Outcome, Failure> {
        self.server = None;
        self.kill(agent)?;
        self.parked = None;
        settle_source(agent, self.migration, pmig_switchover::Outcome::Committed)?;
        self.note(agent, State::Done)?;
        Ok(Outcome::OnDestination)
    }

    /// On the source: thaws the local copy, because the process never ran on the destination and never will.
    pub(crate) fn never_ran_there(&mut self, agent: &Agent) -> Result<Outcome, Failure> {
        self.note(agent, State::Aborted)?;
        if self.parked.is_none() {
            tracing::error!(migration = %self.migration, "the process is lost: neither side has a copy");
            settle_source(agent, self.migration, pmig_switchover::Outcome::Aborted)?;
        }
        self.thaw(&|_| {})?;
        self.parked = None;
        Ok(Outcome::OnSource)
    }

    /// [`Self::run_within`], without a wait.
    pub(crate) fn run_here(&mut self, agent: &Agent) -> Result<Outcome, Failure> {
        self.run_within(agent, Duration::ZERO, &|_| {})
    }

    /// On the destination: takes ownership of the process and thaws it. Fails with `InDoubt` if the others of its group
    /// are not prepared within `limit`. For `runs`, see [`crate::machine::Parked::thaw`].
    pub(crate) fn run_within(
        &mut self,
        agent: &Agent,
        limit: Duration,
        runs: &dyn Fn(Thawed),
    ) -> Result<Outcome, Failure> {
        if self.is_given_up {
            // Its files and addresses have already been removed.
            return self.give_up_here(agent);
        }
        let in_doubt = |text| Failure::new(FailureCode::InDoubt, text).owned_by(Owner::Unknown);
        let group = || agent.journal.group(self.migration, &self.entry);
        // The checkpoints of a group have met before.
        let members = group();
        let has_siblings = members.len() > 1 && self.entry.peer.host != PEER;
        if has_siblings {
            let prepare = || {
                self.parked
                    .iter_mut()
                    .try_for_each(|parked| parked.prepare_thaw())
            };
            match agent
                .thaw_barrier
                .pass(self.migration, group, prepare, limit)
            {
                Some(Verdict::Run) => {}
                Some(Verdict::GiveUp(cause)) => {
                    tracing::warn!(migration = %self.migration, cause, "the pod could not be thawed");
                    self.last_error = cause;
                    return self.give_up_here(agent);
                }
                None => return Err(in_doubt("it waits for the rest of its pod".to_owned())),
            }
        }
        // A retry says nothing of the others, whose thaws may fail too.
        let leads = has_siblings && !self.is_stuck;
        agent
            .journal
            .write_running(self.migration, &self.entry, leads)?;
        let (migration, entry, registered) = (self.migration, self.entry.clone(), Once::new());
        let register = || {
            if entry.peer.host != PEER {
                let residents = &agent.cluster.residents;
                registered.call_once(|| residents.arrived(migration, entry.pid, &entry.peer.host));
            }
        };
        // The source may recall the job as soon as it has been told.
        let thawed = self.thaw(&|thawed| {
            // What follows would compete with the thaws of the others, for the disk and the CPUs.
            if has_siblings {
                let limit = limit.min(THAWS_LIMIT);
                agent.thaw_barrier.await_thaws(migration, &members, limit);
            }
            if !thawed.has_missing_pages {
                register();
            }
            runs(thawed);
        });
        if let Err(failure) = thawed {
            if has_siblings {
                self.is_stuck = true;
                // After a reboot `running` would make the source kill the only copy.
                self.note(agent, State::Ready)?;
                return Err(in_doubt(format!(
                    "its pod runs on the destination, where its thaw is retried until `pmigctl resolve` kills that copy: {failure}"
                )));
            }
            // It has not run, and once `aborted` is journaled it never will, so the source may resume its copy.
            tracing::warn!(migration = %self.migration, %failure, "the process could not be thawed");
            self.last_error = failure.message;
            return self.give_up_here(agent);
        }
        agent.thaw_barrier.leave(self.migration);
        if let Some(supply) = self.parked.take().and_then(|parked| parked.postcopy()) {
            agent.postcopy_table.add(self.migration, supply);
        }
        register();
        Ok(Outcome::OnDestination)
    }

    /// On the destination: kills the local copy, because the source keeps the process.
    pub(crate) fn give_up_here(&mut self, agent: &Agent) -> Result<Outcome, Failure> {
        self.note(agent, State::Aborted)?;
        agent.thaw_barrier.leave(self.migration);
        self.is_given_up = true;
        self.kill(agent)?;
        self.parked = None;
        Ok(Outcome::OnSource)
    }
}
