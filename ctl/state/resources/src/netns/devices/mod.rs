// SPDX-License-Identifier: GPL-2.0
//! Finds and describes the network devices of a private network namespace.

mod restore;

pub(crate) use restore::*;

use libc::RTM_GETNSID;
use linux_raw_sys::netlink;
use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use nix::sched::CloneFlags;
use pmig_host::bridges;
use pmig_image::cause::Cause;
use pmig_sys::procfs;
use pmig_sys::rtnetlink::attribute;
use pmig_sys::rtnetlink::attributes;
use pmig_sys::rtnetlink::Rtnetlink;
use pmig_sys::setns;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::namespace::DEVICE_BRIDGE;
use pmig_wire::namespace::DEVICE_CLOSED;
use pmig_wire::namespace::DEVICE_MACVLAN;
use pmig_wire::namespace::DEVICE_TUN;
use pmig_wire::namespace::DEVICE_UP;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;

/// `struct ifinfomsg`
const HEADER: usize = 16;
/// `LOOPBACK_IFINDEX` of include/net/flow.h: the index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;
/// `NETNSA_NSID` and `NETNSA_FD` of include/uapi/linux/net_namespace.h.
const NETNSA_NSID: u16 = 1;
const NETNSA_FD: u16 = 3;
const IFLA_MACVLAN_MODE: u16 = netlink::IFLA_MACVLAN_MODE as u16;
/// The supported macvlan modes.
const MACVLAN_MODES: [u32; 3] = [
    netlink::macvlan_mode::MACVLAN_MODE_PRIVATE as u32,
    netlink::macvlan_mode::MACVLAN_MODE_VEPA as u32,
    netlink::macvlan_mode::MACVLAN_MODE_BRIDGE as u32,
];
const IFLA_TUN_TYPE: u16 = netlink::IFLA_TUN_TYPE as u16;
const IFLA_TUN_PI: u16 = netlink::IFLA_TUN_PI as u16;
const IFLA_TUN_VNET_HDR: u16 = netlink::IFLA_TUN_VNET_HDR as u16;
const IFLA_TUN_MULTI_QUEUE: u16 = netlink::IFLA_TUN_MULTI_QUEUE as u16;
/// Device kinds that reach only programs on this host.
const LOCAL: [&[u8]; 3] = [b"veth", b"tun", b"dummy"];
/// Defaults of the bridge options that would have to be reproduced on the destination: STP and the VLAN of a new port
/// (`IFLA_BR_*`).
const BRIDGE_DEFAULTS: [(u16, u8); 2] = [
    (netlink::IFLA_BR_STP_STATE as u16, 0),
    (netlink::IFLA_BR_VLAN_DEFAULT_PVID as u16, 1),
];
const NO_VLAN_FILTERING: [(u16, u8); 1] = [(netlink::IFLA_BR_VLAN_FILTERING as u16, 0)];
/// The other bridge options: timers, priority and multicast.
const BRIDGE_SETTINGS: [u16; 9] = [
    netlink::IFLA_BR_FORWARD_DELAY as u16,
    netlink::IFLA_BR_HELLO_TIME as u16,
    netlink::IFLA_BR_MAX_AGE as u16,
    netlink::IFLA_BR_AGEING_TIME as u16,
    netlink::IFLA_BR_PRIORITY as u16,
    netlink::IFLA_BR_GROUP_FWD_MASK as u16,
    netlink::IFLA_BR_MCAST_ROUTER as u16,
    netlink::IFLA_BR_MCAST_SNOOPING as u16,
    netlink::IFLA_BR_MCAST_QUERIER as u16,
];
/// Like [`BRIDGE_DEFAULTS`], for bridge ports (`IFLA_BRPORT_*`): proxy ARP, flooding, isolation and learning.
const PORT_DEFAULTS: [(u16, u8); 14] = [
    (netlink::IFLA_BRPORT_MODE as u16, 0),
    (netlink::IFLA_BRPORT_GUARD as u16, 0),
    (netlink::IFLA_BRPORT_PROTECT as u16, 0),
    (netlink::IFLA_BRPORT_FAST_LEAVE as u16, 0),
    (netlink::IFLA_BRPORT_LEARNING as u16, 1),
    (netlink::IFLA_BRPORT_UNICAST_FLOOD as u16, 1),
    (netlink::IFLA_BRPORT_PROXYARP as u16, 0),
    (netlink::IFLA_BRPORT_MCAST_FLOOD as u16, 1),
    (netlink::IFLA_BRPORT_MCAST_TO_UCAST as u16, 0),
    (netlink::IFLA_BRPORT_VLAN_TUNNEL as u16, 0),
    (netlink::IFLA_BRPORT_BCAST_FLOOD as u16, 1),
    (netlink::IFLA_BRPORT_NEIGH_SUPPRESS as u16, 0),
    (netlink::IFLA_BRPORT_ISOLATED as u16, 0),
    (netlink::IFLA_BRPORT_LOCKED as u16, 0),
];
/// Remedies for devices that cannot be restored.
const REPLACE: &str =
    "remove the device, or replace it by a veth to a bridge of the host, a macvlan or a tun device";
const DELETE_QDISC: &str =
    "delete the qdisc (tc qdisc del dev NAME root), and add it again after the migration";

/// A network device as reported by `RTM_GETLINK`.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Device {
    index: u32,
    /// `IFF_*`
    flags: u32,
    /// Interface name.
    pub name: Vec<u8>,
    address: Vec<u8>,
    mtu: u32,
    queue: u32,
    kind: Vec<u8>,
    /// `IFLA_LINK`: index of the lower device or veth peer.
    link: Option<u32>,
    /// `IFLA_LINK_NETNSID`: the nsid of that device's network namespace, if it is a different one.
    network: Option<u32>,
    /// `IFLA_MASTER`: index of its bridge.
    master: Option<u32>,
    /// The mode of a `macvlan`, or the `IFF_*` flags of a tun or tap device.
    mode: u32,
    /// `IFLA_QDISC`: name of the root qdisc.
    qdisc: Vec<u8>,
    /// Its bridge or bridge port options have their default values.
    is_plain: bool,
    filters_vlans: bool,
    /// The values of [`BRIDGE_SETTINGS`].
    settings: Vec<u8>,
}

/// The properties of a device that programs in its network namespace can observe.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DeviceProperties {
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

/// Derives the `IFF_*` flags of a tun or tap device from its `IFLA_TUN_*` attributes.
fn tun_mode(settings: &[u8]) -> u32 {
    let mode = attributes(settings).into_iter().map(|(kind, payload)| {
        let value = payload.first().copied().unwrap_or(0);
        match kind {
            IFLA_TUN_TYPE => value.into(),
            IFLA_TUN_PI if value == 0 => libc::IFF_NO_PI as u32,
            IFLA_TUN_VNET_HDR if value != 0 => libc::IFF_VNET_HDR as u32,
            IFLA_TUN_MULTI_QUEUE if value != 0 => libc::IFF_MULTI_QUEUE as u32,
            _ => 0,
        }
    });
    mode.fold(0, |all, one| all | one)
}

/// Returns whether no attribute in `settings` differs from its value in `defaults`.
fn has_defaults(settings: &[u8], defaults: &[(u16, u8)]) -> bool {
    let is_it = |(kind, payload): &(u16, &[u8])| {
        let mut own = defaults.iter().filter(|(own, _)| own == kind);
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
                libc::IFLA_QDISC => found.qdisc = text(),
                libc::IFLA_LINKINFO => {
                    for (kind, payload) in attributes(payload) {
                        match kind {
                            libc::IFLA_INFO_KIND => {
                                found.kind = payload.strip_suffix(b"\0").unwrap_or(payload).into();
                            }
                            libc::IFLA_INFO_DATA if found.kind == b"bridge" => {
                                found.filters_vlans = !has_defaults(payload, &NO_VLAN_FILTERING);
                                found.is_plain &= has_defaults(
                                    payload,
                                    &BRIDGE_DEFAULTS[..1 + usize::from(found.filters_vlans)],
                                );
                                let own = attributes(payload).into_iter();
                                let own = own.filter(|(kind, _)| BRIDGE_SETTINGS.contains(kind));
                                found.settings.extend(own.flat_map(|(_, value)| value));
                            }
                            libc::IFLA_INFO_DATA if found.kind == b"macvlan" => {
                                let own = attributes(payload).into_iter();
                                let mode = own.filter(|(kind, _)| *kind == IFLA_MACVLAN_MODE);
                                found.mode = mode.map(|(_, mode)| number(mode)).next().unwrap_or(0);
                            }
                            libc::IFLA_INFO_DATA if found.kind == b"tun" => {
                                found.mode = tun_mode(payload);
                            }
                            libc::IFLA_INFO_SLAVE_DATA => {
                                found.is_plain &= has_defaults(payload, &PORT_DEFAULTS);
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

    /// Returns whether this is `lo`.
    pub fn is_loopback(&self) -> bool {
        self.index == LOOPBACK
    }

    /// Returns whether this is `lo` and it is up.
    pub(crate) fn is_loopback_up(&self) -> bool {
        self.is_loopback() && self.is_up()
    }

    /// Describes a standalone device. Returns `None` if it is a bridge port or has a non-default qdisc.
    pub(crate) fn as_own(&self) -> Option<NetworkDevice> {
        let defaults =
            procfs::read(procfs::path::sysctl("net/core/default_qdisc")).unwrap_or_default();
        let qdiscs = [defaults.trim_ascii(), b"pfifo_fast", b"noqueue", b"noop"];
        let is_free = self.master.is_none() && qdiscs.contains(&self.qdisc.as_slice());
        self.described(0).ok().filter(|_| is_free)
    }

    fn refused(&self, text: &str, remedy: &'static str) -> Cause {
        Cause::new(
            format!("its device {} {text}", self.name.escape_ascii()),
            remedy,
        )
    }

    fn require_no_master(&self) -> Result<(), Cause> {
        self.master.map_or(Ok(()), |_| {
            Err(self.refused("is a bridge port", "detach it (ip link set NAME nomaster)"))
        })
    }

    /// Describes the properties common to all device kinds, adding `flags`.
    fn described(&self, flags: u32) -> io::Result<NetworkDevice> {
        let is_up = if self.is_up() { DEVICE_UP } else { 0 };
        Ok(NetworkDevice {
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

    /// Returns the properties that programs can observe.
    pub(crate) fn looks(&self) -> DeviceProperties {
        DeviceProperties {
            index: self.index,
            is_up: self.is_up(),
            name: self.name.clone(),
            address: self.address.clone(),
            mtu: self.mtu,
            queue: self.queue,
            master: self.master,
            is_plain: self.is_plain && !self.filters_vlans,
            settings: self.settings.clone(),
        }
    }
}

fn connect() -> io::Result<Rtnetlink> {
    Rtnetlink::connect(NlFamily::Route)
}

/// Returns all devices in the calling thread's network namespace.
pub(crate) fn all() -> io::Result<Vec<Device>> {
    let replies = connect()?.send(libc::RTM_GETLINK, NlmF::DUMP, vec![0; HEADER])?;
    Ok(replies.iter().flat_map(|one| Device::parse(one)).collect())
}

/// Returns the nsid of `network` in the calling thread's network namespace.
fn nsid_of(network: BorrowedFd<'_>) -> io::Result<Option<u32>> {
    let mut query = vec![0; 4];
    query.extend(attribute(NETNSA_FD, &network.as_raw_fd().to_ne_bytes()));
    let replies = connect()?.send(RTM_GETNSID, NlmF::empty(), query)?;
    let parts = replies
        .iter()
        .flat_map(|one| attributes(one.get(4..).unwrap_or_default()));
    let found = parts.filter(|(kind, _)| *kind == NETNSA_NSID);
    Ok(found.map(|(_, payload)| number(payload)).next())
}

fn padded<const SIZE: usize>(bytes: &[u8]) -> io::Result<[u8; SIZE]> {
    let mut all = [0; SIZE];
    all.get_mut(..bytes.len())
        .ok_or(io::ErrorKind::InvalidData)?
        .copy_from_slice(bytes);
    Ok(all)
}

/// Returns the images of the devices of a network namespace, or why one cannot migrate.
pub(crate) fn capture(
    there: &[Device],
    network: BorrowedFd<'_>,
) -> io::Result<Result<Vec<NetworkDevice>, Cause>> {
    let own = there.iter().filter(|one| !one.is_loopback());
    let own: Vec<&Device> = own.collect();
    if own.is_empty() {
        return Ok(Ok(Vec::new()));
    }
    let (here, number) = (all()?, nsid_of(network)?);
    let host = setns::file("thread-self", CloneFlags::CLONE_NEWNET)?;
    let host = setns::within(network, || nsid_of(host.as_fd()))?;
    let switches = switches(&here)?;
    let of = |device: &&Device| match device.kind.as_slice() {
        b"tun" => tun_or_tap(device),
        b"bridge" => Ok(device.described(DEVICE_BRIDGE)?),
        b"macvlan" => {
            let is_below =
                |other: &&Device| Some(other.index) == device.link && device.network == host;
            macvlan(device, here.iter().find(is_below))
        }
        b"veth" => veth(device, peer_of(device, &here, number), &here, &switches),
        b"" => Err(device.refused("is a hardware device", REPLACE)),
        kind => Err(device.refused(&format!("is of the type {}", kind.escape_ascii()), REPLACE)),
    };
    Ok(own.iter().map(of).collect())
}

fn tun_or_tap(device: &Device) -> Result<NetworkDevice, Cause> {
    device.require_no_master()?;
    let own = device.as_own().ok_or_else(|| {
        device.refused(
            &format!("has the qdisc {}", device.qdisc.escape_ascii()),
            DELETE_QDISC,
        )
    })?;
    Ok(NetworkDevice {
        flags: (own.flags.get() | DEVICE_TUN).into(),
        mode: (device.mode as u16).into(),
        ..own
    })
}

/// Describes a veth whose `peer` is among the host's devices `here`, and a port of one of the `switches`.
fn veth(
    device: &Device,
    peer: Option<&Device>,
    here: &[Device],
    switches: &[u32],
) -> Result<NetworkDevice, Cause> {
    let peer = peer.ok_or_else(|| {
        device.refused("has no veth peer in the host's network namespace", REPLACE)
    })?;
    let refused = |text: &str, remedy| {
        device.refused(
            &format!("has the veth peer {}, {text}", peer.name.escape_ascii()),
            remedy,
        )
    };
    let is_bridge = |other: &&Device| Some(other.index) == peer.master && other.kind == b"bridge";
    let Some(bridge) = here.iter().find(is_bridge) else {
        return Err(refused(
            "which is in no bridge",
            "attach the peer to a bridge that both hosts have",
        ));
    };
    if !peer.is_plain {
        return Err(refused(
            "which has bridge port options",
            "reset them to the defaults (bridge -d link show, bridge link set)",
        ));
    }
    if peer.qdisc != b"noqueue" {
        return Err(match peer.qdisc.as_slice() {
            b"noop" => refused("which is down", "set it up (ip link set PEER up)"),
            _ => refused("which has a qdisc", DELETE_QDISC),
        });
    }
    if !switches.contains(&bridge.index) {
        return Err(refused(
            "whose bridge uses STP or VLANs",
            "attach the peer to a bridge without them",
        ));
    }
    // veth peers and the tap devices of virtual machines are local to this host too.
    let is_uplink = |other: &Device| {
        other.master == Some(bridge.index) && !LOCAL.contains(&other.kind.as_slice())
    };
    let is_open = here.iter().any(is_uplink);
    Ok(NetworkDevice {
        peer: padded(&peer.name)?,
        bridge: padded(&bridge.name)?,
        ..device.described(if is_open { 0 } else { DEVICE_CLOSED })?
    })
}

/// Describes a `macvlan` whose lower device is the host interface `below`.
fn macvlan(device: &Device, below: Option<&Device>) -> Result<NetworkDevice, Cause> {
    let below =
        below.ok_or_else(|| device.refused("is a macvlan on no interface of the host", REPLACE))?;
    if !MACVLAN_MODES.contains(&device.mode) {
        return Err(device.refused(
            "is a macvlan in an unsupported mode",
            "use the mode bridge, private or vepa",
        ));
    }
    device.require_no_master()?;
    Ok(NetworkDevice {
        bridge: padded(&below.name)?,
        mode: (device.mode as u16).into(),
        ..device.described(DEVICE_MACVLAN)?
    })
}

/// Returns the index of the device with this name.
pub(crate) fn index_of(name: &[u8]) -> io::Result<Option<u32>> {
    Ok(all()?
        .iter()
        .find(|one| one.name == name)
        .map(|one| one.index))
}

/// Finds the host's veth peer of `one`, whose network namespace has the nsid `number`.
fn peer_of<'a>(one: &Device, here: &'a [Device], number: Option<u32>) -> Option<&'a Device> {
    let mut here = here.iter();
    here.find(|other| {
        Some(other.index) == one.link && (other.link, other.network) == (Some(one.index), number)
    })
}

/// Returns the veth peer, in the calling thread's network namespace, of the device `index` among the devices `there` of
/// `network`.
pub(crate) fn end(there: &[Device], network: BorrowedFd<'_>, index: u32) -> io::Result<Device> {
    let (here, number) = (all()?, nsid_of(network)?);
    let own = there.iter().find(|one| one.index == index);
    let end = own.and_then(|one| peer_of(one, &here, number));
    let missing = || io::Error::other(format!("the veth peer of device {index} was not found"));
    end.cloned().ok_or_else(missing)
}

/// Returns the indices of the bridges among `all` that have default options and only one VLAN, as those of Incus do.
fn switches(all: &[Device]) -> io::Result<Vec<u32>> {
    let bridges = all
        .iter()
        .filter(|one| one.kind == b"bridge" && one.is_plain);
    let in_vlans = match bridges.clone().any(|one| one.filters_vlans) {
        true => bridges::ports_in_other_vlans()?,
        false => Vec::new(),
    };
    let has_vlans = |bridge: &Device| {
        all.iter()
            .any(|port| port.master == Some(bridge.index) && in_vlans.contains(&port.index))
    };
    Ok(bridges
        .filter(|one| !one.filters_vlans || !has_vlans(one))
        .map(|one| one.index)
        .collect())
}

/// Returns the index of the bridge with this name, if it is up and has default options.
pub(crate) fn bridge(name: &[u8]) -> io::Result<Option<u32>> {
    let all = all()?;
    let switches = switches(&all)?;
    Ok(all
        .iter()
        .filter(|one| one.name == name && one.is_up())
        .map(|one| one.index)
        .find(|index| switches.contains(index)))
}
