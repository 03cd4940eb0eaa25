// SPDX-License-Identifier: GPL-2.0
//! Gives the sockets of a container the addresses that its engine has assigned on this host. Peers notice nothing: they
//! reach it through the host's NAT.

use pmig_image::inet::address_of;
use pmig_image::inet::to_wire;
use pmig_image::netns::device_name;
use pmig_image::tree::Tree;
use pmig_wire::inet::OUTSIDE;
use std::net::IpAddr;

/// Replaces the first address of each pair by the second.
pub fn apply(tree: &mut Tree, pairs: &[(IpAddr, IpAddr)]) {
    let replace = |family: u32, bytes: &mut [u8; 16]| {
        let old = address_of(family, *bytes);
        *bytes = match pairs.iter().find(|(own, _)| *own == old.to_canonical()) {
            Some((_, IpAddr::V4(new))) if old.is_ipv6() => new.to_ipv6_mapped().octets(),
            Some((_, new)) => to_wire(*new).1,
            None => *bytes,
        };
    };

    for end in &mut tree.inet_sockets {
        let family = end.socket.family.get();
        replace(family, &mut end.socket.address);
        replace(family, &mut end.socket.peer);
    }
    for one in tree
        .addresses
        .iter_mut()
        .filter(|one| one.flags.get() & OUTSIDE == 0)
    {
        replace(one.family.get(), &mut one.address);
    }
}

/// Connects the devices on the first bridge of each pair to the second.
pub fn rename_bridges(tree: &mut Tree, pairs: &[(&str, &str)]) {
    for device in tree
        .network
        .iter_mut()
        .flat_map(|network| &mut network.devices)
    {
        if let Some((_, new)) = pairs
            .iter()
            .find(|(old, _)| old.as_bytes() == device_name(&device.bridge))
        {
            device.bridge =
                std::array::from_fn(|index| new.as_bytes().get(index).copied().unwrap_or(0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::inet::InetSocketImage;
    use zerocopy::FromZeros;

    #[test]
    fn only_the_containers_own_address_changes_in_either_family() {
        let parse = |text: &str| text.parse::<IpAddr>().expect("an address");
        let renumbered = |own: &str, peer: &str| {
            let mut socket = pmig_wire::inet::InetSocket::new_zeroed();
            socket.family.set(to_wire(parse(own)).0);
            (socket.address, socket.peer) = (to_wire(parse(own)).1, to_wire(parse(peer)).1);
            let mut tree = Tree::default();
            tree.inet_sockets.push(InetSocketImage::new(socket));
            apply(&mut tree, &[(parse("172.17.0.2"), parse("172.17.0.9"))]);
            let end = &tree.inet_sockets[0];
            format!("{} {}", end.own().ip(), end.peer().ip())
        };
        assert_eq!(renumbered("172.17.0.2", "10.0.0.1"), "172.17.0.9 10.0.0.1");
        assert_eq!(
            renumbered("172.17.0.2", "172.17.0.2"),
            "172.17.0.9 172.17.0.9"
        );
        assert_eq!(
            renumbered("::ffff:172.17.0.2", "::ffff:10.0.0.1"),
            "::ffff:172.17.0.9 ::ffff:10.0.0.1"
        );
        assert_eq!(renumbered("0.0.0.0", "0.0.0.0"), "0.0.0.0 0.0.0.0");
    }
}
