// SPDX-License-Identifier: GPL-2.0
//! Remembers what pmig has added to Docker for an arriving container, and takes that away again after a visit.

use crate::activation;
use crate::container::json::text;
use crate::docker::api;
use crate::docker::image::DIGEST;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::io;
use std::path::PathBuf;

/// Returns the file that exists if pmig has loaded the image `id`.
fn marker(id: &str) -> io::Result<PathBuf> {
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(io::Error::other(format!(
            "{id:?} is not the ID of an image"
        )));
    }
    let root = PathBuf::from(text(&api::call("GET /info", None)?, "/DockerRootDir"));
    Ok(view::on_host(&root.join(format!("pmig-loaded-{id}"))))
}

/// Precedes the load of the image `id`.
pub(super) fn will_load(id: &str) -> io::Result<()> {
    fs::write(marker(id)?, "")
}

/// Removes the image with this `reference` by ID, if pmig has loaded it and nothing else has come to use it.
pub(super) fn unload(reference: &str) -> io::Result<()> {
    let marker = marker(reference.trim_start_matches(DIGEST))?;
    if !marker.try_exists()? {
        return Ok(());
    }
    match api::call_if_known(&format!("DELETE /images/{reference}")) {
        // Another container uses it, or it has been given a second name.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(()),
        removed => removed.and_then(|_| fs::remove_file(marker).unless_gone().map(drop)),
    }
}

/// Stops the daemons that pmig has started, unless a container runs.
pub(super) fn stop_if_idle() -> io::Result<()> {
    let is_idle = api::is_running()?
        && api::call("GET /containers/json", None)?
            .as_array()
            .is_some_and(Vec::is_empty);
    for unit in api::UNITS {
        // dockerd needs containerd.
        if !is_idle || !activation::has_started(unit)? {
            break;
        }
        activation::stop(unit)?;
    }
    Ok(())
}
