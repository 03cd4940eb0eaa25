// SPDX-License-Identifier: GPL-2.0

//! Multicast group memberships of a socket (net/ipv4/igmp.c, net/ipv6/mcast.c).

use super::sock::ipv4;
use super::sock::ipv6;
use super::sock::to_record;
use super::sock::Inet;
use crate::kx::base::rcu;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::sys::net;
use core::iter;
use pmig_wire::inet::Group;
use pmig_wire::inet::IPV4;
use pmig_wire::inet::IPV6;
use zerocopy::little_endian::U32;

fn ipv4_memberships<'a>(
    inet: Inet<'_>,
    _rcu: &'a rcu::Guard,
) -> impl Iterator<Item = Live<'a, net::ip_mc_socklist>> {
    // SAFETY: An entry is freed a grace period after it was unlinked (`ip_mc_leave_group()`).
    let entry = |pointer| unsafe { Live::from_ptr(pointer) };
    let first = entry(read_once!(inet.fields(), mc_list));
    iter::successors(first, move |one| entry(read_once!(*one, next_rcu)))
}

fn ipv6_memberships<'a>(
    inet: Inet<'_>,
    _rcu: &'a rcu::Guard,
) -> impl Iterator<Item = Live<'a, net::ipv6_mc_socklist>> {
    // SAFETY: An entry is freed a grace period after it was unlinked (`ipv6_sock_mc_drop()`).
    let entry = |pointer| unsafe { Live::from_ptr(pointer) };
    let first = inet
        .ipv6_fields()
        .and_then(|ipv6| entry(read_once!(ipv6, ipv6_mc_list)));
    iter::successors(first, move |one| entry(read_once!(*one, next)))
}

/// Whether it includes or excludes single sources of a group.
pub(super) fn has_source_filter(inet: Inet<'_>) -> bool {
    let rcu = rcu::read_lock();
    let has_ipv4 = ipv4_memberships(inet, &rcu).any(|one| {
        read_once!(one, sfmode) != net::MCAST_EXCLUDE || !read_once!(one, sflist).is_null()
    });
    let has_ipv6 = ipv6_memberships(inet, &rcu).any(|one| {
        read_once!(one, sfmode) != net::MCAST_EXCLUDE || !read_once!(one, sflist).is_null()
    });
    has_ipv4 || has_ipv6
}

/// Returns the record at `index`, if any. In each family, that of the outgoing interface precedes the memberships.
pub(super) fn group(inet: Inet<'_>, index: u32) -> Option<Group> {
    let record = |family, interface: i32, address| Group {
        socket: U32::ZERO,
        family: U32::new(family),
        interface: U32::new(interface as u32),
        address,
    };
    let outgoing = |family, interface| (interface != 0).then(|| record(family, interface, [0; 16]));
    let rcu = rcu::read_lock();
    let ipv4_outgoing = outgoing(IPV4, read_once!(inet.fields(), mc_index));
    let ipv4_groups = ipv4_memberships(inet, &rcu).map(|one| {
        let address = ipv4(read_once!(one, multi.imr_multiaddr.s_addr));
        record(
            IPV4,
            read_once!(one, multi.imr_ifindex),
            to_record(address.into()),
        )
    });
    let ipv6_outgoing = inet
        .ipv6_fields()
        .and_then(|fields| outgoing(IPV6, read_once!(fields, mcast_oif)));
    let ipv6_groups = ipv6_memberships(inet, &rcu).map(|one| {
        let address = ipv6(read_once!(one, addr));
        record(IPV6, read_once!(one, ifindex), address.octets())
    });
    let mut all = ipv4_outgoing
        .into_iter()
        .chain(ipv4_groups)
        .chain(ipv6_outgoing)
        .chain(ipv6_groups);
    all.nth(index as usize)
}
