// SPDX-License-Identifier: GPL-2.0
//! Has a peer connect back to this host's agent, as it does for relays and to resolve a doubt. The request and the answer are
//! among the host facts of an inspection, where earlier releases skip them.

use crate::peer;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Transport;
use pmig_proto::printable;
use pmig_proto::Purpose;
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
