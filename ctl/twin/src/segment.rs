// SPDX-License-Identifier: GPL-2.0
//! Puts a twin on the Ethernet segments of its server: a network namespace with a TAP device for each of the server's links.

use crate::frames;
use crate::frames::Content;
use crate::frames::Frame;
use crate::frames::Mac;
use crate::frames::BROADCAST;
use crate::host_ports::HostPorts;
use crate::ip;
use crate::links::show_mac;
use crate::links::Link;
use crate::packet_socket::PacketSocket;
use crate::store::mac_beside;
use crate::store::Server;
use crate::store::Twin;
use nix::mount::MntFlags;
use nix::mount::MsFlags;
use nix::sched::CloneFlags;
use pmig_sys::deadline::Deadline;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::setns;
use pmig_sys::stored;
use pmig_sys::tun;
use std::fs;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;

/// How long the other host may take to answer a probe, and how often that is repeated.
const PROBE_LIMIT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the spare's interface in a subnet of the server's `link`.
pub fn uplink_of<'a>(link: &Link, own: &'a [Link]) -> Option<&'a Link> {
    let shares = |address: IpAddr| link.addresses.iter().any(|subnet| subnet.covers(address));
    own.iter().find(|uplink| uplink.locals().any(shares))
}

/// Returns whether the server answers the twin's Ethernet address at `uplink`. A router between them, or a network that allows only
/// one address for each port, prevents that.
pub fn is_shared(link: &Link, uplink: &Link) -> io::Result<bool> {
    let Some(IpAddr::V4(target)) = link.locals().find(IpAddr::is_ipv4) else {
        return Ok(false);
    };
    let mac = mac_beside(link.mac);
    let request = frames::arp_request(BROADCAST, mac, Ipv4Addr::UNSPECIFIED, target);
    is_answered(uplink.index, [mac, link.mac], &request)
}

/// On the server: returns whether the twin's switch answers on `link`, whose interface has this `index` now.
pub fn has_twin(link: &Link, index: u32) -> io::Result<bool> {
    let (twin, none) = (mac_beside(link.mac), Ipv4Addr::UNSPECIFIED);
    let request = frames::arp_request(twin, link.mac, none, none);
    is_answered(index, [link.mac, twin], &request)
}

/// Sends a `request` of ARP as the station `own`, until the `other` answers.
fn is_answered(index: u32, [own, other]: [Mac; 2], request: &[u8]) -> io::Result<bool> {
    let (socket, deadline) = (
        PacketSocket::station(index, own)?,
        Deadline::after(PROBE_LIMIT),
    );
    let mut buffer = [0; 256];
    loop {
        socket.send(request);
        if !deadline.pause(PROBE_INTERVAL) {
            return Ok(false);
        }
        while let Some((length, _)) = socket.receive(&mut buffer)? {
            if let Some(frame) = Frame::new(&mut buffer[..length])
                && (frame.source(), frame.destination()) == (other, own)
                && matches!(frame.content(), Content::Resolution(_))
            {
                return Ok(true);
            }
        }
    }
}

/// Returns the mount of its network namespace. That outlasts a restart of the twin, and of its switch.
pub(crate) fn namespace_of(twin: &Twin) -> PathBuf {
    twin.runtime.join("net")
}

fn open_tap(link: &Link) -> io::Result<File> {
    let mut name = [0; 16];
    let length = link.name.len().min(name.len() - 1);
    name[..length].copy_from_slice(&link.name.as_bytes()[..length]);
    let tap = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun");
    let tap = tap.map_err(|error| io::Error::other(format!("/dev/net/tun: {error}")))?;
    let mode = libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
    tun::make(&tap, &name, mode as u16, link.index)?;
    Ok(tap)
}

fn configure(link: &Link, uplink: &Link) -> io::Result<()> {
    let (name, mac) = (&link.name, show_mac(mac_beside(link.mac)));
    // It gets the server's addresses and routes, and no others.
    fs::write(
        procfs::path::sysctl(&format!("net/ipv6/conf/{name}/accept_ra")),
        "0",
    )
    .unless_gone()?;
    ip::run(&format!(
        "link set {name} address {mac} mtu {} up",
        link.mtu.min(uplink.mtu)
    ))?;
    for address in &link.addresses {
        let unchecked = if address.local.is_ipv6() {
            " nodad"
        } else {
            ""
        };
        ip::run(&format!(
            "address add {}/{} dev {name}{unchecked}",
            address.local, address.prefixlen
        ))?;
    }
    link.routes
        .iter()
        .try_for_each(|route| ip::run(route).map(drop))?;
    // The spare does not hear what is sent from its own interface.
    set_neighbours(name, uplink.locals(), &show_mac(uplink.mac))
}

fn set_neighbours(
    interface: &str,
    addresses: impl Iterator<Item = IpAddr>,
    mac: &str,
) -> io::Result<()> {
    let mut commands = addresses.map(|address| {
        format!("neighbour replace {address} dev {interface} lladdr {mac} nud permanent")
    });
    commands.try_for_each(|command| ip::run(&command).map(drop))
}

/// Opens the TAP device for each of the server's links, whose `uplinks` are the spare's. It creates the namespace if there is none.
pub(crate) fn connect(twin: &Twin, server: &Server, uplinks: &[&Link]) -> io::Result<Vec<File>> {
    let (path, open) = (namespace_of(twin), || {
        server.links.iter().map(open_tap).collect()
    });
    match File::open(&path).unless_gone()? {
        Some(namespace) => setns::within(namespace.as_fd(), open),
        None => setns::aside(|| {
            nix::sched::unshare(CloneFlags::CLONE_NEWNET)?;
            let taps = open()?;
            ip::run("link set lo up")?;
            for (link, uplink) in server.links.iter().zip(uplinks) {
                configure(link, uplink)?;
            }
            stored::create_private_directory(&twin.runtime)?;
            File::create(&path)?;
            let own = procfs::path::ns("thread-self", "net");
            nix::mount::mount(
                Some(&*own),
                &path,
                None::<&str>,
                MsFlags::MS_BIND,
                None::<&str>,
            )?;
            Ok(taps)
        }),
    }
}

/// Gives the twin the server's addresses as the spare sees them, and all ports but those that are `kept`.
pub(crate) fn take_over(
    twin: &Twin,
    server: &Server,
    uplinks: &[&Link],
    kept: &HostPorts,
) -> io::Result<()> {
    let reserved = procfs::path::sysctl("net/ipv4/ip_local_reserved_ports");
    twin.in_network(|| fs::write(reserved, kept.as_list()))?;
    // The spare's own packets reach the switch even while the server is down.
    for (link, uplink) in server.links.iter().zip(uplinks) {
        set_neighbours(&uplink.name, link.locals(), &show_mac(mac_beside(link.mac)))?;
    }
    Ok(())
}

/// Lets the spare reach the server without the switch.
pub fn disconnect(twin: &Twin) -> io::Result<()> {
    let Some(record) = twin.record()? else {
        return Ok(());
    };
    let (own, _) = Link::of_host()?;
    for link in &record.server.links {
        for (uplink, address) in uplink_of(link, &own).into_iter().cycle().zip(link.locals()) {
            ip::run(&format!(
                "neighbour flush to {address} dev {} nud permanent",
                uplink.name
            ))?;
        }
    }
    Ok(())
}

/// Removes the namespace and the shared directory of a twin that has stopped.
pub fn remove(twin: &Twin) -> io::Result<()> {
    match nix::mount::umount2(&namespace_of(twin), MntFlags::MNT_DETACH) {
        Err(nix::errno::Errno::ENOENT | nix::errno::Errno::EINVAL) => {}
        unmounted => unmounted?,
    }
    fs::remove_dir_all(&twin.runtime).unless_gone()?;
    twin.runtime.parent().map(fs::remove_dir);
    Ok(())
}
