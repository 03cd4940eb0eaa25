// SPDX-License-Identifier: GPL-2.0
//! The source's side of a migration, from the request to the end.

mod decision;
mod hold;
mod precopy;

use super::peer;
use super::phases::Observer;
use super::phases::Phases;
use super::Agent;
use super::Cancel;
use super::Captured;
use super::Source;
use super::Survey;
use crate::host::service;
use crate::host::Found;
use crate::kernel::PageTotals;
use crate::proto::listed;
use crate::proto::printable;
use crate::proto::Abort;
use crate::proto::Capture;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::proto::Link;
use crate::proto::MigrateRequest;
use crate::proto::MigrationId;
use crate::proto::MigrationReport;
use crate::proto::ObstacleReport;
use crate::proto::Obstacles;
use crate::proto::Owner;
use crate::proto::PagesSent;
use crate::proto::Prepare;
use crate::proto::Prepared;
use crate::proto::Progress;
use crate::proto::Purpose;
use crate::proto::Ready;
use crate::proto::Role;
use crate::proto::Side;
use crate::proto::StrategyName;
use crate::proto::Welcome;
use crate::strategy;
use crate::strategy::Strategy;
use crate::supply::Server;
use crate::supply::Shelf;
use crate::transport::Connection;
use crate::transport::PeerAddress;
use indicatif::HumanBytes;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::selection;
use pmig_core::obstacle::source;
use pmig_core::phase::Phase;
use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How often the destination is asked again about files of a process that runs, and may have removed or replaced them.
const DOUBTS: usize = 5;
/// Obstacles that such files are.
const FILES_IN_MOTION: [&str; 3] = [
    destination::FILE_MISSING.code,
    destination::FILE_DIFFERS.code,
    destination::FILE_KIND_DIFFERS.code,
];
/// How long to wait for the reason behind an error.
const REASON_LIMIT: Duration = Duration::from_millis(300);
/// Codes of obstacles that no process gets rid of.
const PROTECTED: [&str; 3] = [
    selection::KERNEL_THREAD.code,
    selection::INIT.code,
    selection::PMIG_ITSELF.code,
];

/// How often a process is sent whose files the destination had when the process was looked at, and not when it was frozen.
const ATTEMPTS: u32 = 5;

/// Moves the process away that `request` names.
pub(crate) fn migrate(
    agent: &Agent,
    request: &MigrateRequest,
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<MigrationReport, Failure> {
    let begin = Instant::now();
    let address = PeerAddress::parse(&request.host, request.port)
        .map_err(|error| Failure::new(FailureCode::UnknownHost, error.to_string()))?;
    if address.is_by_ssh() {
        peer::be_asked(agent, &address)?;
    }
    let mut attempt = 1;
    loop {
        match migrate_once(agent, request, &address, &cancel.attempt()?, observer) {
            Err(failure) if attempt < ATTEMPTS && is_for_a_moment(&failure) => attempt += 1,
            Err(failure) => return Err(failure),
            Ok(report) => {
                return Ok(MigrationReport {
                    total_us: microseconds(begin.elapsed()),
                    ..report
                })
            }
        }
    }
}

/// Whether a migration failed for a file that the process had open only when it was frozen.
fn is_for_a_moment(failure: &Failure) -> bool {
    let was_admitted =
        ![Phase::Negotiate.name(), Phase::Admit.name()].contains(&failure.phase.as_str());
    failure.code == FailureCode::NotMovable
        && failure.owner == Owner::SourceRunning
        && was_admitted
        && are_in_motion(&failure.obstacles)
}

/// Whether the destination lacks nothing but files, which a process that runs may have removed, replaced or closed by now.
fn are_in_motion(obstacles: &[ObstacleReport]) -> bool {
    obstacles
        .iter()
        .filter(|obstacle| obstacle.refuses())
        .all(|obstacle| {
            obstacle.side == Side::Destination && FILES_IN_MOTION.contains(&obstacle.code.as_str())
        })
}

fn migrate_once(
    agent: &Agent,
    request: &MigrateRequest,
    address: &PeerAddress,
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<MigrationReport, Failure> {
    let migration = MigrationId::random().map_err(|error| {
        Failure::new(
            FailureCode::SystemError,
            format!("no random number: {error}"),
        )
    })?;
    let pid = request.target.pid();
    agent.registry.wait_for_rollback(Role::Source, pid);
    let _active = agent.registry.begin(
        migration,
        Role::Source,
        pid,
        address.to_string(),
        cancel.clone(),
    )?;
    let span =
        tracing::info_span!("migration", %migration, target = %request.target, role = "source");
    let _entered = span.enter();
    observer(Progress::Started(migration));
    let phases = Phases::new(agent, Role::Source, migration, cancel.clone(), observer);
    SourceRun {
        agent,
        request,
        cancel,
        migration,
        address: address.clone(),
        phases,
        strategy: strategy::STOP_AND_COPY,
        pid,
        streams: 1,
        rate: None,
        server: None,
    }
    .run()
}

/// The source's side of one migration.
struct SourceRun<'a> {
    agent: &'a Agent,
    request: &'a MigrateRequest,
    cancel: &'a Cancel,
    migration: MigrationId,
    address: PeerAddress,
    phases: Phases<'a>,
    strategy: Strategy,
    /// On how many connections pages go.
    streams: u8,
    /// What they have carried, bytes a second, if enough was sent ahead to tell.
    rate: Option<f64>,
    /// PID of the first process.
    pid: u32,
    /// For memory that may stay until the processes run on the destination. To make it takes time, and so does to end it.
    server: Option<Server>,
}

/// A peer that both sides have said hello to.
struct Peer {
    link: Link,
    welcome: Welcome,
    clock_offset_ns: i64,
}

impl SourceRun<'_> {
    fn run(mut self) -> Result<MigrationReport, Failure> {
        let (survey, own, peer) = self.negotiate()?;
        match self.move_to(&peer, survey, own) {
            Ok(mut report) => {
                report.phases = self.phases.into_times();
                Ok(report)
            }
            Err(failure) => {
                // Only a courtesy: the destination asks when it hears nothing, and nothing was decided for it.
                if failure.owner == Owner::SourceRunning && !self.agent.is_ended() {
                    let _ = peer.link.send(&Abort(failure.clone()));
                    if failure.code == FailureCode::LinkLost {
                        return Err(self.cause_of(failure));
                    }
                    // What it has built would be in the way of the next attempt.
                    if failure.side == Some(Side::Destination) {
                        peer.link.wait_for_end(peer::REPLY_LIMIT);
                    }
                }
                Err(failure)
            }
        }
    }

    /// The reason behind a failure, if one comes. The processes must run again by now: it is waited for.
    fn cause_of(&self, failure: Failure) -> Failure {
        reason_or(self.cancel, failure.clone())
            .in_phase(&failure.phase)
            .on(Side::Source)
            .owned_by(failure.owner)
    }

    fn move_to(
        &mut self,
        peer: &Peer,
        survey: Survey,
        own: Vec<ObstacleReport>,
    ) -> Result<MigrationReport, Failure> {
        let (obstacles, survey) = self.admit(peer, survey, own)?;
        let bytes = survey.memory_bytes;
        self.strategy = strategy::choose(self.request.strategy, bytes, self.downtime());
        if self.request.dry_run {
            let _ = peer.link.send(&Abort(Failure::new(
                FailureCode::Cancelled,
                "only a dry run",
            )));
            return Ok(MigrationReport {
                dry_run: true,
                downtime_us: self.estimate(bytes),
                obstacles,
                ..self.report()
            });
        }
        let streams = self
            .request
            .streams
            // Those of ssh would all share one connection.
            .or(self.address.is_by_ssh().then_some(1))
            .unwrap_or_else(|| strategy::streams(bytes));
        self.streams = streams.clamp(1, strategy::MAX_STREAMS);
        let (mut source, copied, has_room) = self.prepare(peer, &survey)?;
        let (ahead, pages) = self.precopy(source.as_mut(), &peer.link, &survey, has_room)?;
        if self.strategy.may_serve() {
            self.server = Some(self.make_server(&peer.link)?);
        }
        let moved = self
            .hold(source.as_mut(), &peer.welcome.facts)
            .and_then(|held| {
                let captured = held.captured;
                let lines = (&peer.link, pages.first.as_ref());
                let totals =
                    self.transfer(source.as_mut(), lines, &captured, survey.copies.is_some())?;
                let server = self.serve(source.as_ref())?;
                let ready = self.rebuild(&peer.link)?;
                let times = (held.frozen_at, held.limit);
                Ok((captured, totals, times, (ready, server)))
            });
        let (captured, totals, (frozen_at, limit), (ready, server)) = match moved {
            Ok(moved) => moved,
            Err(failure) if failure.phase == Phase::Transfer.name() => {
                return Err(self.cause_of(give_back(source, failure)))
            }
            Err(failure) => return Err(give_back(source, failure)),
        };
        // Only now: the kernel gives a connection up sooner that nobody has open, whatever is still on its way.
        drop(pages);
        let served = server.as_ref().map(|own| (own, captured.later_bytes));
        let thawed_at = self.decide(source, peer, served)?;
        let later = server.map_or(0, |server| server.bytes());
        drop(limit);
        let downtime_ns = thawed_at
            .map(|thawed_at| {
                thawed_at
                    .saturating_sub(peer.clock_offset_ns)
                    .saturating_sub(frozen_at)
            })
            .unwrap_or_else(|| peer::realtime_ns().saturating_sub(frozen_at));
        Ok(MigrationReport {
            destination_pid: ready.pid,
            downtime_us: u64::try_from(downtime_ns / 1_000).unwrap_or(0),
            bytes: totals
                .bytes
                .saturating_add(captured.records.len() as u64)
                .saturating_add(ahead.bytes)
                .saturating_add(copied)
                .saturating_add(later),
            pages: totals.pages.saturating_add(ahead.pages),
            pages_ahead: ahead.pages,
            streams: self.streams,
            zero_pages: totals.zero_pages,
            strategy_reason: self.reason(survey.memory_bytes, &captured),
            notes: ready.notes.iter().map(|note| printable(note)).collect(),
            obstacles,
            ..self.report()
        })
    }

    fn report(&self) -> MigrationReport {
        MigrationReport {
            migration: Some(self.migration),
            pid: self.pid,
            destination: self.address.to_string(),
            strategy: self.strategy.name.to_owned(),
            ..MigrationReport::default()
        }
    }

    /// For how long processes with so many `bytes` would stand still, microseconds. To describe and to build them takes about as long as it
    /// has just taken both hosts to look at them.
    fn estimate(&self, bytes: u64) -> u64 {
        let memory = self
            .strategy
            .standstill(bytes, self.agent.options.history.rate());
        self.phases.total_us().saturating_add(microseconds(memory))
    }

    /// Why memory was moved as it was.
    fn reason(&self, before: u64, captured: &Captured) -> String {
        if self.request.strategy != StrategyName::Auto {
            return String::new();
        }
        let missing = captured.memory_bytes.saturating_add(captured.later_bytes);
        let link = |rate| format!("; the link carries {}/s", HumanBytes(rate as u64));
        let link = self.rate.map(link).unwrap_or_default();
        format!(
            "{} in memory, of which {} were missing when it stood still{link}",
            HumanBytes(before),
            HumanBytes(missing)
        )
    }

    /// Where the peer of a link is. Whoever could tell by its name may be among those that stand still.
    fn address_of(&self, link: &Link) -> PeerAddress {
        PeerAddress {
            host: link.peer(),
            port: self.address.port,
        }
    }

    /// Looks at the process, calls the destination, and compares clocks.
    fn negotiate(&mut self) -> Result<(Survey, Vec<ObstacleReport>, Peer), Failure> {
        let (agent, cancel) = (self.agent, self.cancel);
        let (migration, address) = (self.migration, self.address.clone());
        let (request, first) = (self.request, &mut self.pid);
        self.phases.run(Phase::Negotiate, |phases| {
            let mut survey = look(agent, request)?;
            while agent.supplies.finish(agent, survey.pid, cancel)? {
                survey = look(agent, request)?;
            }
            *first = survey.pid;
            agent.registry.set_pid(migration, Role::Source, survey.pid);
            let mut own = survey.obstacles.clone();
            if own
                .iter()
                .any(|obstacle| obstacle.refuses() && PROTECTED.contains(&obstacle.code.as_str()))
            {
                return Err(refusal(own));
            }
            // Nor could the destination say anything about it.
            if own.iter().any(ObstacleReport::refuses) && survey.is_odd {
                return Err(refusal(own));
            }
            let facts = agent.machine.facts()?;
            let mut connection = agent.transport.connect(&address, peer::CONNECT_LIMIT)?;
            phases.set_connection(connection.as_ref())?;
            let mut hello = peer::hello(agent, Purpose::Migrate(migration), facts);
            if address.is_by_ssh() {
                hello.port = 0;
            }
            let silence = agent.options.link.silence;
            let lost = super::system_error("the connection");
            let guard = cancel.guard(connection.as_ref()).map_err(&lost)?;
            let welcome = peer::greet(connection.as_mut(), &hello, silence)
                .map_err(|failure| cancel.check().err().unwrap_or(failure))?;
            drop(guard);
            agent.transport.learn(&welcome.revoked);
            own.extend(agent.machine.compare(&welcome.facts, Role::Source)?);
            own.extend(of_agents(&own, connection.as_ref()));
            let link = Link::start(connection, agent.options.link, cancel.clone()).map_err(lost)?;
            let clock_offset_ns = peer::clock_offset_ns(&link)?;
            Ok((
                survey,
                own,
                Peer {
                    link,
                    welcome,
                    clock_offset_ns,
                },
            ))
        })
    }

    /// Lists what stands against the migration on either side, and returns what does not forbid it, and the survey that was
    /// judged last.
    fn admit(
        &mut self,
        Peer { link, welcome, .. }: &Peer,
        mut survey: Survey,
        mut own: Vec<ObstacleReport>,
    ) -> Result<(Vec<ObstacleReport>, Survey), Failure> {
        let (agent, request) = (self.agent, self.request);
        self.phases.run(Phase::Admit, |_| {
            let mut asked = 0;
            loop {
                own.extend(agent.machine.fit(&welcome.facts, &survey.records)?);
                peer::send_offer(link, &survey)?;
                let theirs = link.receive::<Obstacles>(peer::REPLY_LIMIT)?.0;
                let all = both_sides(own, theirs);
                asked += 1;
                if !all.iter().any(ObstacleReport::refuses) {
                    return Ok((listed(all), survey));
                }
                if asked > DOUBTS || !are_in_motion(&all) {
                    return Err(refusal(all));
                }
                let next = look(agent, request)?;
                // What neither changes nor comes and goes is as it was.
                if next.records == survey.records {
                    return Err(refusal(all));
                }
                own = next.obstacles.clone();
                own.extend(all.into_iter().filter(|of| of.side == Side::Both));
                survey = next;
            }
        })
    }

    /// Also sends a first copy of the files that the destination wants, and says how many bytes that were; and whether it has room for
    /// memory that is sent ahead.
    fn prepare(
        &mut self,
        peer: &Peer,
        survey: &Survey,
    ) -> Result<(Box<dyn Source>, u64, bool), Failure> {
        let (agent, cancel, migration) = (self.agent, self.cancel, self.migration);
        let address = self.address_of(&peer.link);
        let request = self.request;
        let ahead = match self.strategy.sends_ahead && !self.strategy.needs_store {
            true => survey.memory_bytes,
            false => 0,
        };
        let needs_store = self.strategy.needs_store;
        let later = self
            .strategy
            .may_defer(survey.memory_bytes, self.downtime());
        self.phases.run(Phase::Prepare, |_| {
            let copies = survey.copies;
            let machine = &agent.machine;
            let mut source = machine.source(migration, &request.target, survey)?;
            let store = request.store.clone().filter(|_| needs_store);
            if let Some(store) = &store {
                source.use_shelf(Shelf::make(store, migration).map_err(no_store(store))?);
            }
            peer.link.send(&Prepare {
                clock_offset_ns: peer.clock_offset_ns,
                copies: copies.is_some(),
                container: source.container().len() as u64,
                ahead,
                later,
                store,
                streams: self.streams,
            })?;
            peer.link.send_records(source.container())?;
            let prepared: Prepared = peer.link.receive(agent.options.step_limit)?;
            if copies.is_none() {
                return Ok((source, 0, prepared.ahead));
            }
            let wanted = peer::receive_wanted(agent, &peer.link)?;
            let mut copied = 0;
            if !wanted.is_empty() {
                let mut send = || {
                    let purpose = Purpose::Copies(migration);
                    let pages = connect_for(agent, &address, purpose, cancel)?;
                    let lost = super::system_error("the page connection");
                    let _guard = cancel.guard(pages.as_ref()).map_err(lost)?;
                    source.send_copies(survey, &wanted, pages.as_ref())
                };
                copied = send().map_err(|failure| reason_or(cancel, failure))?;
            }
            Ok((source, copied, prepared.ahead))
        })
    }

    fn transfer(
        &mut self,
        source: &mut dyn Source,
        (link, pages): (&Link, &dyn Connection),
        captured: &Captured,
        copies: bool,
    ) -> Result<PageTotals, Failure> {
        let agent = self.agent;
        self.phases.run(Phase::Transfer, |phases| {
            let length = captured.records.len() as u64;
            link.send(&Capture {
                length,
                memory_bytes: captured.memory_bytes,
            })?;
            link.send_records(&captured.records)?;
            if copies {
                source.want(&peer::receive_wanted(agent, link)?)?;
            }
            let total = captured.memory_bytes;
            let mut progress = |sent: PageTotals| {
                phases.report(Progress::Bytes {
                    done: sent.bytes,
                    total,
                })
            };
            let totals = source.send_pages(pages, &mut progress)?;
            link.send(&PagesSent {
                pages: totals.pages,
            })?;
            Ok(totals)
        })
    }

    fn make_server(&self, link: &Link) -> Result<Server, Failure> {
        let address = self.address_of(link);
        let purpose = Purpose::Memory(self.migration);
        let server = Server::new(|| connect_for(self.agent, &address, purpose, self.cancel));
        server.map_err(|failure| reason_or(self.cancel, failure))
    }

    /// Answers the destination from here on when it asks for memory that stays.
    fn serve(&mut self, source: &dyn Source) -> Result<Option<Server>, Failure> {
        let Some(memory) = source.memory()? else {
            // It is what pre-copy would have been.
            if self.strategy.sends_ahead {
                self.strategy = strategy::PRE_COPY;
            }
            return Ok(None);
        };
        Ok(self.server.take().map(|server| server.serve(memory)))
    }

    fn rebuild(&mut self, link: &Link) -> Result<Ready, Failure> {
        let limit = self.agent.options.step_limit;
        self.phases.run(Phase::Rebuild, |_| link.receive(limit))
    }
}

/// Looks at running processes, and what of them whoever asks may not have moved.
fn look(agent: &Agent, request: &MigrateRequest) -> Result<Survey, Failure> {
    let mut survey = agent.machine.survey(&request.target, &request.luggage)?;
    if let Some(user) = &request.user {
        survey.user.clone_from(&user.name);
        // What is no tree is refused in any case.
        if !survey.is_odd {
            survey.obstacles.extend(user.judge(&survey.records)?);
        }
    }
    Ok(survey)
}

/// The failure if a store cannot be used.
pub(super) fn no_store(store: &Path) -> impl Fn(io::Error) -> Failure + '_ {
    move |error| {
        let text = format!("the store {}: {error}", store.display());
        Failure::new(FailureCode::StoreUnavailable, text)
    }
}

/// Connects once more to the other host of a migration.
pub(super) fn connect_for(
    agent: &Agent,
    address: &PeerAddress,
    purpose: Purpose,
    cancel: &Cancel,
) -> Result<Box<dyn Connection>, Failure> {
    let mut pages = agent.transport.connect(address, peer::CONNECT_LIMIT)?;
    let lost = super::system_error("the page connection");
    let _guard = cancel.guard(pages.as_ref()).map_err(&lost)?;
    peer::greet(
        pages.as_mut(),
        &peer::hello(agent, purpose, Vec::new()),
        agent.options.link.silence,
    )?;
    // From here on the module waits on this socket, and the link says whether the peer still lives.
    pages.wait_for_ever().map_err(&lost)?;
    Ok(pages)
}

/// Ends a migration before the commit point: the process runs on.
fn give_back(source: Box<dyn Source>, failure: Failure) -> Failure {
    match source.abort() {
        Ok(()) => failure,
        Err(undo) => {
            let message = format!(
                "{}; and then letting the process run again failed: {undo}",
                failure.message
            );
            Failure { message, ..failure }
        }
    }
}

/// What stands against a migration on this side, and what the other one adds.
fn both_sides(mut all: Vec<ObstacleReport>, theirs: Vec<ObstacleReport>) -> Vec<ObstacleReport> {
    for obstacle in theirs.into_iter().map(ObstacleReport::sanitized) {
        // Both sides compare the hosts, and say the same in slightly different words.
        let is_skew = obstacle.code == destination::CLOCK_SKEW.code;
        let is_known = |other: &ObstacleReport| {
            other.code == obstacle.code && (other.object == obstacle.object || is_skew)
        };
        if !all.iter().any(is_known) {
            all.push(obstacle);
        }
    }
    all.extend(service::hooks_missing(&all));
    all
}

/// The address that would move along although the connection to the destination needs it.
fn of_agents(own: &[ObstacleReport], connection: &dyn Connection) -> Option<ObstacleReport> {
    let socket = connection.socket().try_clone_to_owned().ok()?;
    let address = TcpStream::from(socket).local_addr().ok()?.ip();
    let address = address.to_canonical().to_string();
    let moves =
        |one: &ObstacleReport| one.code == source::ADDRESS_MOVES.code && one.object == address;
    let found = own.iter().any(moves);
    found.then(|| Found::new(&destination::ADDRESS_OF_AGENTS, address).report())
}

/// Why a migration is not admitted.
fn refusal(obstacles: Vec<ObstacleReport>) -> Failure {
    let protected = obstacles
        .iter()
        .any(|obstacle| obstacle.refuses() && PROTECTED.contains(&obstacle.code.as_str()));
    let failure = Failure::not_movable(obstacles);
    if protected {
        Failure {
            code: FailureCode::Protected,
            ..failure
        }
    } else {
        failure
    }
}

/// What went wrong on a page connection is often only the echo of what went wrong before: the peer gave up, or somebody
/// called the migration off. That reason comes over the link, at about the same time.
pub(crate) fn reason_or(cancel: &Cancel, failure: Failure) -> Failure {
    let begin = Instant::now();
    loop {
        if let Err(reason) = cancel.check() {
            return reason;
        }
        if begin.elapsed() >= REASON_LIMIT {
            return failure;
        }
        thread::sleep(Duration::from_millis(5));
    }
}

fn microseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
