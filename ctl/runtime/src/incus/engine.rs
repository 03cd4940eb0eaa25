// SPDX-License-Identifier: GPL-2.0
//! The [`Engine`] implementation for Incus. The ID of a container is its directory.

use crate::container::directories::Data;
use crate::container::engine::Engine;
use crate::container::engine::Placeholder;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::image::Storage;
use crate::container::json::text;
use crate::container::networks::Networks;
use crate::container::networks::Provided;
use crate::container::transfer::Parts;
use crate::container::transfer::Sender;
use crate::container::workspace::Workspace;
use crate::incus::api;
use crate::incus::create;
use crate::incus::instance;
use crate::incus::instance::Instance;
use crate::incus::networks::IncusNetworks;
use crate::lxc::directory;
use crate::lxc::monitor;
use pmig_core::obstacle::destination;
use pmig_host::found::Found;
use pmig_host::view;
use pmig_sys::command;
use pmig_sys::deadline::Deadline;
use serde_json::Map;
use serde_json::Value;

use std::io;
use std::path::Path;
use std::time::Duration;

/// Incus writes this file from its database.
const BACKUP: &str = "backup.yaml";
/// Time between two attempts to remove an instance that Incus is busy with.
const RETRY: Duration = Duration::from_millis(200);
/// How long a restore waits for Incus to clean up after a container's exit.
const CLEANUP: Duration = Duration::from_secs(60);

pub(crate) struct Incus;

/// Gets an instance, after waiting for a stop that is under way. Incus cleans up in the background after the exit of the init,
/// and reports "Running" meanwhile (`statusCode()`, driver_lxc.go).
fn once_stopped(id: &str) -> io::Result<Option<Value>> {
    let (instance, end) = (Instance::of(id)?, Deadline::after(CLEANUP));
    loop {
        let own = instance.get()?;
        if own.as_ref().is_none_or(|own| own["status"] == "Stopped")
            || monitor::runs_anew(Path::new(id), &[])?
            || !end.pause(RETRY)
        {
            return Ok(own);
        }
    }
}

fn obstacle(one: &ContainerImage) -> io::Result<Option<Found>> {
    let is_kept = one.storage == Storage::Kept;
    if let Some(path) = one
        .binds
        .iter()
        .find(|path| !view::on_host(Path::new(path)).exists())
    {
        return Ok(Some(Found::new(&destination::MOUNT_MISSING, path)));
    }
    Ok(match once_stopped(&one.id)? {
        Some(own) if is_kept && own["status"] == "Stopped" => None,
        Some(own) if is_kept => Some(Found::new(
            &destination::CONTAINER_TAKEN,
            format!("{} ({})", one.name, text(&own, "/status")),
        )),

        Some(_) => Some(Found::new(&destination::CONTAINER_TAKEN, &one.name)),
        None if is_kept => Some(Found::new(&destination::MOUNT_MISSING, &one.id)),
        None => Some(Found::new(&destination::IMAGE_SENT, &one.name)),
    })
}

/// Takes the next step towards the removal of an instance. Returns whether that is complete.
fn remove_step(instance: Instance<'_>, is_kept: bool) -> io::Result<bool> {
    match instance.get()? {
        None => Ok(true),
        Some(own) if !is_kept && !instance::is_true(&own["config"][instance::MARK]) => {
            Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "it has been replaced meanwhile",
            ))
        }
        Some(own) if own["status"] != "Stopped" => instance.set_state("stop").map(|()| false),
        Some(own) if is_kept => create::without_hooks(&own)
            .map_or(Ok(()), |key| instance.set(&own, Map::from_iter([key])))
            .map(|()| true),
        Some(_) if instance.has_snapshots()? => Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "it has got a snapshot meanwhile",
        )),
        Some(_) => api::call(&format!("DELETE {}", instance.url("")), None).map(|_| true),
    }
}

/// Returns `containers/NAME/rootfs` in the pool of a container. As in its name as a workload, `NAME` includes its project.
fn root_of(id: &str) -> Data {
    let name = id.rsplit('/').next().unwrap_or(id);
    Data::system(name, Path::new(id).join(directory::ROOT), 2)
}

impl Engine for Incus {
    fn kind(&self) -> EngineKind {
        EngineKind::Incus
    }

    /// `PROJECT_NAME` names the project too.
    fn init_of(&self, name: &str) -> io::Result<Option<u32>> {
        let is_it =
            |own: Instance<'_>| own.name == name || format!("{}_{}", own.project, own.name) == name;
        monitor::find_init(|own| Instance::at(own).is_some_and(is_it))
    }

    fn find(&self, pid: u32) -> io::Result<Option<Container>> {
        let Some((monitor, directory)) = monitor::of_init(pid)? else {
            return Ok(None);
        };
        let Some(instance) = Instance::at(&directory) else {
            return Ok(None);
        };
        let image = instance
            .get()?
            .map(|own| instance.describe(&own, &directory, pid))
            .transpose()?;
        Ok(image.map(|image| Container {
            image,
            monitor,
            volumes: Vec::new(),
            log: None,
        }))
    }

    fn networks(&self) -> Option<&'static dyn Networks> {
        Some(&IncusNetworks)
    }

    fn obstacle(&self, one: &ContainerImage) -> Option<Found> {
        obstacle(one).unwrap_or_else(|error| Some(Found::new(&destination::CONTAINER_TOOL, error)))
    }

    fn export(&self, own: &mut Container, _: &Path) -> io::Result<Vec<u8>> {
        let instance = api::call(
            &format!("GET {}", Instance::of(&own.image.id)?.url("")),
            None,
        )?;
        match own.image.storage == Storage::Kept && instance["ephemeral"] == true {
            true => Err(io::Error::other("Incus would delete the files of an ephemeral container, which its checkpoint needs")),
            false => Ok(serde_json::to_vec(&instance)?),
        }
    }

    fn send(&self, own: &Container, has_replica: bool) -> io::Result<Sender> {
        directory::send(Path::new(&own.image.id), BACKUP, has_replica)
    }

    fn create(
        &self,
        one: &ContainerImage,
        parts: Parts<'_>,
        networks: &[Provided],
        workspace: &Workspace,
    ) -> io::Result<Placeholder> {
        Ok(Placeholder {
            id: one.id.clone(),
            pid: create::create(one, parts, networks, workspace)?,
            ..Placeholder::default()
        })
    }

    fn set_restart(&self, id: &str, policy: &str) -> io::Result<()> {
        let instance = Instance::of(id)?;
        // Its user may have deleted it.
        let Some(own) = instance.get()? else {
            return Ok(());
        };
        let mut config = instance::restart_config(policy);
        config.extend(create::without_hooks(&own));
        instance.set(&own, config)
    }

    fn end_visit(&self, _name: &str) -> io::Result<()> {
        api::stop_if_idle()
    }

    fn restarts_at_boot(&self) -> bool {
        true
    }

    fn revive(&self, id: &str, _: &str) -> io::Result<()> {
        let instance = Instance::of(id)?;
        let Some(own) = instance.get()?.filter(|own| own["status"] == "Stopped") else {
            return Ok(());
        };
        // As `instanceShouldAutoStart()`, cmd/incusd/instances.go.
        let (autostart, power) = (
            &own["expanded_config"]["boot.autostart"],
            &own["config"]["volatile.last_state.power"],
        );
        match instance::is_true(autostart) || autostart.is_null() && power == "RUNNING" {
            true => instance.set_state("start"),
            false => Ok(()),
        }
    }

    fn start(&self, id: &str) -> io::Result<()> {
        match once_stopped(id)?.is_some_and(|own| own["status"] != "Stopped") {
            true => Ok(()),
            false => Instance::of(id)?.set_state("start"),
        }
    }

    fn watches(&self, monitor: u32, id: &str) -> io::Result<bool> {
        Ok(monitor::directory_of(monitor)?.as_deref() == Some(Path::new(id)))
    }

    fn data(&self, id: &str, owned: &[String]) -> io::Result<Data> {
        let instance = Instance::of(id)?;
        let is_doomed = |own: &Value| {
            owned == [Storage::Copied.name()] && instance::is_true(&own["config"][instance::MARK])
        };
        let Some(own) = instance.get()?.filter(is_doomed) else {
            return Ok(Data::default());
        };
        if std::fs::read_dir(id)?.next().is_none() {
            return Err(io::Error::other(format!("Incus has unmounted {id}")));
        }
        Ok(Data {
            is_ephemeral: own["ephemeral"] == true,
            ..root_of(id)
        })
    }

    fn remove(&self, id: &str, owned: &[String]) -> io::Result<()> {
        let is_kept = owned
            .first()
            .is_none_or(|own| own != Storage::Copied.name());
        if is_kept && monitor::runs_anew(Path::new(id), owned)? {
            return Ok(());
        }
        let (instance, end) = (Instance::of(id)?, Deadline::after(command::LONG));
        loop {
            match remove_step(instance, is_kept) {
                Ok(true) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(error),
                // Incus refuses both while it cleans up after the container's exit, and it may be restarting.
                _ if end.pause(RETRY) => {}
                result => return result.and(Err(io::ErrorKind::TimedOut.into())),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lifecycle::data::workload_name;

    #[test]
    fn the_root_of_a_container_in_a_project_is_set_aside_for_its_workload() {
        let image = ContainerImage {
            engine: EngineKind::Incus,
            id: "/var/lib/incus/containers/shop_web".into(),
            name: "web".into(),
            ..ContainerImage::default()
        };
        assert_eq!(
            image.engine.workload_name(&root_of(&image.id).name),
            workload_name(&image)
        );
    }
}
