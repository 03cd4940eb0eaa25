// SPDX-License-Identifier: GPL-2.0
//! Sends an image to a destination that lacks it, from `docker save` to `docker load`.

use crate::container::json::text;
use crate::docker::api;
use pmig_sys::command;
use pmig_sys::setns;
use std::io;
use std::io::Read;
use std::io::Write;
use std::process::Child;
use std::process::Command;
use std::process::Stdio;

/// The prefix of an image ID in the API.
pub(super) const DIGEST: &str = "sha256:";
/// Bytes per reply.
const CHUNK: u64 = 4 << 20;

fn id_of(name: &str) -> io::Result<Option<String>> {
    let found = api::call_if_known(&format!("GET /images/{}/json", api::encoded(name)))?;
    Ok(found.map(|own| text(&own, "/Id").to_owned()))
}

pub(super) fn exists(id: &str) -> io::Result<bool> {
    Ok(id_of(&format!("{DIGEST}{id}"))?.is_some())
}

/// Returns how a container refers to the image `id`: by `name`, unless that is another image's here. A name that is free
/// is given to it.
pub(super) fn reference(id: &str, name: &str) -> io::Result<String> {
    let id = format!("{DIGEST}{id}");
    let is_named = match id_of(name)? {
        Some(own) => own == id,
        // A digest cannot be given.
        None if name.contains('@') => false,
        None => api::call(
            &format!("POST /images/{id}/tag?repo={}", api::encoded(name)),
            None,
        )
        .map(|_| true)?,
    };
    Ok(if is_named { name.to_owned() } else { id })
}

/// A `docker` command, which is killed on drop.
#[derive(Debug)]
struct Docker(Option<Child>);

impl Docker {
    fn start(words: &[&str]) -> io::Result<Self> {
        let mut docker = Command::new("docker");
        docker
            .arg(format!("--host=unix://{}", api::SOCKET))
            .args(words);
        docker
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let child = setns::outside(|| docker.spawn());
        Ok(Self(Some(child.map_err(|error| {
            io::Error::other(format!("docker: {error}"))
        })?)))
    }

    fn finish(&mut self, name: &str) -> io::Result<()> {
        let Some(child) = self.0.take() else {
            return Ok(());
        };
        command::printed(&child.wait_with_output()?, name).map(drop)
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Reads an image on the source.
#[derive(Debug)]
pub struct Sender(Docker);

impl Sender {
    /// Begins with the image `id`. By its ID it has no tags, which would replace those of the destination.
    pub fn new(id: &str) -> io::Result<Self> {
        Docker::start(&["save", &format!("{DIGEST}{id}")]).map(Self)
    }

    /// Returns its next bytes; none at its end.
    pub fn read(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Some(output) = self.0 .0.as_mut().and_then(|child| child.stdout.as_mut()) {
            output.take(CHUNK).read_to_end(&mut bytes)?;
        }
        if bytes.is_empty() {
            self.0.finish("docker save")?;
        }
        Ok(bytes)
    }
}

/// Loads an image on the destination. `read` is the source's [`Sender::read`].
pub fn receive(mut read: impl FnMut() -> io::Result<Vec<u8>>) -> io::Result<()> {
    let mut docker = Docker::start(&["load", "--quiet"])?;
    let mut input = docker
        .0
        .as_mut()
        .and_then(|child| child.stdin.take())
        .ok_or(io::ErrorKind::BrokenPipe)?;
    let mut written = Ok(());
    while written.is_ok() {
        let bytes = read()?;
        if bytes.is_empty() {
            break;
        }
        written = input.write_all(&bytes);
    }
    drop(input);
    docker.finish("docker load").and(written)
}
