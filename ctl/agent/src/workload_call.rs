// SPDX-License-Identifier: GPL-2.0
//! Connections between agents for which the caller must be allowed to act as root.

use crate::agent::Agent;
use crate::peer;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_net::transport::Transport;
use pmig_proto::read_body;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Purpose;

/// Connects to the agent at `address` for a purpose that the callee answers with [`accept`].
pub(crate) fn call(
    transport: &dyn Transport,
    address: &PeerAddress,
    purpose: Purpose,
) -> Result<Box<dyn Connection>, Failure> {
    let mut connection = peer::call(transport, address, purpose)?;
    read_body::<Answer<()>>(connection.as_mut())?
        .0
        .map_err(Failure::sanitized)?;
    Ok(connection)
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
