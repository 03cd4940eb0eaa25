// SPDX-License-Identifier: GPL-2.0
//! The [`Engine`] implementation for Docker.

use super::kept;
use crate::container::directories::Data;
use crate::container::directories::DataDirectory;
use crate::container::engine;
use crate::container::engine::Engine;
use crate::container::engine::Placeholder;
use crate::container::fence;
use crate::container::foreground::Foreground;
use crate::container::http;
use crate::container::image::is_kept;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::image::Storage;
use crate::container::json;
use crate::container::json::text;
use crate::container::log;
use crate::container::log_stream::LogSender;
use crate::container::log_stream::StagedLog;
use crate::container::networks::Networks;
use crate::container::networks::Provided;
use crate::container::oci::State;
use crate::container::transfer::Parts;
use crate::container::transfer::Sender;
use crate::container::workspace::Workspace;
use crate::docker::api;
use crate::docker::create;
use crate::docker::image;
use crate::docker::inspect;
use crate::docker::layer;
use crate::docker::networks::DockerNetworks;
use crate::docker::provisions;
use crate::docker::shared_volumes;
use crate::docker::shim;
use pmig_core::obstacle::destination;
use pmig_host::found::Found;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::stat::Stat;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::path::PathBuf;

#[derive(Clone, Copy)]
pub(crate) struct Docker;

fn init_in(own: &Value) -> u32 {
    json::number(own, "/State/Pid") as u32
}

/// Returns the mounts that keep Docker from creating the volumes of an `image`. It compares clean paths, and rejects a relative one.
fn tmpfs_for_volumes(image: &Value) -> serde_json::Map<String, Value> {
    json::members(image, "/Config/Volumes")
        .map(|(path, _)| Path::new(path).components().collect::<PathBuf>())
        .filter(|path| path.is_absolute())
        .map(|path| (path.display().to_string(), Value::from("")))
        .collect()
}

impl Engine for Docker {
    fn kind(&self) -> EngineKind {
        EngineKind::Docker
    }

    fn foreground(&self) -> Option<Box<dyn Foreground>> {
        Some(Box::new(Docker))
    }

    fn init_of(&self, name: &str) -> io::Result<Option<u32>> {
        if !api::is_running()? {
            return Ok(None);
        }
        let is_it = |own: &Value| {
            json::is_named(
                text(own, "/Id"),
                text(own, "/Name").trim_start_matches('/'),
                name,
            )
        };
        Ok(api::inspect(name)?
            .filter(is_it)
            .map(|own| init_in(&own))
            .filter(|pid| *pid != 0))
    }

    fn find(&self, pid: u32) -> io::Result<Option<Container>> {
        let Some(monitor) = Stat::read(pid).unless_gone()?.and_then(|stat| stat.ppid()) else {
            return Ok(None);
        };
        let Some(id) = shim::watched_id(monitor)? else {
            return Ok(None);
        };
        // containerd has other clients. With live-restore, dockerd's own containers outlast it.
        if !shim::has_default_namespace(monitor)? && !api::is_running()? {
            return Ok(None);
        }
        let own = api::inspect(&id)?.filter(|own| init_in(own) == pid);
        own.map(|own| inspect::describe(&own, monitor)).transpose()
    }

    fn containers(&self, filter: &str, value: &str) -> io::Result<Vec<Value>> {
        if !api::is_running()? {
            return Ok(Vec::new());
        }
        api::containers(filter, value)?
            .iter()
            .filter_map(|listed| api::inspect(text(listed, "/Id")).transpose())
            .collect()
    }

    fn ports_of_others(&self, id: &str) -> io::Result<Vec<SocketAddr>> {
        if !api::is_running()? {
            return Ok(Vec::new());
        }
        let all = api::containers("status", "running")?;
        let ports = all
            .iter()
            .filter(|own| text(own, "/Id") != id)
            .flat_map(|own| json::list(own, "/Ports"));
        let port = |one| {
            Some(SocketAddr::new(
                text(one, "/IP").parse().ok()?,
                json::number(one, "/PublicPort") as u16,
            ))
        };
        Ok(ports.filter_map(port).collect())
    }

    fn networks(&self) -> Option<&'static dyn Networks> {
        Some(&DockerNetworks)
    }

    fn obstacle(&self, one: &ContainerImage) -> Option<Found> {
        match one.storage {
            Storage::Kept => kept::obstacle(one),
            _ => inspect::obstacle(one),
        }
        .unwrap_or_else(|error| Some(Found::new(&destination::CONTAINER_TOOL, error)))
    }

    fn export(&self, own: &mut Container, _: &Path) -> io::Result<Vec<u8>> {
        match own.image.storage {
            Storage::Kept => kept::export(&own.image.id),
            _ => Ok(create::export(own, false)?.0),
        }
    }

    fn export_streamed(
        &self,
        own: &mut Container,
        _: &Path,
    ) -> io::Result<(Vec<u8>, Option<LogSender>)> {
        create::export(own, true)
    }

    fn send(&self, own: &Container, _: bool) -> io::Result<Sender> {
        image::send(&own.image.image)
    }

    fn fetch(
        &self,
        one: &ContainerImage,
        parts: &mut Parts<'_>,
        workspace: &Workspace,
    ) -> io::Result<Option<StagedLog>> {
        create::fetch(one, parts, workspace)
    }

    fn create(
        &self,
        one: &ContainerImage,
        parts: Parts<'_>,
        networks: &[Provided],
        workspace: &Workspace,
    ) -> io::Result<Placeholder> {
        match one.storage {
            Storage::Kept => kept::start_placeholder(one, parts.archive, workspace),
            _ => create::create(*self, one, &parts, networks, workspace),
        }
    }

    fn adopt(&self, id: &str, init: u32) -> io::Result<()> {
        State::find(Some(Path::new(shim::RUNC_ROOT)), id)?.set_init(init)
    }

    fn take_over(&self, id: &str, restart: &str) -> io::Result<()> {
        match engine::restarts(restart) {
            true => self.set_restart(id, restart),
            false => Ok(()),
        }
    }

    fn set_restart(&self, id: &str, policy: &str) -> io::Result<()> {
        let (name, count) = policy.split_once(':').unwrap_or((policy, "0"));
        let count: u32 = count.parse().map_err(io::Error::other)?;
        let body =
            serde_json::json!({ "RestartPolicy": { "Name": name, "MaximumRetryCount": count } });
        match api::call(&format!("POST /containers/{id}/update"), Some(&body)) {
            // Its user has removed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            updated => updated.map(drop),
        }
    }

    fn restarts_at_boot(&self) -> bool {
        true
    }

    fn revive(&self, id: &str, policy: &str) -> io::Result<()> {
        match ["always", "unless-stopped"].contains(&policy) {
            true => api::call_if_known(&format!("POST /containers/{id}/start")).map(drop),
            false => Ok(()),
        }
    }

    fn start(&self, id: &str) -> io::Result<()> {
        kept::start(id)
    }

    fn watches(&self, monitor: u32, id: &str) -> io::Result<bool> {
        Ok(shim::watched_id(monitor)?.as_deref() == Some(id))
    }

    fn create_fence(&self, name: &str, image: &str) -> io::Result<()> {
        let image = format!("{}{image}", image::DIGEST);
        let inspected = api::call(&format!("GET /images/{image}/json"), None)?;
        let body = serde_json::json!({
            "Image": image,
            "Entrypoint": [fence::PROGRAM],
            // An image that Compose has built names its project, and Compose replaces the containers of that.
            "Labels": { (fence::LABEL): name, "com.docker.compose.project": "" },
            "HostConfig": { "NetworkMode": "none", "Tmpfs": tmpfs_for_volumes(&inspected) },
        });
        let request = format!("POST /containers/create?name={}", http::encoded(name));
        api::call(&request, Some(&body)).map(drop)
    }

    fn end_visit(&self, name: &str) -> io::Result<()> {
        // After a reboot, this starts dockerd, which has the fence.
        if let Some(container) =
            api::inspect(name)?.filter(|container| fence::is_fence(container, name))
        {
            self.remove(text(&container, "/Id"), &[])?;
            provisions::unload(text(&container, "/Image"))?;
        }
        provisions::stop_if_idle()
    }

    fn ensure_volume(&self, name: &str) -> io::Result<()> {
        let body = serde_json::json!({ "Name": name });
        api::call("POST /volumes/create", Some(&body)).map(drop)
    }

    fn volume_root(&self) -> io::Result<PathBuf> {
        Ok(create::data_root()?.join("volumes"))
    }

    fn layer_root(&self) -> io::Result<PathBuf> {
        layer::root(&api::call("GET /info", None)?)
    }

    fn data(&self, id: &str, owned: &[String]) -> io::Result<Data> {
        if is_kept(owned) {
            return Ok(Data::default());
        }
        let container = api::inspect(id)?;
        // The anonymous ones too.
        let mounted = container
            .iter()
            .flat_map(|own| json::mounts(own, "volume"))
            .map(|mount| text(mount, "/Name"));
        let (successors, named): (Vec<&str>, Vec<&str>) = owned
            .iter()
            .map(String::as_str)
            .partition(|entry| shared_volumes::is_member(entry));
        let names: BTreeSet<&str> = mounted.chain(named).collect();
        let mut volumes = Vec::new();
        for name in names {
            if api::containers("volume", name)?.iter().all(|user| {
                user["Id"] == id
                    || successors.contains(&shared_volumes::workload_name(user).as_str())
            }) {
                volumes.extend(api::call_if_known(&format!("GET /volumes/{name}"))?);
            }
        }
        let upper = container.as_ref().map(layer::upper).transpose()?;
        let mut data = Data::layered(id, container.as_ref(), upper, &volumes);
        if let Some(container) = &container {
            let links = log::link(container, &create::data_root()?)?;
            data.directories.extend(links.map(|path| DataDirectory {
                path,
                role: "log".to_owned(),
                managed_ancestors: 2,
            }));
        }
        Ok(data)
    }

    fn remove(&self, id: &str, volumes: &[String]) -> io::Result<()> {
        if is_kept(volumes) {
            return kept::stop(id);
        }
        match api::call_if_known(&format!("DELETE /containers/{id}?force=1&v=1")) {
            // Docker is removing it by itself, for `--rm`.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                api::call_if_known(&format!("POST /containers/{id}/wait?condition=removed"))?
            }
            removed => removed?,
        };
        shim::end(id)?;
        for name in volumes
            .iter()
            .filter(|entry| !shared_volumes::is_member(entry))
        {
            match api::call_if_known(&format!("DELETE /volumes/{name}")) {
                // Another container uses it.
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
                removed => drop(removed?),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_covers_volumes_by_their_clean_paths() {
        let image =
            serde_json::json!({ "Config": { "Volumes": { "/var//data/": {}, "[/odd]": {} } } });
        assert_eq!(
            Value::Object(tmpfs_for_volumes(&image)),
            serde_json::json!({ "/var/data": "" })
        );
    }
}
