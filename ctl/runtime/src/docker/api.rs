// SPDX-License-Identifier: GPL-2.0
//! A client of the Docker Engine API.

use crate::activation;
use crate::container::http;
use crate::container::http::encoded;
use crate::container::http::read_body;
use crate::container::json;
use pmig_host::view;
use serde_json::Value;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;

pub(super) const SOCKET: &str = "/run/docker.sock";
/// In the order in which they stop.
pub(super) const UNITS: [&str; 2] = ["docker.service", "containerd.service"];
/// It exists while dockerd runs.
pub(super) const PID_FILE: &str = "/run/docker.pid";

/// Returns whether dockerd runs. A request would have systemd start it, and with it the containers that restart.
pub(super) fn is_running() -> io::Result<bool> {
    view::on_host(Path::new(PID_FILE)).try_exists()
}

/// Like [`http::open`], with Docker's message in an error.
pub(super) fn open(request: &str, body: Option<&Value>) -> io::Result<UnixStream> {
    let message = |error: &Value| format!("Docker: {}", json::text(error, "/message"));
    let send = || http::open(Path::new(SOCKET), request, body, message);
    match is_running()? {
        true => send(),
        false => activation::record(&UNITS, send),
    }
}

pub(super) fn call(request: &str, body: Option<&Value>) -> io::Result<Value> {
    read_body(open(request, body)?)
}

/// Like [`call`] without a body, for an object that may be missing.
pub(super) fn call_if_known(request: &str) -> io::Result<Option<Value>> {
    match call(request, None) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

pub(super) fn inspect(name: &str) -> io::Result<Option<Value>> {
    call_if_known(&format!("GET /containers/{}/json", encoded(name)))
}

/// Inspects a container that must exist.
pub(super) fn container(id: &str) -> io::Result<Value> {
    call(&format!("GET /containers/{}/json", encoded(id)), None)
}

/// Lists the containers that match a filter of `docker ps --all`.
pub(super) fn containers(filter: &str, value: &str) -> io::Result<Vec<Value>> {
    let filters = encoded(&serde_json::json!({ filter: [value] }).to_string());
    Ok(serde_json::from_value(call(
        &format!("GET /containers/json?all=1&filters={filters}"),
        None,
    )?)?)
}

pub(super) fn rename(id: &str, name: &str) -> io::Result<()> {
    call(
        &format!("POST /containers/{id}/rename?name={}", encoded(name)),
        None,
    )
    .map(drop)
}
