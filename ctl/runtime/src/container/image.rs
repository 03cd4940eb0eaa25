// SPDX-License-Identifier: GPL-2.0
//! The container that a tree runs as.

use crate::container::baseline::Baseline;
use crate::container::log::LogCursor;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// Tells a pod from a volume in [`ContainerImage::owned`].
pub(crate) const POD_PREFIX: &str = "pod/";
/// What a [kept](Storage::Kept) container of Docker or podman owns. No volume can have this name.
const KEPT: &str = "storage/kept";

/// Returns whether `owned` is of such a container, which is only ever stopped.
pub(crate) fn is_kept(owned: &[String]) -> bool {
    owned.iter().any(|entry| entry == KEPT)
}

/// A container engine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum EngineKind {
    /// podman, run by root.
    #[default]
    Podman,
    /// Docker.
    Docker,
    /// LXC, run by root.
    Lxc,
    /// Incus.
    Incus,
    /// podman, run by the user with this UID.
    Rootless(u32),
    /// bubblewrap, run by the user with this UID.
    Sandbox(u32),
}

impl EngineKind {
    /// Those of root.
    pub const ALL: [Self; 4] = [Self::Podman, Self::Docker, Self::Lxc, Self::Incus];

    /// Returns whether it runs system containers, which configure their own mounts and network, and have no image.
    pub fn is_system(self) -> bool {
        matches!(self, Self::Lxc | Self::Incus)
    }

    /// Returns whether it makes sandboxes, which have neither an image nor a cgroup.
    pub fn is_sandbox(self) -> bool {
        matches!(self, Self::Sandbox(_))
    }

    /// Returns the UID of the user who runs it, unless that is root.
    pub fn user(self) -> Option<u32> {
        match self {
            Self::Rootless(uid) | Self::Sandbox(uid) => Some(uid),
            _ => None,
        }
    }

    /// Returns the name that users and records know it by: `podman@UID` for a user's.
    pub fn label(self) -> String {
        match self.user() {
            Some(uid) => format!("{}@{uid}", self.name()),
            None => self.name().to_owned(),
        }
    }

    /// Returns how the command line names its container `name`.
    pub(crate) fn workload_name(self, name: &str) -> String {
        format!("container:{}/{name}", self.label())
    }

    /// Returns the name of the program.
    pub fn name(self) -> &'static str {
        match self {
            Self::Podman | Self::Rootless(_) => "podman",
            Self::Sandbox(_) => "bwrap",
            Self::Docker => "docker",
            Self::Lxc => "lxc",
            Self::Incus => "incus",
        }
    }

    /// The inverse of [`Self::label`].
    pub fn named(label: &str) -> Option<Self> {
        let Some((name, uid)) = label.split_once('@') else {
            return Self::ALL.into_iter().find(|one| one.name() == label);
        };
        let uid = uid.parse().ok().filter(|uid| *uid != 0)?;
        [Self::Rootless(uid), Self::Sandbox(uid)]
            .into_iter()
            .find(|one| one.name() == name)
    }

    /// Returns `ENGINE/ID` for an undo log. Its first version knew only podman, which therefore has no prefix.
    pub(crate) fn qualify(self, id: &str) -> String {
        match self {
            Self::Podman => id.to_owned(),
            _ => format!("{}/{id}", self.label()),
        }
    }

    /// Splits what [`Self::qualify`] has returned.
    pub(crate) fn split(qualified: &str) -> io::Result<(Self, &str)> {
        let (engine, id) = qualified
            .split_once('/')
            .unwrap_or((Self::Podman.name(), qualified));
        let found = Self::named(engine).map(|kind| (kind, id));
        found.ok_or_else(|| io::Error::other(format!("{qualified} names no container engine")))
    }
}

/// How a container gets its root file system and its configuration on the destination.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Storage {
    /// It is created from an image, with a copy of its writable layer.
    #[default]
    Layers,
    /// Both are copied.
    Copied,
    /// Both hosts have mounted the root file system.
    SharedRoot,
    /// Both hosts have mounted both.
    Shared,
    /// Both stay with the stopped container, outside its checkpoint.
    Kept,
}

impl Storage {
    /// Returns the name that records know it by.
    pub fn name(self) -> &'static str {
        match self {
            Self::Layers => "layers",
            Self::Copied => "copied",
            Self::SharedRoot => "shared-root",
            Self::Shared => "shared",
            Self::Kept => "kept",
        }
    }

    /// The inverse of [`Self::name`].
    pub fn named(name: &str) -> Option<Self> {
        let all = [
            Self::Layers,
            Self::Copied,
            Self::SharedRoot,
            Self::Shared,
            Self::Kept,
        ];
        all.into_iter().find(|one| one.name() == name)
    }

    /// Returns whether the destination has the stopped container already.
    pub(crate) fn is_in_place(self) -> bool {
        matches!(self, Self::Shared | Self::Kept)
    }
}

/// What the destination is told about a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerImage {
    /// Its engine.
    pub engine: EngineKind,
    /// Container ID: 64 hexadecimal digits; the directory of a system container.
    pub id: String,
    /// ID of the container image, if it has one.
    pub image: String,
    /// Its name.
    pub name: String,
    /// Why its engine cannot recreate the container, if it cannot.
    pub odd: Option<String>,
    /// Restart policy (`--restart`).
    pub restart: String,
    /// The names of its volumes.
    pub volumes: Vec<String>,
    /// Published host ports.
    pub ports: Vec<SocketAddr>,
    /// The engine's networks that the destination must have.
    pub networks: Vec<String>,
    /// Host paths that the destination must have, where its engine would create empty directories.
    pub binds: Vec<String>,
    /// The systemd service whose main process is its monitor.
    pub unit: Option<String>,
    /// Inode number, on the source, of its stdin pipe; 0 if there is none.
    pub input: u64,
    /// Likewise of its stdout and stderr pipes.
    pub outputs: [u64; 2],
    /// Whether a client waits for it in the foreground, and is to stay attached.
    pub is_attached: bool,
    /// Whether podman deletes it when it exits, or at the next boot: `--rm`. Not encoded.
    pub is_ephemeral: bool,
    /// Upper layer of its root overlay on the source. Not encoded.
    pub changes: PathBuf,
    /// Where its files are.
    pub storage: Storage,
    /// What the destination has been sent of a [copied](Storage::Copied) root file system. Not encoded.
    pub baseline: Option<Arc<Baseline>>,
    /// The name of its pod.
    pub pod: Option<String>,
    /// The PID of that pod's infra container on the source. Not encoded.
    pub infra: Option<u32>,
    /// The IDs of the pod's other containers. Each has a migration of its own, and all have one commit.
    pub siblings: Vec<String>,
    /// The PIDs of their inits on the source. Not encoded.
    pub sibling_pids: Vec<u32>,
    /// Whether one of them brings what they share: `/dev/shm`, IPC objects and addresses of the host.
    pub is_follower: bool,
    /// Whether it has the pod's IPC namespace and `/dev/shm`.
    pub shares_ipc: bool,
    /// The IP addresses of a rootless container. pasta(1) gives it those of its host.
    pub addresses: Vec<IpAddr>,
}

impl ContainerImage {
    /// Returns what [`Engine::remove`](crate::container::engine::Engine::remove) deletes with it: its volumes and its pod, or for a
    /// system container the name of its storage.
    pub(crate) fn owned(&self) -> Vec<String> {
        match self.storage {
            Storage::Layers => {
                let pod = self.pod.iter().map(|name| format!("{POD_PREFIX}{name}"));
                self.volumes.iter().cloned().chain(pod).collect()
            }
            Storage::Kept if !self.engine.is_system() => vec![KEPT.to_owned()],
            storage => vec![storage.name().to_owned()],
        }
    }

    /// Has it go into a checkpoint. If that is restored `in_place`, the container is only stopped.
    pub fn stay(&mut self, in_place: bool) {
        self.is_attached = false;
        if !self.siblings.is_empty() {
            self.odd = Some("a checkpoint would lack the other containers of its pod".to_owned());
        }
        if self.engine.is_system() || in_place {
            match self.reboot_obstacle() {
                None => self.storage = Storage::Kept,
                Some(kind) => self.odd = Some(format!("a reboot keeps no {kind}")),
            }
        }
    }

    /// Returns what it is, if it cannot stay with its engine.
    fn reboot_obstacle(&self) -> Option<&'static str> {
        match self.engine {
            EngineKind::Sandbox(_) => Some("sandbox of bwrap"),
            EngineKind::Rootless(_) => Some("rootless container"),
            EngineKind::Podman if self.pod.is_some() => Some("pod"),
            EngineKind::Podman if self.unit.is_some() => Some("quadlet"),
            _ => self.is_ephemeral.then_some("container with --rm"),
        }
    }

    /// Returns whether its engine assigns new addresses on each host. Such a container cannot configure its network.
    pub fn is_renumbered(&self) -> bool {
        self.engine == EngineKind::Docker || self.engine.user().is_some()
    }
}

/// A container whose init process runs on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// The description that is sent to the destination.
    pub image: ContainerImage,
    /// PID of the process that waits for its init: `conmon`, containerd's shim, or LXC's monitor.
    pub monitor: u32,
    /// Mount points of its volumes.
    pub volumes: Vec<Vec<u8>>,
    /// How much of its log the destination has been sent.
    pub log: Option<LogCursor>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn podman_keeps_only_plain_containers_of_root() {
        let plain = ContainerImage {
            volumes: vec!["kept".into()],
            ..ContainerImage::default()
        };
        assert!(!is_kept(&plain.owned()));
        let stays = |change: fn(&mut ContainerImage)| {
            let mut image = plain.clone();
            change(&mut image);
            image.stay(true);
            assert_eq!(is_kept(&image.owned()), image.odd.is_none());
            image.odd.unwrap_or_default()
        };
        assert_eq!(stays(|_| {}), "");
        assert!(stays(|image| image.is_ephemeral = true).ends_with("--rm"));
        assert!(stays(|image| image.pod = Some("shop".into())).ends_with("pod"));
        assert!(stays(|image| image.unit = Some("web.service".into())).ends_with("quadlet"));
        assert!(stays(|image| image.engine = EngineKind::Rootless(1000)).contains("rootless"));
    }

    #[test]
    fn an_id_without_an_engine_is_podmans() {
        assert_eq!(EngineKind::Podman.qualify("0f"), "0f");
        for kind in EngineKind::ALL
            .into_iter()
            .chain([EngineKind::Rootless(1000), EngineKind::Sandbox(1000)])
        {
            assert_eq!(
                EngineKind::split(&kind.qualify("0f")).ok(),
                Some((kind, "0f"))
            );
        }
        for engine in ["podman@0", "podman@", "docker@7"] {
            assert!(
                EngineKind::split(&format!("{engine}/0f")).is_err(),
                "{engine}"
            );
        }
    }
}
