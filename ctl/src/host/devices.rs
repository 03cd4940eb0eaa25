// SPDX-License-Identifier: GPL-2.0
//! Devices of networks that processes have for themselves, and what they are plugged into on their host.

use super::rtnetlink::attribute;
use super::rtnetlink::attributes;
use super::rtnetlink::Rtnetlink;
use super::view;
use crate::image::device_name;
use crate::procfs;
use crate::sys::tun;
use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use nix::sched::CloneFlags;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::namespace::DEVICE_BRIDGE;
use pmig_wire::namespace::DEVICE_CLOSED;
use pmig_wire::namespace::DEVICE_MACVLAN;
use pmig_wire::namespace::DEVICE_TUN;
use pmig_wire::namespace::DEVICE_UP;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// `struct ifinfomsg`
const HEADER: usize = 16;
/// `LOOPBACK_IFINDEX` of include/net/flow.h: `lo` has this number in each network.
const LOOPBACK: u32 = 1;
/// `RTM_GETNSID` of include/uapi/linux/rtnetlink.h.
const GET_NUMBER: u16 = 90;
/// `NETNSA_NSID` and `NETNSA_FD` of include/uapi/linux/net_namespace.h.
const NUMBER: u16 = 1;
const DESCRIPTOR: u16 = 3;
/// `VETH_INFO_PEER` of include/uapi/linux/veth.h.
const PEER: u16 = 1;
/// `IFLA_MACVLAN_MODE`, and how a `macvlan` passes packets: as alone, by way of a switch, or directly to others
/// (`MACVLAN_MODE_PRIVATE`, `_VEPA`, `_BRIDGE`).
const MODE: u16 = 1;
const MODES: [u32; 3] = [1, 2, 4];
/// `MACVLAN_MODE_SOURCE`: it gets packets of those only that it is told of.
const SILENT: u32 = 16;
/// `IFLA_TUN_TYPE`, `IFLA_TUN_PI`, `IFLA_TUN_VNET_HDR`, `IFLA_TUN_MULTI_QUEUE`.
const TUN_TYPE: u16 = 3;
const TUN_INFORMATION: u16 = 4;
const TUN_HEADER: u16 = 5;
const TUN_QUEUES: u16 = 7;
/// `TC_H_ROOT` of include/uapi/linux/pkt_sched.h.
const ROOT: u32 = u32::MAX;
/// The first byte of an address that nobody else has: a bridge takes the lowest address in it for its own.
const HIGH: u8 = 0xfe;
/// Kinds of devices that lead to nobody but programs of this host.
const LOCAL: [&[u8]; 3] = [b"veth", b"tun", b"dummy"];
/// What bridges do otherwise than a new one, and would have to do there too: STP and VLANs (`IFLA_BR_*`).
const USUAL_BRIDGE: [(u16, u8); 2] = [(5, 0), (7, 0)];
/// What else is set of a bridge: times, priority, and what it does with multicast.
const BRIDGE_SETTINGS: [u16; 9] = [1, 2, 3, 4, 6, 9, 22, 23, 25];
/// The same as [`USUAL_BRIDGE`] of devices in a bridge (`IFLA_BRPORT_*`): whom they answer and reach, and what they learn.
const USUAL_PORT: [(u16, u8); 14] = [
    (4, 0),
    (5, 0),
    (6, 0),
    (7, 0),
    (8, 1),
    (9, 1),
    (10, 0),
    (27, 1),
    (28, 0),
    (29, 0),
    (30, 1),
    (32, 0),
    (33, 0),
    (39, 0),
];
/// How long a device may take until packets pass.
const PATIENCE: Duration = Duration::from_secs(10);

/// A network device as the kernel describes it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Device {
    index: u32,
    /// `IFF_*`
    flags: u32,
    /// Its name.
    pub name: Vec<u8>,
    address: Vec<u8>,
    mtu: u32,
    queue: u32,
    kind: Vec<u8>,
    /// The device that it hangs on.
    link: Option<u32>,
    /// The number that the network of that device has here, if it is another one.
    network: Option<u32>,
    /// The bridge that it is in.
    master: Option<u32>,
    /// How it passes packets, as a `macvlan`; `IFF_*`, as one of a program.
    mode: u32,
    /// How packets wait in it.
    order: Vec<u8>,
    /// As a bridge, or in one, it has no settings but those of a new one.
    is_plain: bool,
    /// The values of [`BRIDGE_SETTINGS`].
    settings: Vec<u8>,
}

/// What a device is to the programs of its network.
#[derive(Debug, PartialEq, Eq)]
pub struct Looks {
    index: u32,
    is_up: bool,
    name: Vec<u8>,
    address: Vec<u8>,
    mtu: u32,
    queue: u32,
    master: Option<u32>,
    is_plain: bool,
    settings: Vec<u8>,
}

fn number(bytes: &[u8]) -> u32 {
    bytes
        .first_chunk()
        .map_or(0, |own| u32::from_ne_bytes(*own))
}

/// What a device of a program is (`IFF_*`), by its attributes.
fn tun_mode(settings: &[u8]) -> u32 {
    let mode = attributes(settings).into_iter().map(|(kind, payload)| {
        let value = payload.first().copied().unwrap_or(0);
        match kind {
            TUN_TYPE => value.into(),
            TUN_INFORMATION if value == 0 => libc::IFF_NO_PI as u32,
            TUN_HEADER if value != 0 => libc::IFF_VNET_HDR as u32,
            TUN_QUEUES if value != 0 => libc::IFF_MULTI_QUEUE as u32,
            _ => 0,
        }
    });
    mode.fold(0, |all, one| all | one)
}

/// Whether none of these settings is another one than `usual`.
fn is_usual(settings: &[u8], usual: &[(u16, u8)]) -> bool {
    let is_it = |(kind, payload): &(u16, &[u8])| {
        let mut own = usual.iter().filter(|(own, _)| own == kind);
        own.all(|(_, value)| payload.first() == Some(value))
    };
    attributes(settings).iter().all(is_it)
}

impl Device {
    fn parse(message: &[u8]) -> Option<Self> {
        let (header, rest) = message.split_at_checked(HEADER)?;
        let mut found = Self {
            index: number(header.get(4..)?),
            flags: number(header.get(8..)?),
            is_plain: true,
            ..Self::default()
        };
        for (kind, payload) in attributes(rest) {
            let text = || payload.strip_suffix(b"\0").unwrap_or(payload).to_vec();
            match kind {
                libc::IFLA_IFNAME => found.name = text(),
                libc::IFLA_ADDRESS => found.address = payload.to_vec(),
                libc::IFLA_MTU => found.mtu = number(payload),
                libc::IFLA_TXQLEN => found.queue = number(payload),
                libc::IFLA_LINK => found.link = Some(number(payload)),
                libc::IFLA_LINK_NETNSID => found.network = Some(number(payload)),
                libc::IFLA_MASTER => found.master = Some(number(payload)),
                libc::IFLA_QDISC => found.order = text(),
                libc::IFLA_LINKINFO => {
                    for (kind, payload) in attributes(payload) {
                        match kind {
                            libc::IFLA_INFO_KIND => {
                                found.kind = payload.strip_suffix(b"\0").unwrap_or(payload).into();
                            }
                            libc::IFLA_INFO_DATA if found.kind == b"bridge" => {
                                found.is_plain &= is_usual(payload, &USUAL_BRIDGE);
                                let own = attributes(payload).into_iter();
                                let own = own.filter(|(kind, _)| BRIDGE_SETTINGS.contains(kind));
                                found.settings.extend(own.flat_map(|(_, value)| value));
                            }
                            libc::IFLA_INFO_DATA if found.kind == b"macvlan" => {
                                let own = attributes(payload).into_iter();
                                let mode = own.filter(|(kind, _)| *kind == MODE);
                                found.mode = mode.map(|(_, mode)| number(mode)).next().unwrap_or(0);
                            }
                            libc::IFLA_INFO_DATA if found.kind == b"tun" => {
                                found.mode = tun_mode(payload);
                            }
                            libc::IFLA_INFO_SLAVE_DATA => {
                                found.is_plain &= is_usual(payload, &USUAL_PORT);
                            }
                            _ => {}
                        }
                    }
                }
                _ => {}
            }
        }
        Some(found)
    }

    fn is_up(&self) -> bool {
        self.flags & libc::IFF_UP as u32 != 0
    }

    /// Whether it is `lo`.
    pub fn is_loopback(&self) -> bool {
        self.index == LOOPBACK
    }

    /// The same, and it is switched on.
    pub fn is_loopback_up(&self) -> bool {
        self.is_loopback() && self.is_up()
    }

    /// Describes a device that hangs on nothing else; none if it is in a bridge, or if packets do not wait in it as usual.
    pub fn as_own(&self) -> Option<NetworkDevice> {
        let usual = procfs::read("/proc/sys/net/core/default_qdisc").unwrap_or_default();
        let orders = [usual.trim_ascii(), b"pfifo_fast", b"noqueue", b"noop"];
        let is_free = self.master.is_none() && orders.contains(&self.order.as_slice());
        self.described(0).filter(|_| is_free)
    }

    /// What is told of devices of all kinds, with these flags more.
    fn described(&self, flags: u32) -> Option<NetworkDevice> {
        let is_up = if self.is_up() { DEVICE_UP } else { 0 };
        Some(NetworkDevice {
            index: self.index.into(),
            flags: (is_up | flags).into(),
            mtu: self.mtu.into(),
            queue: self.queue.into(),
            name: padded(&self.name)?,
            peer: [0; 16],
            bridge: [0; 16],
            address: padded(&self.address)?,
            mode: 0.into(),
            master: self.master.unwrap_or(0).into(),
        })
    }

    /// What programs see of it.
    pub fn looks(&self) -> Looks {
        Looks {
            index: self.index,
            is_up: self.is_up(),
            name: self.name.clone(),
            address: self.address.clone(),
            mtu: self.mtu,
            queue: self.queue,
            master: self.master,
            is_plain: self.is_plain,
            settings: self.settings.clone(),
        }
    }
}

fn connect() -> io::Result<Rtnetlink> {
    Rtnetlink::connect(NlFamily::Route)
}

/// All devices of the network of the calling thread.
pub fn all() -> io::Result<Vec<Device>> {
    let answers = connect()?.send(libc::RTM_GETLINK, NlmF::DUMP, vec![0; HEADER])?;
    Ok(answers.iter().flat_map(|one| Device::parse(one)).collect())
}

/// The number that another network has in that of the calling thread.
fn number_of(network: BorrowedFd<'_>) -> io::Result<Option<u32>> {
    let mut question = vec![0; 4];
    question.extend(attribute(DESCRIPTOR, &network.as_raw_fd().to_ne_bytes()));
    let answers = connect()?.send(GET_NUMBER, NlmF::empty(), question)?;
    let parts = answers
        .iter()
        .flat_map(|one| attributes(one.get(4..).unwrap_or_default()));
    let found = parts.filter(|(kind, _)| *kind == NUMBER);
    Ok(found.map(|(_, payload)| number(payload)).next())
}

fn padded<const SIZE: usize>(bytes: &[u8]) -> Option<[u8; SIZE]> {
    let mut all = [0; SIZE];
    all.get_mut(..bytes.len())?.copy_from_slice(bytes);
    Some(all)
}

/// Describes the devices `there` of another network, to which the calling thread's is the host. None if one of them is of a kind that
/// is not made elsewhere.
pub fn describe(
    there: &[Device],
    network: BorrowedFd<'_>,
) -> io::Result<Option<Vec<NetworkDevice>>> {
    let own = there.iter().filter(|one| !one.is_loopback());
    let own: Vec<&Device> = own.collect();
    if own.is_empty() {
        return Ok(Some(Vec::new()));
    }
    let (here, number) = (all()?, number_of(network)?);
    let host = view::file("thread-self", CloneFlags::CLONE_NEWNET)?;
    let host = view::within(network, || number_of(host.as_fd()))?;
    let of = |one: &&Device| {
        if one.kind == b"tun" {
            let own = one.as_own()?;
            return Some(NetworkDevice {
                flags: (own.flags.get() | DEVICE_TUN).into(),
                mode: (one.mode as u16).into(),
                ..own
            });
        }
        if one.kind == b"bridge" {
            return one.described(DEVICE_BRIDGE);
        }
        if one.kind == b"macvlan" {
            let is_below = |other: &&Device| Some(other.index) == one.link && one.network == host;
            return macvlan(one, here.iter().find(is_below)?);
        }
        let peer = peer_of(one, &here, number)?;
        let is_bridge =
            |other: &&Device| Some(other.index) == peer.master && other.kind == b"bridge";
        let bridge = here.iter().find(is_bridge)?;
        // Other ends of pairs, and virtual machines, are on this host too.
        let leads_out = |other: &Device| {
            other.master == Some(bridge.index) && !LOCAL.contains(&other.kind.as_slice())
        };
        let is_open = here.iter().any(leads_out);
        let is_plain = peer.is_plain && peer.order == b"noqueue" && bridge.is_plain;
        if !is_plain || one.kind != b"veth" || one.address.len() != 6 {
            return None;
        }
        Some(NetworkDevice {
            peer: padded(&peer.name)?,
            bridge: padded(&bridge.name)?,
            ..one.described(if is_open { 0 } else { DEVICE_CLOSED })?
        })
    };
    Ok(own.iter().map(of).collect())
}

/// Describes a `macvlan` that uses the interface `below` of this host.
fn macvlan(one: &Device, below: &Device) -> Option<NetworkDevice> {
    if !MODES.contains(&one.mode) || one.master.is_some() {
        return None;
    }
    Some(NetworkDevice {
        bridge: padded(&below.name)?,
        mode: (one.mode as u16).into(),
        ..one.described(DEVICE_MACVLAN)?
    })
}

/// The header of a message about a device: its number, and which flags it gets.
fn header(index: u32, flags: i32, changed: i32) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    bytes.extend(index.to_ne_bytes());
    bytes.extend(flags.to_ne_bytes());
    bytes.extend(changed.to_ne_bytes());
    bytes
}

fn tell(content: Vec<u8>, flags: NlmF) -> io::Result<()> {
    let told = connect()?.send(libc::RTM_NEWLINK, flags | NlmF::ACK, content);
    told.map(drop)
}

fn switch_on(index: u32) -> io::Result<()> {
    tell(header(index, libc::IFF_UP, libc::IFF_UP), NlmF::empty())
}

/// Switches `lo` on in the network of the calling thread.
pub fn start_loopback() -> io::Result<()> {
    switch_on(LOOPBACK)
}

fn name(bytes: &[u8; 16]) -> Vec<u8> {
    attribute(libc::IFLA_IFNAME, &[device_name(bytes), b"\0"].concat())
}

/// What makes a device, but for its kind.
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

/// Makes a bridge in the network of the calling thread.
pub fn make_bridge(one: &NetworkDevice) -> io::Result<()> {
    let info = attribute(libc::IFLA_INFO_KIND, b"bridge");
    let device = [request(one), attribute(libc::IFLA_LINKINFO, &info)].concat();
    tell(device, NlmF::CREATE | NlmF::EXCL)
}

/// What says how a `macvlan` passes packets.
fn mode(number: u32) -> Vec<u8> {
    let mut info = attribute(libc::IFLA_INFO_KIND, b"macvlan");
    let data = attribute(MODE, &number.to_ne_bytes());
    info.extend(attribute(libc::IFLA_INFO_DATA, &data));
    attribute(libc::IFLA_LINKINFO, &info)
}

/// Tells the kernel how packets wait that leave the device with this number in the network of the calling thread.
fn order(message: u16, index: u32, flags: NlmF) -> io::Result<()> {
    // `struct tcmsg`
    let mut content = vec![0; 4];
    content.extend(index.to_ne_bytes());
    content.extend([0; 4]);
    content.extend(ROOT.to_ne_bytes());
    content.extend([0; 4]);
    content.extend(attribute(libc::TCA_KIND, b"blackhole\0"));
    connect()?.send(message, flags | NlmF::ACK, content)?;
    Ok(())
}

/// Makes a `macvlan` in the network of the calling thread that uses an interface of `ends`. It neither hears nor says anything before it
/// is switched over: its address is in use elsewhere.
fn make_macvlan(one: &NetworkDevice, ends: BorrowedFd<'_>) -> io::Result<()> {
    let network = view::file("thread-self", CloneFlags::CLONE_NEWNET)?;
    let mut device = request(one);
    device.extend(mode(SILENT));
    let there = network.as_raw_fd().to_ne_bytes();
    device.extend(attribute(libc::IFLA_NET_NS_FD, &there));
    view::within(ends, || {
        let below = index_of(device_name(&one.bridge))?;
        let below = below.ok_or_else(|| missing(device_name(&one.bridge)))?;
        device.extend(attribute(libc::IFLA_LINK, &below.to_ne_bytes()));
        tell(device, NlmF::CREATE | NlmF::EXCL)
    })?;
    let new = NlmF::CREATE | NlmF::EXCL;
    order(libc::RTM_NEWQDISC, one.index.get(), new)
}

/// Lets a `macvlan` in the network of the calling thread pass packets.
pub fn switch_over(index: u32, how: u16) -> io::Result<()> {
    let device = [header(index, 0, 0), mode(how.into())].concat();
    tell(device, NlmF::empty())?;
    order(libc::RTM_DELQDISC, index, NlmF::empty())
}

/// Makes an interface that leads nowhere in the network `ends`, if there is none of that name.
pub fn make_dummy(bytes: &[u8; 16], ends: BorrowedFd<'_>) -> io::Result<()> {
    view::within(ends, || {
        if index_of(device_name(bytes))?.is_some() {
            return Ok(());
        }
        let info = attribute(libc::IFLA_INFO_KIND, b"dummy");
        let info = attribute(libc::IFLA_LINKINFO, &info);
        let device = [header(0, libc::IFF_UP, libc::IFF_UP), name(bytes), info].concat();
        tell(device, NlmF::CREATE | NlmF::EXCL)
    })
}

fn missing(name: &[u8]) -> io::Error {
    io::Error::other(format!("there is no {}", String::from_utf8_lossy(name)))
}

/// Makes a device in the network of the calling thread: one of a pair, whose other end is in `ends`, in no bridge yet, or a `macvlan`
/// that uses an interface of those.
pub fn make(one: &NetworkDevice, ends: BorrowedFd<'_>) -> io::Result<()> {
    if one.flags.get() & DEVICE_MACVLAN != 0 {
        return make_macvlan(one, ends);
    }
    let mut peer = header(0, 0, 0);
    let there = ends.as_raw_fd().to_ne_bytes();
    peer.extend(attribute(libc::IFLA_NET_NS_FD, &there));
    peer.extend(attribute(libc::IFLA_MTU, &one.mtu.get().to_ne_bytes()));
    let mut address = one.address;
    address[0] = HIGH;
    peer.extend(attribute(libc::IFLA_ADDRESS, &address));
    // The kernel chooses one where the name is taken.
    if view::within(ends, || index_of(device_name(&one.peer)))?.is_none() {
        peer.extend(name(&one.peer));
    }
    let mut info = attribute(libc::IFLA_INFO_KIND, b"veth");
    info.extend(attribute(libc::IFLA_INFO_DATA, &attribute(PEER, &peer)));
    let mut device = request(one);
    device.extend(attribute(libc::IFLA_LINKINFO, &info));
    tell(device, NlmF::CREATE | NlmF::EXCL)?;
    // Packets pass when both ends are on (veth_open() of drivers/net/veth.c).
    let (there, network) = (all()?, view::file("thread-self", CloneFlags::CLONE_NEWNET)?);
    view::within(ends, || {
        let end = end(&there, network.as_fd(), one.index.get())?;
        switch_on(end.index)
    })
}

/// Makes a device whose packets programs read, in the network of the calling thread. It looks as if one did, until the file is closed.
pub fn make_tun(one: &NetworkDevice) -> io::Result<File> {
    let mut open = File::options();
    let file = open
        .read(true)
        .write(true)
        .open(view::on_host(Path::new("/dev/net/tun")))?;
    tun::make(&file, &one.name, one.mode.get(), one.index.get())?;
    Ok(file)
}

/// Gives a device that is there, and off, what is described of it. Returns its number.
pub fn adjust(one: &NetworkDevice) -> io::Result<u32> {
    let name = device_name(&one.name);
    let index = index_of(name)?.ok_or_else(|| missing(name))?;
    let mut device = header(index, 0, 0);
    device.extend(attribute(libc::IFLA_MTU, &one.mtu.get().to_ne_bytes()));
    device.extend(attribute(libc::IFLA_TXQLEN, &one.queue.get().to_ne_bytes()));
    // Only a tap device has one.
    if one.address != [0; 6] {
        device.extend(attribute(libc::IFLA_ADDRESS, &one.address));
    }
    tell(device, NlmF::empty())?;
    Ok(index)
}

/// Switches the device with this number on if `one` was, in the network of the calling thread, and waits until packets pass.
pub fn start(one: &NetworkDevice, index: u32) -> io::Result<()> {
    if one.flags.get() & DEVICE_UP == 0 {
        return Ok(());
    }
    switch_on(index)?;
    let end = Instant::now() + PATIENCE;
    let runs = |other: &Device| other.index == index && other.flags & libc::IFF_RUNNING as u32 != 0;
    while !all()?.iter().any(runs) {
        if Instant::now() > end {
            let name = String::from_utf8_lossy(device_name(&one.name)).into_owned();
            return Err(io::Error::other(format!("{name} does not get ready")));
        }
        thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// The number of the device with this name.
pub fn index_of(name: &[u8]) -> io::Result<Option<u32>> {
    Ok(all()?
        .iter()
        .find(|one| one.name == name)
        .map(|one| one.index))
}

/// The host's end of a pair of which `one` is in the network that has this number here.
fn peer_of<'a>(one: &Device, here: &'a [Device], number: Option<u32>) -> Option<&'a Device> {
    let mut here = here.iter();
    here.find(|other| {
        Some(other.index) == one.link && (other.link, other.network) == (Some(one.index), number)
    })
}

/// The end of a pair in the network of the calling thread whose other end has this number among the devices `there`, in another network.
pub fn end(there: &[Device], network: BorrowedFd<'_>, index: u32) -> io::Result<Device> {
    let (here, number) = (all()?, number_of(network)?);
    let own = there.iter().find(|one| one.index == index);
    let end = own.and_then(|one| peer_of(one, &here, number));
    let missing = || io::Error::other(format!("the other end of device {index} is not here"));
    end.cloned().ok_or_else(missing)
}

/// The number of the bridge with this name, if packets pass through it like through a new one.
pub fn bridge(name: &[u8]) -> io::Result<Option<u32>> {
    let fits =
        |one: &&Device| one.name == name && one.kind == b"bridge" && one.is_plain && one.is_up();
    Ok(all()?.iter().find(fits).map(|one| one.index))
}

/// Puts a device of this host into a bridge.
pub fn plug(name: &[u8], to: &[u8]) -> io::Result<()> {
    let index = index_of(name)?.ok_or_else(|| missing(name))?;
    let bridge = bridge(to)?.ok_or_else(|| missing(to))?;
    let mut device = header(index, 0, 0);
    device.extend(attribute(libc::IFLA_MASTER, &bridge.to_ne_bytes()));
    tell(device, NlmF::empty())
}

/// Removes a device of this host, and with it the other end of a pair.
pub fn remove(name: &[u8]) -> io::Result<()> {
    index_of(name)?.map_or(Ok(()), remove_number)
}

/// Removes the device with this number from the network of the calling thread.
pub fn remove_number(index: u32) -> io::Result<()> {
    let told = connect()?.send(libc::RTM_DELLINK, NlmF::ACK, header(index, 0, 0));
    told.map(drop)
}
