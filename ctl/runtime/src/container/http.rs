// SPDX-License-Identifier: GPL-2.0
//! A client of the JSON APIs of engines. It speaks HTTP/1.0, so that a response ends with its connection.

use pmig_host::view;
use pmig_sys::command;
use serde_json::Value;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::Path;

/// Limits of a response, which may come from a user's engine.
const MAX_HEAD: usize = 64 << 10;
const MAX_BODY: u64 = 256 << 20;

/// Percent-encodes a part of a URL.
pub(crate) fn encoded(text: &str) -> String {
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
/// object is `NotFound`, and a conflict `ResourceBusy`. `message` takes the text of an error from its body.
pub(crate) fn open(
    socket: &Path,
    request: &str,
    body: Option<&Value>,
    message: fn(&Value) -> String,
) -> io::Result<UnixStream> {
    let connected = UnixStream::connect(view::on_host(socket));
    let stream =
        connected.map_err(|error| io::Error::other(format!("{}: {error}", socket.display())))?;
    let body = body.map(Value::to_string).unwrap_or_default();
    send(
        stream,
        request,
        ("application/json", body.as_bytes()),
        message,
    )
}

/// Like [`open`] on a connection, with a body of any type.
pub(crate) fn send(
    mut stream: UnixStream,
    request: &str,
    (kind, body): (&str, &[u8]),
    message: fn(&Value) -> String,
) -> io::Result<UnixStream> {
    let failed = |error: io::Error| io::Error::other(format!("{request}: {error}"));
    stream.set_read_timeout(Some(command::LONG))?;
    stream.set_write_timeout(Some(command::LONG))?;
    let headers = format!(
        "Host: localhost\r\nContent-Type: {kind}\r\nContent-Length: {}",
        body.len()
    );
    let head = format!("{request} HTTP/1.0\r\n{headers}\r\n\r\n");
    stream
        .write_all(&[head.as_bytes(), body].concat())
        .map_err(failed)?;
    let kind = match read_status(&mut stream).map_err(failed)? {
        ..400 => return Ok(stream),
        404 => io::ErrorKind::NotFound,
        409 => io::ErrorKind::ResourceBusy,
        _ => io::ErrorKind::Other,
    };
    Err(io::Error::new(kind, message(&read_body(stream)?)))
}

/// Reads no byte beyond the head, since the connection may be passed on.
fn read_status(stream: &mut UnixStream) -> io::Result<u16> {
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") && head.len() < MAX_HEAD {
        stream.read_exact(&mut byte)?;
        head.extend(byte);
    }
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut response = httparse::Response::new(&mut headers);
    response.parse(&head).map_err(io::Error::other)?;
    response.code.ok_or(io::ErrorKind::InvalidData.into())
}

/// Reads the JSON of a response; null if it has none.
pub(crate) fn read_body(stream: UnixStream) -> io::Result<Value> {
    let mut body = Vec::new();
    stream.take(MAX_BODY).read_to_end(&mut body)?;
    match body.is_empty() {
        true => Ok(Value::Null),
        false => Ok(serde_json::from_slice(&body)?),
    }
}
