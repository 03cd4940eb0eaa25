// SPDX-License-Identifier: GPL-2.0
//! What differs between container engines.

use crate::container::directories::Data;
use crate::container::foreground::Foreground;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::log_stream::LogSender;
use crate::container::log_stream::StagedLog;
use crate::container::networks::Networks;
use crate::container::networks::Provided;
use crate::container::transfer::Parts;
use crate::container::transfer::Sender;
use crate::container::workspace::Workspace;
use pmig_host::found::Found;
use serde_json::Value;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::path::PathBuf;

/// A container engine.
pub(crate) trait Engine {
    fn kind(&self) -> EngineKind;

    /// Returns how its clients stay attached, if they do.
    fn foreground(&self) -> Option<Box<dyn Foreground>> {
        None
    }

    /// Returns the PID of the init process of the container `name`, if that runs.
    fn init_of(&self, name: &str) -> io::Result<Option<u32>>;

    /// Returns the container whose init process is `pid`.
    fn find(&self, pid: u32) -> io::Result<Option<Container>>;

    /// Inspects the containers that match a filter of `ps --all`.
    fn containers(&self, _filter: &str, _value: &str) -> io::Result<Vec<Value>> {
        Ok(Vec::new())
    }

    /// Returns the host ports published by containers other than `id`, whether or not they are bound.
    fn ports_of_others(&self, _id: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(Vec::new())
    }

    /// Returns its networks, if pmig creates them.
    fn networks(&self) -> Option<&'static dyn Networks> {
        None
    }

    /// Returns the first obstacle to creating a container on this host.
    fn obstacle(&self, one: &ContainerImage) -> Option<Found>;

    /// Returns what [`Engine::create`] needs. The container keeps running. `directory` is scratch space.
    fn export(&self, own: &mut Container, directory: &Path) -> io::Result<Vec<u8>>;

    /// Like [`Self::export`], for a destination that fetches the log.
    fn export_streamed(
        &self,
        own: &mut Container,
        directory: &Path,
    ) -> io::Result<(Vec<u8>, Option<LogSender>)> {
        Ok((self.export(own, directory)?, None))
    }

    /// Begins to send what the destination lacks: its image, or its directory, without the root file system if that
    /// has a replica.
    fn send(&self, _own: &Container, _has_replica: bool) -> io::Result<Sender> {
        Err(io::Error::other("this engine sends no image"))
    }

    /// Takes the stream of `parts`, if that has a log or an image. The log must outlive [`Self::create`].
    fn fetch(
        &self,
        _one: &ContainerImage,
        _parts: &mut Parts<'_>,
        _workspace: &Workspace,
    ) -> io::Result<Option<StagedLog>> {
        Ok(None)
    }

    /// Creates a container with a placeholder and without a restart policy. It tells `workspace` first what to remove.
    fn create(
        &self,
        one: &ContainerImage,
        parts: Parts<'_>,
        networks: &[Provided],
        workspace: &Workspace,
    ) -> io::Result<Placeholder>;

    /// Tells the engine that `init` has the program's start time by now. It is frozen.
    fn adopt(&self, _id: &str, _init: u32) -> io::Result<()> {
        Ok(())
    }

    /// Completes the engine's supervision of a container that runs.
    fn take_over(&self, id: &str, restart: &str) -> io::Result<()> {
        self.set_restart(id, restart)
    }

    fn set_restart(&self, id: &str, policy: &str) -> io::Result<()>;

    /// Returns whether the restart policy must be off before the commit, because the engine would start the container
    /// after a reboot even if its monitor had not seen it exit.
    fn restarts_at_boot(&self) -> bool;

    /// Keeps a container that has left, and is not removed, from starting by itself. That is done already if it
    /// [`Self::restarts_at_boot`].
    fn forbid_restart(&self, _id: &str) -> io::Result<()> {
        Ok(())
    }

    /// Unmounts the root file system of a dead container, unless the engine does so by itself.
    fn unmount(&self, _id: &str) -> io::Result<()> {
        Ok(())
    }

    /// Starts a container that a reboot has left stopped because `policy` was off.
    fn revive(&self, _id: &str, _policy: &str) -> io::Result<()> {
        Ok(())
    }

    /// Starts a [kept](crate::container::image::Storage::Kept) container with its own command, unless it runs.
    fn start(&self, _id: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns whether the process `monitor` waits for the init of this container.
    fn watches(&self, monitor: u32, id: &str) -> io::Result<bool>;

    /// Acts on the monitor of a container that leaves.
    fn control(&self, _id: &str, _monitor: u32, _action: MonitorAction) {}

    /// Creates the [fence](crate::container::fence) of `name` from the image with this ID.
    fn create_fence(&self, _name: &str, _image: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes the [fence](crate::container::fence) of a visitor that is home again, and what pmig has added to the engine for it.
    fn end_visit(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    /// Creates an empty volume, unless it exists.
    fn ensure_volume(&self, _name: &str) -> io::Result<()> {
        Err(io::Error::other("this engine has no volumes"))
    }

    /// Returns the directory that has each volume in `NAME/_data`.
    fn volume_root(&self) -> io::Result<PathBuf> {
        Err(io::Error::other("this engine has no volumes"))
    }

    /// Returns the directory below which it creates writable layers.
    fn layer_root(&self) -> io::Result<PathBuf> {
        Err(io::Error::other("this engine has no layers"))
    }

    /// Returns the host paths that the configuration of a system container mounts into it.
    fn bind_sources(&self, one: &ContainerImage) -> io::Result<Vec<String>> {
        Ok(one.binds.clone())
    }

    /// Returns the files that [`Self::remove`] would delete.
    fn data(&self, id: &str, owned: &[String]) -> io::Result<Data>;

    /// Removes a container, and what it [owns](ContainerImage::owned) and no other container uses. Either may be gone already.
    fn remove(&self, id: &str, volumes: &[String]) -> io::Result<()>;
}

/// What the monitor of a leaving container has to do.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MonitorAction {
    /// Take no notice of an exit, while the outcome of the migration is in doubt.
    Hold,
    /// Go on as before.
    Resume,
    /// Never take notice: the processes are about to be killed.
    Abandon,
}

/// What an engine has created.
#[derive(Debug, Default)]
pub(crate) struct Placeholder {
    /// The container's ID on this host.
    pub(crate) id: String,
    /// PID of its init process.
    pub(crate) pid: u32,
    /// Its IP addresses that differ: on the source, and here.
    pub(crate) addresses: Vec<(IpAddr, IpAddr)>,
    /// How much of its log has stayed on the source.
    pub(crate) omitted_log_bytes: u64,
    /// The entry of the fence that it has replaced.
    pub(crate) fence: Option<String>,
    /// A file whose closing ends it, if it needs one.
    pub(crate) _lifeline: Option<OwnedFd>,
}

/// Returns whether `policy` ever restarts a container.
pub(crate) fn restarts(policy: &str) -> bool {
    !["", "no"].contains(&policy)
}
