// SPDX-License-Identifier: GPL-2.0
//! The namespaces that count as this host's.

use pmig_sys::procfs;
use pmig_sys::procfs::path::SELF;
use pmig_wire::process::Namespaces;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::OnceLock;

/// Inode numbers of the host's namespaces, which are taken to be those of pmigctl. 0 if the kernel lacks the namespace
/// type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "named as in /proc/PID/ns")]
pub struct HostNamespaces {
    pub mnt: u32,
    pub uts: u32,
    pub ipc: u32,
    pub net: u32,
    pub pid: u32,
    pub user: u32,
    pub cgroup: u32,
    pub time: u32,
}

impl HostNamespaces {
    /// Returns the namespaces of this process. They never change, although its threads may enter others temporarily.
    pub fn own() -> Self {
        static OWN: OnceLock<HostNamespaces> = OnceLock::new();
        *OWN.get_or_init(Self::read)
    }

    fn read() -> Self {
        let read = |name: &str| {
            fs::metadata(procfs::path::ns(SELF, name))
                .ok()
                .and_then(|metadata| u32::try_from(metadata.ino()).ok())
                .unwrap_or(0)
        };
        Self {
            mnt: read("mnt"),
            uts: read("uts"),
            ipc: read("ipc"),
            net: read("net"),
            pid: read("pid"),
            user: read("user"),
            cgroup: read("cgroup"),
            time: read("time"),
        }
    }
}

impl From<HostNamespaces> for Namespaces {
    fn from(own: HostNamespaces) -> Self {
        Namespaces {
            mnt: own.mnt.into(),
            uts: own.uts.into(),
            ipc: own.ipc.into(),
            net: own.net.into(),
            pid: own.pid.into(),
            pid_for_children: own.pid.into(),
            user: own.user.into(),
            cgroup: own.cgroup.into(),
            time: own.time.into(),
            time_for_children: own.time.into(),
            last_pid: 0.into(),
        }
    }
}
