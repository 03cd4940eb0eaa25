// SPDX-License-Identifier: GPL-2.0
//! The source's side of a migration, from the request to the report.

pub(crate) mod admit;
pub(crate) mod attempts;
pub(crate) mod decision;
pub(crate) mod hold;
mod meter;
pub(crate) mod precopy;
mod prepare;
mod report;
mod request;
mod transfer;

use crate::agent::Agent;
use crate::api::migrate::Migrated;
use crate::host::common::first_pid;
use crate::machine::Source;
use crate::migrate::causes::reason_or;
use crate::migrate::data::conflicts;
use crate::migrate::data::departure::DataDeparture;
use crate::migrate::driver::Held;
use crate::migrate::group::Group;
use crate::migrate::page_link::PageLink;
use crate::migrate::phases::Observer;
use crate::migrate::phases::Phases;
use crate::migrate::source::meter::Meter;
use crate::peer;
use crate::plan::Plan;
use crate::renumbering::Renumbering;
use crate::survey::Survey;
use pmig_core::phase::Phase;
use pmig_host::process;
use pmig_host::process_tree;
use pmig_memory::postcopy::server::PageServer;
use pmig_memory::strategy;
use pmig_memory::strategy::Strategy;
use pmig_net::cancel::Cancel;
use pmig_net::link::Link;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::Abort;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Owner;
use pmig_proto::Progress;
use pmig_proto::Ready;
use pmig_proto::Role;
use pmig_proto::Side;
use pmig_proto::Welcome;
use pmig_runtime::systemd::service;
use pmig_sys::kernel::PageTotals;
use std::any::Any;
use std::net::IpAddr;

fn migrate_once(
    agent: &Agent,
    plan: &Plan,
    address: &PeerAddress,
    (group, index): (&Group, usize),
    cancel: &Cancel,
    observer: Observer<'_>,
) -> Result<Migrated, Failure> {
    let migration = group.new_id()?;
    // The survey reports a target that has no processes.
    let pid = first_pid(&plan.request.target).unwrap_or(0);
    agent.registry.wait_for_rollback(Role::Source, pid);
    let active = agent.registry.begin(
        migration,
        Role::Source,
        pid,
        address.to_string(),
        cancel.clone(),
    )?;
    if plan.is_unattended {
        active.give_way();
    }
    let span = tracing::info_span!("migration", %migration, target = %plan.request.target, role = "source");
    let _entered = span.enter();
    observer(Progress::Started(migration));
    let phases = Phases::new(agent, Role::Source, migration, cancel.clone(), observer);
    SourceRun {
        agent,
        cancel,
        migration,
        address: address.clone(),
        group,
        index,
        phases,
        data: DataDeparture::default(),
        retained: Vec::new(),
    }
    .run(plan, service_of(pid)?)
}

/// The source's side of one migration. Each phase returns what the next ones need.
struct SourceRun<'a> {
    agent: &'a Agent,
    cancel: &'a Cancel,
    migration: MigrationId,
    address: PeerAddress,
    /// The migrations that it succeeds or fails with.
    group: &'a Group,
    /// Its index among them.
    index: usize,
    phases: Phases<'a>,
    data: DataDeparture,
    /// What must outlive the phase that has made it. Its end takes time, which the processes would spend frozen, or would
    /// reach the destination before the cause of a failure.
    retained: Vec<Box<dyn Any>>,
}

/// The page streams that are opened while the destination prepares.
enum EarlyStreams {
    None,
    First(Result<Box<dyn Connection>, Failure>),
    /// Pre-copy has had a head start on them.
    All(PageLink),
}

/// The destination, after the handshake.
struct Peer {
    link: Link,
    welcome: Welcome,
    clock_offset_ns: i64,
    /// The obstacles that arise from differences between the hosts.
    differences: Vec<ObstacleReport>,
    /// This host's address on the link.
    local_address: Option<IpAddr>,
}

/// Processes that both hosts have admitted.
struct Admitted {
    plan: Plan,
    survey: Survey,
    notes: Vec<ObstacleReport>,
    renumbering: Renumbering,
    /// Whether the destination will ask for private copies.
    has_private_copies: bool,
    /// Whether it will ask for the image of their container.
    sends_image: bool,
}

/// Both sides are ready for memory.
struct Preparation {
    source: Box<dyn Source>,
    /// Bytes of files that were sent.
    copied_bytes: u64,
    /// Whether the destination has room for pre-copy.
    has_room: bool,
    /// It has measured the head start.
    meter: Meter,
}

/// How memory is sent.
#[derive(Clone, Copy)]
struct Tuning {
    strategy: Strategy,
    /// The number of page streams.
    streams: u8,
    /// Their rate in bytes per second, if enough was pre-copied to measure it.
    rate: Option<f64>,
}

/// Frozen processes that the destination is ready to resume.
struct Transferred {
    server: Option<PageServer>,
    held: Held<Option<hold::Limit>>,
    totals: PageTotals,
    ready: Ready,
}

/// What is known once the processes run on the destination.
#[derive(Default)]
struct Decided {
    /// When they resumed, by the destination's real-time clock.
    thawed_at_ns: Option<i64>,
    /// For how long threads have waited for pages after that.
    page_wait_us: u64,
    /// What the release could not remove.
    remains: Option<ObstacleReport>,
}

impl SourceRun<'_> {
    fn run(mut self, plan: &Plan, service: Option<(String, u32)>) -> Result<Migrated, Failure> {
        let (peer, plan) = self.negotiate(plan)?;
        let is_member = plan.member.is_some();
        let failure = match self.move_to(&peer, plan) {
            Ok(mut migrated) => {
                migrated.report.phases = self.phases.into_times();
                migrated.relay_failures =
                    pmig_ties::requests::failures_of(self.agent, self.migration);
                return Ok(migrated);
            }
            Err(failure) => failure,
        };
        // The others must not stay frozen while this one waits for the destination.
        self.group.fail(self.index);
        if failure.owner != Owner::SourceRunning || self.agent.is_ended() {
            return Err(failure);
        }
        // Best effort: nothing is committed, and the destination queries the outcome if it hears nothing.
        let _ = peer.link.send(&Abort(failure.clone()));
        if failure.code == FailureCode::LinkLost {
            return Err(Self::or_ended(service, self.cause_of(failure)));
        }
        // Wait for its cleanup: what it has restored would conflict with the next attempt.
        if failure.side == Some(Side::Destination) || is_member {
            peer.link.wait_for_end(peer::REPLY_LIMIT);
        }
        Err(Self::or_ended(service, failure))
    }

    /// Says so if the service has ended, which is then the cause. It may run again, so a drain must not take it for gone.
    fn or_ended(service: Option<(String, u32)>, failure: Failure) -> Failure {
        match service {
            Some((unit, pid)) if process_tree::is_ending(pid) => Failure {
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

    fn move_to(&mut self, peer: &Peer, plan: Plan) -> Result<Migrated, Failure> {
        let admitted = self.admit(peer, plan)?;
        self.require_whole_group(&admitted)?;
        // A refusal of another must leave the destination untouched.
        self.wait_for_group()?;
        let planned = self.tuning(&admitted);
        if admitted.plan.request.dry_run {
            let data = (&admitted.survey, &admitted.renumbering.map);
            conflicts::check(self.agent, &self.address_of(&peer.link), data, self.cancel)?;
            return Ok(self.end_dry_run(peer, admitted, planned.strategy));
        }
        let (mut prepared, streams) = self.prepare(peer, &admitted, planned)?;
        let (precopied, pages, tuning) =
            self.precopy(peer, &admitted.plan, &mut prepared, streams, planned)?;
        let mut source = prepared.source;
        let server = tuning
            .strategy
            .may_serve()
            .then(|| self.make_server(&peer.link));
        let mut server = server.transpose()?;
        let to = (peer, pages.first());
        let transferred = self.stop_and_copy(source.as_mut(), to, &mut server, &admitted, tuning);
        self.retained.push(Box::new(server));
        let transferred = match transferred {
            Ok(transferred) => transferred,
            Err(failure) if failure.phase == Phase::Transfer.name() => {
                return Err(self.cause_of(roll_back(source, failure)))
            }
            Err(failure) => return Err(roll_back(source, failure)),
        };
        // Not earlier: the kernel gives up on an orphaned socket sooner, even with data still in flight.
        drop(pages);
        let (mut admitted, mut notes) = (admitted, source.notes());
        source.note_skipped_files(&mut admitted.notes);
        if planned.strategy.sends_ahead
            && admitted.survey.memory_bytes != 0
            && !tuning.strategy.sends_ahead
        {
            notes.push("the destination has too little free memory for pre-copy".to_owned());
        }
        let served = transferred
            .server
            .as_ref()
            .map(|server| (server, transferred.held.captured.later_bytes));
        let decided = self.decide(source, peer, admitted.survey.pid, served)?;
        let mut migrated = self.final_report(peer, admitted, tuning, transferred, decided);
        let (report, data) = (&mut migrated.report, &self.data);
        report.notes.extend(notes.into_iter().chain(data.notes()));
        let earlier_bytes = [precopied.bytes, prepared.copied_bytes, data.bytes()];
        report.bytes = earlier_bytes
            .into_iter()
            .fold(report.bytes, u64::saturating_add);
        report.pages = report.pages.saturating_add(precopied.pages);
        report.pages_ahead = precopied.pages;
        Ok(migrated)
    }

    /// Chooses the strategy and the page streams by the size of the processes.
    fn tuning(&self, Admitted { plan, survey, .. }: &Admitted) -> Tuning {
        let (request, bytes) = (&plan.request, survey.memory_bytes);
        // Over ssh, all streams would share one TCP connection.
        let streams = request.streams.or(self.address.is_by_ssh().then_some(1));
        Tuning {
            strategy: strategy::choose(request.strategy, bytes, request.max_downtime),
            streams: streams
                .unwrap_or_else(|| strategy::streams(bytes))
                .clamp(1, strategy::MAX_STREAMS),
            rate: None,
        }
    }

    fn wait_for_group(&self) -> Result<(), Failure> {
        self.group.agree(true, self.cancel).map(drop)
    }

    /// Fails if a container would leave some of its pod behind.
    fn require_whole_group(&self, Admitted { plan, survey, .. }: &Admitted) -> Result<(), Failure> {
        let planned = plan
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

/// Returns the unit of which `pid` is a main process, with that PID.
fn service_of(pid: u32) -> Result<Option<(String, u32)>, Failure> {
    let cgroup = process::cgroup_of(pid).map_err(pmig_proto::system_error("its cgroup"))?;
    let unit = service::name_of(&cgroup).filter(|_| process_tree::parent(pid) == Some(1));
    Ok(unit.map(|unit| (unit.to_owned(), pid)))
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
