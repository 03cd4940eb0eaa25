// SPDX-License-Identifier: GPL-2.0
//! Carries out `pmigctl migrate`. The PID of a deputy or a stand-in names its job, so that request goes to the job's host.

use crate::agent::Agent;
use crate::api::migrate::MigrateRequest;
use crate::api::Reply;
use crate::client::unexpected;
use crate::cluster;
use crate::peer;
use crate::plan::Plan;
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
use pmig_proto::MigrationId;
use pmig_proto::Owner;
use pmig_proto::Progress;
use pmig_proto::Purpose;
use pmig_proto::Target;
use pmig_ties::whereabouts;
use pmig_wire::message::MessageKind;
use serde::Deserialize;
use serde::Serialize;

/// A request to migrate, and who has made it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MigrateOrder {
    /// The requesting user, unless root.
    pub(crate) uid: Option<u32>,
    pub(crate) request: MigrateRequest,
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
    /// Migrates the job that the target names, wherever that runs.
    pub(crate) fn run(mut self, agent: &Agent, client: &dyn Requester) -> Result<Reply, Failure> {
        let (pid, failed) = (self.request.target.pid(), system_error("the relay"));
        let Some((relay, host)) = whereabouts::of_deputy(agent, pid).map_err(&failed)? else {
            return self.run_here(agent, client);
        };
        if !self.request.companions.is_empty() {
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
        if let Reply::Migrated(migrated) = &mut reply {
            migrated.report.pid = pid;
        }
        Ok(reply)
    }

    /// Migrates processes of this host.
    fn run_here(self, agent: &Agent, client: &dyn Requester) -> Result<Reply, Failure> {
        let (uid, mut plan) = (self.uid, Plan::new(self.request));
        if let Some(placement) = plan.request.placement.take() {
            return cluster::requests::place(agent, uid, plan, &placement, client);
        }
        if let Some(uid) = uid {
            let user = users::for_migration(agent, uid, &plan.request)?;
            users::confine(&user, &mut plan)?;
        }
        watched(client, plan.request.timeout_ms, |cancel, observer| {
            let _slot = agent.shares.take(uid, cancel)?;
            let migrated = agent.migrate_to_host(plan, cancel, observer)?;
            Ok(Reply::Migrated(migrated))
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
        match (self.uid, &self.request.placement) {
            (Some(uid), None) => drop(users::for_migration(agent, uid, &self.request)?),
            (Some(uid), Some(_)) => drop(users::for_placement(uid, &self.request)?),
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
        let address = agent.address_of(host);
        let mut connection = peer::call(agent.transport.as_ref(), &address, Purpose::Migration)
            .map_err(|mut failure| {
                if failure.code == FailureCode::Forbidden {
                    failure.message += ", so migrate it from there";
                }
                on_host(failure)
            })?;
        // TCP keepalive notices a host that is gone.
        peer::leave_to_control_link(agent, connection.as_ref())?;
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
                        Reply::Migrated(migrated) => Ok(Reply::Migrated(migrated.sanitized())),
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

/// Carries out the order of a job's home node. The caller knows the ID of a relay only if it has had the job.
pub(crate) fn answer(agent: &Agent, mut connection: Box<dyn Connection>) -> Result<(), Failure> {
    let Forwarded { relay, mut order } = read_body(connection.as_mut())?;
    let run = || {
        let job = whereabouts::local_job(agent, relay).map_err(system_error("the relay"))?;
        let gone = || Failure::new(FailureCode::NoSuchProcess, "it has just ended or moved on");
        order.request.target = Target::Process(job.ok_or_else(gone)?);
        order.run_here(agent, &connection)
    };
    let reply = run().unwrap_or_else(Reply::Failed);
    Ok(write_body(connection.as_mut(), &reply)?)
}
