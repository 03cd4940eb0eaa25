// SPDX-License-Identifier: GPL-2.0
//! What the old host asks the new one.

use crate::agent::Agent;
use crate::forwarding_table::WorkloadId;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::MigrationId;
use pmig_proto::Purpose;
use pmig_relay::spec::ChannelId;
use pmig_resources::ties::forwarding::delivery::Client;
use pmig_resources::ties::forwarding::delivery::ClientGroup;
use serde::Deserialize;
use serde::Serialize;
use std::io;

/// A request about one session.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// Start its forwarder.
    Start(WorkloadId),
    /// Link that forwarder to this connection.
    Link,
    /// Connect a client, as this channel. A unix client has a group.
    Open(ChannelId, Client, Option<ClientGroup>),
    /// End its forwarder.
    End,
    /// Use this connection for [datagrams](super::datagrams). It needs no session.
    Datagrams(WorkloadId),
    /// Keep a [standby](super::standby) for the migration of this ID until the next call.
    Standby,
}

/// The answer, unless the request has failed and may be repeated.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    Done,
    /// The session has no forwarder here.
    Unknown,
    /// The workload has gone to this host.
    Moved(String),
    /// The client cannot be connected now, for this reason.
    Later(String),
    /// Nor can it later.
    Refused(String),
}

impl Verdict {
    /// Returns the answer to an attempt to deliver a client.
    pub(super) fn of(delivered: io::Result<()>) -> Self {
        match delivered {
            Ok(()) => Self::Done,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                Self::Refused(error.to_string())
            }
            Err(error) => Self::Later(error.to_string()),
        }
    }
}

pub(super) fn connect(agent: &dyn Agent, address: &PeerAddress) -> io::Result<Box<dyn Connection>> {
    agent
        .call(address, Purpose::Forwarding)
        .map_err(io::Error::other)
}

pub(super) fn ask(
    connection: &mut dyn Connection,
    session: MigrationId,
    call: Call,
) -> io::Result<Verdict> {
    write_body(connection, &Answer(Ok((session, call)))).map_err(io::Error::other)?;
    let Answer(verdict) = read_body(connection).map_err(io::Error::other)?;
    verdict.map_err(|failure| io::Error::other(failure.sanitized()))
}
