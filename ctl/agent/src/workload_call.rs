// SPDX-License-Identifier: GPL-2.0
//! Connections between agents that are about a service or container.
//!
//! [`Purpose`] is released, so each is a recall of a reserved ID, which earlier releases answer with a failure.

use crate::agent::Agent;
use crate::api::cluster::Answer;
use crate::peer;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_net::transport::Transport;
use pmig_proto::read_body;
use pmig_proto::write_body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Purpose;

/// Asks who owns a workload.
pub(crate) const OWNERSHIP: Purpose = reserved(1);
/// Has workloads sent back to the caller.
pub(crate) const RECALL: Purpose = reserved(2);
/// Forwards the clients of a workload.
pub(crate) const FORWARDING: Purpose = reserved(3);
/// Asks whether the callee has the data of a workload.
pub(crate) const CUSTODY: Purpose = reserved(4);
/// Brings the logs of a visit to the visitor's home.
pub(crate) const LOGS: Purpose = reserved(5);
/// Has the peer check that it could send something back.
pub(crate) const WAY_BACK: Purpose = reserved(6);

const fn reserved(number: u128) -> Purpose {
    Purpose::Recall(MigrationId::from_bytes(number.to_be_bytes()))
}

/// Connects to the agent at `address` for one of these purposes.
pub(crate) fn call(
    transport: &dyn Transport,
    address: &PeerAddress,
    purpose: Purpose,
) -> Result<Box<dyn Connection>, Failure> {
    let mut connection = peer::call(transport, address, purpose)?;
    match read_body::<Answer<()>>(connection.as_mut())?.0 {
        Ok(()) => Ok(connection),
        Err(failure) if failure.code == FailureCode::NoSuchProcess => Err(Failure::new(
            FailureCode::PeerVersion,
            format!("{address} needs pmig 0.7.0 or later"),
        )),
        Err(failure) => Err(failure.sanitized()),
    }
}

/// Answers a [`call`] that has been welcomed. Fails unless the caller may act as root here.
pub(crate) fn accept(agent: &Agent, connection: &mut dyn Connection) -> Result<(), Failure> {
    let allowed = agent.options.config.read().and_then(|config| {
        match config.peer(&connection.identity()).users {
            None => Ok(()),
            Some(_) => Err(Failure::new(
                FailureCode::Forbidden,
                "that host restricts this one to users",
            )),
        }
    });
    write_body(connection, &Answer(allowed.clone()))?;
    allowed
}
