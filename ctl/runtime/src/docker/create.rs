// SPDX-License-Identifier: GPL-2.0
//! Describes a container for another host's Docker, and creates it there.

use crate::container::engine::Engine;
use crate::container::engine::Placeholder;
use crate::container::fence;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::json;
use crate::container::json::text;
use crate::container::json::NETWORKS;
use crate::container::log;
use crate::container::log_stream;
use crate::container::log_stream::Listing;
use crate::container::log_stream::LogSender;
use crate::container::log_stream::StagedLog;
use crate::container::networks::Provided;
use crate::container::replicas;
use crate::container::rollback;
use crate::container::transfer::Parts;
use crate::container::volumes;
use crate::container::workspace::Workspace;
use crate::container::wrapper::BLOCKER;
use crate::docker::api;
use crate::docker::image;
use crate::docker::layer;
use crate::docker::networks::endpoint;
use crate::docker::networks::keep_addresses;
use crate::docker::provisions;
use crate::docker::shim;
use pmig_host::view;
use pmig_sys::procfs;
use pmig_sys::sync::lock;
use serde::Deserialize;
use serde::Serialize;
use serde_json::json;
use serde_json::Value;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Mutex;

/// The label with the ID that a container had on its last host.
pub(super) const PREVIOUS_ID: &str = "pmig.previous-id";

/// The key of `--mac-address` in an endpoint, as dockerd stores it.
const DESIRED_MAC: &str = "DesiredMacAddress";

/// The key that pmig adds to a container's description for the bytes of its log that are not sent.
const OMITTED_LOG: &str = "PmigOmittedLogBytes";

/// The key for the [`Listing`] of a log that is streamed.
const STREAMED_LOG: &str = "PmigStreamedLog";

/// What the source sends, in postcard. Checkpoints store it.
#[derive(Serialize, Deserialize)]
struct Archive {
    /// `docker container inspect`
    container: String,
    /// `docker volume inspect` of each named volume.
    volumes: Vec<String>,
    log: log::Files,
}

pub(super) fn data_root() -> io::Result<PathBuf> {
    Ok(text(&api::call("GET /info", None)?, "/DockerRootDir").into())
}

/// Copies the configured MAC addresses from dockerd's `stored` state. API 1.52 does not tell them from generated ones.
fn add_desired_macs(container: &mut Value, stored: &Value) {
    let endpoints = container
        .pointer_mut(NETWORKS)
        .and_then(Value::as_object_mut);
    for (name, endpoint) in endpoints.into_iter().flatten() {
        let desired = stored["NetworkSettings"]["Networks"][name][DESIRED_MAC].as_str();
        if let Some(address) = desired.filter(|address| !address.is_empty()) {
            endpoint[DESIRED_MAC] = address.into();
        }
    }
}

pub(super) fn export(
    own: &mut Container,
    streams_log: bool,
) -> io::Result<(Vec<u8>, Option<LogSender>)> {
    let (mut container, root) = (api::container(&own.image.id)?, data_root()?);
    let stored = root
        .join("containers")
        .join(&own.image.id)
        .join("config.v2.json");
    add_desired_macs(
        &mut container,
        &serde_json::from_slice(&fs::read(view::on_host(&stored))?)?,
    );
    let volume = |name: &String| Ok(api::call(&format!("GET /volumes/{name}"), None)?.to_string());
    let volumes = own
        .image
        .volumes
        .iter()
        .map(volume)
        .collect::<io::Result<_>>()?;
    let (log, cursor, sender) = if streams_log {
        let (sender, cursor) = log::open(&container, &root)?;
        container[STREAMED_LOG] = serde_json::to_value(&sender.listing)?;
        (Vec::new(), cursor, Some(sender))
    } else {
        let tail = log::read(&container, &root, log::MAX_BYTES)?;
        container[OMITTED_LOG] = tail.omitted_bytes.into();
        (tail.files, tail.cursor, None)
    };
    // An attached client has had the rest, and must not get it twice.
    own.log = cursor.filter(|_| !own.image.is_attached);
    let archive = Archive {
        container: container.to_string(),
        volumes,
        log,
    };
    Ok((
        postcard::to_vec(&archive).map_err(io::Error::other)?,
        sender,
    ))
}

fn streamed_log(container: &Value) -> io::Result<Option<Listing>> {
    Ok(serde_json::from_value(container[STREAMED_LOG].clone())?)
}

/// dockerd empties `tmp` when it starts, and so removes what a dead agent has left.
fn log_directory(root: &Path, workspace: &Workspace) -> PathBuf {
    view::on_host(
        &root
            .join("tmp")
            .join(workspace.path().file_name().unwrap_or_default()),
    )
}

/// Receives the log, if that is streamed, and the image, if that is missing.
pub(super) fn fetch(
    one: &ContainerImage,
    parts: &mut Parts<'_>,
    workspace: &Workspace,
) -> io::Result<Option<StagedLog>> {
    let Some(stream) = parts.stream.take() else {
        return Ok(None);
    };
    let archive: Archive = postcard::from_bytes(parts.archive).map_err(io::Error::other)?;
    let old: Value = serde_json::from_str(&archive.container)?;
    let mut staged = None;
    if let Some(listing) = streamed_log(&old)? {
        let directory = log_directory(&data_root()?, workspace);
        staged = Some(StagedLog::receive(directory, &listing, &mut *stream)?);
    }
    if !image::exists(&one.image)? {
        provisions::will_load(&one.image)?;
        image::receive(stream)?;
    }
    Ok(staged)
}

/// Returns the body of the request that creates the container `old` again.
fn request(old: &Value, image: &str, is_attached: bool) -> io::Result<Value> {
    let (mut new, mut host) = (old["Config"].clone(), old["HostConfig"].clone());
    let is_map = |value: &Value| value.is_object() || value.is_null();
    if !new.is_object()
        || !host.is_object()
        || !is_map(&new["Labels"])
        || !is_map(&host["PortBindings"])
    {
        return Err(io::Error::other(
            "the description of the container is damaged",
        ));
    }
    new["Image"] = image.into();
    new["Labels"][PREVIOUS_ID] = old["Id"].clone();
    for name in ["AttachStdin", "AttachStdout", "AttachStderr", "StdinOnce"]
        .iter()
        .filter(|_| !is_attached)
    {
        new[name] = false.into();
    }
    host["RestartPolicy"] = json!({ "Name": "no" });
    host["ContainerIDFile"] = "".into();
    // Clients know the ports that Docker has chosen.
    for (port, bound) in
        json::members(old, "/NetworkSettings/Ports").filter(|(_, bound)| bound.is_array())
    {
        let asked = json::list(&host["PortBindings"][port], "");
        if asked.is_empty()
            || asked.iter().any(|one| {
                !text(one, "/HostPort")
                    .parse()
                    .is_ok_and(|port: u16| port != 0)
            })
        {
            host["PortBindings"][port] = bound.clone();
        }
    }
    let mut endpoints: serde_json::Map<_, _> = json::members(old, NETWORKS)
        .map(|(name, own)| (name.clone(), endpoint(own)))
        .collect();
    for (name, endpoint) in &mut endpoints {
        if let Some(address) = old["NetworkSettings"]["Networks"][name].get(DESIRED_MAC) {
            endpoint["MacAddress"] = address.clone();
            // API 1.52 has no container-wide one.
            new.as_object_mut()
                .and_then(|config| config.remove("MacAddress"));
        }
    }
    new["NetworkingConfig"] = json!({ "EndpointsConfig": endpoints });
    new["HostConfig"] = host;
    Ok(new)
}

/// Pairs the addresses that differ between the containers `old` and `new`.
pub(super) fn changed_addresses(old: &Value, new: &Value) -> io::Result<Vec<(IpAddr, IpAddr)>> {
    let mut changed = Vec::new();
    for (name, before) in json::members(old, NETWORKS) {
        let after = &new["NetworkSettings"]["Networks"][name];
        for key in ["/IPAddress", "/GlobalIPv6Address"] {
            match [before, after].map(|own| text(own, key).parse::<IpAddr>().ok()) {
                [Some(before), Some(after)] if before != after => changed.push((before, after)),
                [Some(before), None] => {
                    return Err(io::Error::other(format!(
                        "the network {name} has no address like {before} here"
                    )))
                }
                _ => {}
            }
        }
    }
    Ok(changed)
}

/// Runs `work` while any address can be bound, if one of `ports` needs that. docker-proxy binds a published port at the
/// start, and its address arrives only with the commit.
fn with_nonlocal_bind<T>(
    ports: &[SocketAddr],
    workspace: &Workspace,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    static LOCK: Mutex<()> = Mutex::new(());
    let comes = |port: &&SocketAddr| !port.ip().is_unspecified() && !port.ip().is_loopback();
    let family = |port: &SocketAddr| if port.is_ipv4() { "ipv4" } else { "ipv6" };
    let sysctl = |port| procfs::path::sysctl(&format!("net/{}/ip_nonlocal_bind", family(port)));
    let paths: std::collections::BTreeSet<String> =
        ports.iter().filter(comes).map(sysctl).collect();
    let _lock = (!paths.is_empty()).then(|| lock(&LOCK));
    let read = |path: &String| Ok((path.clone(), procfs::read_to_string(path)?));
    let before = paths.iter().map(read).collect::<io::Result<Vec<_>>>()?;
    workspace.will_change(&before)?;
    let done = paths
        .iter()
        .try_for_each(|path| fs::write(path, "1"))
        .and_then(|()| work());
    before
        .iter()
        .try_for_each(|(path, value)| fs::write(path, value))?;
    workspace.will_change(&[])?;
    done
}

pub(super) fn create(
    engine: impl Engine + Copy + 'static,
    one: &ContainerImage,
    parts: &Parts<'_>,
    networks: &[Provided],
    workspace: &Workspace,
) -> io::Result<Placeholder> {
    let undo = || {
        // The wrapper has not run, so the replicas are still staged.
        let are_staged = parts.staged.iter().all(|(_, path)| path.exists());
        if are_staged {
            rollback::undo(workspace, &|_| Box::new(engine));
        }
        Ok(are_staged)
    };
    shim::despite_bypass(|| attempt(engine, one, parts, networks, workspace), undo)
}

fn attempt(
    engine: impl Engine,
    one: &ContainerImage,
    parts: &Parts<'_>,
    networks: &[Provided],
    workspace: &Workspace,
) -> io::Result<Placeholder> {
    let archive: Archive = postcard::from_bytes(parts.archive).map_err(io::Error::other)?;
    let old: Value = serde_json::from_str(&archive.container)?;
    if !image::exists(&one.image)? {
        return Err(io::Error::other("the image has another ID here: use the containerd image store on both hosts or on neither"));
    }
    let image = image::reference(&one.image, text(&old, "/Config/Image"))?;
    // Until its ID is recorded, only a name that no other container has says what to remove.
    let temporary = format!(
        "pmig-{}",
        workspace
            .path()
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
    );
    workspace.will_create(EngineKind::Docker, &temporary, &one.volumes)?;
    for (name, volume) in one.volumes.iter().zip(&archive.volumes) {
        let volume: Value = serde_json::from_str(volume)?;
        api::call(
            "POST /volumes/create",
            Some(&json!({ "Name": name, "Labels": volume["Labels"] })),
        )?;
    }
    let mut body = request(&old, &image, one.is_attached)?;
    keep_addresses(&mut body, &old, networks)?;
    let created = api::call(
        &format!("POST /containers/create?name={temporary}"),
        Some(&body),
    )?;
    let id = text(&created, "/Id");
    workspace.will_create(EngineKind::Docker, id, &one.volumes)?;
    let new = api::container(id)?;
    let upper = layer::upper(&new)?;
    if !upper.is_absolute() || text(&new, "/Image").trim_start_matches(image::DIGEST) != one.image {
        return Err(io::Error::other(
            "Docker has created the container from another image, or without an upper layer",
        ));
    }
    fs::write(upper.join(BLOCKER), "")?;
    let root = data_root()?;
    match streamed_log(&old)? {
        Some(listing) => {
            log_stream::place(&log_directory(&root, workspace), &listing, &new, &root)?
        }
        None => log::write(&new, &root, &archive.log)?,
    }
    // An anonymous volume has another name here.
    replicas::announce(&workspace.path(), parts.staged, |name| {
        let before = json::mounts(&old, "volume").find(|mount| mount["Name"] == name)?;
        let after = json::mounts(&new, "volume")
            .find(|mount| mount["Destination"] == before["Destination"])?;
        (after["Driver"] == "local")
            .then(|| text(after, "/Name"))
            .map(|name| volumes::directory(&root.join("volumes"), name))
    })?;
    let fence = fence::open_for(&engine, one, id, workspace)?;
    api::rename(id, &one.name)?;
    shim::start(id, &workspace.path())?;
    with_nonlocal_bind(&one.ports, workspace, || {
        api::call(&format!("POST /containers/{id}/start"), None)
    })?;
    let new = api::container(id)?;
    Ok(Placeholder {
        id: id.to_owned(),
        pid: json::number(&new, "/State/Pid") as u32,
        addresses: changed_addresses(&old, &new)?,
        omitted_log_bytes: old[OMITTED_LOG].as_u64().unwrap_or(0),
        fence,
        ..Placeholder::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_bridge(address: &str) -> Value {
        json!({
            "Id": "old",
            "Config": { "Image": "redis", "Labels": null, "AttachStdout": true },
            "HostConfig": {
                "Memory": 7,
                "RestartPolicy": { "Name": "always" },
                "PortBindings": { "1/tcp": [{ "HostIp": "", "HostPort": "1" }], "2/tcp": [{ "HostPort": "" }] },
            },
            "NetworkSettings": {
                "Ports": { "1/tcp": [{ "HostIp": "::", "HostPort": "1" }], "2/tcp": [{ "HostPort": "32768" }], "3/tcp": null },
                "Networks": { "bridge": { "IPAddress": address, "MacAddress": "02:42:ac:11:00:02" } },
            },
        })
    }

    #[test]
    fn only_a_configured_mac_address_is_requested() -> io::Result<()> {
        for (desired, expected) in [
            ("02:00:00:00:00:07", json!("02:00:00:00:00:07")),
            ("", Value::Null),
        ] {
            let mut old = on_bridge("172.17.0.2");
            add_desired_macs(
                &mut old,
                &json!({ "NetworkSettings": { "Networks": { "bridge": { DESIRED_MAC: desired } } } }),
            );
            let new = request(&old, "redis", false)?;
            assert_eq!(
                new["NetworkingConfig"]["EndpointsConfig"]["bridge"]["MacAddress"],
                expected
            );
        }
        Ok(())
    }

    #[test]
    fn a_container_keeps_its_limits_and_the_ports_that_docker_chose() -> io::Result<()> {
        let new = request(&on_bridge("172.17.0.2"), "sha256:0f", false)?;
        let host = json!({
            "Memory": 7,
            "RestartPolicy": { "Name": "no" },
            "ContainerIDFile": "",
            "PortBindings": { "1/tcp": [{ "HostIp": "", "HostPort": "1" }], "2/tcp": [{ "HostPort": "32768" }] },
        });
        assert_eq!(new["HostConfig"], host);
        assert_eq!(
            (text(&new, "/Image"), &new["Labels"][PREVIOUS_ID]),
            ("sha256:0f", &json!("old"))
        );
        assert_eq!(new["AttachStdout"], false);
        assert!(!new.to_string().contains("02:42"));
        let error = request(&json!({ "Config": 1 }), "", false)
            .map(drop)
            .expect_err("refused");
        assert!(error.to_string().contains("is damaged"), "{error}");
        Ok(())
    }

    #[test]
    fn the_archive_of_release_0_4_0_is_read_whole() -> io::Result<()> {
        let bytes = fs::read(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../tests/checkpoints/0.4.0/docker.archive"
        ))?;
        let archive: Archive = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
        assert_eq!(postcard::to_vec(&archive), Ok(bytes));
        let new = request(&serde_json::from_str(&archive.container)?, "tiny", false)?;
        assert_eq!(new["HostConfig"]["Binds"], json!(["data:/data"]));
        Ok(())
    }

    #[test]
    fn every_address_needs_a_counterpart() {
        let changed = |new| changed_addresses(&on_bridge("172.17.0.2"), &on_bridge(new)).ok();
        assert_eq!(changed("172.17.0.2"), Some(Vec::new()));
        assert_eq!(
            changed("10.1.0.3"),
            Some(vec![([172, 17, 0, 2].into(), [10, 1, 0, 3].into())])
        );
        assert_eq!(changed(""), None);
    }
}
