// SPDX-License-Identifier: GPL-2.0
//! Captures the tree's own network namespace.

use crate::netns;
use crate::netns::configuration;
use crate::netns::configuration::NetnsConfig;
use crate::netns::devices;
use crate::netns::devices::Device;
use crate::netns::prepare::HostVethMode;
use crate::sysctls::settings;
use nix::sched::CloneFlags;
use pmig_image::cause::Cause;
use pmig_image::namespaces::device_sysctls;
use pmig_image::namespaces::is_sparse_sysctl;
use pmig_image::namespaces::NamespaceImage;
use pmig_image::namespaces::NETWORK_SYSCTLS;
use pmig_image::namespaces::SPARSE_SYSCTLS;
use pmig_sys::setns;
use pmig_sys::sync::lock;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::namespace::LOOPBACK_UP;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Mutex;

/// Maximum number of cached network namespaces.
const MAX_CACHED: usize = 64;

/// The state read from inside a network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
struct NetnsState {
    devices: Vec<Device>,
    setup: NetnsConfig,
    settings: Vec<(String, String)>,
}

/// Reads the [`SPARSE_SYSCTLS`] that differ from those of a new namespace. With the others, a destination would need
/// every module that the source has loaded.
fn changed_sysctls() -> io::Result<Vec<(String, String)>> {
    let read = || settings(&SPARSE_SYSCTLS.map(str::to_owned));
    let mut found = read()?;
    found.retain(|(name, _)| is_sparse_sysctl(name));
    if !found.is_empty() {
        let defaults = setns::within(netns::prepare::scratch_network()?.as_fd(), read)?;
        found.retain(|sysctl| !defaults.contains(sysctl));
    }
    Ok(found)
}

impl NetnsState {
    fn of(network: BorrowedFd<'_>, is_engines: bool) -> io::Result<Self> {
        setns::within(network, || {
            let devices = devices::all()?;
            let paths = NETWORK_SYSCTLS.into_iter().map(str::to_owned);
            let of_devices = devices.iter().filter(|one| !one.is_loopback());
            let of_devices = of_devices.flat_map(|one| device_sysctls(&one.name));
            let paths: Vec<String> = paths.chain(of_devices).collect();
            Ok(Self {
                setup: if is_engines {
                    NetnsConfig::default()
                } else {
                    configuration::all()?.with_fallback_routers()?
                },
                settings: [settings(&paths)?, changed_sysctls()?].concat(),
                devices,
            })
        })
    }

    fn image(&self, devices: Vec<NetworkDevice>) -> NamespaceImage {
        let is_up = self.devices.iter().any(Device::is_loopback_up);
        // Record all sysctls: a new network namespace inherits some from its host.
        NamespaceImage {
            flags: if is_up { LOOPBACK_UP } else { 0 },
            devices,
            settings: self.settings.clone(),
            setup: self.setup.images.clone(),
        }
    }

    /// Names the first thing by which programs could tell `copy` from this network namespace.
    fn difference(&self, copy: &Self) -> Option<String> {
        let count = self.devices.len().max(copy.devices.len());
        let mut pairs = (0..count).map(|index| (self.devices.get(index), copy.devices.get(index)));
        if let Some((own, copied)) =
            pairs.find(|(own, copied)| own.map(Device::looks) != copied.map(Device::looks))
        {
            return own.or(copied).map(|device| {
                format!("the settings of the device {}", device.name.escape_ascii())
            });
        }
        // A namespace that another user namespace owns lacks some sysctls.
        match self
            .settings
            .iter()
            .find(|sysctl| !copy.settings.contains(sysctl))
        {
            Some((path, _)) => Some(format!("the sysctl {path}")),
            None => self.setup.difference(&copy.setup),
        }
    }
}

/// Captures the network namespace of a thread. Fails if it cannot be recreated faithfully. If it
/// `is_engines`, a container's engine configures it, and only its devices and sysctls are captured.
pub(crate) fn describe(tid: u32, is_engines: bool) -> Result<NamespaceImage, Cause> {
    /// The last state and image of each network namespace, by inode number. The state is usually unchanged at the
    /// freeze, so the cache shortens the downtime.
    static CACHE: Mutex<BTreeMap<u64, (NetnsState, NamespaceImage)>> = Mutex::new(BTreeMap::new());
    let last = || lock(&CACHE);
    let network = setns::file(&tid.to_string(), CloneFlags::CLONE_NEWNET)?;
    let inode = network.metadata()?.ino();
    let inside = NetnsState::of(network.as_fd(), is_engines)?;
    let devices = setns::outside(|| devices::capture(&inside.devices, network.as_fd()))??;
    if is_engines {
        return Ok(inside.image(devices));
    }
    let known = last().get(&inode).cloned();
    let is_same = |(found, image): &(NetnsState, NamespaceImage)| {
        *found == inside && image.devices == devices
    };
    if let Some((_, image)) = known.filter(is_same) {
        return Ok(image);
    }
    let image = image(&inside, devices)?;
    let mut last = last();
    if last.len() >= MAX_CACHED {
        last.clear();
    }
    last.insert(inode, (inside, image.clone()));
    Ok(image)
}

/// Captures that of a rootless container: only its sysctls. Its devices are pasta's, and named after those of each host.
pub(crate) fn of_rootless(tid: u32) -> io::Result<NamespaceImage> {
    let network = setns::file(&tid.to_string(), CloneFlags::CLONE_NEWNET)?;
    let settings = setns::within(network.as_fd(), || {
        Ok([
            settings(&NETWORK_SYSCTLS.map(str::to_owned))?,
            changed_sysctls()?,
        ]
        .concat())
    })?;
    Ok(NamespaceImage {
        settings,
        ..NamespaceImage::default()
    })
}

/// Builds the image of a network namespace, then restores a trial copy and compares it, so that no uncaptured state is
/// lost silently.
fn image(inside: &NetnsState, devices: Vec<NetworkDevice>) -> Result<NamespaceImage, Cause> {
    const REMEDY: &str = "undo that part of its configuration (nsenter --net --target PID), and repeat it after the migration";
    let image = inside.image(devices);
    let failed = |error: io::Error| {
        let text = match inside.setup.unsupported() {
            Some(object) => format!("it has {object}, and a trial restore failed: {error}"),
            None => format!("a trial restore failed: {error}"),
        };
        Cause::new(text, REMEDY)
    };
    let (_, copy) = netns::prepare::network(&image, HostVethMode::Trial).map_err(failed)?;
    let copy = NetnsState::of(copy.as_fd(), false)?;
    let Some(difference) = inside.difference(&copy) else {
        return Ok(image);
    };
    tracing::debug!(?copy, ?inside, "a trial restore differs");
    Err(Cause::new(
        format!("a trial restore differs in {difference}"),
        REMEDY,
    ))
}

/// Captures the network namespace of a process. Returns `None` if that is not possible.
pub fn network(pid: u32) -> Option<NamespaceImage> {
    describe(pid, false).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn only_a_changed_sparse_sysctl_is_captured() -> io::Result<()> {
        let image = NamespaceImage {
            settings: vec![
                ("net/netfilter/nf_conntrack_udp_timeout".into(), "77".into()),
                ("net/ipv4/route/min_pmtu".into(), "600".into()),
            ],
            ..NamespaceImage::default()
        };
        let (_, network) = netns::prepare::network(&image, HostVethMode::Trial)?;
        let mut captured = NetnsState::of(network.as_fd(), true)?.settings;
        captured.retain(|(name, _)| is_sparse_sysctl(name));
        assert_eq!(captured, image.settings);
        Ok(())
    }
}
