// SPDX-License-Identifier: GPL-2.0
//! Sends an image to a destination that lacks it, from `docker save` to `docker load`.

use crate::container::http;
use crate::container::json::text;
use crate::container::transfer;
use crate::container::transfer::Sender;
use crate::container::transfer::Stream;
use crate::docker::api;
use std::io;
use std::process::Command;

/// The prefix of an image ID in the API.
pub(super) const DIGEST: &str = "sha256:";

fn id_of(name: &str) -> io::Result<Option<String>> {
    let found = api::call_if_known(&format!("GET /images/{}/json", http::encoded(name)))?;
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
            &format!("POST /images/{id}/tag?repo={}", http::encoded(name)),
            None,
        )
        .map(|_| true)?,
    };
    Ok(if is_named { name.to_owned() } else { id })
}

fn docker(words: &[&str]) -> Command {
    let mut docker = Command::new("docker");
    docker
        .arg(format!("--host=unix://{}", api::SOCKET))
        .args(words);
    docker
}

/// Begins to send the image `id`. By its ID it has no tags, which would replace those of the destination.
pub(super) fn send(id: &str) -> io::Result<Sender> {
    Sender::start(
        &mut docker(&["save", &format!("{DIGEST}{id}")]),
        "docker save",
    )
}

pub(super) fn receive(stream: Stream<'_>) -> io::Result<()> {
    transfer::receive(&mut docker(&["load", "--quiet"]), "docker load", stream).map(drop)
}
