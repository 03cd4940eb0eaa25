// SPDX-License-Identifier: GPL-2.0
//! Where and how the vessels of a tree are created.

use pmig_host::view::NamespaceView;
use pmig_runtime::created::CreatedContainer;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The PID namespace in which the processes get their PIDs and TIDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PidNamespaceMode {
    /// The host's if all IDs are free there, otherwise a new one.
    #[default]
    Auto,
    /// The host's; fail if an ID is in use.
    Host,
    /// A new PID namespace.
    Namespace,
}

/// Options for spawning vessels.
#[derive(Debug, Clone)]
pub struct SpawnOptions {
    /// Time namespace offset of `CLOCK_MONOTONIC`, in nanoseconds.
    pub monotonic_offset: i64,
    /// Time namespace offset of `CLOCK_BOOTTIME`, in nanoseconds.
    pub boottime_offset: i64,
    /// Directory of the cgroup (v2) to start in. Defaults to the agent's.
    pub cgroup: Option<PathBuf>,
    /// Where the proxy goes from [`Self::cgroup`], unless that is the scope of an arrival. Defaults to the agent's.
    pub proxy_cgroup: Option<PathBuf>,
    /// The PID namespace to use.
    pub place: PidNamespaceMode,
    /// The namespaces to start in. Defaults to the host's. The spawning thread must have entered their view.
    pub surroundings: Option<Arc<PreparedNamespaces>>,
    /// The container whose init the process becomes.
    pub hull: Option<Arc<CreatedContainer>>,
    /// How long one list of system calls may take.
    pub timeout: Duration,
}

impl Default for SpawnOptions {
    fn default() -> Self {
        Self {
            monotonic_offset: 0,
            boottime_offset: 0,
            cgroup: None,
            proxy_cgroup: None,
            place: PidNamespaceMode::Auto,
            surroundings: None,
            hull: None,
            timeout: Duration::from_secs(30),
        }
    }
}

/// The private namespaces of a process tree.
#[derive(Debug)]
pub struct PreparedNamespaces {
    /// The mount namespace, if it is private.
    pub mounts: Option<OwnedFd>,
    /// Lets the agent enter all of them.
    pub view: Arc<NamespaceView>,
    /// The mailbox of the homefs client whose mounts they have.
    pub client: Option<OwnedFd>,
}
