// SPDX-License-Identifier: GPL-2.0
//! The [`Engine`] implementation for podman.

use crate::container::attach::Foreground;
use crate::container::engine::Engine;
use crate::container::engine::MonitorAction;
use crate::container::engine::Placeholder;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::oci::State;
use crate::container::transfer::Parts;
use crate::container::workspace::Workspace;
use crate::podman::container;
use crate::podman::runtime_override;
use crate::podman::runtime_override::RuntimeShim;
use crate::podman::unit;
use pmig_host::found::Found;
use pmig_sys::command;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

pub(crate) struct Podman;

impl Engine for Podman {
    fn kind(&self) -> EngineKind {
        EngineKind::Podman
    }

    fn foreground(&self) -> Option<&'static dyn Foreground> {
        Some(&Podman)
    }

    fn init_of(&self, name: &str) -> io::Result<Option<u32>> {
        container::find_init(name)
    }

    fn find(&self, pid: u32) -> io::Result<Option<Container>> {
        container::find(pid)
    }

    fn ports_of_others(&self, id: &str) -> io::Result<Vec<SocketAddr>> {
        container::published_by_others(id)
    }

    fn obstacle(&self, one: &ContainerImage) -> Option<Found> {
        container::lacks(one).map(|(what, object)| Found::new(what, object))
    }

    fn export(&self, own: &mut Container, directory: &Path) -> io::Result<Vec<u8>> {
        runtime_override::export(&own.image.id, directory)
    }

    fn create(
        &self,
        one: &ContainerImage,
        parts: Parts<'_>,
        workspace: &Workspace,
    ) -> io::Result<Placeholder> {
        let archive = parts.archive;
        let comes = |port: &SocketAddr| !port.ip().is_unspecified() && !port.ip().is_loopback();
        let shim = RuntimeShim::within(workspace, !one.ports.iter().any(comes))?;
        fs::write(shim.archive(), archive)?;
        container::load_profile(&one.image, archive)?;
        workspace.will_create(self.kind(), &one.id, &one.volumes)?;
        let mut podman = shim.podman(&[
            "container",
            "restore",
            "--ignore-rootfs",
            "--ignore-volumes",
            "--import",
        ]);
        podman.arg(shim.archive());
        if let Some(name) = &one.unit {
            podman = unit::within(name, &podman)?;
        }
        command::run_within(&mut podman, "podman container restore", command::LONG)?;
        one.unit
            .as_ref()
            .map_or(Ok(()), |_| unit::write_id(&one.id))?;
        let pid = State::find(None, &one.id)?.init()?;
        Ok(Placeholder {
            id: one.id.clone(),
            pid,
            addresses: Vec::new(),
        })
    }

    fn adopt(&self, id: &str, init: u32) -> io::Result<()> {
        container::adopt(id, init)
    }

    fn take_over(&self, id: &str, restart: &str) -> io::Result<()> {
        let restarts = container::set_restart(id, restart);
        container::check_health(id).and(restarts)
    }

    fn set_restart(&self, id: &str, policy: &str) -> io::Result<()> {
        container::set_restart(id, policy)
    }

    fn restarts_at_boot(&self) -> bool {
        false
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

    fn remove(&self, id: &str, volumes: &[String]) -> io::Result<()> {
        container::try_remove(id, volumes)
    }
}
