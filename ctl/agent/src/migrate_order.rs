// SPDX-License-Identifier: GPL-2.0
//! Carries out `pmigctl migrate`. The PID of a deputy or a stand-in names its job, so that request goes to the job's host.

use crate::agent::Agent;
use crate::api::cluster::Answer;
use crate::api::cluster::Placement;
use crate::api::extension::Extension;
use crate::api::MigrateRequest;
use crate::api::Reply;
use crate::client::unexpected;
use crate::cluster;
use crate::peer;
use crate::plan::Plan;
use crate::ties::whereabouts;
use crate::users;
use crate::watch::watched;
use crate::watch::Requester;
use pmig_net::transport::Connection;
use pmig_proto::printable;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Frame;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationId;
use pmig_proto::MigrationReport;
use pmig_proto::ObstacleReport;
use pmig_proto::Owner;
use pmig_proto::Progress;
use pmig_proto::Purpose;
use pmig_proto::Target;
use pmig_wire::message::MessageKind;
use serde::Deserialize;
use serde::Serialize;

/// The purpose of a connection for a [`Forwarded`] request. An agent of release 0.4.0 answers it with a failure, and a later
/// one with `Answer(Ok(()))` if the caller may send one.
pub(crate) const FORWARD: Purpose = Purpose::Recall(MigrationId::HIDDEN);

/// A request to migrate, in any of its forms.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MigrateOrder {
    /// The requesting user, unless root.
    uid: Option<u32>,
    request: MigrateRequest,
    options: MigrateOptions,
    /// Set if the agent chooses the destination.
    placement: Option<Placement>,
    /// It is forwarded in its own message.
    #[serde(skip)]
    extension: Extension,
}

/// An order for the job that has the deputy or file server `relay` on the caller's host.
#[derive(Debug, Serialize, Deserialize)]
struct Forwarded {
    relay: MigrationId,
    order: MigrateOrder,
}

impl Body for Forwarded {
    const KIND: MessageKind = MessageKind::Request;
}

impl MigrateOrder {
    pub(crate) fn new(
        uid: Option<u32>,
        request: MigrateRequest,
        options: MigrateOptions,
        placement: Option<Placement>,
        extension: Extension,
    ) -> Self {
        Self {
            uid,
            request,
            options,
            placement,
            extension,
        }
    }

    fn plan(&self) -> Plan {
        Plan::requested(self.request.clone(), self.options.clone()).extended(&self.extension)
    }

    /// Migrates the job that the target names, wherever that runs.
    pub(crate) fn run(mut self, agent: &Agent, client: &dyn Requester) -> Result<Reply, Failure> {
        let (pid, failed) = (self.request.target.pid(), system_error("the relay"));
        let Some((relay, host)) = whereabouts::of_deputy(agent, pid).map_err(&failed)? else {
            return self.run_here(agent, client);
        };
        if !self.extension.companions.is_empty() {
            let text =
                format!("process {pid} stands for a job that has left, and cannot move in a group");
            return Err(Failure::new(FailureCode::NotMovable, text));
        }
        let mut reply = if let Some(job) = whereabouts::local_job(agent, relay).map_err(&failed)? {
            self.request.target = Target::Process(job);
            self.run_here(agent, client)?
        } else {
            self.forward(agent, relay, &host, client)?
        };
        if let Reply::Migrated(report) = &mut reply {
            report.pid = pid;
        }
        Ok(reply)
    }

    /// Migrates processes of this host.
    pub(crate) fn run_here(self, agent: &Agent, client: &dyn Requester) -> Result<Reply, Failure> {
        let (uid, mut plan) = (self.uid, self.plan());
        if let Some(placement) = &self.placement {
            return cluster::requests::place(agent, uid, plan, placement, client);
        }
        if let Some(uid) = uid {
            let user = users::for_migration(agent, uid, &plan)?;
            users::confine(&user, &mut plan)?;
        }
        watched(client, plan.timeout_ms, |cancel, observer| {
            let _slot = agent.shares.take(uid, cancel)?;
            let migrated = agent.migrate_to_host(plan, cancel, observer)?;
            Ok(Reply::Migrated(migrated.encode()))
        })
    }

    /// Has the agent of `host` carry it out, which applies its rules for users too.
    fn forward(
        self,
        agent: &Agent,
        relay: MigrationId,
        host: &str,
        client: &dyn Requester,
    ) -> Result<Reply, Failure> {
        let (pid, lost) = (self.request.target.pid(), system_error("the connection"));
        match (self.uid, &self.placement) {
            (Some(uid), None) => drop(users::for_migration(agent, uid, &self.plan())?),
            (Some(uid), Some(_)) => drop(users::for_placement(uid, &self.plan())?),
            (None, _) => {}
        }
        if host.is_empty() {
            let text =
                format!("process {pid} has left, and its host has not called yet: try again");
            return Err(Failure::new(FailureCode::Busy, text));
        }
        if self.request.host == host {
            return Err(Failure::new(
                FailureCode::NotMovable,
                format!("process {pid} already runs on {host}"),
            ));
        }
        let on_host = |failure: Failure| {
            Failure {
                message: format!("process {pid} runs on {host}: {}", failure.message),
                ..failure
            }
            .sanitized()
        };
        let address = whereabouts::address_of(agent, host);
        let mut connection =
            peer::call(agent.transport.as_ref(), &address, FORWARD).map_err(on_host)?;
        read_body::<Answer<()>>(connection.as_mut())?
            .0
            .map_err(|failure| match failure.code {
                FailureCode::NoSuchProcess => Failure::new(
                    FailureCode::NotMovable,
                    "its pmig is an earlier release, so migrate it from there",
                ),
                _ => failure,
            })
            .map_err(on_host)?;
        // TCP keepalive notices a host that is gone.
        peer::leave_to_control_link(agent, connection.as_ref())?;
        self.extension.send(connection.as_mut()).map_err(on_host)?;
        write_body(connection.as_mut(), &Forwarded { relay, order: self })?;
        watched(client, None, |cancel, observer| {
            let _guard = cancel.guard(connection.as_ref()).map_err(&lost)?;
            loop {
                let frame = Frame::read(connection.as_mut()).map_err(|error| {
                    let text = format!("the agent of {host}, which migrates process {pid}, went away ({error}); see `pmigctl status` there");
                    Failure::new(FailureCode::InDoubt, text).owned_by(Owner::Unknown)
                })?;
                if frame.kind != MessageKind::Progress {
                    return match frame.parse()? {
                        Reply::Migrated(report) => Ok(Reply::Migrated(sanitized(report))),
                        other => Err(on_host(unexpected(other))),
                    };
                }
                observer(match frame.parse()? {
                    Progress::Phase(name) => Progress::Phase(printable(&name)),
                    other => other,
                });
            }
        })
    }
}

/// Makes a peer's report safe to print.
fn sanitized(mut report: MigrationReport) -> MigrationReport {
    let names = [
        &mut report.destination,
        &mut report.strategy,
        &mut report.strategy_reason,
    ];
    let phases = report.phases.iter_mut().map(|time| &mut time.phase);
    for text in phases.chain(names).chain(&mut report.notes) {
        *text = printable(text);
    }
    report.obstacles = report
        .obstacles
        .into_iter()
        .map(ObstacleReport::sanitized)
        .collect();
    report
}

/// Carries out the order of a job's home node. The caller knows the ID of a relay only if it has had the job.
pub(crate) fn answer(agent: &Agent, mut connection: Box<dyn Connection>) -> Result<(), Failure> {
    // The job would arrive elsewhere with this host's rights.
    let allowed = agent.options.config.read().and_then(|config| {
        match config.peer(&connection.identity()).users {
            None => Ok(()),
            Some(_) => Err(Failure::new(
                FailureCode::Forbidden,
                "that host restricts this one to users, so migrate it from there",
            )),
        }
    });
    write_body(connection.as_mut(), &Answer(allowed.clone()))?;
    allowed?;
    let (Forwarded { relay, mut order }, extension) = Extension::receive(connection.as_mut())?;
    order.extension = extension;
    let run = || {
        let job = whereabouts::local_job(agent, relay).map_err(system_error("the relay"))?;
        let gone = || Failure::new(FailureCode::NoSuchProcess, "it has just ended or moved on");
        order.request.target = Target::Process(job.ok_or_else(gone)?);
        order.run_here(agent, &connection)
    };
    let reply = run().unwrap_or_else(Reply::Failed);
    Ok(write_body(connection.as_mut(), &reply)?)
}
