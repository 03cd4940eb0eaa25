// SPDX-License-Identifier: GPL-2.0
//! Creates a network namespace from its image.

use crate::netns::configuration;
use crate::netns::devices;
use crate::sysctls;
use crate::sysctls::fresh;
use crate::sysctls::identify;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use pmig_core::obstacle::destination::KERNEL_FEATURE;
use pmig_files::undo_log::network::HostVeth;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_host::view::Namespace;
use pmig_image::namespaces::NamespaceImage;
use pmig_image::netns::device_name;
use pmig_image::tree::Tree;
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
use std::sync::OnceLock;

/// Where the host ends of veth pairs are created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostVethMode {
    /// In a scratch network namespace, because the tree's namespace is only created for inspection.
    Trial,
    /// On this host, not yet attached to their bridges.
    Made,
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
pub(crate) fn populate_with_engines_veths(image: &NamespaceImage) -> io::Result<()> {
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
pub(crate) fn make_tuns(image: &NamespaceImage) -> io::Result<Vec<File>> {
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
