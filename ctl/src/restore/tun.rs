// SPDX-License-Identifier: GPL-2.0
//! Restores TUN/TAP devices. The restore helper creates them and the agent configures them. They disappear with their
//! last open file.

use super::check::Report;
use super::links;
use super::list::args;
use super::list::List;
use super::opener::access;
use super::opener::status_flags;
use super::store::FileRestorer;
use super::surroundings;
use super::VesselError;
use crate::host::addresses;
use crate::host::devices;
use crate::host::setup;
use crate::host::view;
use crate::image::device_name;
use crate::image::Tree;
use crate::image::TunImage;
use crate::procfs;
use pmig_core::obstacle::destination;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::record::Kind;
use pmig_wire::tun::TUN_INSIDE;
use pmig_wire::tun::TUN_STAYS;
use std::io;

/// `TUNSETIFF`, `TUNSETPERSIST`, `TUNSETSNDBUF`, `TUNSETIFINDEX` of include/uapi/linux/if_tun.h.
const TUNSETIFF: u32 = 0x4004_54ca;
const TUNSETPERSIST: u32 = 0x4004_54cb;
const TUNSETSNDBUF: u32 = 0x4004_54d4;
const TUNSETIFINDEX: u32 = 0x4004_54da;

/// Opens all TUN/TAP files and attaches them to their devices.
pub(super) fn make(maker: &FileRestorer<'_>) -> Result<(), VesselError> {
    for one in &maker.tree.tuns {
        let of = maker.tree.file(one.id());
        let of = of.ok_or(VesselError::Incomplete(Kind::File))?;
        let mut list = List::new();
        let opener = maker.opener_of(one.id())?;
        let path = list.path(&of.path);
        opener.begin(&mut list);
        let arguments = args![libc::AT_FDCWD, path, access(of) | libc::O_CLOEXEC, 0];
        let what = format!("open {}", of.display());
        let made = list.call(what, libc::SYS_openat, arguments);
        opener.end(&mut list);
        let made = maker.lift(&mut list, made);
        let arguments = args![made, libc::F_SETFL, status_flags(of)];
        list.call("set flags", libc::SYS_fcntl, arguments);
        if let Some(device) = &one.device {
            let number = device.index.get();
            let is_there = one.has(TUN_STAYS | TUN_INSIDE);
            if !is_there && addresses::interface_name(number).is_none() {
                let number = list.data(&number.to_ne_bytes());
                let what = "set the ifindex of a TUN device";
                list.call(what, libc::SYS_ioctl, args![made, TUNSETIFINDEX, number]);
            }
            // `struct ifreq`
            let mut request = device.name.to_vec();
            request.extend((one.tun.mode.get() as u16).to_ne_bytes());
            request.resize(40, 0);
            let request = list.data(&request);
            let name = String::from_utf8_lossy(device_name(&device.name));
            let what = format!("attach to the network device {name}");
            list.call(what, libc::SYS_ioctl, args![made, TUNSETIFF, request]);
            if !one.has(TUN_STAYS) {
                // A device that was created with its network namespace was persistent until now.
                let what = "create a TUN device non-persistent";
                list.call(what, libc::SYS_ioctl, args![made, TUNSETPERSIST, 0]);
            }
            let buffer = list.data(&one.tun.buffer.get().to_ne_bytes());
            let what = "set the send buffer of a TUN device";
            list.call(what, libc::SYS_ioctl, args![made, TUNSETSNDBUF, buffer]);
        }
        let number = maker.keeper.run(&list)?.of(made) as u32;
        maker.keep(one.id(), number);
        // Other devices are configured with their network namespace, or by the host.
        let own = one.device.as_ref();
        let own = own.filter(|_| !one.has(TUN_STAYS | TUN_INSIDE));
        own.map_or(Ok(()), |device| set_up(device, one))
            .map_err(VesselError::agent("configure a TUN device"))?;
    }
    Ok(())
}

fn set_up(device: &NetworkDevice, one: &TunImage) -> io::Result<()> {
    view::outside(|| {
        let name = procfs::escape(device_name(&device.name));
        surroundings::identify(&name, &one.settings)?;
        let index = devices::adjust(device)?;
        devices::start(device, index)?;
        setup::give(index, &one.setup)?;
        surroundings::settle(&one.settings)
    })
}

/// Checks that the device names are free, and that persistent devices exist.
pub(super) fn check(tree: &Tree, report: &mut Report) {
    for one in tree.tuns.iter().filter(|one| !one.has(TUN_INSIDE)) {
        let of = tree.file(one.id());
        if let Some(of) = of.filter(|of| links::resolve(&of.path, true).is_err()) {
            report.add(&destination::FILE_MISSING, of.display());
        }
        let Some(device) = &one.device else { continue };
        let name = device_name(&device.name);
        let is_here = addresses::interface_named(name).is_some();
        let obstacle = match (one.has(TUN_STAYS), is_here) {
            (true, false) => &destination::INTERFACE_MISSING,
            (false, true) => &destination::TUN_TAKEN,
            _ => continue,
        };
        report.add(obstacle, String::from_utf8_lossy(name).into_owned());
    }
}
