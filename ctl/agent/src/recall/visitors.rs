// SPDX-License-Identifier: GPL-2.0
//! The recall of jobs that use this host's files.

use crate::agent::Agent;
use crate::api::migrate::MigrateRequest;
use crate::api::migrate::Migrated;
use crate::api::Recalled;
use crate::peer;
use crate::plan::Plan;
use crate::residents::JobInfo;
use crate::tickets::Tickets;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Purpose;
use pmig_proto::Target;
use pmig_sys::deadline::Deadline;
use pmig_ties::whereabouts;
use std::time::Duration;

/// How long the hosts may take to notice that this one is back.
const LINK_LIMIT: Duration = Duration::from_secs(30);

/// Whether only the checks are made, and the codes of the accepted risks.
type Terms<'a> = (bool, &'a [String]);

/// Recalls one job after the other. `arrived` gets the host and the report of each migration.
pub(crate) fn all(
    agent: &Agent,
    terms: Terms<'_>,
    arrived: &dyn Fn(&str, Migrated),
) -> Vec<Recalled> {
    let Some(table) = agent.machine.ties() else {
        return Vec::new();
    };
    let deadline = Deadline::after(LINK_LIMIT);
    let visitors = whereabouts::temporary_visitors(&table).into_iter();
    let recall = |(export, pid)| {
        let host = whereabouts::host_of_visitor(&table, export, deadline)?;
        let result = ask(agent, &host, export, terms).map(|migrated| {
            let pid = migrated.report.destination_pid;
            arrived(&host, migrated);
            pid
        });
        Some(Recalled {
            name: String::new(),
            pid,
            host,
            result,
        })
    };
    visitors.filter_map(recall).collect()
}

fn ask(
    agent: &Agent,
    host: &str,
    export: MigrationId,
    (is_dry, accepted): Terms<'_>,
) -> Result<Migrated, Failure> {
    let (address, purpose) = (agent.address_of(host), Purpose::RecallVisitor(export));
    let mut connection = peer::call(agent.transport.as_ref(), &address, purpose)?;
    peer::leave_to_control_link(agent, connection.as_ref())?;
    write_body(
        connection.as_mut(),
        &Answer(Ok((is_dry, accepted.to_vec()))),
    )?;
    let answer = read_body::<Answer<Migrated>>(connection.as_mut())?;
    answer.0.map_err(Failure::sanitized)
}

/// Migrates the job with the server `export` to its home node. The caller knows that ID only if it is or was given the job.
pub(crate) fn answer(
    agent: &Agent,
    export: MigrationId,
    connection: &mut dyn Connection,
) -> Result<(), Failure> {
    let (is_dry, accepted) = read_body::<Answer<(bool, Vec<String>)>>(connection)?.0?;
    Ok(write_body(
        connection,
        &Answer(send(agent, export, (is_dry, &accepted))),
    )?)
}

fn send(
    agent: &Agent,
    export: MigrationId,
    (is_dry, accepted): Terms<'_>,
) -> Result<Migrated, Failure> {
    let visitor = whereabouts::recallable_visitor(agent, export);
    let Some((root, PeerAddress { host, port })) = visitor.map_err(system_error("the process"))?
    else {
        let text = "its first process has ended, or that host restricts this one to users: migrate it from there";
        return Err(Failure::new(FailureCode::NoSuchProcess, text));
    };
    let request = MigrateRequest {
        host,
        port,
        dry_run: is_dry,
        accepted: accepted.to_vec(),
        ..MigrateRequest::of(Target::Process(root))
    };
    let plan = Plan {
        job: JobInfo::of_recall(),
        ..Plan::new(request)
    };
    let ticket = agent.cluster.residents.info(root, String::new()).ticket;
    let ticket = ticket.filter(|_| !is_dry);
    let migrated = agent.migrate_to_host(plan, &Cancel::new(), &|_| {})?;
    if let Some((ticket, state)) = ticket.zip(agent.machine.state_directory())
        && let Err(error) = Tickets::new(state).remove(ticket.id)
    {
        tracing::warn!(%error, "cannot remove a used ticket");
    }
    Ok(migrated)
}
