// SPDX-License-Identifier: GPL-2.0
//! A client of the Docker Engine API. It speaks HTTP/1.0, so that a response ends with its connection.

use crate::container::json;
use pmig_host::view;
use pmig_sys::command;
use serde_json::Value;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::Path;

pub(super) const SOCKET: &str = "/run/docker.sock";
/// It exists while dockerd runs.
pub(super) const PID_FILE: &str = "/run/docker.pid";

/// Returns whether dockerd runs. A request would have systemd start it, and with it the containers that restart.
pub(super) fn is_running() -> io::Result<bool> {
    view::on_host(Path::new(PID_FILE)).try_exists()
}

/// Percent-encodes a part of a URL.
pub(super) fn encoded(text: &str) -> String {
    let each =
        text.bytes().map(
            |byte| match byte.is_ascii_alphanumeric() || b"_.-".contains(&byte) {
                true => char::from(byte).to_string(),
                false => format!("%{byte:02X}"),
            },
        );
    each.collect()
}

/// Sends `request`, which is a method and a path, and returns the connection after the head of the response. A missing
/// object is `NotFound`, and a conflict `ResourceBusy`.
pub(super) fn open(request: &str, body: Option<&Value>) -> io::Result<UnixStream> {
    let failed = |error: io::Error| io::Error::other(format!("dockerd at {SOCKET}: {error}"));
    let mut stream = UnixStream::connect(view::on_host(Path::new(SOCKET))).map_err(failed)?;
    stream.set_read_timeout(Some(command::LONG))?;
    let body = body.map(Value::to_string).unwrap_or_default();
    let headers = format!(
        "Host: docker\r\nContent-Type: application/json\r\nContent-Length: {}",
        body.len()
    );
    stream
        .write_all(format!("{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes())
        .map_err(failed)?;
    let kind = match read_status(&mut stream).map_err(failed)? {
        ..400 => return Ok(stream),
        404 => io::ErrorKind::NotFound,
        409 => io::ErrorKind::ResourceBusy,
        _ => io::ErrorKind::Other,
    };
    Err(io::Error::new(
        kind,
        format!("Docker: {}", json::text(&read_body(stream)?, "/message")),
    ))
}

/// Reads no byte beyond the head, since the connection may be passed on.
fn read_status(stream: &mut UnixStream) -> io::Result<u16> {
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte)?;
        head.extend(byte);
    }
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut response = httparse::Response::new(&mut headers);
    response.parse(&head).map_err(io::Error::other)?;
    response.code.ok_or(io::ErrorKind::InvalidData.into())
}

/// Reads the JSON of a response; null if it has none.
pub(super) fn read_body(mut stream: UnixStream) -> io::Result<Value> {
    let mut body = Vec::new();
    stream.read_to_end(&mut body)?;
    match body.is_empty() {
        true => Ok(Value::Null),
        false => Ok(serde_json::from_slice(&body)?),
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
