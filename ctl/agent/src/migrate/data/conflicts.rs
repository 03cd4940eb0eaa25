// SPDX-License-Identifier: GPL-2.0
//! Finds in a dry run what both hosts have changed. A migration finds that in the replicas, which a dry run lacks.

use crate::agent::Agent;
use crate::migrate::data::error_of;
use crate::migrate::data::workload_of;
use crate::migrate::data::workloads;
use crate::peer;
use crate::survey::Survey;
use pmig_host::found::Found;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_net::cancel::Cancel;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_proto::Purpose;
use pmig_switchover::conflicts;
use pmig_switchover::Change;
use pmig_sys::id_map::IdMap;
use pmig_sys::setns;
use std::io;

/// So many changes fit into a message, with paths of any length.
const CHUNK: usize = 200;

/// Asks the destination at `address` for its changes, and fails if the surveyed workload has others in the same files.
pub(crate) fn check(
    agent: &Agent,
    address: &PeerAddress,
    (survey, ids): (&Survey, &IdMap),
    cancel: &Cancel,
) -> Result<(), Failure> {
    let mut workload = workload_of(survey)?.unwrap_or_default();
    workload
        .items
        .retain(|item| item.treatment != Treatment::Managed && item.carrier.is_none());
    if workload.items.is_empty() {
        return Ok(());
    }
    let failed = error_of(&workload.name);
    let mut connection = peer::call(agent.transport.as_ref(), address, Purpose::Changes)?;
    // It reads all that has stayed in place.
    peer::leave_to_control_link(agent, connection.as_ref())?;
    let guard = cancel.guard(connection.as_ref());
    let _guard = guard.map_err(system_error("the connection"))?;
    let json = serde_json::to_vec(&workload).map_err(io::Error::from);
    write_body(connection.as_mut(), &Answer(Ok(json.map_err(&failed)?)))?;
    let mut found = Vec::new();
    for item in &workload.items {
        let mut changes = Vec::new();
        while let Some(chunk) = read_chunk(connection.as_mut())? {
            changes.extend(chunk);
        }
        found.extend(setns::outside(|| conflicts(item, &changes, ids)).map_err(&failed)?);
    }
    match found.is_empty() {
        true => Ok(()),
        false => Err(Failure::not_movable(
            found.iter().map(Found::report).collect(),
        )),
    }
}

/// Returns `None` at the end of an item.
fn read_chunk(connection: &mut dyn Connection) -> Result<Option<Vec<Change>>, Failure> {
    let answer: Answer<Vec<Change>> = read_body(connection)?;
    let chunk = answer.0.map_err(Failure::sanitized)?;
    Ok(Some(chunk).filter(|chunk| !chunk.is_empty()))
}

/// Answers a call for [`Purpose::Changes`].
pub(crate) fn answer(agent: &Agent, connection: &mut dyn Connection) -> Result<(), Failure> {
    let json = read_body::<Answer<Vec<u8>>>(connection)?.0?;
    // The caller reads its own files between two items.
    peer::leave_to_control_link(agent, connection)?;
    let changes = workloads(agent).and_then(|workloads| {
        let workload = serde_json::from_slice::<Workload>(&json).map_err(io::Error::from);
        let changes = workload.and_then(|workload| workloads.changes(&workload));
        changes.map_err(system_error("comparing the data"))
    });
    let all = match changes {
        Ok(all) => all,
        Err(failure) => return Ok(write_body(connection, &Answer::<()>(Err(failure)))?),
    };
    for changes in all {
        for chunk in changes.chunks(CHUNK).chain([&[][..]]) {
            write_body(connection, &Answer(Ok(chunk.to_vec())))?;
        }
    }
    Ok(())
}
