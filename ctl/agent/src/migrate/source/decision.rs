// SPDX-License-Identifier: GPL-2.0
//! The commit on the source, and the phases after it.

use crate::agent::Agent;
use crate::journal::Entry;
use crate::machine::Parked;
use crate::machine::Source;
use crate::migrate::driver;
use crate::migrate::group::Unrecorded;
use crate::migrate::phases::Phases;
use crate::migrate::source::roll_back;
use crate::migrate::source::Decided;
use crate::migrate::source::Peer;
use crate::migrate::source::SourceRun;
use crate::shared::doubt::Doubt;
use crate::shared::doubt::Outcome;
use pmig_core::commit::State;
use pmig_core::phase::Phase;
use pmig_memory::postcopy::server::PageServer;
use pmig_net::link::Link;
use pmig_proto::Commit;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Owner;
use pmig_proto::Progress;
use pmig_proto::Released;
use pmig_proto::Role;
use pmig_proto::Running;
use pmig_proto::Settled;
use pmig_proto::Supplied;
use pmig_sys::sync::lock;
use std::time::Duration;
use std::time::Instant;

/// How long the destination may take to answer the commit before the migration is in doubt, and then to settle the arrival.
const RUNNING_LIMIT: Duration = Duration::from_secs(60);

/// How long the destination may take to report post-copy complete after it has stopped requesting pages.
const POSTCOPY_DONE_LIMIT: Duration = Duration::from_secs(2);
/// The interval between post-copy progress reports.
const STEP: Duration = Duration::from_millis(200);

/// The post-copy page server, and the total bytes that it has to serve.
type Served<'a> = Option<(&'a PageServer, u64)>;

/// Waits, without a time limit, until post-copy is complete. Returns the page wait.
fn wait_for_postcopy(link: &Link, served: Served<'_>, phases: &Phases<'_>) -> Result<u64, Failure> {
    let mut asked = Instant::now();
    loop {
        if let Some((server, total)) = served {
            let done = server.bytes().min(total);
            phases.report(Progress::Bytes { done, total });
        }
        if served.is_none_or(|(server, _)| !server.is_over()) {
            asked = Instant::now();
        }
        match link.receive_sealed_frame(STEP) {
            Err(failure)
                if failure.code == FailureCode::Timeout
                    && asked.elapsed() < POSTCOPY_DONE_LIMIT => {}
            frame => return Ok(frame?.parse::<Supplied>()?.page_wait_us),
        }
    }
}

/// Lists in the report and in `pmigctl status` that the destination has fallen silent after the thaw.
fn report_unsettled(agent: &Agent, migration: MigrationId, entry: &Entry, cause: &Failure) {
    let text = format!(
        "{} runs it, but has not confirmed that the arrival is settled: {}; see `pmigctl status` there",
        entry.peer.host, cause.message
    );
    match agent.machine.ties() {
        Some(table) => table.failures.report(migration, entry.pid, &text),
        None => tracing::error!("{text}"),
    }
}

impl SourceRun<'_> {
    /// Commits and runs the remaining phases.  `pid` is that of the first process.
    pub(super) fn decide(
        &mut self,
        source: Box<dyn Source>,
        peer: &Peer,
        pid: u32,
        served: Served<'_>,
    ) -> Result<Decided, Failure> {
        let (agent, cancel, migration) = (self.agent, self.cancel, self.migration);
        let (entry, group) = (self.entry(peer, pid), self.group);
        let mut source = Some(source);
        let mut parked: Option<Box<dyn Parked>> = None;
        let mut decided = false;
        let committed = self.phases.run(Phase::Commit, |_| {
            self.data.verify()?;
            cancel.seal()?;
            let Some(source) = source.take() else {
                return Err(Failure::new(FailureCode::SystemError, "no process"));
            };
            driver::commit(source, &mut parked, || {
                let fenced = self.data.fence();
                self.data.keep();
                fenced.map_err(|failure| Unrecorded {
                    failure,
                    may_exist: false,
                })?;
                group.record(&agent.journal, (migration, entry.clone()))
            })?;
            decided = true;
            Ok(())
        });
        let result = match (committed, source, decided) {
            (Ok(()), ..) => self.hand_over(&mut parked, &entry, peer, served),
            (Err(failure), Some(source), _) => return Err(roll_back(source, failure)),
            (Err(failure), None, false) if parked.is_none() => return Err(failure),
            (Err(failure), ..) => Err(failure),
        };
        match result {
            Ok(decided) => Ok(decided),
            Err(failure) if agent.is_ended() => Err(failure.owned_by(Owner::Unknown)),
            Err(failure) => {
                // The old connection is useless, and closing it tells the destination so.
                peer.link.close();
                self.wait_for_outcome(parked, entry, !decided, failure)
            }
        }
    }

    /// Sends the commit to the destination, and kills the frozen copy once the process runs there.
    fn hand_over(
        &mut self,
        parked: &mut Option<Box<dyn Parked>>,
        entry: &Entry,
        peer: &Peer,
        served: Served<'_>,
    ) -> Result<Decided, Failure> {
        let (agent, migration) = (self.agent, self.migration);
        let running = self.phases.run(Phase::Thaw, |_| {
            peer.link.send(&Commit)?;
            peer.link.receive_sealed::<Running>(RUNNING_LIMIT)
        })?;
        let page_wait_us =
            self.phases
                .run(Phase::Postcopy, |phases| match running.is_supplied {
                    true => wait_for_postcopy(&peer.link, served, phases),
                    false => Ok(0),
                })?;
        self.phases.run(Phase::Release, |_| {
            let remains = parked.as_mut().map_or(Ok(None), |copy| copy.kill())?;
            *parked = None;
            agent.journal.write(
                migration,
                Entry {
                    state: State::Done,
                    ..entry.clone()
                },
            )?;
            // If this is lost, the destination only keeps its journal entry for longer than necessary.
            let _ = peer.link.send(&Released);
            if let Err(failure) = peer.link.receive_sealed::<Settled>(RUNNING_LIMIT) {
                report_unsettled(agent, migration, entry, &failure);
            }
            Ok(Decided {
                thawed_at_ns: Some(running.thawed_at_ns),
                page_wait_us,
                remains,
            })
        })
    }

    /// Handles a migration that is or may be committed but whose outcome is unknown: registers it as in doubt, with its
    /// frozen copy, and waits a limited time for the outcome.
    fn wait_for_outcome(
        &mut self,
        parked: Option<Box<dyn Parked>>,
        entry: Entry,
        manual: bool,
        failure: Failure,
    ) -> Result<Decided, Failure> {
        let agent = self.agent;
        let mut doubt = Doubt::new(
            self.migration,
            entry,
            parked,
            agent.options.doubt_first_delay,
        );
        doubt.manual = manual;
        doubt.last_error.clone_from(&failure.message);
        let doubt = agent.doubts.add(doubt);
        match agent.doubts.wait(&doubt, agent.options.doubt_wait) {
            Some(Outcome::OnDestination) => Ok(Decided {
                remains: lock(&doubt).remains.take(),
                ..Decided::default()
            }),
            Some(Outcome::OnSource) => Err(failure.owned_by(Owner::SourceRunning)),
            None => {
                let message = format!(
                    "{}; the outcome of migration {} is not known yet",
                    failure.message, self.migration
                );
                Err(Failure { message, ..failure }.owned_by(Owner::Unknown))
            }
        }
    }

    fn entry(&self, peer: &Peer, pid: u32) -> Entry {
        Entry {
            role: Role::Source,
            state: State::Committed,
            pid,
            peer: self.address.clone(),
            peer_journal: peer.welcome.journal,
        }
    }
}
