// SPDX-License-Identifier: GPL-2.0
//! A service or container and its data. These types cross the wire and are stored, as JSON: a new field needs a default.

use crate::logs::Log;
use crate::surroundings::Surroundings;
use serde::Deserialize;
use serde::Serialize;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::path::PathBuf;

/// A service or container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    /// As the command line names it: `nginx.service`, `container:docker/web`.
    pub name: String,
    /// Tells it from other workloads of that name, on all hosts that it visits.
    pub lineage: String,
    /// Its systemd service, or the one that runs its container, and perhaps others.
    pub unit: Option<String>,
    /// Whether that is enabled, unless it is static, generated or the like.
    #[serde(default)]
    pub is_enabled: Option<bool>,
    /// Whether that starts at boot, because it is enabled or something pulls it in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starts_at_boot: bool,
    /// The units that start that service. Its fence covers them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub triggers: Vec<Trigger>,
    /// The sockets that it shares with its socket units, by their inode numbers on the source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub activated_sockets: Vec<u64>,
    /// Whether a reload writes its PID file again, with the PID that it has in its own namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rewrites_pid_file: bool,
    /// A PID file at the top of a data directory. It keeps the PID that the service has in its own namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid_file: Option<PathBuf>,
    /// The service that runs its container through the engine's command line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub launcher: Option<Launcher>,
    /// The packages that a host needs to run it.
    pub packages: Vec<String>,
    /// What it could notice of the host that it leaves. Only a survey has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub surroundings: Option<Box<Surroundings>>,
    /// The networks of its container that a host can create.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<Network>,
    /// Its data. No item contains another, unless it excludes that.
    pub items: Vec<DataItem>,
    /// Its logs, parents first. The destination creates those that it lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logs: Vec<Log>,
    /// The directories in its data in which programs leave mail for it, by their absolute paths. Each host keeps its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub maildrops: Vec<Log>,
    /// The network and FUSE file systems that it has data on. The destination must have them too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remote_mounts: Vec<PathBuf>,
    /// The paths that the administrator has added to its data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added: Vec<PathBuf>,
    /// The paths for which the administrator has chosen the destination's own files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<PathBuf>,
    /// The host's IP addresses that move with it. They follow it back after a temporary drain.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    /// The workloads that move under one commit, itself among them, in the same order for each. Empty if it is alone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub group: Vec<Member>,
    /// The node that has drained it temporarily, and may recall it. It is cleared when the workload is there again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returns_to: Option<String>,
    /// Whether it waits in a checkpoint for the next boot of its host, whose files and addresses all stay. A job can too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_place: bool,
}

/// A service with a command such as `docker run` or `docker compose up`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launcher {
    /// Its name. It is the [`Workload::unit`] of the first container alone.
    pub unit: String,
    /// The names of its running containers.
    pub containers: Vec<String>,
    /// Whether they are a Compose project.
    pub is_compose: bool,
    /// Whether its command has exited, with `RemainAfterExit=`.
    pub has_exited: bool,
}

/// A socket, timer or path unit, as it was on the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trigger {
    /// Its name, such as `cups.socket`.
    pub name: String,
    /// See [`Workload::is_enabled`].
    pub is_enabled: Option<bool>,
    /// Whether it was started.
    pub is_active: bool,
}

/// A workload of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its [`Workload::name`].
    pub name: String,
    /// The cgroup in or below which its processes are on the source, as in `/proc/PID/cgroup`.
    pub cgroup: String,
}

/// What happens to a [`DataItem`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Treatment {
    /// The workload may write it. The source sets its copy aside.
    #[default]
    Moved,
    /// The workload only reads it, as it does its configuration. The source keeps its copy in place.
    Copied,
    /// A volume, writable layer or root file system. Its engine's adapter places it, and sets it aside.
    Managed,
}

/// A directory tree within one file system, or a single file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataItem {
    /// Where it is in the host's mount namespace, without symlinks.
    pub path: PathBuf,
    /// Whether it is a regular file or a symlink.
    pub is_file: bool,
    /// What happens to it.
    pub treatment: Treatment,
    /// Why it was chosen. For a managed item, its role, such as `volume data`.
    pub reason: String,
    /// What is left out, relative to `path`.
    pub excluded: Vec<PathBuf>,
    /// The paths at which the processes see it or a part of it, in their mount namespace.
    pub seen_at: Vec<PathBuf>,
    /// Its parent and the directories above, for a destination that lacks them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<Ancestor>,
    /// Its size on disk.
    pub bytes: u64,
    /// The digest of its contents, if an equal copy on the destination would do.
    pub digest: Option<String>,
    /// Why it may not be the workload's alone. Without an equal copy on the destination, it is refused.
    pub doubt: Option<String>,
    /// The other member of the group that replicates it, as one of its items or a part of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub carrier: Option<String>,
}

impl DataItem {
    /// Returns whether `path` is the item, or a part of it that is not excluded.
    pub fn covers(&self, path: &Path) -> bool {
        path.strip_prefix(&self.path)
            .is_ok_and(|part| !self.excluded.iter().any(|left| part.starts_with(left)))
    }
}

/// A bridge network of a container engine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Its name on the source.
    pub name: String,
    /// Its subnets.
    pub subnets: Vec<Subnet>,
    /// The container's addresses in them, if its engine would choose others.
    pub addresses: Vec<IpAddr>,
    /// The engine's description of it, as JSON.
    pub settings: String,
}

/// An IP subnet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    /// An address in it.
    pub address: IpAddr,
    /// Prefix length in bits.
    pub prefix: u8,
}

impl Subnet {
    /// Parses CIDR notation.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = text.split_once('/')?;
        Some(Self {
            address: address.parse().ok()?,
            prefix: prefix.parse().ok()?,
        })
    }

    /// Returns whether an address is in both.
    pub fn overlaps(self, other: Self) -> bool {
        let common_bits = match (self.address, other.address) {
            (IpAddr::V4(first), IpAddr::V4(second)) => {
                (first.to_bits() ^ second.to_bits()).leading_zeros()
            }
            (IpAddr::V6(first), IpAddr::V6(second)) => {
                (first.to_bits() ^ second.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        common_bits >= u32::from(self.prefix.min(other.prefix))
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.address, self.prefix)
    }
}

/// Who may enter a directory above a [`DataItem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestor {
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its permission bits.
    pub mode: u32,
}
