// SPDX-License-Identifier: GPL-2.0
//! Lists, adds and removes the IP addresses of network interfaces, over rtnetlink.

use neli::consts::nl::NlmF;
use neli::consts::rtnl::Ifa;
use neli::consts::rtnl::IfaF;
use neli::consts::rtnl::RtAddrFamily;
use neli::consts::rtnl::RtScope;
use neli::consts::rtnl::Rtm;
use neli::consts::socket::NlFamily;
use neli::nl::NlPayload;
use neli::router::synchronous::NlRouter;
use neli::rtnl::Ifaddrmsg;
use neli::rtnl::IfaddrmsgBuilder;
use neli::rtnl::RtattrBuilder;
use neli::types::Buffer;
use neli::types::RtBuffer;
use neli::utils::Groups;
use nix::errno::Errno;
use nix::net::if_::if_nameindex;
use nix::net::if_::if_nametoindex;
use pmig_sys::rtnetlink::consistent;
use pmig_sys::rtnetlink::netlink_error;
use serde::Deserialize;
use serde::Serialize;
use std::collections::HashSet;
use std::io;
use std::net::IpAddr;

/// An IP address assigned to an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceAddress {
    /// The address.
    pub address: IpAddr,
    /// Prefix length in bits.
    pub prefix: u8,
    /// Interface index.
    pub interface: u32,
    /// `IFA_F_SECONDARY`: the interface has an older address in the same subnet. IPv4 only.
    pub is_secondary: bool,
}

/// Opens an rtnetlink socket. Replies arrive only while the router is alive.
fn connect() -> io::Result<NlRouter> {
    let (router, _) =
        NlRouter::connect(NlFamily::Route, None, Groups::empty()).map_err(netlink_error)?;
    Ok(router)
}

/// Parses an IPv4 or IPv6 address from an attribute payload.
pub fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    let ipv4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

/// Returns the addresses of all interfaces.
pub fn all() -> io::Result<Vec<InterfaceAddress>> {
    Ok(with_flags()?.into_iter().map(|(one, _)| one).collect())
}

/// Returns the addresses with a finite lifetime, such as those from DHCP and SLAAC. They are leased to this host, which
/// renews them.
pub fn leased() -> io::Result<HashSet<IpAddr>> {
    let all = with_flags()?.into_iter();
    let leased = all.filter(|(_, flags)| !flags.contains(IfaF::PERMANENT));
    Ok(leased.map(|(one, _)| one.address).collect())
}

fn with_flags() -> io::Result<Vec<(InterfaceAddress, IfaF)>> {
    let request = IfaddrmsgBuilder::default()
        .ifa_family(RtAddrFamily::Unspecified)
        .ifa_prefixlen(0)
        .ifa_scope(RtScope::Universe)
        .ifa_index(0)
        .build()
        .map_err(netlink_error)?;
    let router = connect()?;
    let replies = consistent(|| {
        let payload = NlPayload::Payload(request.clone());
        let replies = router
            .send::<_, _, Rtm, Ifaddrmsg>(Rtm::Getaddr, NlmF::DUMP, payload)
            .map_err(netlink_error)?;
        replies.map(|reply| reply.map_err(netlink_error)).collect()
    })?;
    let mut found = Vec::new();
    for reply in replies {
        let Some(one) = reply.get_payload() else {
            continue;
        };
        let of = |kind: Ifa| {
            let mut all = one.rtattrs().iter();
            let found = all.find(|attribute| *attribute.rta_type() == kind)?;
            parse_address(found.rta_payload().as_ref())
        };
        // On a point-to-point link `Address` is the peer.
        if let Some(address) = of(Ifa::Local).or_else(|| of(Ifa::Address)) {
            let own = InterfaceAddress {
                address,
                prefix: *one.ifa_prefixlen(),
                interface: *one.ifa_index(),
                // For IPv6 the same bit means `IFA_F_TEMPORARY`.
                is_secondary: address.is_ipv4() && one.ifa_flags().contains(IfaF::SECONDARY),
            };
            found.push((own, *one.ifa_flags()));
        }
    }
    Ok(found)
}

fn change(what: Rtm, flags: NlmF, one: &InterfaceAddress) -> io::Result<()> {
    let (family, bytes) = match one.address {
        IpAddr::V4(own) => (RtAddrFamily::Inet, own.octets().to_vec()),
        IpAddr::V6(own) => (RtAddrFamily::Inet6, own.octets().to_vec()),
    };
    let mut attributes = RtBuffer::new();
    for kind in [Ifa::Local, Ifa::Address] {
        let attribute = RtattrBuilder::default()
            .rta_type(kind)
            .rta_payload(Buffer::from(bytes.clone()))
            .build();
        attributes.push(attribute.map_err(netlink_error)?);
    }
    let message = IfaddrmsgBuilder::default()
        .ifa_family(family)
        .ifa_prefixlen(one.prefix)
        // The address was in use a moment ago, so skip duplicate address detection.
        .ifa_flags(IfaF::NODAD)
        .ifa_scope(RtScope::Universe)
        .ifa_index(one.interface)
        .rtattrs(attributes)
        .build()
        .map_err(netlink_error)?;
    let router = connect()?;
    let replies = router
        .send::<_, _, Rtm, Ifaddrmsg>(what, flags | NlmF::ACK, NlPayload::Payload(message))
        .map_err(netlink_error)?;
    for reply in replies {
        reply.map_err(netlink_error)?;
    }
    Ok(())
}

/// Adds an address to an interface. Succeeds if it is already assigned.
pub fn add(one: &InterfaceAddress) -> io::Result<()> {
    change(Rtm::Newaddr, NlmF::CREATE | NlmF::REPLACE, one)
}

/// Removes an address from an interface.
pub fn remove(one: &InterfaceAddress) -> io::Result<()> {
    change(Rtm::Deladdr, NlmF::empty(), one)
}

/// Returns the name of the interface with this index in the calling thread's network namespace.
pub fn interface_name(number: u32) -> io::Result<Option<Vec<u8>>> {
    // nix's `if_indextoname` returns an empty name instead of any error.
    let all = if_nameindex()?;
    let found = all.iter().find(|interface| interface.index() == number);
    Ok(found.map(|interface| interface.name().to_bytes().to_vec()))
}

/// Returns the index of the interface with this name in the calling thread's network namespace.
pub fn interface_index(name: &[u8]) -> io::Result<Option<u32>> {
    match if_nametoindex(name) {
        Err(Errno::ENODEV) => Ok(None),
        // glibc reports any failure of `socket()` so. The listing gives the true cause.
        Err(Errno::ENOENT) => Err(if_nameindex().err().unwrap_or(Errno::ENOENT).into()),
        index => Ok(Some(index?)),
    }
}

/// Returns whether `address` is in the subnet of `own`.
fn is_in_subnet(own: &InterfaceAddress, address: IpAddr) -> bool {
    let bits = |address: IpAddr| match address {
        IpAddr::V4(own) => (u128::from(own.to_bits()) << 96, 32),
        IpAddr::V6(own) => (own.to_bits(), 128),
    };
    let ((one, width), (other, other_width)) = (bits(own.address), bits(address));
    let is_network = (1..width).contains(&u32::from(own.prefix));
    width == other_width && is_network && (one ^ other) >> (128 - u32::from(own.prefix)) == 0
}

/// Returns the index of the interface whose subnet contains `address`, by longest prefix.
pub fn interface_for(here: &[InterfaceAddress], address: IpAddr) -> Option<u32> {
    let near = here.iter().filter(|own| is_in_subnet(own, address));
    near.max_by_key(|own| own.prefix).map(|own| own.interface)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(address: &str, prefix: u8, interface: u32) -> InterfaceAddress {
        InterfaceAddress {
            address: address.parse().expect("an address"),
            prefix,
            interface,
            is_secondary: false,
        }
    }

    #[test]
    fn addresses_map_to_the_interface_in_their_subnet() {
        let here = [
            own("127.0.0.1", 8, 1),
            own("10.0.0.1", 8, 2),
            own("10.7.0.1", 16, 3),
            own("10.9.0.9", 32, 4),
            own("fd00::1", 64, 5),
        ];
        let of = |address: &str| interface_for(&here, address.parse().expect("an address"));
        assert_eq!(of("10.7.3.4"), Some(3));
        assert_eq!(of("10.9.0.9"), Some(2));
        assert_eq!(of("192.0.2.1"), None);
        assert_eq!(of("fd00::9"), Some(5));
        assert_eq!(of("fd01::9"), None);
    }

    #[test]
    fn this_host_has_a_loopback_address() {
        let all = all().expect("the addresses of this host");
        assert!(all.iter().any(|one| one.address.is_loopback()));
    }
}
