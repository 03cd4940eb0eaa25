// SPDX-License-Identifier: GPL-2.0
//! Describes a running container, and what a destination lacks for it.

use crate::container::fence;
use crate::container::foreground;
use crate::container::http;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::json;
use crate::container::json::list;
use crate::container::json::text;
use crate::container::json::NETWORKS;
use crate::container::oci::State;
use crate::container::volumes;
use crate::docker::api;
use crate::docker::clients::has_client;
use crate::docker::image;
use crate::docker::layer;
use crate::docker::networks;
use crate::docker::shim;
use pmig_core::obstacle::destination;
use pmig_host::found::Found;
use serde_json::Value;
use std::io;
use std::path::Path;

/// Returns the names of the volumes that the user has named. The others go with their container.
pub(super) fn named_volumes(own: &Value) -> Vec<&str> {
    let binds = list(own, "/HostConfig/Binds")
        .iter()
        .filter_map(|one| one.as_str()?.split(':').next());
    let mounts = list(own, "/HostConfig/Mounts")
        .iter()
        .map(|one| text(one, "/Source"));
    let named: Vec<&str> = binds.chain(mounts).collect();
    let all = json::mounts(own, "volume").map(|one| text(one, "/Name"));
    all.filter(|name| named.contains(name)).collect()
}

/// Returns why Docker cannot recreate the container on another host.
fn unsupported(own: &Value, monitor: u32) -> io::Result<Option<String>> {
    let setting = |name: &str| text(own, &format!("/HostConfig/{name}"));
    let has = |name: &str| !list(own, &format!("/HostConfig/{name}")).is_empty();
    let mut added = list(own, "/HostConfig/CapAdd")
        .iter()
        .filter_map(Value::as_str);
    let is_admin = json::is_set(own, "/HostConfig/Privileged")
        || added.any(|name| {
            ["ALL", "NET_ADMIN"].contains(&name.to_uppercase().trim_start_matches("CAP_"))
        });
    let joins = ["NetworkMode", "IpcMode", "PidMode"]
        .iter()
        .any(|name| setting(name).starts_with("container:"));
    let reasons = [
        (
            text(own, "/Name").contains(foreground::DEPUTY_MARK),
            "it is the deputy of a container that has left",
        ),
        (json::is_set(own, "/State/Paused"), "it is paused"),
        (
            !shim::has_default_namespace(monitor)?,
            "dockerd has userns-remap or its own containerd namespace",
        ),
        (
            !layer::is_supported(own),
            "its storage driver is neither overlay2 nor overlayfs",
        ),
        (setting("Runtime") != "runc", "its runtime is not runc"),
        (
            !text(own, "/Config/Labels/com.docker.swarm.task.id").is_empty(),
            "it is a task of a swarm",
        ),
        (
            joins || has("Links") || has("VolumesFrom"),
            "it depends on another container",
        ),
        (
            setting("PidMode") == "host",
            "it is in the host's PID namespace",
        ),
        (
            is_admin && setting("NetworkMode") != "host",
            "it may configure its network: CAP_NET_ADMIN",
        ),
    ];
    if let Some((_, reason)) = reasons.iter().find(|(holds, _)| *holds) {
        return Ok(Some((*reason).to_owned()));
    }
    for name in json::mounts(own, "volume").map(|one| text(one, "/Name")) {
        // A named one may be shared within a group.
        if !named_volumes(own).contains(&name) && api::containers("volume", name)?.len() != 1 {
            return Ok(Some(format!("its volume {name} is shared")));
        }
        let volume = api::call(&format!("GET /volumes/{}", http::encoded(name)), None)?;
        if text(&volume, "/Driver") != "local"
            || json::members(&volume, "/Options").next().is_some()
        {
            return Ok(Some(format!(
                "its volume {name} has a custom driver or options"
            )));
        }
    }
    Ok(None)
}

pub(super) fn describe(own: &Value, monitor: u32) -> io::Result<Container> {
    let (volumes, uncopied) = volumes::locate(own)?;
    let (id, odd) = (text(own, "/Id"), unsupported(own, monitor)?.or(uncopied));
    let [input, output, errors] = match odd {
        None => State::find(Some(Path::new(shim::RUNC_ROOT)), id)?.pipes()?,
        Some(_) => [0; 3],
    };
    Ok(Container {
        image: ContainerImage {
            engine: EngineKind::Docker,
            id: id.to_owned(),
            image: text(own, "/Image")
                .trim_start_matches(image::DIGEST)
                .to_owned(),
            name: text(own, "/Name").trim_start_matches('/').to_owned(),
            odd,
            restart: json::restart_policy(own),
            volumes: named_volumes(own).into_iter().map(str::to_owned).collect(),
            ports: json::ports(own, "/NetworkSettings/Ports"),
            networks: json::members(own, NETWORKS)
                .map(|(name, _)| name.clone())
                .collect(),
            binds: json::mounts(own, "bind")
                .map(|one| text(one, "/Source").to_owned())
                .collect(),
            input,
            outputs: [output, errors],
            unit: None,
            is_attached: has_client(own, monitor)?,
            is_ephemeral: json::is_set(own, "/HostConfig/AutoRemove"),
            changes: layer::mounted_upper(own)?,
            ..ContainerImage::default()
        },
        monitor,
        volumes,
        log: None,
    })
}

/// Returns the first refusal of this host's Docker, or else the note that the image has to be sent.
pub(super) fn obstacle(one: &ContainerImage) -> io::Result<Option<Found>> {
    let found = |obstacle, object: &str| Ok(Some(Found::new(obstacle, object)));
    if !layer::is_supported(&api::call("GET /info", None)?) {
        return found(
            &destination::CONTAINER_TOOL,
            "the storage driver of Docker is neither overlay2 nor overlayfs",
        );
    }
    if api::inspect(&one.name)?
        .filter(|own| !fence::is_fence(own, &one.name))
        .is_some_and(|own| text(&own, "/Name").trim_start_matches('/') == one.name)
    {
        return found(&destination::CONTAINER_TAKEN, &one.name);
    }
    // An existing volume holds foreign or stale data.
    for name in &one.volumes {
        if api::call_if_known(&format!("GET /volumes/{name}"))?.is_some() {
            return found(&destination::CONTAINER_TAKEN, name);
        }
    }
    for name in &one.networks {
        if networks::inspect(name)?.is_none() {
            return found(
                &destination::CONTAINER_NETWORK,
                &format!("{} (network {name})", one.name),
            );
        }
    }
    for path in &one.binds {
        if !pmig_sys::setns::outside(|| Path::new(path).try_exists())? {
            return found(&destination::MOUNT_MISSING, path);
        }
    }
    match image::exists(&one.image)? {
        true => Ok(None),
        false => found(&destination::IMAGE_SENT, &format!("{:.12}", one.image)),
    }
}
