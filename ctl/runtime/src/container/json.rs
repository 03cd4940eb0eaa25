// SPDX-License-Identifier: GPL-2.0
//! Reads the JSON in which engines describe containers. Paths are JSON pointers, and a missing value is empty.

use serde_json::Map;
use serde_json::Value;
use std::net::IpAddr;
use std::net::SocketAddr;

/// Length of the IDs that `ps` prints.
pub(crate) const SHORT_ID: usize = 12;

pub(crate) const NETWORKS: &str = "/NetworkSettings/Networks";

pub(crate) fn text<'a>(of: &'a Value, path: &str) -> &'a str {
    of.pointer(path).and_then(Value::as_str).unwrap_or_default()
}

pub(crate) fn number(of: &Value, path: &str) -> u64 {
    of.pointer(path).and_then(Value::as_u64).unwrap_or(0)
}

pub(crate) fn is_set(of: &Value, path: &str) -> bool {
    of.pointer(path).and_then(Value::as_bool) == Some(true)
}

pub(crate) fn list<'a>(of: &'a Value, path: &str) -> &'a [Value] {
    let found = of.pointer(path).and_then(Value::as_array);
    found.map_or(&[], Vec::as_slice)
}

pub(crate) fn members<'a>(
    of: &'a Value,
    path: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    of.pointer(path)
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
}

/// Returns the members of an object that have these keys.
pub(crate) fn select(of: &Value, keys: &[&str]) -> Map<String, Value> {
    keys.iter()
        .filter_map(|key| Some(((*key).to_owned(), of.get(key)?.clone())))
        .collect()
}

/// Returns the entries of `Mounts` that have this type.
pub(crate) fn mounts<'a>(own: &'a Value, kind: &'a str) -> impl Iterator<Item = &'a Value> {
    list(own, "/Mounts")
        .iter()
        .filter(move |one| text(one, "/Type") == kind)
}

/// Returns the restart policy as `--restart` takes it.
pub(crate) fn restart_policy(own: &Value) -> String {
    let policy = text(own, "/HostConfig/RestartPolicy/Name");
    match number(own, "/HostConfig/RestartPolicy/MaximumRetryCount") {
        0 => policy.to_owned(),
        count => format!("{policy}:{count}"),
    }
}

/// Returns the host ports in the port map at `path`.
pub(crate) fn ports(own: &Value, path: &str) -> Vec<SocketAddr> {
    let port = |one: &Value| {
        let address = match text(one, "/HostIp") {
            "" => IpAddr::from([0; 4]),
            address => address.parse().ok()?,
        };
        Some(SocketAddr::new(
            address,
            text(one, "/HostPort").parse().ok()?,
        ))
    };
    members(own, path)
        .flat_map(|(_, hosts)| list(hosts, ""))
        .filter_map(port)
        .collect()
}

/// Returns whether `wanted` is the container's name, or its ID as `ps` prints it. Engines accept any prefix of an ID, so
/// they return another container when asked for a missing one named `db` or `cafe`.
pub(crate) fn is_named(id: &str, name: &str, wanted: &str) -> bool {
    name == wanted || (wanted.len() >= SHORT_ID && id.starts_with(wanted))
}
