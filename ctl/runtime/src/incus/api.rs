// SPDX-License-Identifier: GPL-2.0
//! A client of the REST API of Incus.

use crate::activation;
use crate::container::http;
use crate::container::json;
use crate::container::json::text;
use pmig_host::view;
use serde_json::Value;
use std::io;
use std::path::Path;

/// incusd takes the first if that exists.
const SOCKETS: [&str; 2] = ["/run/incus/unix.socket", "/var/lib/incus/unix.socket"];

const UNIT: &str = "incus.service";

/// Seconds that one request waits for an operation.
const WAIT: u32 = 10;

fn send(request: &str, body: Option<&Value>) -> io::Result<Value> {
    let [new, old] = SOCKETS.map(Path::new);
    let socket = if view::on_host(new).exists() {
        new
    } else {
        old
    };
    let message = |error: &Value| format!("Incus: {}", text(error, "/error"));
    let open = || http::open(socket, request, body, message);
    match http::read_body(activation::record(&[UNIT], open)?)? {
        // Each response has a body, but a wait sends its head at once.
        Value::Null => Err(io::Error::other(format!(
            "incusd has gone away during {request}"
        ))),
        response => Ok(response),
    }
}

/// Sends `request`, which is a method and a path, and waits for its operation. Returns the `metadata` of the response.
pub(super) fn call(request: &str, body: Option<&Value>) -> io::Result<Value> {
    let mut response = send(request, body)?;
    let Some(operation) = response["operation"].as_str().filter(|own| !own.is_empty()) else {
        return Ok(response["metadata"].take());
    };
    let operation = operation.split('?').next().unwrap_or(operation);
    loop {
        // A start lasts as long as the copy of the root file system.
        let mut state = send(&format!("GET {operation}/wait?timeout={WAIT}"), None)?;
        // The status of this response is always 200 (`operationWaitGet()`, cmd/incusd/operations.go).
        match [text(&state, "/metadata/status"), text(&state, "/error")] {
            ["Success", _] => return Ok(state["metadata"].take()),
            ["Running" | "Pending", _] | [_, "context deadline exceeded"] => {}
            [_, error] => {
                return Err(io::Error::other(format!(
                    "Incus: {error}{}",
                    text(&state, "/metadata/err")
                )))
            }
        }
    }
}

/// Stops the daemon if pmig has started it, unless an instance runs.
pub(super) fn stop_if_idle() -> io::Result<()> {
    if !activation::has_started(UNIT)? {
        return Ok(());
    }
    let instances = call("GET /1.0/instances?recursion=1&all-projects=true", None)?;
    let mut instances = json::list(&instances, "").iter();
    if instances.any(|instance| instance["status"] != "Stopped") {
        return Ok(());
    }
    // As `incus admin shutdown`. After a mere SIGTERM, its bridges and their dnsmasq would stay.
    call("PUT /internal/shutdown", None)?;
    activation::stop(UNIT)
}

/// Returns the object at `path`, unless that is missing.
pub(super) fn get(path: &str) -> io::Result<Option<Value>> {
    match call(&format!("GET {path}"), None) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}
