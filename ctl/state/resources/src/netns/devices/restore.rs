// SPDX-License-Identifier: GPL-2.0
//! Creates and deletes network devices, and connects them to the host's bridges and interfaces.

use super::all;
use super::bridge;
use super::connect;
use super::end;
use super::index_of;
use super::Device;
use super::IFLA_MACVLAN_MODE;
use super::LOOPBACK;
use linux_raw_sys::netlink;
use neli::consts::nl::NlmF;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use pmig_host::bridges;
use pmig_host::view;
use pmig_image::netns::device_name;
use pmig_sys::deadline::Deadline;
use pmig_sys::rtnetlink::attribute;
use pmig_sys::setns;
use pmig_sys::tun;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::namespace::DEVICE_MACVLAN;
use pmig_wire::namespace::DEVICE_UP;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::time::Duration;

/// `VETH_INFO_PEER` of include/uapi/linux/veth.h.
const VETH_INFO_PEER: u16 = 1;
/// Receives only from listed MAC addresses, so nothing while the list is empty.
const MACVLAN_MODE_SOURCE: u32 = netlink::macvlan_mode::MACVLAN_MODE_SOURCE as u32;
/// `TC_H_ROOT` of include/uapi/linux/pkt_sched.h.
const TC_H_ROOT: u32 = u32::MAX;
/// First byte of the MAC address of a host veth end. It is high because a bridge adopts the lowest address among its
/// ports.
const HIGH_MAC_BYTE: u8 = 0xfe;
/// How long to wait for a device to report `IFF_RUNNING`.
const UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Builds a `struct ifinfomsg` with an interface index, flags and change mask.
fn header(index: u32, flags: i32, changed: i32) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    bytes.extend(index.to_ne_bytes());
    bytes.extend(flags.to_ne_bytes());
    bytes.extend(changed.to_ne_bytes());
    bytes
}

fn new_link(content: Vec<u8>, flags: NlmF) -> io::Result<()> {
    let result = connect()?.send(libc::RTM_NEWLINK, flags | NlmF::ACK, content);
    result.map(drop)
}

fn link_up(index: u32) -> io::Result<()> {
    new_link(header(index, libc::IFF_UP, libc::IFF_UP), NlmF::empty())
}

/// Brings `lo` up in the calling thread's network namespace.
pub(crate) fn loopback_up() -> io::Result<()> {
    link_up(LOOPBACK)
}

fn name(bytes: &[u8; 16]) -> Vec<u8> {
    attribute(libc::IFLA_IFNAME, &[device_name(bytes), b"\0"].concat())
}

/// Builds the part of an `RTM_NEWLINK` request that is independent of the device kind.
fn request(one: &NetworkDevice) -> Vec<u8> {
    let mut device = header(one.index.get(), 0, 0);
    device.extend(name(&one.name));
    device.extend(attribute(libc::IFLA_ADDRESS, &one.address));
    device.extend(attribute(libc::IFLA_MTU, &one.mtu.get().to_ne_bytes()));
    device.extend(attribute(libc::IFLA_TXQLEN, &one.queue.get().to_ne_bytes()));
    device.extend(attribute(
        libc::IFLA_MASTER,
        &one.master.get().to_ne_bytes(),
    ));
    device
}

/// Creates a bridge in the calling thread's network namespace.
pub(crate) fn create_bridge(one: &NetworkDevice) -> io::Result<()> {
    let info = attribute(libc::IFLA_INFO_KIND, b"bridge");
    let device = [request(one), attribute(libc::IFLA_LINKINFO, &info)].concat();
    new_link(device, NlmF::CREATE | NlmF::EXCL)
}

/// Builds the `IFLA_LINKINFO` attribute that sets the mode of a `macvlan`.
fn mode(number: u32) -> Vec<u8> {
    let mut info = attribute(libc::IFLA_INFO_KIND, b"macvlan");
    let data = attribute(IFLA_MACVLAN_MODE, &number.to_ne_bytes());
    info.extend(attribute(libc::IFLA_INFO_DATA, &data));
    attribute(libc::IFLA_LINKINFO, &info)
}

/// Adds or deletes a `blackhole` root qdisc on the device `index` in the calling thread's network namespace.
fn qdisc(message: u16, index: u32, flags: NlmF) -> io::Result<()> {
    // `struct tcmsg`
    let mut content = vec![0; 4];
    content.extend(index.to_ne_bytes());
    content.extend([0; 4]);
    content.extend(TC_H_ROOT.to_ne_bytes());
    content.extend([0; 4]);
    content.extend(attribute(libc::TCA_KIND, b"blackhole\0"));
    connect()?.send(message, flags | NlmF::ACK, content)?;
    Ok(())
}

/// Creates a `macvlan` in the calling thread's network namespace, on a lower device in `ends`. It neither receives nor
/// sends until [`activate_macvlan`], because its MAC address is still in use on the source.
fn make_macvlan(one: &NetworkDevice, ends: BorrowedFd<'_>) -> io::Result<()> {
    // 6.12 would look for its index and name among the devices of `ends` (`__rtnl_newlink()`, net/core/rtnetlink.c).
    let transit = setns::aside(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        setns::file("thread-self", CloneFlags::CLONE_NEWNET)
    })?;
    let mut device = header(0, 0, 0);
    device.extend(attribute(libc::IFLA_ADDRESS, &one.address));
    device.extend(mode(MACVLAN_MODE_SOURCE));
    let there = transit.as_raw_fd().to_ne_bytes();
    device.extend(attribute(libc::IFLA_NET_NS_FD, &there));
    setns::within(ends, || {
        let below = index_of(device_name(&one.bridge))?;
        let below = below.ok_or_else(|| missing(device_name(&one.bridge)))?;
        device.extend(attribute(libc::IFLA_LINK, &below.to_ne_bytes()));
        new_link(device, NlmF::CREATE | NlmF::EXCL)
    })?;
    setns::within(transit.as_fd(), || {
        const FIRST: &[u8] = b"macvlan0";
        let index = index_of(FIRST)?.ok_or_else(|| missing(FIRST))?;
        new_link(
            [header(index, 0, 0), name(&one.name)].concat(),
            NlmF::empty(),
        )
    })?;
    move_in(one, transit.as_fd())?;
    let new = NlmF::CREATE | NlmF::EXCL;
    qdisc(libc::RTM_NEWQDISC, one.index.get(), new)
}

/// Lets a `macvlan` in the calling thread's network namespace pass packets, in the mode `how`.
pub(crate) fn activate_macvlan(index: u32, how: u16) -> io::Result<()> {
    let device = [header(index, 0, 0), mode(how.into())].concat();
    new_link(device, NlmF::empty())?;
    qdisc(libc::RTM_DELQDISC, index, NlmF::empty())
}

/// Creates a dummy interface in the network namespace `ends`, unless the name exists.
pub(crate) fn create_dummy(bytes: &[u8; 16], ends: BorrowedFd<'_>) -> io::Result<()> {
    setns::within(ends, || {
        if index_of(device_name(bytes))?.is_some() {
            return Ok(());
        }
        let info = attribute(libc::IFLA_INFO_KIND, b"dummy");
        let info = attribute(libc::IFLA_LINKINFO, &info);
        let device = [header(0, libc::IFF_UP, libc::IFF_UP), name(bytes), info].concat();
        new_link(device, NlmF::CREATE | NlmF::EXCL)
    })
}

fn missing(name: &[u8]) -> io::Error {
    io::Error::other(format!(
        "no such network device: {}",
        String::from_utf8_lossy(name)
    ))
}

/// Creates a device in the calling thread's network namespace: a veth whose peer is in `ends` and not yet in a bridge,
/// or a `macvlan` on a lower device in `ends`.
pub(crate) fn make(one: &NetworkDevice, ends: BorrowedFd<'_>) -> io::Result<()> {
    if one.flags.get() & DEVICE_MACVLAN != 0 {
        return make_macvlan(one, ends);
    }
    let mut peer = header(0, 0, 0);
    let there = ends.as_raw_fd().to_ne_bytes();
    peer.extend(attribute(libc::IFLA_NET_NS_FD, &there));
    peer.extend(attribute(libc::IFLA_MTU, &one.mtu.get().to_ne_bytes()));
    let mut address = one.address;
    address[0] = HIGH_MAC_BYTE;
    peer.extend(attribute(libc::IFLA_ADDRESS, &address));
    // If the name is taken, the kernel chooses one.
    if setns::within(ends, || index_of(device_name(&one.peer)))?.is_none() {
        peer.extend(name(&one.peer));
    }
    let mut info = attribute(libc::IFLA_INFO_KIND, b"veth");
    info.extend(attribute(
        libc::IFLA_INFO_DATA,
        &attribute(VETH_INFO_PEER, &peer),
    ));
    let mut device = request(one);
    device.extend(attribute(libc::IFLA_LINKINFO, &info));
    new_link(device, NlmF::CREATE | NlmF::EXCL)?;
    // Packets pass only when both ends are up (`veth_open()`, drivers/net/veth.c).
    let (there, network) = (
        all()?,
        setns::file("thread-self", CloneFlags::CLONE_NEWNET)?,
    );
    setns::within(ends, || {
        let end = end(&there, network.as_fd(), one.index.get())?;
        link_up(end.index)
    })
}

/// Moves the device with the name of `one` from the calling thread's network namespace to `to`. It loses its addresses.
pub(crate) fn move_out(one: &NetworkDevice, to: BorrowedFd<'_>) -> io::Result<()> {
    let to = attribute(libc::IFLA_NET_NS_FD, &to.as_raw_fd().to_ne_bytes());
    let moved = new_link(
        [header(0, 0, 0), name(&one.name), to].concat(),
        NlmF::empty(),
    );
    moved.map_err(|error| {
        io::Error::other(format!(
            "{}: {error}",
            String::from_utf8_lossy(device_name(&one.name))
        ))
    })
}

/// Moves it back from `from`, with the properties of `one`. Only such a move changes an interface index.
pub(crate) fn move_in(one: &NetworkDevice, from: BorrowedFd<'_>) -> io::Result<()> {
    let network = setns::file("thread-self", CloneFlags::CLONE_NEWNET)?;
    let mut device = request(&NetworkDevice {
        index: 0.into(),
        ..*one
    });
    device.extend(attribute(
        libc::IFLA_NET_NS_FD,
        &network.as_raw_fd().to_ne_bytes(),
    ));
    device.extend(attribute(
        libc::IFLA_NEW_IFINDEX,
        &one.index.get().to_ne_bytes(),
    ));
    setns::within(from, || new_link(device, NlmF::empty()))
}

/// Creates a tun or tap device in the calling thread's network namespace. It has a carrier until the returned file is
/// closed.
pub(crate) fn create_tun(one: &NetworkDevice) -> io::Result<File> {
    let mut open = File::options();
    let file = open
        .read(true)
        .write(true)
        .open(view::on_host(Path::new("/dev/net/tun")))?;
    tun::make(&file, &one.name, one.mode.get(), one.index.get())?;
    Ok(file)
}

/// Applies the MTU, queue length and MAC address of `one` to an existing device that is down. Returns its index.
pub(crate) fn adjust(one: &NetworkDevice) -> io::Result<u32> {
    let name = device_name(&one.name);
    let index = index_of(name)?.ok_or_else(|| missing(name))?;
    let mut device = header(index, 0, 0);
    device.extend(attribute(libc::IFLA_MTU, &one.mtu.get().to_ne_bytes()));
    device.extend(attribute(libc::IFLA_TXQLEN, &one.queue.get().to_ne_bytes()));
    // A tap device has a MAC address, a tun device has none.
    if one.address != [0; 6] {
        device.extend(attribute(libc::IFLA_ADDRESS, &one.address));
    }
    new_link(device, NlmF::empty())?;
    Ok(index)
}

/// Brings the device `index` up in the calling thread's network namespace if `one` was up, and waits for `IFF_RUNNING`.
pub(crate) fn start(one: &NetworkDevice, index: u32) -> io::Result<()> {
    if one.flags.get() & DEVICE_UP == 0 {
        return Ok(());
    }
    link_up(index)?;
    let end = Deadline::after(UP_TIMEOUT);
    let runs = |other: &Device| other.index == index && other.flags & libc::IFF_RUNNING as u32 != 0;
    while !all()?.iter().any(runs) {
        if !end.pause(Duration::from_millis(2)) {
            let name = String::from_utf8_lossy(device_name(&one.name)).into_owned();
            return Err(io::Error::other(format!("{name} did not come up in time")));
        }
    }
    Ok(())
}

/// Attaches a device of this host to a bridge.
pub(crate) fn plug(name: &[u8], to: &[u8]) -> io::Result<()> {
    let index = index_of(name)?.ok_or_else(|| missing(name))?;
    let bridge = bridge(to)?.ok_or_else(|| missing(to))?;
    bridges::set_master(index, bridge)
}

/// Deletes a device of this host, and with it its veth peer.
pub(crate) fn remove(name: &[u8]) -> io::Result<()> {
    index_of(name)?.map_or(Ok(()), remove_by_index)
}

/// Deletes the device `index` from the calling thread's network namespace.
pub(crate) fn remove_by_index(index: u32) -> io::Result<()> {
    let result = connect()?.send(libc::RTM_DELLINK, NlmF::ACK, header(index, 0, 0));
    result.map(drop)
}
