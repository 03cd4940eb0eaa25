// SPDX-License-Identifier: GPL-2.0
//! The [`Foreground`] implementation for Docker.

use crate::container::foreground;
use crate::container::foreground::pass;
use crate::container::foreground::Foreground;
use crate::container::http;
use crate::container::image::ContainerImage;
use crate::container::json;
use crate::container::json::text;
use crate::container::oci::State;
use crate::docker::api;
use crate::docker::clients;
use crate::docker::create::PREVIOUS_ID;
use crate::docker::engine::Docker;
use crate::docker::inspect;
use crate::docker::shim;
use serde_json::Value;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

fn open(id: &str, request: &str) -> io::Result<OwnedFd> {
    let stream = api::open(&format!("POST /containers/{id}/{request}"), None)?;
    stream.set_read_timeout(None)?;
    Ok(stream.into())
}

/// Returns whether the `action` of an `exec_start` event, which ends with its command, is the container's health check.
fn is_health_check(action: &str, container: &Value) -> bool {
    let test = json::list(container, "/Config/Healthcheck/Test");
    // The first word is `CMD` or `CMD-SHELL`.
    let words: Vec<&str> = test.iter().skip(1).filter_map(Value::as_str).collect();
    let prefix = match test.first().and_then(Value::as_str) {
        Some("CMD") => "exec_start:",
        _ => json::list(container, "/Config/Shell")
            .last()
            .and_then(Value::as_str)
            .unwrap_or("-c"),
    };
    let expected = format!("{prefix} {}", words.join(" "));
    !words.is_empty() && action.trim_end().ends_with(expected.trim_end())
}

impl Foreground for Docker {
    fn inspect(&self, id: &str) -> io::Result<Value> {
        api::container(id)
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        let has_name = |container| text(&container, "/Name").trim_start_matches('/') == name;
        Ok(api::is_running()? && api::inspect(name)?.is_some_and(has_name))
    }

    fn state(&self, id: &str) -> io::Result<State> {
        State::find(Some(Path::new(shim::RUNC_ROOT)), id)
    }

    fn waiters(&self, container: &ContainerImage, monitor: u32) -> io::Result<Vec<u32>> {
        clients::waiters(&api::container(&container.id)?, monitor)
    }

    fn is_awaited(&self, container: &ContainerImage, monitor: u32) -> io::Result<bool> {
        clients::has_client(&api::container(&container.id)?, monitor)
    }

    fn has_api_clients(&self) -> io::Result<bool> {
        clients::has_api_clients()
    }

    fn has_executed(&self, id: &str, since: Duration) -> io::Result<bool> {
        let filters = serde_json::json!({ "container": [id], "event": ["exec_start"] });
        let request = format!(
            "GET /events?since={}&until={}&filters={}",
            foreground::timestamp(since),
            foreground::timestamp(foreground::unix_time()?),
            http::encoded(&filters.to_string())
        );
        for line in io::read_to_string(api::open(&request, None)?)?.lines() {
            let event: Value = serde_json::from_str(line)?;
            if !is_health_check(text(&event, "/Action"), &api::container(id)?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn retire(&self, id: &str, name: &str, networks: &[&str]) -> io::Result<()> {
        api::rename(id, name)?;
        let body = serde_json::json!({ "Container": id, "Force": true });
        for name in networks {
            api::call(
                &format!("POST /networks/{}/disconnect", http::encoded(name)),
                Some(&body),
            )?;
        }
        Ok(())
    }

    fn volumes(&self, own: &Value) -> Vec<String> {
        inspect::named_volumes(own)
            .into_iter()
            .map(str::to_owned)
            .collect()
    }

    fn successor(&self, previous_id: &str) -> io::Result<String> {
        let found = api::containers("label", &format!("{PREVIOUS_ID}={previous_id}"))?;
        let own = found
            .first()
            .ok_or_else(|| io::Error::other("the container is gone"))?;
        Ok(text(own, "/Id").to_owned())
    }

    fn attach(&self, id: &str) -> io::Result<OwnedFd> {
        open(id, "attach?stream=1&stdout=1&stderr=1")
    }

    /// A connection that the agent never has, so that its death does not close the container's stdin.
    fn input(&self, id: &str, _: &UnixStream) -> io::Result<UnixStream> {
        open(id, "attach?stream=1&stdin=1").map(Into::into)
    }

    /// Without a terminal, each piece has a header with its fd and its length (pkg/stdcopy).
    fn read(
        &self,
        socket: &mut dyn Read,
        is_terminal: bool,
        to: [&mut dyn Write; 2],
    ) -> io::Result<()> {
        if is_terminal {
            return pass(socket, &mut *to[0]);
        }
        let mut header = [0; 8];
        loop {
            match socket.read_exact(&mut header) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                read => read?,
            }
            let [fd, _, _, _, length @ ..] = header;
            pass(
                socket.take(u32::from_be_bytes(length).into()),
                &mut *to[usize::from(fd != 1)],
            )?;
        }
    }

    fn watch(&self, id: &str) -> io::Result<OwnedFd> {
        open(id, "wait")
    }

    fn status(&self, told: &Value) -> Option<i64> {
        told["StatusCode"].as_i64()
    }

    fn resize(&self, id: &str, rows: u16, columns: u16) -> io::Result<()> {
        api::call(
            &format!("POST /containers/{id}/resize?h={rows}&w={columns}"),
            None,
        )
        .map(drop)
    }

    fn kill(&self, id: &str, signal: i32) -> io::Result<()> {
        api::call(&format!("POST /containers/{id}/kill?signal={signal}"), None).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stdout_and_stderr_stay_apart() {
        let stream = b"\x01\0\0\0\0\0\0\x02ab\x02\0\0\0\0\0\0\x01E\x01\0\0\0\0\0\0\x01c";
        let (mut output, mut errors) = (Vec::new(), Vec::new());
        Docker
            .read(&mut &stream[..], false, [&mut output, &mut errors])
            .expect("written");
        assert_eq!((&output[..], &errors[..]), (&b"abc"[..], &b"E"[..]));
    }

    #[test]
    fn only_the_configured_command_is_a_health_check() {
        for (test, action, expected) in [
            (vec!["CMD", "true"], "exec_start: true ", true),
            (
                vec!["CMD-SHELL", "sleep 5"],
                "exec_start: /bin/sh -c sleep 5",
                true,
            ),
            (vec!["CMD", "true"], "exec_start: sh -c rm a; true", false),
            (vec!["NONE"], "exec_start: wc -c", false),
        ] {
            let container = serde_json::json!({ "Config": { "Healthcheck": { "Test": test } } });
            assert_eq!(is_health_check(action, &container), expected, "{action}");
        }
    }
}
