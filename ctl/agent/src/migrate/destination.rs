// SPDX-License-Identifier: GPL-2.0
//! The destination's side of a migration, from the handshake to the `Released` message.

use crate::agent::Agent;
use crate::commit::doubt;
use crate::commit::doubt::Doubt;
use crate::config::PeerPolicy;
use crate::history::HistoryRecord;
use crate::journal::Entry;
use crate::machine::Captured;
use crate::machine::Destination;
use crate::migrate::container_image;
use crate::migrate::page_link::PageLink;
use crate::migrate::phases::Phases;
use crate::migrate::private_copies;
use crate::migrate::source::no_store;
use crate::migrate::source::reason_or;
use crate::peer;
use crate::policy;
use crate::policy::max_records;
use crate::policy::Allowance;
use crate::registry::ActiveGuard;
use crate::survey::Survey;
use crate::ties;
use pmig_core::commit::State;
use pmig_core::phase::Phase;
use pmig_host::found::Found;
use pmig_net::cancel::Cancel;
use pmig_net::link::Link;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::listed;
use pmig_proto::Abort;
use pmig_proto::Capture;
use pmig_proto::Commit;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Frame;
use pmig_proto::Hello;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Obstacles;
use pmig_proto::Offer;
use pmig_proto::Owner;
use pmig_proto::PagesSent;
use pmig_proto::Prepare;
use pmig_proto::Prepared;
use pmig_proto::Ready;
use pmig_proto::Released;
use pmig_proto::Role;
use pmig_proto::Running;
use pmig_proto::Side;
use pmig_proto::Supplied;
use pmig_proto::SuppliedAfter;
use pmig_proto::TimeReply;
use pmig_proto::TimeRequest;
use pmig_runtime::container::transfer::Parts;
use pmig_runtime::container::transfer::Stream;
use pmig_state::memory::page_store::PageStore;
use pmig_state::memory::postcopy::receiver::POSTCOPY_CONNECTIONS;
use pmig_state::memory::strategy::MAX_STREAMS;
use pmig_state::resources::container;
use pmig_state::resources::homefs;
use pmig_sys::kernel::PageTotals;
use pmig_wire::message::MessageKind;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::RecvTimeoutError;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How long the source may take between two steps that need no real work.
const STEP_LIMIT: Duration = Duration::from_secs(60);
/// How long to wait for the source's `Released`, which does not affect the outcome.
const RELEASED_LIMIT: Duration = Duration::from_secs(10);
/// How long to wait for the source's decision before querying it.
const DECISION_LIMIT: Duration = Duration::from_secs(30);

/// Receives a migration on `connection`, after the handshake.
pub(crate) fn receive_migration(
    agent: &Agent,
    connection: Box<dyn Connection>,
    hello: &Hello,
    migration: MigrationId,
    cancel: Cancel,
    active: &ActiveGuard<'_>,
    policy: &PeerPolicy,
) -> Result<(), Failure> {
    let peer = PeerAddress {
        host: connection.peer(),
        port: hello.port,
    };
    let span = tracing::info_span!("migration", %migration, role = "destination", peer = %peer);
    let _entered = span.enter();
    let mut phases = Phases::new(agent, Role::Destination, migration, cancel.clone(), &|_| {});
    phases.set_connection(connection.as_ref())?;
    let link = Link::start(connection, agent.options.link, cancel.clone())
        .map_err(pmig_proto::system_error("the connection"))?;
    let result = DestinationRun {
        agent,
        link: &link,
        hello,
        peer,
        migration,
        cancel,
        active,
        policy,
        phases,
        has_private_copies: false,
        lacks_image: false,
    }
    .run()
    .map_err(|failure| failure.on(Side::Destination));
    if let Err(failure) = &result {
        abort(agent, &link, failure);
    }
    result
}

/// Sends the source the reason for aborting, if the link is still up.
fn abort(agent: &Agent, link: &Link, failure: &Failure) {
    if !agent.is_ended() {
        let _ = link.send(&Abort(failure.clone()));
    }
}

/// Answers an inspection: reports this host's obstacles to an offered process.
pub(crate) fn inspect(
    agent: &Agent,
    connection: Box<dyn Connection>,
    hello: &Hello,
) -> Result<(), Failure> {
    let peer = connection.identity();
    let source = PeerAddress {
        host: connection.peer(),
        port: hello.port,
    };
    let link = Link::start(connection, agent.options.link, Cancel::new())
        .map_err(pmig_proto::system_error("the connection"))?;
    let look = || {
        let mut obstacles = agent.machine.compare(&hello.facts, Role::Destination)?;
        let policy = agent.options.config.read()?.peer(&peer);
        let (_, survey) = receive_offer(&link, &policy)?;
        policy::ensure_permitted(&policy)?;
        agent.options.cordon.ensure_lifted()?;
        obstacles.extend(judge(agent, &policy, &survey, &source)?.1);
        link.send(&Obstacles(listed(obstacles)))
    };
    let result = look().map_err(|failure: Failure| failure.on(Side::Destination));
    if let Err(failure) = &result {
        let _ = link.send(&Abort(failure.clone()));
    }
    // The peer closes the connection once it has read the answer.
    let _ = link.receive::<Abort>(STEP_LIMIT);
    result
}

/// Returns the limits that apply to the offered processes, and this host's obstacles to them.
fn judge(
    agent: &Agent,
    policy: &PeerPolicy,
    survey: &Survey,
    source: &PeerAddress,
) -> Result<(Allowance, Vec<ObstacleReport>), Failure> {
    let (allowance, mut all) = Allowance::choose(policy, survey)?;
    let is_allowed = !all.iter().any(ObstacleReport::refuses);
    // The check creates their mounts and network namespaces on trial. Skip it for a peer that may not send them.
    if !is_allowed && policy.users.is_some() {
        return Ok((allowance, all));
    }
    let without = allowance
        .unprivileged
        .as_ref()
        .and_then(|_| homefs::restore::decline(&survey.records));
    let narrowed = without.map(|(records, notes)| {
        all.extend(notes.iter().map(Found::report));
        Survey {
            records,
            ..survey.clone()
        }
    });
    let (found, unreachable) = thread::scope(|scope| {
        let call = || ties::service::home_unreachable(agent, &survey.records, source);
        let call = is_allowed.then(|| scope.spawn(call));
        let found = agent.machine.receive(narrowed.as_ref().unwrap_or(survey));
        (
            found,
            call.map(|call| {
                call.join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            }),
        )
    });
    all.extend(found?);
    if !all.iter().any(ObstacleReport::refuses) {
        all.extend(unreachable.flatten());
    }
    Ok((allowance, all))
}

/// Answers time requests until an offer arrives, then receives its records.
fn receive_offer(link: &Link, policy: &PeerPolicy) -> Result<(Offer, Survey), Failure> {
    let begin = Instant::now();
    loop {
        let limit = STEP_LIMIT.checked_sub(begin.elapsed()).unwrap_or_default();
        let frame = link.receive_frame(limit)?;
        if frame.kind == MessageKind::TimeRequest {
            frame.parse::<TimeRequest>()?;
            link.send(&TimeReply {
                realtime_ns: peer::realtime_ns(),
            })?;
        } else {
            return take_offer(link, &frame, policy);
        }
    }
}

/// Parses an offer and receives its records.
fn take_offer(link: &Link, frame: &Frame, policy: &PeerPolicy) -> Result<(Offer, Survey), Failure> {
    let offer: Offer = frame.parse()?;
    let records = link.receive_records(offer.length, max_records(policy), STEP_LIMIT)?;
    let survey = Survey {
        pid: offer.pid,
        records,
        obstacles: Vec::new(),
        memory_bytes: offer.memory_bytes,
        copies: None,
        is_odd: false,
        user: offer.user.clone(),
    };
    Ok((offer, survey))
}

/// The destination's side of one migration.
struct DestinationRun<'a> {
    agent: &'a Agent,
    link: &'a Link,
    hello: &'a Hello,
    peer: PeerAddress,
    migration: MigrationId,
    cancel: Cancel,
    active: &'a ActiveGuard<'a>,
    policy: &'a PeerPolicy,
    phases: Phases<'a>,
    has_private_copies: bool,
    lacks_image: bool,
}

impl DestinationRun<'_> {
    fn run(mut self) -> Result<(), Failure> {
        // First, because the comparison includes the clocks.
        let machine = &self.agent.machine;
        let differences = machine.compare(&self.hello.facts, Role::Destination)?;
        let survey = self.negotiate()?;
        let Some((survey, prepare, allowance)) = self.admit(survey, &differences)? else {
            return Ok(());
        };
        let ready = self
            .build(&survey, &prepare, &allowance)
            .inspect_err(|failure| {
                self.agent.remember(HistoryRecord {
                    migration: Some(self.migration),
                    failure: Some(failure.code),
                    ..HistoryRecord::now(survey.pid, &self.peer.host, Role::Destination)
                });
            })?;
        self.decide(ready)
    }

    /// Runs the phases between admission and commit.
    fn build(
        &mut self,
        survey: &Survey,
        prepare: &Prepare,
        allowance: &Allowance,
    ) -> Result<(Doubt, Ready), Failure> {
        let (vessel, ahead) = self.prepare(survey, prepare, allowance)?;
        let mut held = None;
        let fill = || {
            let vessel = held.insert(vessel).as_mut();
            let pages = self.precopy(vessel, prepare.streams, ahead)?;
            let captured = self.freeze()?;
            self.capture(vessel, &captured, allowance, prepare.copies)?;
            self.transfer(vessel, pages)?;
            self.rebuild(&mut held)
        };
        fill().map_err(|failure| {
            // Abort before tearing down the vessel, which may take seconds: the processes stay frozen until the source
            // is told.
            abort(self.agent, self.link, &failure);
            // The source answers with its own reason if it had one.
            reason_or(&self.cancel, failure)
        })
    }

    fn negotiate(&mut self) -> Result<Survey, Failure> {
        let (agent, link, migration) = (self.agent, self.link, self.migration);
        self.phases.run(Phase::Negotiate, |_| {
            let (offer, survey) = receive_offer(link, self.policy)?;
            let registry = &agent.registry;
            registry.wait_for_rollback(Role::Destination, offer.pid);
            registry.set_pid(migration, Role::Destination, offer.pid);
            Ok(survey)
        })
    }

    /// Reports the obstacles, then waits for `Prepare` or a new offer. Returns `None` if the source aborts, which needs
    /// no reply.
    fn admit(
        &mut self,
        mut survey: Survey,
        differences: &[ObstacleReport],
    ) -> Result<Option<(Survey, Prepare, Allowance)>, Failure> {
        let (agent, link, policy) = (self.agent, self.link, self.policy);
        self.phases.run(Phase::Admit, |_| loop {
            let mut obstacles = differences.to_vec();
            let (allowance, found) = judge(agent, policy, &survey, &self.peer)?;
            obstacles.extend(found);
            obstacles.dedup();
            let obstacles = listed(obstacles);
            self.has_private_copies = private_copies::are_needed(&obstacles);
            self.lacks_image = container_image::is_needed(&obstacles);
            link.send(&Obstacles(obstacles.clone()))?;
            // The source has its engine export a container meanwhile, and waits for the others of a pod.
            let limit = match container::codec::among(&survey.records) {
                Some(_) => agent.options.step_limit,
                None => STEP_LIMIT,
            };
            let frame = link.receive_frame(limit)?;
            match frame.kind {
                MessageKind::Abort => return Ok(None),
                MessageKind::Offer => (_, survey) = take_offer(link, &frame, policy)?,
                _ if obstacles.iter().any(ObstacleReport::refuses) => {
                    return Err(Failure::not_movable(obstacles))
                }
                _ => return Ok(Some((survey, frame.parse()?, allowance))),
            }
        })
    }

    fn prepare(
        &mut self,
        survey: &Survey,
        prepare: &Prepare,
        allowance: &Allowance,
    ) -> Result<(Box<dyn Destination>, bool), Failure> {
        let (agent, link, migration) = (self.agent, self.link, self.migration);
        let (active, cancel) = (self.active, &self.cancel);
        self.phases.run(Phase::Prepare, |_| {
            if prepare.store.is_some() && allowance.unprivileged.is_some() {
                let text = "the destination reads a page store only for root";
                return Err(Failure::new(FailureCode::Forbidden, text));
            }
            let container =
                link.receive_records(prepare.container, max_records(self.policy), STEP_LIMIT)?;

            // Open the store while this thread is still in the host's mount namespace.
            let page_store = prepare.store.as_deref().map(|store| {
                let found = PageStore::find(store, migration);
                found.map_err(no_store(store))
            });
            let page_store = page_store.transpose()?;
            let mut vessel = container_image::fetch(agent, link, self.lacks_image, |stream| {
                let parts = Parts {
                    archive: &container,
                    stream: stream.map(|own| own as Stream<'_>),
                };
                agent.machine.destination_from(
                    migration,
                    &survey.records,
                    prepare.clock_offset_ns,
                    parts,
                    allowance,
                )
            })?;
            vessel.comes_from(&self.peer);
            vessel.reach_home()?;
            vessel.preopen()?;
            if let Some(page_store) = page_store {
                vessel.use_shelf(page_store);
            }
            if prepare.ahead != 0 && peer::stages_memory(&self.hello.facts) {
                vessel.use_orders();
            }
            let ahead = prepare.ahead != 0 && vessel.has_room(prepare.ahead);
            if prepare.later || prepare.store.is_some() {
                vessel.allow_deferral();
            }
            if prepare.later && !ahead && prepare.store.is_none() {
                vessel.expect_lack();
            }
            link.send(&Prepared { ahead })?;
            if self.has_private_copies {
                private_copies::fetch(agent, link, |ask| vessel.fetch_private_copies(ask))?;
            }
            if prepare.copies {
                let wanted = vessel.wanted()?;
                peer::send_wanted(link, &wanted)?;
                if !wanted.is_empty() {
                    let mut receive = || {
                        let pages = wait_for(&active.copies, cancel)?;
                        let lost = pmig_proto::system_error("the page connection");
                        let _guard = cancel.guard(pages.as_ref()).map_err(lost)?;
                        vessel.receive_copies(pages.as_ref())
                    };
                    receive().map_err(|failure| reason_or(cancel, failure))?;
                }
            }
            Ok((vessel, ahead))
        })
    }

    /// Accepts `streams` page connections, and receives pre-copied memory if any `comes`.
    fn precopy(
        &mut self,
        vessel: &mut dyn Destination,
        streams: u8,
        comes: bool,
    ) -> Result<PageLink, Failure> {
        let (link, active, cancel) = (self.link, self.active, &self.cancel);
        let mut receive = || {
            let first = wait_for(&active.pages, cancel)?;
            let others = (1..streams.min(MAX_STREAMS)).map(|_| wait_for(&active.stripes, cancel));
            let pages = PageLink::new(first, others, cancel, |all| vessel.use_streams(all))?;
            let count = match comes {
                true => vessel.receive_ahead(pages.first.as_ref())?,
                false => {
                    vessel.prebuild();
                    0
                }
            };
            vessel.wait_for_home()?;
            link.send(&PagesSent { pages: count })?;
            Ok(pages)
        };
        self.phases.run(Phase::Precopy, |_| {
            receive().map_err(|failure| cancel.check().err().unwrap_or(failure))
        })
    }

    /// Waits for the records of the frozen processes.
    fn freeze(&mut self) -> Result<Captured, Failure> {
        let (link, limit) = (self.link, self.agent.options.step_limit);
        self.phases.run(Phase::Freeze, |_| {
            let capture: Capture = link.receive(limit)?;
            let records =
                link.receive_records(capture.length, max_records(self.policy), STEP_LIMIT)?;
            Ok(Captured {
                records,
                memory_bytes: capture.memory_bytes,
                later_bytes: 0,
            })
        })
    }

    fn capture(
        &mut self,
        vessel: &mut dyn Destination,
        captured: &Captured,
        allowance: &Allowance,
        copies: bool,
    ) -> Result<(), Failure> {
        let (agent, link, migration) = (self.agent, self.link, self.migration);
        self.phases.run(Phase::Capture, |_| {
            // They may have changed since the offer.
            let odd = allowance.judge(&captured.records, captured.memory_bytes)?;
            if odd.iter().any(ObstacleReport::refuses) {
                return Err(Failure::not_movable(odd));
            }
            match self.has_private_copies {
                true => private_copies::fetch(agent, link, |ask| vessel.build_with(captured, ask))?,
                false => vessel.build(captured)?,
            }
            if copies {
                peer::send_wanted(link, &vessel.wanted()?)?;
            }
            agent
                .registry
                .set_pid(migration, Role::Destination, vessel.pid());
            Ok(())
        })
    }

    fn transfer(
        &mut self,
        vessel: &mut dyn Destination,
        pages: PageLink,
    ) -> Result<PageTotals, Failure> {
        let (link, cancel, active) = (self.link, &self.cancel, self.active);
        let limit = self.agent.options.step_limit;
        let mut receive = || {
            let totals = vessel.receive_pages(pages.first.as_ref())?;
            let sent: PagesSent = link.receive(limit)?;
            if sent.pages != totals.pages {
                let message = format!(
                    "{} pages were sent and {} received",
                    sent.pages, totals.pages
                );
                return Err(Failure::new(FailureCode::ProtocolError, message));
            }
            if vessel.is_supplied() {
                for _ in 0..POSTCOPY_CONNECTIONS {
                    vessel.connect(wait_for(&active.lines, cancel)?);
                }
            }
            Ok(totals)
        };
        self.phases.run(Phase::Transfer, |_| {
            receive().map_err(|failure| cancel.check().err().unwrap_or(failure))
        })
    }

    /// Finishes the restore, parks the processes so that they outlive this agent, and journals `ready`. On failure the
    /// source has not been told `ready`, so the copy is killed or left in `held`.
    fn rebuild(
        &mut self,
        held: &mut Option<Box<dyn Destination>>,
    ) -> Result<(Doubt, Ready), Failure> {
        let (agent, migration, cancel) = (self.agent, self.migration, self.cancel.clone());
        let (peer, peer_journal) = (self.peer.clone(), self.hello.journal);
        let unbuilt = || Failure::new(FailureCode::SystemError, "no process was restored");
        let mut made = None;
        let result = self.phases.run(Phase::Rebuild, |_| {
            let vessel = held.as_mut().ok_or_else(unbuilt)?;
            let entry = Entry {
                role: Role::Destination,
                state: State::Ready,
                pid: vessel.pid(),
                peer,
                peer_journal,
            };
            let doubt = |parked| {
                let first_delay = agent.options.doubt_first_delay;
                Doubt::new(migration, entry.clone(), parked, first_delay)
            };
            // Write the journal in parallel with the restore: the entry has no effect until the source receives
            // `Ready`.
            let (built, written) = thread::scope(|scope| {
                let writer = scope.spawn(|| agent.journal.write(migration, entry.clone()));
                let built = held
                    .as_mut()
                    .ok_or_else(unbuilt)
                    .and_then(|vessel| vessel.finish())
                    .and_then(|()| {
                        let vessel = held.take().ok_or_else(unbuilt)?;
                        let ready = Ready {
                            pid: vessel.pid(),
                            notes: vessel.notes(),
                        };
                        Ok((vessel.commit()?, ready))
                    });
                (built, writer.join())
            });
            match built {
                Ok((parked, ready)) => made = Some((doubt(Some(parked)), ready)),
                Err(failure) => {
                    if let Err(undo) = doubt(None).give_up_here(agent) {
                        tracing::warn!(%undo, "cannot journal the abort");
                    }
                    return Err(failure);
                }
            }
            // From here on only the source decides.
            cancel.seal()?;
            let died = |_| Failure::new(FailureCode::SystemError, "a thread has panicked");
            Ok(written.map_err(died)??)
        });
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
    fn decide(mut self, (mut doubt, ready): (Doubt, Ready)) -> Result<(), Failure> {
        let agent = self.agent;
        let heard = self.wait_for_decision(&ready);
        let settled = heard.and_then(|decision| match decision {
            Ok(Commit) => self.thaw(&mut doubt),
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

    fn thaw(&mut self, doubt: &mut Doubt) -> Result<(), Failure> {
        let (agent, link, migration) = (self.agent, self.link, self.migration);
        let outcome = self.phases.run(Phase::Thaw, |_| doubt.run_here(agent))?;
        let thawed_at_ns = doubt.thawed_at_ns;
        if outcome != doubt::Outcome::OnDestination {
            let cause = &doubt.last_error;
            let message =
                format!("the restored process could not be thawed and was killed: {cause}");
            return Err(Failure::new(FailureCode::RestoreFailed, message));
        }
        let entry = doubt.entry.clone();
        // If the connection fails from here on, the source can query the outcome.
        let transfer = agent.postcopy_table.get(migration);
        let is_supplied = transfer.is_some();
        let running = Running {
            thawed_at_ns,
            is_supplied,
        };
        let mut hears = link.send(&running).is_ok();
        self.phases.run(Phase::Postcopy, |_| {
            agent.postcopy_table.wait(agent, migration)?;
            if let Some(transfer) = transfer {
                let page_wait_us = transfer.page_wait().as_micros() as u64;
                hears = match peer::stages_memory(&self.hello.facts) {
                    true => link.send(&SuppliedAfter { page_wait_us }).is_ok(),
                    false => link.send(&Supplied).is_ok(),
                };
            }
            Ok(())
        })?;
        let pid = doubt.entry.pid;
        agent.remember(HistoryRecord {
            migration: Some(migration),
            ..HistoryRecord::now(pid, &self.peer.host, Role::Destination)
        });
        self.phases.run(Phase::Release, |_| {
            if hears && link.receive_sealed::<Released>(RELEASED_LIMIT).is_ok() {
                agent.journal.write(
                    migration,
                    Entry {
                        state: State::Released,
                        ..entry
                    },
                )?;
            }
            Ok(())
        })
    }
}

fn wait_for(
    connections: &Receiver<Box<dyn Connection>>,
    cancel: &Cancel,
) -> Result<Box<dyn Connection>, Failure> {
    let begin = Instant::now();
    loop {
        match connections.recv_timeout(Duration::from_millis(25)) {
            Ok(connection) => return Ok(connection),
            Err(RecvTimeoutError::Timeout) if begin.elapsed() < STEP_LIMIT => cancel.check()?,
            Err(_) => {
                return Err(Failure::new(
                    FailureCode::Timeout,
                    "the source sent no pages",
                ))
            }
        }
    }
}
