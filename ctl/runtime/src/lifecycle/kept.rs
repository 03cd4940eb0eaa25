// SPDX-License-Identifier: GPL-2.0

//! A container that stays with its engine, stopped, while its host reboots.

use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::engines::Dispatch;
use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use serde::Deserialize;
use serde::Serialize;
use std::io;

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
            EngineKind::Incus => &["incus.service"],
            _ => &["lxc-net.service", "lxcfs.service"],
        };
        for unit in units {
            if word(&properties(Some(unit), "LoadState")?, "LoadState") == "loaded" {
                Manager::System.start(unit)?;
            }
        }
        Ok(())
    }

    /// Gives it its restart policy, and starts it with its own command unless it runs.
    pub fn start(&self) -> io::Result<()> {
        let (kind, id) = EngineKind::split(&self.id)?;
        kind.engine().take_over(id, &self.restart)?;
        kind.engine().start(id)
    }
}
