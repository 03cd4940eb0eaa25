// SPDX-License-Identifier: GPL-2.0
//! Starts or removes a container whose processes a crash has ended, and puts back the files of one whose host is lost.

use crate::container::engine;
use crate::container::fence;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::volumes;
use crate::engines::Dispatch;
use crate::lifecycle::data;
use crate::lifecycle::removal::Removal;
use crate::runtime::Entries;
use pmig_host::set_aside::Entry;
use pmig_host::set_aside::Store;
use serde::Deserialize;
use serde::Serialize;
use std::io;

/// A container that leaves. Unlike the undo log, this is kept until the outcome is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeavingContainer {
    /// With its engine.
    id: String,
    restart: String,
    owned: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fence: Option<String>,
}

impl LeavingContainer {
    /// Describes the container of this host that has `image`.
    pub fn of(image: &ContainerImage) -> Self {
        Self {
            id: image.engine.qualify(&image.id),
            restart: image.restart.clone(),
            owned: image.owned(),
            fence: fence::entry(image),
        }
    }

    /// Sets its files aside, and removes it.
    pub fn remove(&self, store: Store) -> io::Result<()> {
        let entries = Entries {
            left_container: Some((self.id.clone(), 0)),
            volumes: self.owned.clone(),
            ..Entries::default()
        };
        Removal::resume(&entries, Some(store))
    }

    /// Fences its name, after its removal.
    pub fn fence(&self) -> io::Result<()> {
        let (kind, _) = EngineKind::split(&self.id)?;
        fence::close(&*kind.engine(), self.fence.as_deref())
    }

    /// See [`revive`].
    pub fn revive(&self) -> io::Result<()> {
        revive(&self.id, &self.restart)
    }
}

/// Gives a container its restart `policy`, and starts it if its engine would have done so at boot.
pub fn revive(qualified: &str, policy: &str) -> io::Result<()> {
    if !engine::restarts(policy) {
        return Ok(());
    }
    let (kind, id) = EngineKind::split(qualified)?;
    kind.engine().set_restart(id, policy)?;
    kind.engine().revive(id, policy)
}

/// The inverse of [`EngineKind::workload_name`].
fn parse(workload: &str) -> Option<(EngineKind, &str)> {
    EngineKind::split(workload.strip_prefix("container:")?).ok()
}

/// Returns whether the `workload` is a container that runs here.
pub fn is_running(workload: &str) -> io::Result<bool> {
    parse(workload).map_or(Ok(false), |(kind, name)| {
        Ok(kind.engine().init_of(name)?.is_some())
    })
}

/// Returns whether Docker or podman runs a container under the name of the absent `workload`, whose fence is then gone.
pub fn has_second_copy(workload: &str) -> io::Result<bool> {
    Ok(leaves_fence(workload) && is_running(workload)?)
}

/// Returns whether the `workload` is a container whose name stays taken when it leaves.
pub fn leaves_fence(workload: &str) -> bool {
    parse(workload).is_some_and(|(kind, _)| !kind.is_system())
}

/// Returns the name of a rootless container as a workload.
pub fn rootless_name(image: &ContainerImage) -> Option<String> {
    matches!(image.engine, EngineKind::Rootless(_)).then(|| data::workload_name(image))
}

/// Lets its engine create the `workload` again, if that is a container. Returns whether it was fenced.
pub fn remove_fence(workload: &str) -> io::Result<bool> {
    parse(workload).map_or(Ok(false), |(kind, name)| {
        fence::remove(&*kind.engine(), name)
    })
}

/// Leaves the engine as it was before the `workload` visited it, if that is a container.
pub fn end_visit(workload: &str) -> io::Result<()> {
    parse(workload).map_or(Ok(()), |(kind, name)| kind.engine().end_visit(name))
}

/// Returns whether `entry` is a log of podman's, whose last lines have not moved with the container.
pub fn has_last_lines(entry: &Entry) -> bool {
    entry.role == "log" && parse(&entry.owner).is_some_and(|(kind, _)| kind != EngineKind::Docker)
}

/// Returns whether a container's data with this `role` is a volume.
pub fn is_volume(role: &str) -> bool {
    volumes::name_in(role).is_ok()
}

/// Returns whether `entry` has a place without its container: it is a volume, or the directory of an LXC container.
pub fn can_put_back(entry: &Entry) -> bool {
    parse(&entry.owner).is_some_and(|(kind, _)| kind == EngineKind::Lxc || is_volume(&entry.role))
}

/// Moves such an entry back to its engine. It fails if that has files there.
pub fn put_back(store: &Store, entry: &Entry) -> io::Result<()> {
    if let (Some((kind, _)), Ok(name)) = (parse(&entry.owner), volumes::name_in(&entry.role)) {
        kind.engine().ensure_volume(name)?;
    }
    store.restore(entry, &entry.origin).map_err(|error| {
        io::Error::other(format!(
            "cannot put back {}: {error}",
            entry.origin.display()
        ))
    })
}
