// SPDX-License-Identifier: GPL-2.0
//! Captures open TUN/TAP devices.

use crate::netns::configuration;
use crate::netns::devices;
use crate::netns::devices::Device;
use crate::sysctls::settings;
use linux_raw_sys::if_tun;
use linux_raw_sys::if_tun::IFF_PERSIST;
use nix::sched::CloneFlags;
use pmig_files::held;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::namespaces::device_sysctls;
use pmig_image::netns::device_name;
use pmig_image::tree::Tree;
use pmig_image::tun::TunImage;
use pmig_sys::setns;
use pmig_sys::tun;
use pmig_wire::file::FileKind;
use pmig_wire::tun::Tun;
use pmig_wire::tun::TUN_EVERYWHERE;
use pmig_wire::tun::TUN_INSIDE;
use pmig_wire::tun::TUN_ODD;
use pmig_wire::tun::TUN_STAYS;
use std::cell::LazyCell;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;

/// The `TUNSETIFF` flags that can migrate; 0x80 is `IFF_BACKPRESSURE`. Others imply state that cannot be read back, such
/// as `TUNSETOFFLOAD` with `IFF_VNET_HDR`.
const SUPPORTED_FLAGS: u32 = if_tun::IFF_TUN
    | if_tun::IFF_TAP
    | if_tun::IFF_NAPI
    | if_tun::IFF_NAPI_FRAGS
    | 0x80
    | if_tun::IFF_NO_PI
    | if_tun::IFF_ONE_QUEUE;

/// Captures the open TUN/TAP files. The tree's network namespace must already be captured.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    let uses = LazyCell::new(|| tree.uses());
    let own = tree.first().map_or(0, |first| first.namespaces.net.get());
    let mut all = Vec::new();
    for of in tree.files.iter().filter(|of| of.kind() == FileKind::Tun) {
        // Admission refuses such a file if it has no file descriptor.
        let Some(holder) = uses.descriptors(of.id()).first() else {
            continue;
        };
        let copy = held::duplicate(of, holder.name(), capture_mode);
        match copy.and_then(|copy| inspect(copy.as_fd(), own.into())) {
            Ok(mut one) => {
                one.tun.file.set(of.id());
                all.push(one);
            }
            // A running process may have closed the fd.
            Err(_) if capture_mode == CaptureMode::Running => {}
            Err(error) => return Err(io("inspect a TUN/TAP device")(error)),
        }
    }
    tree.tuns = all;
    Ok(())
}

/// Inspects the device of an open file. `own` is the inode number of the tree's network namespace.
fn inspect(file: BorrowedFd<'_>, own: u64) -> std::io::Result<TunImage> {
    let mut found = TunImage {
        tun: Tun {
            file: 0.into(),
            flags: 0.into(),
            mode: 0.into(),
            buffer: 0.into(),
        },
        device: None,
        settings: Vec::new(),
        setup: Vec::new(),
    };
    let Some((name, mode)) = tun::device(file)? else {
        return Ok(found);
    };
    let mode = u32::from(mode);
    found.tun.buffer.set(tun::buffer(file)?);
    found.tun.mode.set(mode & !IFF_PERSIST);
    let network = File::from(tun::network(file)?);
    let number = network.metadata()?.ino();
    let host = setns::file("self", CloneFlags::CLONE_NEWNET)?;
    let is_inside = host.metadata()?.ino() != own;
    let name = device_name(&name);
    let mut flags = 0;
    if is_inside {
        flags |= TUN_INSIDE;
    }
    if mode & IFF_PERSIST != 0 {
        flags |= TUN_STAYS;
    }
    let all = setns::within(network.as_fd(), devices::all)?;
    // The default qdisc is visible only in the host's network namespace.
    setns::outside(|| {
        let mut all = all.iter().filter(|_| number == own);
        found.device = all.find(|one| one.name == name).and_then(Device::as_own);
        match &found.device {
            _ if mode & !(SUPPORTED_FLAGS | IFF_PERSIST) != 0 || tun::has_filter(file) => {
                flags |= TUN_ODD
            }
            // It is configured with its network namespace, or by the host, as its counterpart on the destination is.
            Some(_) if flags != 0 => {}
            Some(device) => {
                found.settings = settings(&device_sysctls(name))?;
                found.setup = configuration::of_device(device.index.get())?;
                if found.setup.iter().any(configuration::is_default_route) {
                    flags |= TUN_EVERYWHERE;
                }
            }
            None => flags |= TUN_ODD,
        }
        Ok(())
    })?;
    found.tun.flags.set(flags);
    Ok(found)
}
