// SPDX-License-Identifier: GPL-2.0
//! The source's side of a migration, from the request to the report.

pub(crate) mod admit;
pub(crate) mod attempts;
pub mod decision;
pub mod hold;
mod meter;
pub mod precopy;
mod prepare;
mod report;
mod request;
mod transfer;

use crate::agent::Agent;
use crate::clock::realtime_ns;
use crate::host::common::first_pid;
use crate::machine::Source;
use crate::migrate::causes::reason_or;
use crate::migrate::data::departure::DataDeparture;
use crate::migrate::driver::Held;
use crate::migrate::group::Group;
use crate::migrate::page_link::PageLink;
use crate::migrate::phases::Observer;
use crate::migrate::phases::Phases;
use crate::migrate::source::meter::Meter;
use crate::outcome::Migrated;
use crate::outcome::Rebuilt;
use crate::peer;
use crate::plan::Plan;
use crate::renumbering::Renumbering;
use crate::survey::Survey;
use crate::tie_table::forwarding::standby::StandbyGuard;
use crate::ties;
use pmig_core::phase::Phase;
use pmig_host::process;
use pmig_host::process_tree;
use pmig_net::cancel::Cancel;
use pmig_net::link::Link;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::Abort;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::MigrationReport;
use pmig_proto::ObstacleReport;
use pmig_proto::Owner;
use pmig_proto::Progress;
use pmig_proto::Role;
use pmig_proto::Side;
use pmig_proto::Welcome;
use pmig_runtime::systemd::service;
use pmig_state::memory::postcopy::server::PageServer;
use pmig_state::memory::strategy;
use pmig_state::memory::strategy::Strategy;
use pmig_sys::kernel::PageTotals;

fn migrate_once(
    agent: &Agent,
    plan: &Plan,
    address: &PeerAddress,
    (group, index): (&Group, usize),
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<Migrated, Failure> {
    let migration = MigrationId::random().map_err(|error| {
        Failure::new(
            FailureCode::SystemError,
            format!("getrandom failed: {error}"),
        )
    })?;
    let migration = group.join(migration);
    // The survey reports a target that has no processes.
    let pid = first_pid(&plan.target).unwrap_or(0);
    agent.registry.wait_for_rollback(Role::Source, pid);
    let active = agent.registry.begin(
        migration,
        Role::Source,
        pid,
        address.to_string(),
        cancel.clone(),
    )?;
    if plan.options.is_unattended {
        active.give_way();
    }
    let span = tracing::info_span!("migration", %migration, target = %plan.target, role = "source");
    let _entered = span.enter();
    observer(Progress::Started(migration));
    let phases = Phases::new(agent, Role::Source, migration, cancel.clone(), observer);
    SourceRun {
        agent,
        plan: plan.clone(),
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
        pages: None,
        standby: None,
        meter: Meter::default(),
        has_private_copies: false,
        sends_image: false,
        renumbering: Renumbering::default(),
        data: DataDeparture::default(),
        group,
        index,
    }
    .run()
}

/// The source's side of one migration.
struct SourceRun<'a> {
    agent: &'a Agent,
    plan: Plan,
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
    renumbering: Renumbering,
    data: DataDeparture,
    /// The migrations that it succeeds or fails with.
    group: &'a Group,
    /// Its place among them.
    index: usize,
    /// PID of the first process.
    pid: u32,
    /// The post-copy page server. Kept here because both starting and stopping it take time.
    server: Option<PageServer>,
    /// The first page stream, if it was opened while the destination prepared.
    first_stream: Option<Result<Box<dyn Connection>, Failure>>,
    /// All of them, if pre-copy began then.
    pages: Option<PageLink>,
    /// What the first forwarded client would otherwise wait for.
    standby: Option<StandbyGuard>,
    meter: Meter,
}

/// The destination, after the handshake.
struct Peer {
    link: Link,
    welcome: Welcome,
    clock_offset_ns: i64,
}

/// Frozen processes that the destination is ready to resume.
struct Transferred {
    server: Option<PageServer>,
    held: Held<Option<hold::Limit>>,
    totals: PageTotals,
    ready: Rebuilt,
}

impl SourceRun<'_> {
    fn run(mut self) -> Result<Migrated, Failure> {
        let (survey, own, peer) = self.negotiate()?;
        let cgroup =
            process::cgroup_of(self.pid).map_err(pmig_proto::system_error("its cgroup"))?;
        let service =
            service::name_of(&cgroup).filter(|_| process_tree::parent(self.pid) == Some(1));
        let workloads = Vec::from_iter(survey.workload_name());
        match self.move_to(&peer, survey, own) {
            Ok(mut report) => {
                report.phases = self.phases.into_times();
                report.obstacles.extend(self.remains);
                Ok(Migrated {
                    report,
                    page_wait_us: self.page_wait_us.unwrap_or(0),
                    relay_failures: ties::requests::failures_of(self.agent, self.migration),
                    members: Vec::new(),
                    workloads,
                })
            }
            Err(failure) => {
                // The others must not stay frozen while this one waits for the destination.
                self.group.fail(self.index);
                // Best effort: nothing is committed, and the destination queries the outcome if it hears nothing.
                if failure.owner == Owner::SourceRunning && !self.agent.is_ended() {
                    let _ = peer.link.send(&Abort(failure.clone()));
                    if failure.code == FailureCode::LinkLost {
                        return Err(self.or_ended(service, self.cause_of(failure)));
                    }
                    // Wait for its cleanup: what it has restored would conflict with the next attempt.
                    if failure.side == Some(Side::Destination) || self.plan.member.is_some() {
                        peer.link.wait_for_end(peer::REPLY_LIMIT);
                    }
                    return Err(self.or_ended(service, failure));
                }
                Err(failure)
            }
        }
    }

    /// Says so if the service has ended, which is then the cause. It may run again, so a drain must not take it for gone.
    fn or_ended(&self, service: Option<&str>, failure: Failure) -> Failure {
        match service {
            Some(unit) if process_tree::is_ending(self.pid) => Failure {
                code: FailureCode::CaptureFailed,
                message: format!("{unit} has ended meanwhile, and has not moved: `systemctl status {unit}` shows whether systemd has restarted it"),
                obstacles: Vec::new(),
                ..failure
            },
            _ => failure,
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
        let (mut obstacles, survey) = self.admit(peer, survey, own)?;
        self.require_whole_group(&survey)?;
        // A refusal of another must leave the destination untouched.
        self.wait_for_group()?;
        let bytes = survey.memory_bytes;
        self.strategy = strategy::choose(self.plan.strategy, bytes, self.plan.max_downtime);
        if self.plan.dry_run {
            return Ok(self.end_dry_run(peer, bytes, obstacles));
        }
        let streams = self
            .plan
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
        let transferred = match self.stop_and_copy(source.as_mut(), peer, pages.first(), &survey) {
            Ok(transferred) => transferred,
            Err(failure) if failure.phase == Phase::Transfer.name() => {
                return Err(self.cause_of(roll_back(source, failure)))
            }
            Err(failure) => return Err(roll_back(source, failure)),
        };
        // Not earlier: the kernel gives up on an orphaned socket sooner, even with data still in flight.
        drop(pages);
        let served = transferred
            .server
            .as_ref()
            .map(|own| (own, transferred.held.captured.later_bytes));
        let mut notes = crate::outcome::decode_skipped(source.notes(), &mut obstacles);
        if was_precopy && !self.strategy.sends_ahead {
            notes.push("the destination has too little free memory for pre-copy".to_owned());
        }
        let thawed_at = self.decide(source, peer, served)?;
        let thawed_at = thawed_at.map_or_else(realtime_ns, |time| {
            time.saturating_sub(peer.clock_offset_ns)
        });
        let mut report = self.final_report(transferred, thawed_at, bytes, obstacles);
        report
            .notes
            .extend(notes.into_iter().chain(self.data.notes()));
        report.bytes = report
            .bytes
            .saturating_add(ahead.bytes)
            .saturating_add(copied)
            .saturating_add(self.data.bytes());
        report.pages = report.pages.saturating_add(ahead.pages);
        report.pages_ahead = ahead.pages;
        Ok(report)
    }

    fn wait_for_group(&self) -> Result<(), Failure> {
        self.group.agree(true, self.cancel).map(drop)
    }

    /// Fails if a container would leave some of its pod behind.
    fn require_whole_group(&self, survey: &Survey) -> Result<(), Failure> {
        let planned = self
            .plan
            .member
            .as_ref()
            .map_or(self.group.size(), |member| member.pod_size);
        match self.agent.machine.group_size(survey) == planned {
            true => Ok(()),
            false => Err(Failure::new(
                FailureCode::CaptureFailed,
                "not all containers of its pod would move: name one of them, and try again",
            )),
        }
    }

    /// Returns the numeric address of the link's peer. The name resolver may be among the frozen processes.
    fn address_of(&self, link: &Link) -> PeerAddress {
        PeerAddress {
            host: link.peer(),
            port: self.address.port,
        }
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
