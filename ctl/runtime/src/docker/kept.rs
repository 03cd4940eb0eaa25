// SPDX-License-Identifier: GPL-2.0

//! A container that stays with Docker, stopped, while its processes wait in a checkpoint.

use super::api;
use super::create;
use super::layer;
use super::shim;
use crate::container::engine::Placeholder;
use crate::container::image::ContainerImage;
use crate::container::json;
use crate::container::json::text;
use crate::container::workspace::Workspace;
use crate::container::wrapper::BLOCKER;
use pmig_core::obstacle::destination;
use pmig_host::found::Found;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use serde_json::Value;
use std::fs;
use std::io;
use std::path::PathBuf;

fn blocker(container: &Value) -> io::Result<PathBuf> {
    Ok(view::on_host(&layer::upper(container)?).join(BLOCKER))
}

/// Returns Docker's description of the running container.
pub(super) fn export(id: &str) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&api::container(id)?)?)
}

pub(super) fn obstacle(image: &ContainerImage) -> io::Result<Option<Found>> {
    Ok(match api::inspect(&image.id)? {
        None => Some(Found::new(&destination::MOUNT_MISSING, &image.name)),
        Some(own) => json::is_set(&own, "/State/Running")
            .then(|| Found::new(&destination::CONTAINER_TAKEN, &image.name)),
    })
}

/// Starts the container with a placeholder. `archive` is from [`export`].
pub(super) fn start_placeholder(
    image: &ContainerImage,
    archive: &[u8],
    workspace: &Workspace,
) -> io::Result<Placeholder> {
    let (old, stopped): (Value, _) = (serde_json::from_slice(archive)?, api::container(&image.id)?);
    // An earlier attempt of this boot has started only a placeholder.
    let started = view::on_host(format!("/run/pmig/started-{}", image.id).as_ref());
    let start = text(&stopped, "/State/StartedAt");
    if start != text(&old, "/State/StartedAt")
        && fs::read_to_string(&started).unless_gone()?.as_deref() != Some(start)
    {
        return Err(io::Error::other("it has been started since it was saved"));
    }
    workspace.will_create(image.engine, &image.id, &image.owned())?;
    let blocker = blocker(&stopped)?;
    // The mount point of an earlier start.
    if blocker.is_dir() {
        fs::remove_dir(&blocker)?;
    }
    fs::write(blocker, "")?;
    let attempt = || {
        shim::start(&image.id, &workspace.path())?;
        api::call(&format!("POST /containers/{}/start", image.id), None)
    };
    shim::despite_bypass(attempt, || shim::make_way(&image.id))?;
    let new = api::container(&image.id)?;
    fs::write(started, text(&new, "/State/StartedAt"))?;
    if old["NetworkSettings"]["Ports"] != new["NetworkSettings"]["Ports"] {
        return Err(io::Error::other(
            "Docker has published other ports: give them fixed numbers",
        ));
    }
    Ok(Placeholder {
        id: image.id.clone(),
        pid: json::number(&new, "/State/Pid") as u32,
        addresses: create::changed_addresses(&old, &new)?,
        ..Placeholder::default()
    })
}

/// Leaves the container stopped, and able to start with its own command.
pub(super) fn stop(id: &str) -> io::Result<()> {
    match api::call_if_known(&format!("POST /containers/{id}/kill")) {
        // It does not run.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
        killed => drop(killed?),
    }
    api::call_if_known(&format!("POST /containers/{id}/wait"))?;
    shim::end(id)?;
    api::inspect(id)?.map_or(Ok(()), |container| unblock(&container))
}

fn unblock(container: &Value) -> io::Result<()> {
    let blocker = blocker(container)?;
    match fs::symlink_metadata(&blocker).unless_gone()? {
        Some(found) if found.is_file() => fs::remove_file(blocker),
        _ => Ok(()),
    }
}

/// See [`crate::container::engine::Engine::start`].
pub(super) fn start(id: &str) -> io::Result<()> {
    let container = api::container(id)?;
    if !json::is_set(&container, "/State/Running") {
        unblock(&container)?;
        api::call(&format!("POST /containers/{id}/start"), None)?;
    }
    Ok(())
}
