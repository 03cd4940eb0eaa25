// SPDX-License-Identifier: GPL-2.0
//! The [`Engine`] implementation for podman.

use crate::container::account;
use crate::container::directories::Data;
use crate::container::directories::DataDirectory;
use crate::container::directories::LOG_LINKS;
use crate::container::engine::Engine;
use crate::container::engine::MonitorAction;
use crate::container::engine::Placeholder;
use crate::container::failures;
use crate::container::fence;
use crate::container::foreground::Foreground;
use crate::container::image::is_kept;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::image::Storage;
use crate::container::json::text;
use crate::container::networks::Networks;
use crate::container::networks::Provided;
use crate::container::replicas;
use crate::container::transfer::Parts;
use crate::container::volumes;
use crate::container::workspace::Workspace;
use crate::podman::cli::Podman;
use crate::podman::container;
use crate::podman::kept;
use crate::podman::networks::PodmanNetworks;
use crate::podman::rootless;
use crate::podman::unit;
use pmig_host::found::Found;
use pmig_sys::gone::UnlessGone;
use serde_json::Value;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::path::PathBuf;

/// Links a log that podman would delete into a directory of its own. The destination lacks its last lines.
fn link_log(container: &Value) -> io::Result<Option<DataDirectory>> {
    let [parent, log] =
        ["/StaticDir", "/HostConfig/LogConfig/Path"].map(|key| Path::new(text(container, key)));
    if log.parent() != Some(parent)
        || log
            .metadata()
            .unless_gone()?
            .is_none_or(|status| status.len() == 0)
    {
        return Ok(None);
    }
    let path = parent.join(LOG_LINKS);
    fs::remove_dir_all(&path).unless_gone()?;
    fs::create_dir(&path)?;
    fs::hard_link(log, path.join("log"))?;
    Ok(Some(DataDirectory {
        path,
        role: "log".to_owned(),
        // `overlay-containers/ID/userdata`
        managed_ancestors: 3,
    }))
}

impl Engine for Podman {
    fn kind(&self) -> EngineKind {
        self.engine_kind()
    }

    fn foreground(&self) -> Option<Box<dyn Foreground>> {
        Some(Box::new(*self))
    }

    fn init_of(&self, name: &str) -> io::Result<Option<u32>> {
        self.find_init(name)
    }

    fn find(&self, pid: u32) -> io::Result<Option<Container>> {
        Self::find_any(pid)
    }

    fn containers(&self, filter: &str, value: &str) -> io::Result<Vec<Value>> {
        let mut found = Vec::new();
        if container::is_installed()? {
            let filter = format!("--filter={filter}={value}");
            for id in self
                .run(&["ps", "--all", "--quiet", "--no-trunc", &filter])?
                .lines()
            {
                let inspected = self.inspect_if_known(id, "json")?;
                found.extend(serde_json::from_str::<Vec<Value>>(
                    inspected.as_deref().unwrap_or("[]"),
                )?);
            }
        }
        Ok(found)
    }

    fn ports_of_others(&self, id: &str) -> io::Result<Vec<SocketAddr>> {
        container::published_by_others(id)
    }

    fn networks(&self) -> Option<&'static dyn Networks> {
        self.user.is_none().then_some(&PodmanNetworks)
    }

    fn obstacle(&self, one: &ContainerImage) -> Option<Found> {
        if one.storage == Storage::Kept {
            return kept::obstacle(one);
        }
        self.lacks(one)
            .map(|(what, object)| Found::new(what, object))
    }

    fn export(&self, own: &mut Container, directory: &Path) -> io::Result<Vec<u8>> {
        if own.image.storage == Storage::Kept {
            return kept::export(&own.image.id, directory);
        }
        self.export_archive(&own.image.id, own.image.pod.as_deref(), directory)
    }

    fn create(
        &self,
        one: &ContainerImage,
        parts: Parts<'_>,
        _: &[Provided],
        workspace: &Workspace,
    ) -> io::Result<Placeholder> {
        if one.storage == Storage::Kept {
            return kept::start_placeholder(one, parts.archive, workspace);
        }
        if self.user.is_none() {
            container::load_profile(&one.image, parts.archive)?;
        }
        workspace.will_create(self.kind(), &one.id, &one.owned())?;
        if !parts.staged.is_empty() {
            let root = self.volume_root()?;
            replicas::announce(&workspace.path(), parts.staged, |name| {
                one.volumes
                    .iter()
                    .any(|own| own == name)
                    .then(|| volumes::directory(&root, name))
            })?;
        }
        let fence = fence::open_for(self, one, &one.id, workspace)?;
        self.import(one, parts.archive, workspace)?;
        one.unit
            .as_ref()
            .map_or(Ok(()), |_| unit::write_id(&one.id))?;
        let pid = self.with_state(&one.id, |state| state.init())?;
        let addresses = match self.user {
            Some(_) => rootless::changed_addresses(&one.addresses, &rootless::addresses(pid)?),
            None => Vec::new(),
        };
        Ok(Placeholder {
            id: one.id.clone(),
            pid,
            addresses,
            fence,
            ..Placeholder::default()
        })
    }

    fn adopt(&self, id: &str, init: u32) -> io::Result<()> {
        Podman::adopt(*self, id, init)
    }

    fn take_over(&self, id: &str, restart: &str) -> io::Result<()> {
        let restarts = Podman::set_restart(*self, id, restart);
        self.check_health(id).and(restarts)
    }

    fn set_restart(&self, id: &str, policy: &str) -> io::Result<()> {
        match policy {
            "no" => self.forbid_restart(id),
            _ => Podman::set_restart(*self, id, policy),
        }
    }

    /// `podman-restart.service` does.
    fn restarts_at_boot(&self) -> bool {
        self.user.is_none()
    }

    fn revive(&self, id: &str, policy: &str) -> io::Result<()> {
        match policy {
            "always" if self.restarts_at_boot() => self.start(id),
            _ => Ok(()),
        }
    }

    fn start(&self, id: &str) -> io::Result<()> {
        self.run(&["container", "start", id]).map(drop)
    }

    fn watches(&self, monitor: u32, id: &str) -> io::Result<bool> {
        Ok(container::container_of(monitor)?.as_deref() == Some(id))
    }

    fn control(&self, id: &str, monitor: u32, action: MonitorAction) {
        match action {
            MonitorAction::Hold => container::hold(id, monitor),
            MonitorAction::Resume => container::resume_monitor(id, monitor),
            MonitorAction::Abandon => container::abandon(id, monitor),
        }
    }

    fn forbid_restart(&self, id: &str) -> io::Result<()> {
        self.run(&["container", "update", "--restart=no", id])
            .map(drop)
    }

    fn unmount(&self, id: &str) -> io::Result<()> {
        self.run(&["container", "unmount", "--force", id]).map(drop)
    }

    fn create_fence(&self, name: &str, image: &str) -> io::Result<()> {
        self.run(&[
            "create",
            &format!("--name={name}"),
            &format!("--label={}={name}", fence::LABEL),
            "--pull=never",
            "--network=none",
            "--image-volume=ignore",
            "--no-healthcheck",
            "--entrypoint=",
            "--",
            image,
            fence::PROGRAM,
        ])
        .map(drop)
    }

    fn end_visit(&self, name: &str) -> io::Result<()> {
        fence::remove(self, name).map(drop)
    }

    fn ensure_volume(&self, name: &str) -> io::Result<()> {
        self.run(&["volume", "create", "--ignore", name]).map(drop)
    }

    fn volume_root(&self) -> io::Result<PathBuf> {
        Ok(self
            .run(&["info", "--format={{.Store.VolumePath}}"])?
            .trim()
            .into())
    }

    fn layer_root(&self) -> io::Result<PathBuf> {
        let root = self.run(&["info", "--format={{.Store.GraphRoot}}"])?;
        Ok(Path::new(root.trim()).join("overlay"))
    }

    fn data(&self, id: &str, owned: &[String]) -> io::Result<Data> {
        if is_kept(owned) {
            return Ok(Data::default());
        }
        let inspected = self.inspect_if_known(id, "json")?;
        let inspected: Vec<Value> = serde_json::from_str(inspected.as_deref().unwrap_or("[]"))?;
        let names = inspected
            .first()
            .map_or_else(|| owned.to_vec(), container::volumes);
        let mut data = Data::layered(
            id,
            inspected.first(),
            inspected
                .first()
                .map(|own| text(own, "/GraphDriver/Data/UpperDir").into()),
            &self.private_volumes(id, &names)?,
        );
        if let Some(container) = inspected.first() {
            match account::act(self.user, || link_log(container)) {
                // With `--userns`, a subordinate ID owns the directory. An error would keep the container frozen.
                Err(error) if self.user.is_some() => failures::report(&format!(
                    "the log of the container {} may lack its last lines: {error}",
                    data.name
                )),
                linked => data.directories.extend(linked?),
            }
        }
        Ok(data)
    }

    fn remove(&self, id: &str, volumes: &[String]) -> io::Result<()> {
        match is_kept(volumes) {
            true => kept::stop(id),
            false => self.try_remove(id, volumes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_outlives_its_container() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let log = top.path().join("ctr.log");
        let container = serde_json::json!({ "StaticDir": top.path(), "HostConfig": { "LogConfig": { "Path": log } } });
        assert!(link_log(&container)?.is_none() && link_log(&Value::Null)?.is_none());
        fs::write(&log, "last line")?;
        let kept = link_log(&container)?.expect("a directory");
        fs::remove_file(log)?;
        assert_eq!(fs::read(kept.path.join("log"))?, b"last line");
        Ok(())
    }
}
