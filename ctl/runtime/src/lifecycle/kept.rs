// SPDX-License-Identifier: GPL-2.0

//! A container that stays with its engine, stopped, while its host reboots.

use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::workspace::Workspace;
use crate::engines::Dispatch;
use crate::systemd::boot;
use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use pmig_sys::gone::UnlessGone;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::io;
use std::path::Path;

/// What it takes to start such a container without its checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptContainer {
    /// With its engine.
    id: String,
    /// Its restart policy, which is off meanwhile.
    restart: String,
}

impl KeptContainer {
    /// Describes a container that runs.
    pub fn of(image: &ContainerImage) -> Self {
        Self {
            id: image.engine.qualify(&image.id),
            restart: image.restart.clone(),
        }
    }

    /// Waits until its engine and that engine's network are up, which a boot may still be starting.
    pub fn await_engine(&self) -> io::Result<()> {
        let units: &[&str] = match EngineKind::split(&self.id)?.0 {
            EngineKind::Docker => &["docker.service"],
            EngineKind::Podman => &[],
            EngineKind::Incus => &["incus.service"],
            _ => &["lxc-net.service", "lxcfs.service"],
        };
        for unit in units {
            if word(&properties(Some(unit), "LoadState")?, "LoadState") == "loaded" {
                boot::await_start(unit)?;
            }
        }
        Ok(())
    }

    /// Gives it its restart policy, and starts it with its own command unless it runs. Otherwise the next agent finds the
    /// policy in the new `workspace`.
    pub fn start(&self, workspace: &Path) -> io::Result<()> {
        let (kind, id) = EngineKind::split(&self.id)?;
        if let Err(error) = self
            .await_engine()
            .and_then(|()| kind.engine().take_over(id, &self.restart))
        {
            let workspace = Workspace::new(workspace)?;
            workspace.will_suspend(kind, id, &self.restart)?;
            workspace.keep();
            return Err(error);
        }
        // An earlier call has failed.
        fs::remove_dir_all(workspace).unless_gone()?;
        kind.engine().start(id)
    }
}
