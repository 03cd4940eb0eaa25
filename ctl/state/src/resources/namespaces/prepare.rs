// SPDX-License-Identifier: GPL-2.0
//! Creates the IPC, network and mount namespaces that must exist before the processes.

use crate::image::namespaces::NamespaceImage;
use crate::image::netns::device_name;
use crate::image::tree::Tree;
use crate::resources::mounts;
use crate::resources::namespaces::sysctls;
use crate::resources::namespaces::users;
use crate::resources::netns::configuration;
use crate::resources::netns::devices;
use crate::undo_log::network::HostVeth;
use crate::vessels::spawn_options::PreparedNamespaces;
use nix::sched::setns;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use pmig_core::obstacle::destination::KERNEL_FEATURE;
use pmig_host::error::VesselError;
use pmig_host::namespaces::HostNamespaces;
use pmig_host::report::Report;
use pmig_host::view::Namespace;
use pmig_host::view::NamespaceView;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::namespace::DEVICE_BRIDGE;
use pmig_wire::namespace::DEVICE_MACVLAN;
use pmig_wire::namespace::DEVICE_TUN;
use pmig_wire::namespace::LOOPBACK_UP;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::OnceLock;

/// Where the host ends of veth pairs are created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostVethMode {
    /// In a scratch network namespace, because the tree's namespace is only created for inspection.
    Trial,
    /// On this host, not yet attached to their bridges.
    Made,
}

/// Creates the tree's private namespaces, as far as they can exist before the processes. `group` is the directory of
/// the cgroup that the processes will be in.
pub fn make(
    tree: &Tree,
    group: &Path,
    plugs: HostVethMode,
) -> Result<Option<PreparedNamespaces>, VesselError> {
    let mut others = Vec::new();
    if let Some(image) = &tree.ipc_namespace {
        let made = fresh(CloneFlags::CLONE_NEWIPC, image, || Ok(()));
        others.push(made.map_err(VesselError::agent("create an IPC namespace"))?);
    }
    if let Some(image) = &tree.network {
        others
            .push(network(image, plugs).map_err(VesselError::agent("create a network namespace"))?);
    }
    let mounts = mounts::restore::make(tree, group, &others)?;
    if others.is_empty() && mounts.is_none() {
        return Ok(None);
    }
    let memory = mounts::restore::in_memory(tree);
    let own = mounts.as_ref().map(|own| (own, &memory[..]));
    let view = NamespaceView::new(own, others).map_err(VesselError::agent("enter namespaces"))?;
    Ok(Some(PreparedNamespaces {
        mounts,
        view: Arc::new(view),
        client: None,
    }))
}

/// Like [`make`], for a container that its engine has created. The process `pid` is in it.
pub fn of_container(tree: &Tree, pid: u32) -> Result<PreparedNamespaces, VesselError> {
    users::require_same_maps(tree, pid).map_err(VesselError::agent(
        "take over the user namespace of a container",
    ))?;
    let of = |kind, image: &NamespaceImage| -> io::Result<Namespace> {
        let own = pmig_sys::setns::file(&pid.to_string(), kind)?;
        users::require_owner(tree, own.as_fd())?;
        pmig_sys::setns::aside(|| {
            setns(&own, kind)?;
            if kind == CloneFlags::CLONE_NEWNET && !tree.has_engines_network() {
                return populate_with_engines_veths(image).and_then(|()| settle(&image.settings));
            }
            let _tuns = make_tuns(image)?;
            // The engine has configured most of it. If something fails here, the namespace differs from the source's and is
            // refused later.
            if let Err(error) = configuration::complete(&image.setup) {
                tracing::debug!(%error, "the network namespace of a container is incomplete");
            }
            settle(&image.settings)
        })?;
        Ok((kind, own.into()))
    };
    let wanted = [
        (CloneFlags::CLONE_NEWIPC, &tree.ipc_namespace),
        // It has inherited some sysctls from this host.
        (CloneFlags::CLONE_NEWNET, &tree.network),
    ];
    let wanted = wanted.into_iter();
    let found = wanted.filter_map(|(kind, image)| Some(of(kind, image.as_ref()?)));
    let others: io::Result<Vec<Namespace>> = found.collect();
    let others = others.map_err(VesselError::agent("enter the namespaces of a container"))?;
    let mounts = mounts::container::take_over(tree, pid, &others)?;
    let memory = mounts::restore::in_memory(tree);
    let view = NamespaceView::new(Some((&mounts, &memory[..])), others);
    Ok(PreparedNamespaces {
        mounts: Some(mounts),
        client: None,
        view: Arc::new(view.map_err(VesselError::agent("enter a container"))?),
    })
}

/// Returns the scratch network namespace.
pub(crate) fn scratch_network() -> io::Result<File> {
    static SCRATCH: OnceLock<File> = OnceLock::new();
    let kind = CloneFlags::CLONE_NEWNET;
    if SCRATCH.get().is_none() {
        let made = pmig_sys::setns::aside(|| {
            unshare(kind)?;
            pmig_sys::setns::file("thread-self", kind)
        });
        let _ = SCRATCH.set(made?);
    }
    let missing = || io::Error::other("no scratch network namespace");
    SCRATCH.get().ok_or_else(missing)?.try_clone()
}

/// Refuses the network sysctls that the tree needs and this kernel lacks.
pub(crate) fn check_sysctls(tree: &Tree, report: &mut Report) {
    /// A host without IPv6 lacks hundreds.
    const MAX_NAMED: usize = 8;
    let of_network = tree.network.iter().flat_map(|image| &image.settings);
    let settings: Vec<_> = of_network
        .chain(tree.tuns.iter().flat_map(|tun| &tun.settings))
        .collect();
    if settings.is_empty() {
        return;
    }
    // The host's own namespace also has the global sysctls.
    let missing = scratch_network().and_then(|network| {
        pmig_sys::setns::within(network.as_fd(), || sysctls::missing(&settings))
    });
    for sysctl in report
        .checked("the sysctls", missing)
        .into_iter()
        .flatten()
        .take(MAX_NAMED)
    {
        report.add(&KERNEL_FEATURE, sysctl);
    }
}

/// Creates a network namespace from its image.
pub(crate) fn network(image: &NamespaceImage, plugs: HostVethMode) -> io::Result<Namespace> {
    let kind = CloneFlags::CLONE_NEWNET;
    let make = |one: &NetworkDevice| {
        let ends = match plugs {
            HostVethMode::Trial => scratch_network()?,
            HostVethMode::Made => pmig_sys::setns::file("self", kind)?,
        };
        let is_trial_macvlan =
            one.flags.get() & DEVICE_MACVLAN != 0 && plugs == HostVethMode::Trial;
        if is_trial_macvlan {
            devices::create_dummy(&one.bridge, ends.as_fd())?;
        }
        devices::make(one, ends.as_fd())?;
        match is_trial_macvlan {
            true => devices::activate_macvlan(one.index.get(), one.mode.get()),
            false => Ok(()),
        }
    };
    fresh(kind, image, || populate(image, make))
}

/// Configures the calling thread's network namespace, which has only `lo`. `make` provides a device that leads to the host.
fn populate(
    image: &NamespaceImage,
    make: impl Fn(&NetworkDevice) -> io::Result<()>,
) -> io::Result<()> {
    if image.flags & LOOPBACK_UP != 0 {
        devices::loopback_up()?;
    }
    let _tuns = make_tuns(image)?;
    let is_bridge = |one: &&NetworkDevice| one.flags.get() & DEVICE_BRIDGE != 0;
    let bridges = image.devices.iter().filter(is_bridge);
    bridges.clone().try_for_each(devices::create_bridge)?;
    for one in image.plugged() {
        make(one)?;
        start(one, &image.settings)?;
    }
    // Bridges come last: they forward only once their ports are up.
    for one in bridges {
        start(one, &image.settings)?;
    }
    configuration::complete(&image.setup)
}

/// Like [`populate`], with the veth pairs that the engine of a system container has created and will remove.
fn populate_with_engines_veths(image: &NamespaceImage) -> io::Result<()> {
    let (_, scratch) = fresh(CloneFlags::CLONE_NEWNET, &NamespaceImage::default(), || {
        Ok(())
    })?;
    image
        .plugged()
        .try_for_each(|one| devices::move_out(one, scratch.as_fd()))?;
    populate(image, |one| devices::move_in(one, scratch.as_fd()))
}

/// Creates the TUN/TAP devices in the calling thread's network namespace. They have carrier as long as the returned
/// files are open.
fn make_tuns(image: &NamespaceImage) -> io::Result<Vec<File>> {
    let all = image.devices.iter();
    let tuns = all.filter(|one| one.flags.get() & DEVICE_TUN != 0);
    let make = |one: &NetworkDevice| {
        let file = devices::create_tun(one)?;
        devices::adjust(one)?;
        start(one, &image.settings)?;
        Ok(file)
    };
    tuns.map(make).collect()
}

/// Brings a device up without duplicate address detection, since its addresses were in use a moment ago.
fn start(one: &NetworkDevice, settings: &[(String, String)]) -> io::Result<()> {
    let name = names::escape(device_name(&one.name));
    identify(&name, settings)?;
    let asks = names::unescape_path(&procfs::path::sysctl(&format!(
        "net/ipv6/conf/{name}/accept_dad"
    )));
    // This host may have no IPv6.
    let usual = procfs::read_to_string(&asks).ok();
    let set = |value: &str| usual.as_ref().map_or(Ok(()), |_| fs::write(&asks, value));
    set("0")?;
    devices::start(one, one.index.get())?;
    configuration::complete(&[])?;
    set(usual.as_deref().unwrap_or_default().trim())
}

/// Creates a namespace with the sysctls of `image`.
fn fresh(
    kind: CloneFlags,
    image: &NamespaceImage,
    prepare: impl FnOnce() -> io::Result<()> + Send,
) -> io::Result<Namespace> {
    pmig_sys::setns::aside(|| {
        unshare(kind)?;
        prepare()?;
        settle(&image.settings)?;
        Ok((kind, pmig_sys::setns::file("thread-self", kind)?.into()))
    })
}

/// Restores how a device generates IPv6 addresses. It must still be down, since the kernel generates them when it comes
/// up.
pub(crate) fn identify(name: &str, settings: &[(String, String)]) -> io::Result<()> {
    // In this order, because writing `stable_secret` changes `addr_gen_mode`.
    ["stable_secret", "addr_gen_mode"]
        .map(|own| format!("net/ipv6/conf/{name}/{own}"))
        .iter()
        .try_for_each(|own| settle(settings.iter().filter(|(name, _)| name == own)))
}

/// Applies sysctls in the namespaces of the calling thread.
pub(crate) fn settle<'a>(
    settings: impl IntoIterator<Item = &'a (String, String)>,
) -> io::Result<()> {
    for (name, value) in settings {
        let file = Path::new(procfs::path::SYSCTLS).join(names::unescape_path(name));
        // One sysctl may have changed others, and some cannot be read before they are set.
        let now = procfs::read_to_string(&file).unwrap_or_default();
        let set = match now.trim() == value {
            true => Ok(()),
            false if sysctls::is_optional(name, value) && !file.try_exists()? => Ok(()),
            false => fs::write(&file, names::unescape(value)),
        };
        set.map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
    }
    Ok(())
}

/// Returns the host ends of the calling thread's network namespace.
pub(crate) fn plugs(tree: &Tree) -> Result<Vec<HostVeth>, VesselError> {
    let mut plugs = HostVeth::of(tree);
    if plugs.is_empty() {
        return Ok(plugs);
    }
    let failed = || VesselError::agent("find the devices of a network namespace");
    let network =
        pmig_sys::setns::file("thread-self", CloneFlags::CLONE_NEWNET).map_err(failed())?;
    let there = devices::all().map_err(failed())?;
    for one in plugs.iter_mut().filter(|one| one.macvlan.is_none()) {
        // The original name may have been taken on this host.
        let end = pmig_sys::setns::outside(|| devices::end(&there, network.as_fd(), one.index));
        one.end = end.map_err(failed())?.name;
    }
    Ok(plugs)
}

impl PreparedNamespaces {
    /// Returns the mount namespace of the thread `tid`, if it is [inherited](mounts::capture::is_inherited).
    pub fn inherited(tid: u32) -> io::Result<Option<Self>> {
        let mounts = pmig_sys::setns::file(&tid.to_string(), CloneFlags::CLONE_NEWNS)?;
        // The thread may have left it for one that is not.
        let owner = File::from(pmig_sys::namespace::users(mounts.as_fd())?).metadata()?;
        if owner.ino() != u64::from(HostNamespaces::own().user)
            || !mounts::capture::is_inherited(tid)
        {
            return Ok(None);
        }
        Ok(Some(Self {
            view: Arc::new(NamespaceView::new(Some((&mounts, &[][..])), Vec::new())?),
            mounts: Some(mounts.into()),
            client: None,
        }))
    }
}
