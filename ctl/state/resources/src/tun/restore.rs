// SPDX-License-Identifier: GPL-2.0
//! Restores TUN/TAP devices. The restore helper creates them and the agent configures them. They disappear with their
//! last open file.

use crate::engine::fdstore::FileRestorer;
use crate::netns::configuration;
use crate::netns::devices;
use crate::sysctls;
use linux_raw_sys::ioctl::TUNSETIFF;
use linux_raw_sys::ioctl::TUNSETIFINDEX;
use linux_raw_sys::ioctl::TUNSETPERSIST;
use linux_raw_sys::ioctl::TUNSETSNDBUF;
use pmig_core::obstacle::destination;
use pmig_host::addresses;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_host::symlinks;
use pmig_image::netns::device_name;
use pmig_image::tree::Tree;
use pmig_image::tun::TunImage;
use pmig_sys::procfs::names;
use pmig_sys::setns;
use pmig_vessels::opener::access;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::namespace::DEVICE_TUN;
use pmig_wire::record::Kind;
use pmig_wire::tun::TUN_INSIDE;
use pmig_wire::tun::TUN_STAYS;
use std::io;

/// Opens all TUN/TAP files and attaches them to their devices.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    for one in &restorer.tree.tuns {
        let of = restorer.tree.file(one.id());
        let of = of.ok_or(VesselError::Incomplete(Kind::File))?;
        let mut list = List::new();
        let opener = restorer.opener_of(one.id())?;
        let path = list.path(&of.path);
        opener.begin(&mut list);
        let arguments = args![libc::AT_FDCWD, path, access(of) | libc::O_CLOEXEC, 0];
        let what = format!("open {}", of.display());
        let made = list.call(what, libc::SYS_openat, arguments);
        opener.end(&mut list);
        let made = restorer.lift(&mut list, made);
        let arguments = args![made, libc::F_SETFL, status_flags(of)];
        list.call("set flags", libc::SYS_fcntl, arguments);
        if let Some(device) = &one.device {
            let number = device.index.get();
            let is_there = one.has(TUN_STAYS | TUN_INSIDE);
            let holder = addresses::interface_name(number)
                .map_err(VesselError::agent("look up an interface"))?;
            if !is_there && holder.is_none() {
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
        let number = restorer.restore_helper.run(&list)?.of(made) as u32;
        restorer.keep(one.id(), number);
        // Other devices are configured with their network namespace, or by the host.
        let own = one.device.as_ref();
        let own = own.filter(|_| !one.has(TUN_STAYS | TUN_INSIDE));
        own.map_or(Ok(()), |device| set_up(device, one))
            .map_err(VesselError::agent("configure a TUN device"))?;
    }
    Ok(())
}

fn set_up(device: &NetworkDevice, one: &TunImage) -> io::Result<()> {
    setns::outside(|| {
        let name = names::escape(device_name(&device.name));
        sysctls::identify(&name, &one.settings)?;
        let index = devices::adjust(device)?;
        devices::start(device, index)?;
        configuration::give(index, &one.setup)?;
        sysctls::settle(&one.settings)
    })
}

/// Checks that the device names are free, and that persistent devices exist.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    for one in tree.tuns.iter().filter(|one| !one.has(TUN_INSIDE)) {
        let of = tree.file(one.id());
        if let Some(of) = of.filter(|of| symlinks::resolve(&of.path, true).is_err()) {
            report.add_at(&destination::FILE_MISSING, &of.path, "");
        }
        let Some(device) = &one.device else { continue };
        let name = device_name(&device.name);
        let index = report.checked("its interfaces", addresses::interface_index(name));
        let obstacle = match (one.has(TUN_STAYS), index) {
            (true, Some(None)) => &destination::INTERFACE_MISSING,
            (false, Some(Some(_))) => &destination::TUN_TAKEN,
            _ => continue,
        };
        report.add(obstacle, String::from_utf8_lossy(name).into_owned());
    }
}

/// Reports devices with a flag that this kernel would ignore.
pub(crate) fn check_flags(tree: &Tree, report: &mut Report) {
    const IFF_BACKPRESSURE: u32 = 0x80;
    let devices = tree.network.iter().flat_map(|own| &own.devices);
    let private = devices
        .filter(|one| one.flags.get() & DEVICE_TUN != 0)
        .map(|one| one.mode.get().into());
    let mut modes = tree
        .tuns
        .iter()
        .map(|one| one.tun.mode.get())
        .chain(private);
    if modes.any(|mode| mode & IFF_BACKPRESSURE != 0)
        && pmig_sys::tun::features().is_ok_and(|all| all & IFF_BACKPRESSURE == 0)
    {
        report.add(&destination::KERNEL_FEATURE, "IFF_BACKPRESSURE".to_owned());
    }
}
