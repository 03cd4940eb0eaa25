// SPDX-License-Identifier: GPL-2.0
//! The source's side of a migration, from the request to the report.

pub(crate) mod admit;
pub(crate) mod attempts;
pub mod decision;
pub(crate) mod group;
pub mod hold;
pub mod precopy;

use crate::agent::Agent;
use crate::api::MigrateRequest;
use crate::cluster::residents::JobInfo;
use crate::host::common::first_pid;
use crate::machine::Captured;
use crate::machine::Source;
use crate::migrate::container_image;
use crate::migrate::driver::Held;
use crate::migrate::phases::Observer;
use crate::migrate::phases::Phases;
use crate::migrate::private_copies;
use crate::migrate::source::group::Group;
use crate::peer;
use crate::peer::connect_for;
use crate::survey::Survey;
use crate::ties;
use indicatif::HumanBytes;
use pmig_core::phase::Phase;
use pmig_net::cancel::Cancel;
use pmig_net::link::Link;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::printable;
use pmig_proto::Abort;
use pmig_proto::Capture;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationId;
use pmig_proto::MigrationReport;
use pmig_proto::ObstacleReport;
use pmig_proto::Owner;
use pmig_proto::PagesSent;
use pmig_proto::Prepare;
use pmig_proto::Prepared;
use pmig_proto::Progress;
use pmig_proto::Purpose;
use pmig_proto::Ready;
use pmig_proto::Role;
use pmig_proto::Side;
use pmig_proto::StrategyName;
use pmig_proto::Welcome;
use pmig_state::memory::page_store::PageStore;
use pmig_state::memory::postcopy::server::PageServer;
use pmig_state::memory::strategy;
use pmig_state::memory::strategy::Strategy;
use pmig_state::resources::container;
use pmig_sys::kernel::PageTotals;
use std::io;
use std::path::Path;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How long to wait for the root cause of an error.
const REASON_LIMIT: Duration = Duration::from_millis(300);

/// All that describes an outgoing migration.
pub(crate) type Order<'a> = (&'a MigrateRequest, &'a MigrateOptions, &'a JobInfo);

fn migrate_once(
    agent: &Agent,
    (request, options, info): Order<'_>,
    (address, group): (&PeerAddress, Option<&Group>),
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<MigrationReport, Failure> {
    let migration = MigrationId::random().map_err(|error| {
        Failure::new(
            FailureCode::SystemError,
            format!("getrandom failed: {error}"),
        )
    })?;
    let migration = group.map_or(migration, |group| group.join(migration));
    // The survey reports a target that has no processes.
    let pid = first_pid(&request.target).unwrap_or(0);
    agent.registry.wait_for_rollback(Role::Source, pid);
    let active = agent.registry.begin(
        migration,
        Role::Source,
        pid,
        address.to_string(),
        cancel.clone(),
    )?;
    if options.is_unattended {
        active.give_way();
    }
    let span =
        tracing::info_span!("migration", %migration, target = %request.target, role = "source");
    let _entered = span.enter();
    observer(Progress::Started(migration));
    let phases = Phases::new(agent, Role::Source, migration, cancel.clone(), observer);
    SourceRun {
        agent,
        request,
        options: options.clone(),
        info,
        cancel,
        migration,
        address: address.clone(),
        phases,
        strategy: strategy::STOP_AND_COPY,
        pid,
        streams: 1,
        rate: None,
        page_wait_us: None,
        remains: None,
        server: None,
        first_stream: None,
        has_private_copies: false,
        sends_image: false,
        group,
    }
    .run()
}

/// The source's side of one migration.
struct SourceRun<'a> {
    agent: &'a Agent,
    request: &'a MigrateRequest,
    options: MigrateOptions,
    info: &'a JobInfo,
    cancel: &'a Cancel,
    migration: MigrationId,
    address: PeerAddress,
    phases: Phases<'a>,
    strategy: Strategy,
    /// The number of page streams.
    streams: u8,
    /// Their rate in bytes per second, if enough was pre-copied to measure it.
    rate: Option<f64>,
    /// For how long threads have waited for pages after the thaw, if that is known.
    page_wait_us: Option<u64>,
    /// What the release could not remove.
    remains: Option<ObstacleReport>,
    /// Whether the destination asks for private copies.
    has_private_copies: bool,
    /// Whether it asks for the image of their container.
    sends_image: bool,
    /// The migrations that it succeeds or fails with.
    group: Option<&'a Group>,
    /// PID of the first process.
    pid: u32,
    /// The post-copy page server. Kept here because both starting and stopping it take time.
    server: Option<PageServer>,
    /// The first page stream, if it was opened while the destination prepared.
    first_stream: Option<Result<Box<dyn Connection>, Failure>>,
}

/// The destination, after the handshake.
struct Peer {
    link: Link,
    welcome: Welcome,
    clock_offset_ns: i64,
}

/// Frozen processes that the destination is ready to resume.
struct Rebuilt {
    server: Option<PageServer>,
    held: Held<Option<hold::Limit>>,
    totals: PageTotals,
    ready: Ready,
}

impl SourceRun<'_> {
    fn run(mut self) -> Result<MigrationReport, Failure> {
        let (survey, own, peer) = self.negotiate()?;
        match self.move_to(&peer, survey, own) {
            Ok(mut report) => {
                report.phases = self.phases.into_times();
                let failures = ties::requests::notes(self.agent, self.migration);
                report.notes.extend(failures);
                report.obstacles.extend(self.remains);
                if let Some(time) = self.page_wait_us.filter(|time| *time != 0) {
                    report.set_page_wait(time);
                }
                Ok(report)
            }
            Err(failure) => {
                // Best effort: nothing is committed, and the destination queries the outcome if it hears nothing.
                if failure.owner == Owner::SourceRunning && !self.agent.is_ended() {
                    let _ = peer.link.send(&Abort(failure.clone()));
                    if failure.code == FailureCode::LinkLost {
                        return Err(self.cause_of(failure));
                    }
                    // Wait for its cleanup: what it has restored would conflict with the next attempt.
                    if failure.side == Some(Side::Destination) {
                        peer.link.wait_for_end(peer::REPLY_LIMIT);
                    }
                }
                Err(failure)
            }
        }
    }

    /// Returns the root cause of `failure`, if one arrives. This blocks, so the processes must already be thawed.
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
        self.require_whole_group(&survey)?;
        // A refusal of another must leave the destination untouched.
        self.wait_for_group()?;
        let bytes = survey.memory_bytes;
        self.strategy = strategy::choose(self.request.strategy, bytes, self.downtime());
        if self.request.dry_run {
            return Ok(self.end_dry_run(peer, bytes, obstacles));
        }
        let streams = self
            .request
            .streams
            // Over ssh, all streams would share one TCP connection.
            .or(self.address.is_by_ssh().then_some(1))
            .unwrap_or_else(|| strategy::streams(bytes));
        self.streams = streams.clamp(1, strategy::MAX_STREAMS);
        let (mut source, copied, has_room) = self.prepare(peer, &survey)?;
        let was_precopy = self.strategy.sends_ahead && bytes != 0;
        let (ahead, pages) = self.precopy(source.as_mut(), &peer.link, has_room)?;
        if self.strategy.may_serve() {
            self.server = Some(self.make_server(&peer.link)?);
        }
        let rebuilt = match self.stop_and_copy(
            source.as_mut(),
            peer,
            pages.first.as_ref(),
            &survey,
            &obstacles,
        ) {
            Ok(rebuilt) => rebuilt,
            Err(failure) if failure.phase == Phase::Transfer.name() => {
                return Err(self.cause_of(roll_back(source, failure)))
            }
            Err(failure) => return Err(roll_back(source, failure)),
        };
        // Not earlier: the kernel gives up on an orphaned socket sooner, even with data still in flight.
        drop(pages);
        let served = rebuilt
            .server
            .as_ref()
            .map(|own| (own, rebuilt.held.captured.later_bytes));
        let mut notes = source.notes();
        if was_precopy && !self.strategy.sends_ahead {
            notes.push("the destination has too little free memory for pre-copy".to_owned());
        }
        let thawed_at = self.decide(source, peer, served)?;
        let thawed_at = thawed_at.map_or_else(peer::realtime_ns, |time| {
            time.saturating_sub(peer.clock_offset_ns)
        });
        let mut report = self.final_report(rebuilt, thawed_at, bytes, obstacles);
        report.notes.extend(notes);
        report.bytes = report
            .bytes
            .saturating_add(ahead.bytes)
            .saturating_add(copied);
        report.pages = report.pages.saturating_add(ahead.pages);
        report.pages_ahead = ahead.pages;
        Ok(report)
    }

    fn wait_for_group(&self) -> Result<(), Failure> {
        self.group
            .map_or(Ok(()), |group| group.agree(true, self.cancel).map(drop))
    }

    /// Fails if a container would leave some of its pod behind.
    fn require_whole_group(&self, survey: &Survey) -> Result<(), Failure> {
        let siblings = container::codec::among(&survey.records).map_or(0, |own| own.siblings.len());
        match siblings + 1 == self.group.map_or(1, Group::size) {
            true => Ok(()),
            false => Err(Failure::new(
                FailureCode::CaptureFailed,
                "not all containers of its pod would move: name one of them, and try again",
            )),
        }
    }

    /// Runs the phases from the freeze to the rebuild.
    fn stop_and_copy(
        &mut self,
        source: &mut dyn Source,
        peer: &Peer,
        pages: &dyn Connection,
        survey: &Survey,
        obstacles: &[ObstacleReport],
    ) -> Result<Rebuilt, Failure> {
        self.wait_for_group()?;
        let held = self.hold(source, &peer.welcome.facts, obstacles)?;

        self.ensure_within_limit(held.frozen_at, &held.captured)?;
        let totals = self.transfer(
            source,
            (&peer.link, pages),
            &held.captured,
            survey.copies.is_some(),
        )?;
        let server = self.serve(source)?;
        let ready = self.rebuild(&peer.link)?;
        // Until all are ready, a cancellation and the limit of the downtime still count.
        self.wait_for_group()?;
        self.ensure_within_limit(held.frozen_at, &held.captured)?;
        Ok(Rebuilt {
            server,
            held,
            totals,
            ready,
        })
    }

    /// Tells the destination that nothing follows, and estimates a move of `bytes` of memory.
    fn end_dry_run(
        &mut self,
        peer: &Peer,
        bytes: u64,
        obstacles: Vec<ObstacleReport>,
    ) -> MigrationReport {
        let _ = peer.link.send(&Abort(Failure::new(
            FailureCode::Cancelled,
            "only a dry run",
        )));
        let page_wait = self
            .strategy
            .page_wait(bytes, self.agent.options.history.rate());
        self.page_wait_us = Some(microseconds(page_wait));
        MigrationReport {
            dry_run: true,
            downtime_us: self.estimate(bytes),
            obstacles,
            ..self.report()
        }
    }

    /// Reports what was sent from the freeze on, of `resident` bytes of memory.
    fn final_report(
        &self,
        rebuilt: Rebuilt,
        thawed_at: i64,
        resident: u64,
        obstacles: Vec<ObstacleReport>,
    ) -> MigrationReport {
        let Rebuilt {
            server,
            held,
            totals,
            ready,
        } = rebuilt;
        let postcopied = server.map_or(0, |server| server.bytes());
        MigrationReport {
            destination_pid: ready.pid,
            downtime_us: u64::try_from(thawed_at.saturating_sub(held.frozen_at) / 1_000)
                .unwrap_or(0),
            bytes: totals
                .bytes
                .saturating_add(held.captured.records.len() as u64)
                .saturating_add(postcopied),
            pages: totals.pages,
            streams: self.streams,
            zero_pages: totals.zero_pages,
            strategy_reason: self.reason(resident, &held.captured),
            notes: ready.notes.iter().map(|note| printable(note)).collect(),
            obstacles: pmig_state::resources::ties::notes::remaining(obstacles, &ready.notes),
            ..self.report()
        }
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

    /// Estimates the downtime in microseconds for `bytes` of memory. Capture and restore take about as long as the
    /// checks on both hosts just took.
    fn estimate(&self, bytes: u64) -> u64 {
        let memory = self
            .strategy
            .standstill(bytes, self.agent.options.history.rate());
        self.phases.total_us().saturating_add(microseconds(memory))
    }

    /// Explains the automatic choice of strategy.
    fn reason(&self, before: u64, captured: &Captured) -> String {
        if self.request.strategy != StrategyName::Auto {
            return String::new();
        }
        let missing = captured.memory_bytes.saturating_add(captured.later_bytes);
        let link = |rate| format!("; the link carries {}/s", HumanBytes(rate as u64));
        let link = self.rate.map(link).unwrap_or_default();
        format!(
            "{} in memory, of which {} remained to be sent at the freeze{link}",
            HumanBytes(before),
            HumanBytes(missing)
        )
    }

    /// Returns the numeric address of the link's peer. The name resolver may be among the frozen processes.
    fn address_of(&self, link: &Link) -> PeerAddress {
        PeerAddress {
            host: link.peer(),
            port: self.address.port,
        }
    }

    /// Prepares both sides, and sends a first copy of the files that the destination needs. Also returns the bytes
    /// copied, and whether the destination has room for pre-copy.
    fn prepare(
        &mut self,
        peer: &Peer,
        survey: &Survey,
    ) -> Result<(Box<dyn Source>, u64, bool), Failure> {
        let (agent, cancel, migration) = (self.agent, self.cancel, self.migration);
        let address = self.address_of(&peer.link);
        let (request, options) = (self.request, &self.options);
        let ahead = match self.strategy.sends_ahead && !self.strategy.needs_store {
            true => survey.memory_bytes,
            false => 0,
        };
        let needs_store = self.strategy.needs_store;
        let later = self.strategy.may_serve();
        self.phases.run(Phase::Prepare, |_| {
            let copies = survey.copies;
            let machine = &agent.machine;
            let mut source = machine.source(migration, &request.target, survey)?;
            source.use_options(options);
            source.goes_to(&self.address);
            if ahead != 0 && peer::stages_memory(&peer.welcome.facts) {
                source.use_orders();
            }
            let store = request.store.clone().filter(|_| needs_store);
            if let Some(store) = &store {
                source.use_shelf(PageStore::make(store, migration).map_err(no_store(store))?);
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
            // After a long preparation, a firewall might have forgotten the idle connection.
            if source.container().is_empty() && copies.is_none() && !self.has_private_copies {
                self.first_stream = Some(connect_for(
                    agent,
                    &address,
                    Purpose::Pages(migration),
                    cancel,
                ));
            }
            let mut copied = 0;
            if self.sends_image {
                copied = container_image::serve(agent, &peer.link, source.as_mut())?;
            }
            source.finish_preparing()?;
            let prepared: Prepared = peer.link.receive(agent.options.step_limit)?;
            if self.has_private_copies {
                copied += private_copies::serve(agent, &peer.link, &survey.records)?;
            }
            if copies.is_none() {
                return Ok((source, copied, prepared.ahead));
            }
            let wanted = peer::receive_wanted(agent, &peer.link)?;

            if !wanted.is_empty() {
                let mut send = || {
                    let purpose = Purpose::Copies(migration);
                    let pages = connect_for(agent, &address, purpose, cancel)?;
                    let lost = pmig_proto::system_error("the page connection");
                    let _guard = cancel.guard(pages.as_ref()).map_err(lost)?;
                    source.send_copies(survey, &wanted, pages.as_ref())
                };
                copied += send().map_err(|failure| reason_or(cancel, failure))?;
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
            let mut copied = 0;
            if self.has_private_copies {
                copied = private_copies::serve(agent, link, &captured.records)?;
            }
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
            let mut totals = source.send_pages(pages, &mut progress)?;
            totals.bytes += copied;
            link.send(&PagesSent {
                pages: totals.pages,
            })?;
            Ok(totals)
        })
    }

    fn make_server(&self, link: &Link) -> Result<PageServer, Failure> {
        let address = self.address_of(link);
        let purpose = Purpose::Memory(self.migration);
        let server = PageServer::new(|| connect_for(self.agent, &address, purpose, self.cancel));
        server.map_err(|failure| reason_or(self.cancel, failure))
    }

    /// Starts serving post-copy page requests, if any memory stays on the source.
    fn serve(&mut self, source: &dyn Source) -> Result<Option<PageServer>, Failure> {
        let Some(memory) = source.memory()? else {
            // With nothing left for post-copy, the strategy was in effect pre-copy.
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

/// Maps an I/O error on the page store to a failure.
pub(crate) fn no_store(store: &Path) -> impl Fn(io::Error) -> Failure + '_ {
    move |error| {
        let text = format!("the store {}: {error}", store.display());
        Failure::new(FailureCode::StoreUnavailable, text)
    }
}

/// Aborts a migration before the commit point and resumes the processes.
fn roll_back(source: Box<dyn Source>, failure: Failure) -> Failure {
    match source.abort() {
        Ok(()) => failure,
        Err(undo) => {
            let message = format!(
                "{}; resuming the process also failed: {undo}",
                failure.message
            );
            Failure { message, ..failure }
        }
    }
}

/// Returns the cancellation reason if one arrives shortly, otherwise `failure`. An error on a page connection is often
/// only a consequence of a peer's abort or a cancellation, whose reason comes over the control link at about the same
/// time.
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

pub(crate) fn microseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
