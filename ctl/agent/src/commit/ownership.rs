// SPDX-License-Identifier: GPL-2.0
//! Notices that a lost host has returned with a workload that was taken back or forgotten meanwhile.

use crate::agent::Agent;
use crate::commit::custody;
use crate::commit::switchover::repeat;
use crate::commit::switchover::workloads;
use crate::peer;
use pmig_host::workload::Workload;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Purpose;
use pmig_switchover::Conflict;
use pmig_switchover::Rival;
use pmig_switchover::Standing;
use pmig_switchover::Workloads;
use pmig_wire::message::MessageKind;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);

/// Says that the caller owns a workload, and asks for the [`Standing`] of another lineage of it.
#[derive(Debug, Serialize, Deserialize)]
struct Claim {
    workload: String,
    asked_lineage: String,
    own_lineage: String,
    node: String,
    port: u16,
}

impl Body for Claim {
    const KIND: MessageKind = MessageKind::Request;
}

/// Starts the thread that asks all rivals, and logs each conflict once. `pmigctl set-aside` adds rivals without the agent.
pub(crate) fn watch(agent: &Arc<Agent>) -> io::Result<()> {
    let mut logged = Vec::new();
    repeat(agent, ("ownership", INTERVAL), move |agent, workloads| {
        let conflicts = ask_all(agent, workloads)?;
        for conflict in conflicts
            .iter()
            .filter(|conflict| !logged.contains(*conflict))
        {
            tracing::error!("{conflict}: {}", conflict.remedy());
        }
        logged = conflicts;
        Ok(())
    })
}

fn ask_all(agent: &Agent, workloads: &Workloads) -> io::Result<Vec<Conflict>> {
    for (workload, rival) in workloads.rivals()? {
        if workloads.is_forgotten(&workload.name)? {
            match custody::follow(agent, &workload.name, &rival) {
                // It is alive, but the workload is migrating.
                Err(failure) if failure.code == FailureCode::SystemError => {}
                answer => workloads.hear_forgotten(&workload.name, answer.is_ok())?,
            }
            continue;
        }
        match ask(agent, &workload, &rival) {
            Ok(standing) => workloads.hear_rival(&workload.name, &rival, standing)?,
            // It is back, and cannot say that it has given its copy up.
            Err(failure) if failure.code == FailureCode::Forbidden => {
                workloads.hear_rival(&workload.name, &rival, Standing::Owned)?;
            }
            // It answers once both hosts are upgraded.
            Err(failure) if failure.code == FailureCode::PeerVersion => {
                tracing::warn!(%failure, host = rival.host, name = workload.name, "cannot tell whether that host runs it too");
            }
            Err(failure) => tracing::debug!(%failure, host = rival.host, "still lost"),
        }
    }
    workloads.conflicts()
}

fn ask(agent: &Agent, workload: &Workload, rival: &Rival) -> Result<Standing, Failure> {
    let address = PeerAddress::parse(&rival.address, agent.port())
        .map_err(|error| Failure::new(FailureCode::UnknownHost, error.to_string()))?;
    let mut connection = peer::call(agent.transport.as_ref(), &address, Purpose::Ownership)?;
    let claim = Claim {
        workload: workload.name.clone(),
        asked_lineage: rival.lineage.clone(),
        own_lineage: workload.lineage.clone(),
        node: agent.cluster.name(),
        port: agent.port(),
    };
    write_body(connection.as_mut(), &claim)?;
    read_body::<Answer<Standing>>(connection.as_mut())?
        .0
        .map_err(Failure::sanitized)
}

/// Answers a call for [`Purpose::Ownership`].
pub(crate) fn answer(agent: &Agent, connection: &mut dyn Connection) -> Result<(), Failure> {
    let claim: Claim = read_body(connection)?;
    let address = PeerAddress {
        host: connection.peer(),
        port: claim.port,
    };
    let asker = Rival {
        host: claim.node,
        address: address.to_string(),
        lineage: claim.own_lineage,
        is_confirmed: true,
    };
    let standing = workloads(agent).map_or(Ok(Standing::Gone), |workloads| {
        workloads.answer_rival(&claim.workload, &claim.asked_lineage, asker)
    });
    Ok(write_body(
        connection,
        &Answer(standing.map_err(system_error("the records of workloads"))),
    )?)
}
