// SPDX-License-Identifier: GPL-2.0
//! Deletes what is set aside, once the owner of its workload has confirmed that it has the data.

use crate::agent::Agent;
use crate::commit::switchover::repeat;
use crate::commit::switchover::workloads;
use crate::peer;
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
use pmig_switchover::Custody;
use pmig_switchover::Rival;
use pmig_wire::message::MessageKind;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

const INTERVAL: Duration = Duration::from_secs(10);
/// How often expired directories are deleted, unless the retention is shorter.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// Through how many hosts a workload is followed.
const MAX_HOPS: usize = 16;

/// Asks for the [`Custody`] of a workload.
#[derive(Debug, Serialize, Deserialize)]
struct Question {
    name: String,
    lineage: String,
}

impl Body for Question {
    const KIND: MessageKind = MessageKind::Request;
}

/// Starts the thread that deletes what has expired.
pub(crate) fn watch(agent: &Arc<Agent>) -> io::Result<()> {
    let (mut ages, mut counted) = (None, None::<Instant>);
    repeat(agent, ("expiry", INTERVAL), move |agent, workloads| {
        let retention = agent
            .options
            .config
            .read()
            .map_err(io::Error::other)?
            .retention();
        let elapsed = counted.map(|counted| counted.elapsed());
        if elapsed.is_some_and(|elapsed| elapsed < retention.min(EXPIRY_INTERVAL)) {
            return Ok(());
        }
        let ages = match &mut ages {
            Some(ages) => ages,
            None => ages.insert(workloads.ages()?),
        };
        counted = Some(Instant::now());
        let confirms = |name: &str, owner: &Rival| match follow(agent, name, owner) {
            Ok((custody, _)) => custody != Custody::Missing,
            Err(failure) => {
                tracing::warn!(%failure, name, "an expired copy is kept until its owner answers");
                false
            }
        };
        workloads.expire(
            retention,
            (ages, elapsed.unwrap_or(Duration::ZERO)),
            confirms,
        )
    })
}

/// Asks `first`, and then the hosts to which the workload `name` has moved on. Returns the last answer, and who gave it.
pub(super) fn follow(
    agent: &Agent,
    name: &str,
    first: &Rival,
) -> Result<(Custody, PeerAddress), Failure> {
    let mut next = first.address.clone();
    let question = Question {
        name: name.to_owned(),
        lineage: first.lineage.clone(),
    };
    for _ in 0..MAX_HOPS {
        let address = PeerAddress::parse(&next, agent.port())
            .map_err(|error| Failure::new(FailureCode::UnknownHost, error.to_string()))?;
        let mut connection = peer::call(agent.transport.as_ref(), &address, Purpose::Custody)?;
        write_body(connection.as_mut(), &question)?;
        let answer = read_body::<Answer<Custody>>(connection.as_mut())?;
        match answer.0.map_err(Failure::sanitized)? {
            Custody::Moved(onward) => next = onward,
            custody => return Ok((custody, address)),
        }
    }
    Err(Failure::new(
        FailureCode::NoSuchProcess,
        "each host says that it has moved on",
    ))
}

/// Answers a call for [`Purpose::Custody`].
pub(crate) fn answer(agent: &Agent, connection: &mut dyn Connection) -> Result<(), Failure> {
    let Question { name, lineage } = read_body(connection)?;
    let custody = workloads(agent).map_or(Ok(Custody::Missing), |workloads| {
        workloads.custody(&name, &lineage)
    });
    Ok(write_body(
        connection,
        &Answer(custody.map_err(system_error("the records of workloads"))),
    )?)
}
