// SPDX-License-Identifier: GPL-2.0
//! The recall of jobs that use this host's files.

use crate::agent::Agent;
use crate::api::cluster::Answer;
use crate::api::migrate::MigrateRequest;
use crate::api::migrate::Migrated;
use crate::api::Recalled;
use crate::drain::tickets::Tickets;
use crate::peer;
use crate::plan::Plan;
use crate::residents::JobInfo;
use crate::tie_table::record::End;
use crate::tie_table::record::Record;
use crate::tie_table::table::TieTable;
use crate::ties::whereabouts;
use pmig_net::cancel::Cancel;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Purpose;
use pmig_proto::Target;
use pmig_state::resources::homefs::capture::client_of;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How long the hosts may take to notice that this one is back.
const LINK_LIMIT: Duration = Duration::from_secs(30);
const LINK_INTERVAL: Duration = Duration::from_millis(100);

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
    let deadline = Instant::now() + LINK_LIMIT;
    let is_away = |one: &Record| {
        matches!(
            one.end,
            End::FileServer {
                is_temporary: true,
                ..
            }
        )
    };
    let away = table.records().into_iter().filter(is_away);
    away.filter_map(|record| one(agent, &table, &record, deadline, terms, arrived))
        .collect()
}

/// Returns `None` for a job that has ended.
fn one(
    agent: &Agent,
    table: &TieTable,
    record: &Record,
    deadline: Instant,
    terms: Terms<'_>,
    arrived: &dyn Fn(&str, Migrated),
) -> Option<Recalled> {
    while !table.is_linked(record.key())? && Instant::now() < deadline {
        thread::sleep(LINK_INTERVAL);
    }
    let End::FileServer { peer: host, .. } = table.get(record.key())?.end else {
        return None;
    };
    let ask = || {
        let address = whereabouts::address_of(agent, &host);
        let mut connection = peer::call(
            agent.transport.as_ref(),
            &address,
            Purpose::RecallVisitor(record.migration),
        )?;
        peer::leave_to_control_link(agent, connection.as_ref())?;
        write_body(
            connection.as_mut(),
            &Answer(Ok((terms.0, terms.1.to_vec()))),
        )?;
        let answer = read_body::<Answer<Migrated>>(connection.as_mut())?;
        let migrated = answer.0.map_err(Failure::sanitized)?;
        let pid = migrated.report.destination_pid;
        arrived(&host, migrated);
        Ok(pid)
    };
    let result = ask();
    Some(Recalled {
        name: String::new(),
        pid: record.pid(),
        host,
        result,
    })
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
    let records = agent.machine.ties().map(|table| table.records());
    for record in records.unwrap_or_default() {
        let End::FileClient {
            root,
            origin,
            is_recallable: true,
        } = record.end
        else {
            continue;
        };
        let is_alive = || client_of(root).map_err(system_error("the process"));
        if origin.migration == export && root != 0 && is_alive()? == Some(record.process.pid) {
            let request = MigrateRequest {
                host: origin.host,
                port: origin.port,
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
            if let Some((ticket, state)) = ticket.zip(agent.machine.state_directory()) {
                if let Err(error) = Tickets::new(state).remove(ticket.id) {
                    tracing::warn!(%error, "cannot remove a used ticket");
                }
            }
            return Ok(migrated);
        }
    }
    let text = "its first process has ended, or that host restricts this one to users: migrate it from there";
    Err(Failure::new(FailureCode::NoSuchProcess, text))
}
