// SPDX-License-Identifier: GPL-2.0
//! Has a peer connect back to this host's agent, as it does for relays, for a recall and to resolve a doubt. For `doctor`, the
//! request and the answer are among the host facts of an inspection.

use crate::agent::Agent;
use crate::api::cluster::Answer;
use crate::peer;
use crate::plan::Plan;
use crate::workload_call;
use pmig_core::obstacle::destination::HOME_UNREACHABLE;
use pmig_host::found::Found;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_net::transport::Transport;
use pmig_proto::printable;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::ObstacleReport;
use pmig_proto::Purpose;
use pmig_proto::Target;
use serde::de::DeserializeOwned;
use serde_json::json;
use serde_json::Map;
use serde_json::Value;
use std::io;

const KEY: &str = "way-back";

fn with(facts: &[u8], value: Value) -> io::Result<Vec<u8>> {
    let mut members: Map<String, Value> = serde_json::from_slice(facts)?;
    members.insert(KEY.to_owned(), value);
    Ok(serde_json::to_vec(&members)?)
}

fn among<T: DeserializeOwned>(facts: &[u8]) -> Option<T> {
    T::deserialize(serde_json::from_slice::<Value>(facts).ok()?.get(KEY)?).ok()
}

/// Adds the request to this host's encoded facts. Its agent listens on `port`.
pub fn request(facts: &[u8], port: u16) -> io::Result<Vec<u8>> {
    with(facts, port.into())
}

/// Connects to `host` if its `request` asks for that, and adds the result to `facts`.
pub(crate) fn answer(
    facts: Vec<u8>,
    request: &[u8],
    host: String,
    transport: &dyn Transport,
) -> io::Result<Vec<u8>> {
    let Some(port) = among(request) else {
        return Ok(facts);
    };
    let called = peer::call(transport, &PeerAddress { host, port }, Purpose::Status);
    with(
        &facts,
        json!(called.map(drop).map_err(|failure| failure.message)),
    )
}

/// Returns the result among a peer's facts, if it has tried.
pub fn result(facts: &[u8]) -> Option<Result<(), String>> {
    among::<Result<(), String>>(facts).map(|result| result.map_err(|text| printable(&text)))
}

/// Fails unless the destination of `plan` would obey a recall, and this host would take what it sends.
pub(crate) fn check(agent: &Agent, plan: &Plan) -> Result<(), Failure> {
    let address = PeerAddress::parse(&plan.host, plan.port)
        .map_err(|error| Failure::new(FailureCode::UnknownHost, error.to_string()))?;
    // The way back is then that of the next login.
    if address.is_by_ssh() {
        return Ok(());
    }
    let is_job = matches!(plan.target, Target::Process(_)) && plan.companions.is_empty();
    let mut connection =
        match workload_call::call(agent.transport.as_ref(), &address, workload_call::WAY_BACK) {
            // A host that restricts this one to users still takes a visitor, whose admission checks the way home.
            Err(failure) if is_job && failure.code == FailureCode::Forbidden => return Ok(()),
            connection => connection?,
        };
    let peer = connection.identity();
    let refuse = |cause: String, hint: String| {
        let found = Found::new(&HOME_UNREACHABLE, &cause).report();
        let message = format!("{} could not send it back: {cause}", address.host);
        Err(Failure::not_movable(vec![ObstacleReport {
            message,
            hint,
            ..found
        }]))
    };
    // Only the job of a listed user could return.
    let users = agent.options.config.read()?.peer(&peer).users;
    if users.is_some_and(|users| users.is_empty() || !is_job) {
        return refuse(
            format!("this host restricts {peer} to users"),
            format!("remove `users` for {peer} from this host's pmig.toml"),
        );
    }
    connection
        .set_read_timeout(Some(peer::REPLY_LIMIT))
        .map_err(system_error("the connection"))?;
    write_body(connection.as_mut(), &Answer(Ok(agent.port())))?;
    read_body::<Answer<()>>(connection.as_mut())?
        .0
        .or_else(|failure| {
            let hint = format!(
                "let {} connect to TCP port {} of this host",
                address.host,
                agent.port()
            );
            refuse(failure.sanitized().message, hint)
        })
}

/// Answers a [`check`].
pub(crate) fn call_back(agent: &Agent, connection: &mut dyn Connection) -> Result<(), Failure> {
    workload_call::accept(agent, connection)?;
    let home = PeerAddress {
        port: read_body::<Answer<u16>>(connection)?.0?,
        host: connection.peer(),
    };
    let called = peer::call(agent.transport.as_ref(), &home, Purpose::Status);
    Ok(write_body(connection, &Answer(called.map(drop)))?)
}
