// SPDX-License-Identifier: GPL-2.0
//! A container that its engine has created, and that does not have its processes yet.

use crate::container::engine::Placeholder;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::json::SHORT_ID;
use crate::container::layer;
use crate::container::layer::Overlay;
use crate::container::networks;
use crate::container::networks::Provided;
use crate::container::replicas;
use crate::container::rollback;
use crate::container::transfer::Parts;
use crate::container::volumes;
use crate::container::workspace::Workspace;
use crate::container::wrapper;
use crate::engines::Dispatch;
use pmig_host::error::VesselError;
use pmig_host::found::Found;
use pmig_host::process::cgroup_directory;
use pmig_host::workload::Network;
use pmig_host::workload::Workload;
use pmig_sys::namespace;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::sync::lock;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::sync::Mutex;

/// A created container that awaits its processes. It is removed on drop.
#[derive(Debug)]
pub struct CreatedContainer {
    engine: EngineKind,
    placeholder: Placeholder,
    networks: Vec<Provided>,
    /// The placeholder's stdin, stdout and stderr.
    streams: Vec<OwnedFd>,
    /// The runtime wrapper enters the container only once this is closed.
    gate: Option<UnixListener>,
    workspace: Workspace,
    /// The replica of its writable layer.
    layer: Option<PathBuf>,
    /// What [`layer::place`] has returned.
    old_root: Mutex<Option<File>>,
    /// Set when the caller has taken over its removal.
    is_released: AtomicBool,
}

/// Returns the lock of an engine. That of a user may take for ever.
fn creation_lock(engine: EngineKind) -> Arc<Mutex<()>> {
    static LOCKS: Mutex<BTreeMap<String, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());
    lock(&LOCKS).entry(engine.label()).or_default().clone()
}

impl CreatedContainer {
    /// Has its engine create the container. Working files are kept in `directory`.
    pub(crate) fn from_parts(
        one: &ContainerImage,
        mut parts: Parts<'_>,
        workload: Option<&Workload>,
        directory: &Path,
    ) -> io::Result<Self> {
        let workspace = Workspace::new(directory)?;
        let _log = one.engine.engine().fetch(one, &mut parts, &workspace)?;
        let mut created = Self {
            engine: one.engine,
            placeholder: Placeholder::default(),
            networks: Vec::new(),
            streams: Vec::new(),
            gate: Some(UnixListener::bind(wrapper::socket(&workspace.path()))?),
            workspace,
            layer: parts
                .staged
                .iter()
                .find(|(role, _)| role == volumes::LAYER_ROLE)
                .map(|(_, replica)| replica.clone()),
            old_root: Mutex::default(),
            is_released: AtomicBool::new(false),
        };
        networks::wanted(workload)
            .iter()
            .try_for_each(|network| created.join(network))?;
        // An engine takes an existing volume for a new one, a failure removes the pod of that name, and another container may have arrived since the admission.
        let creation = creation_lock(one.engine);
        let lock = (!one.volumes.is_empty() || one.pod.is_some()).then(|| lock(&creation));
        let must_check = lock.is_some() || one.engine.is_system();
        // An earlier member of its group has brought the volumes that are replicated, but not staged.
        let mut fresh = one.clone();
        if let Some(workload) = workload.filter(|workload| !workload.group.is_empty()) {
            fresh.volumes.retain(|name| {
                let role = volumes::role(name);
                parts.staged.iter().any(|(staged, _)| *staged == role)
                    || workload.items.iter().all(|item| item.reason != role)
            });
        }
        if let Some(found) = must_check
            .then(|| one.engine.engine().obstacle(&fresh))
            .flatten()
            .filter(Found::refuses)
        {
            return Err(io::Error::other(found.report().message));
        }
        let staged = parts.staged;
        created.placeholder = one
            .engine
            .engine()
            .create(one, parts, &created.networks, &created.workspace)
            // The source may first notice that the replicas of its volumes are being removed.
            .inspect_err(|error| tracing::warn!(%error, "cannot create the container"))?;
        replicas::require_placed(staged)?;
        if created.layer.is_some() {
            Overlay::of(&mountinfo::of(&created.pid().to_string())?).map_err(|cause| {
                io::Error::other(format!("its writable layer cannot be placed: {cause}"))
            })?;
        }
        let pidfd = process::pidfd_open(created.pid())?;
        if let Some(uid) = one.engine.user() {
            let own = File::open(procfs::path::ns(created.pid(), "user"))?;
            if !namespace::is_of_user(own.as_fd(), uid)? {
                return Err(io::Error::other(
                    "the engine has named a process that is not its user's",
                ));
            }
        }
        for fd in 0..3 {
            created
                .streams
                .push(process::pidfd_getfd(pidfd.as_fd(), fd)?);
        }
        Ok(created)
    }

    fn join(&mut self, network: &Network) -> io::Result<()> {
        let networks = self
            .engine
            .engine()
            .networks()
            .ok_or_else(|| io::Error::other("this engine has no networks"))?;
        networks::provide(networks, network, |name| {
            self.networks.push((network.clone(), name.to_owned()));
            self.workspace.will_join(self.engine, &self.networks())
        })
    }

    /// Returns the names of its networks on this host.
    pub(crate) fn networks(&self) -> Vec<String> {
        self.networks.iter().map(|(_, name)| name.clone()).collect()
    }

    /// See [`Placeholder::fence`].
    pub(crate) fn replaced_fence(&self) -> Option<String> {
        self.placeholder.fence.clone()
    }

    /// Returns the names of its bridges that differ: on the source, and here.
    pub fn bridges(&self) -> Vec<(&str, &str)> {
        let names = self
            .networks
            .iter()
            .map(|(old, new)| (old.name.as_str(), new.as_str()));
        names.filter(|(old, new)| old != new).collect()
    }

    /// Returns the PID of its init process.
    pub fn pid(&self) -> u32 {
        self.placeholder.pid
    }

    /// Returns the container ID.
    pub fn id(&self) -> &str {
        &self.placeholder.id
    }

    /// Returns the directory of the container's cgroup.
    pub fn cgroup(&self) -> io::Result<PathBuf> {
        cgroup_directory(self.pid())
    }

    /// Returns its stdin, stdout and stderr: pipes to its monitor, its terminal, or `/dev/null`.
    pub fn streams(&self) -> Vec<BorrowedFd<'_>> {
        self.streams.iter().map(AsFd::as_fd).collect()
    }

    /// Returns its IP addresses that differ: on the source, and here.
    pub fn addresses(&self) -> &[(IpAddr, IpAddr)] {
        &self.placeholder.addresses
    }

    /// Tells the user how it differs from the container `one` of the source.
    pub(crate) fn note(&self, one: &ContainerImage) -> Option<String> {
        let id = (self.id() != one.id).then(|| format!("the ID {:.SHORT_ID$}", self.id()));
        let addresses = self
            .addresses()
            .iter()
            .map(|(old, new)| format!("the address {new} instead of {old}"));
        let bridges = self
            .bridges()
            .into_iter()
            .map(|(old, new)| format!("the network {new} instead of {old}"));
        let omitted_mib = self.placeholder.omitted_log_bytes.div_ceil(1 << 20);
        let log = (omitted_mib != 0).then(|| format!("its log without the oldest {omitted_mib} MiB (see `pmigctl set-aside` on the source)"));
        let all: Vec<String> = id
            .into_iter()
            .chain(addresses)
            .chain(bridges)
            .chain(log)
            .collect();
        (!all.is_empty()).then(|| {
            format!(
                "{} has given the container {}",
                self.engine.name(),
                all.join(" and ")
            )
        })
    }

    /// Tells the engine that `pid` is the container's restored init process.
    pub(crate) fn man(&self, pid: u32) -> Result<(), VesselError> {
        let adopted = self.engine.engine().adopt(self.id(), pid);
        adopted.map_err(VesselError::agent("register a container with its engine"))
    }

    /// Leaves the removal of the container to the caller.
    pub fn release(&self) {
        self.is_released.store(true, Ordering::Relaxed);
    }
}

/// Gives a container the replica of its writable layer, if there is one. Call it after the last round, from within its view.
pub fn place_layer(created: &CreatedContainer) -> io::Result<()> {
    if let Some(replica) = &created.layer {
        *lock(&created.old_root) = Some(layer::place(
            replica,
            created.pid(),
            &created.workspace.path(),
        )?);
    }
    Ok(())
}

impl Drop for CreatedContainer {
    fn drop(&mut self) {
        // The engine waits for the end of the output, and for commands that are entering the container.
        self.streams.clear();
        self.gate = None;
        *lock(&self.old_root) = None;
        if !*self.is_released.get_mut() {
            rollback::undo(&self.workspace, &Dispatch::engine);
            networks::release(self.engine.engine().networks(), &self.networks());
        }
    }
}
